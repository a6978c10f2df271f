//! Tests of join tokens and certificate authority (CA) rotation in the cluster state machine.

use std::assert_matches;

use super::*;
use crate::cluster::authority::SecretKey;
use crate::cluster::candidate::{Candidate, JoinCredential};
use crate::cluster::rules::TokenRefusal;
use crate::cluster::token::TokenRole;

const LIFETIME_MS: u64 = 60_000;

fn create_token(id: u64, role: TokenRole) -> Command {
    Command::CreateToken {
        id: TokenId::new(id),
        role,
        key: [id as u8; 32],
        lifetime_ms: LIFETIME_MS,
    }
}

fn revoke_token(id: u64) -> Command {
    let id = TokenId::new(id);
    Command::RevokeToken { id }
}

fn join_with_token(token: u64, candidate: Candidate) -> Command {
    let credential = JoinCredential::Token(TokenId::new(token));
    Command::AddMember {
        candidate,
        credential,
    }
}

fn add_authority(serial: u32, text: &str) -> Command {
    Command::AddAuthority {
        serial,
        certificate: text.into(),
        key: SecretKey::new(text.into()),
    }
}

impl TestCluster {
    fn token(&self, id: u64) -> Option<&Token> {
        self.state.token(TokenId::new(id))
    }

    fn serials(&self) -> Vec<u32> {
        self.state.authorities().map(|(serial, _)| serial).collect()
    }
}

#[test]
fn core_token_is_single_use() {
    let mut cluster = TestCluster::formed();
    let reply = cluster.execute(2, 1, create_token(7, TokenRole::Core));
    assert_eq!(reply, Reply::Done);
    let expected = Token {
        role: TokenRole::Core,
        key: [7; 32],
        created: Timestamp::new(1_000),
        created_by: NodeId::new(2),
        expires: Timestamp::new(61_000),
        used_by: None,
    };
    assert_eq!(cluster.token(7), Some(&expected));

    let wrong_role = Rejection::Token(TokenRefusal::WrongRole {
        role: TokenRole::Core,
        roles: Roles::Replicant,
    });
    cluster.rejects(join_with_token(7, replicant(9)), &wrong_role);
    // A refused join leaves the token unused.
    let reply = cluster.run(join_with_token(7, named("core1@h", core(3))));
    assert_matches!(
        reply,
        Reply::Rejected(Rejection::Join(JoinRefusal::NameTaken { .. }))
    );
    assert_eq!(cluster.token(7), Some(&expected));

    cluster.accepts(join_with_token(7, core(3)));
    let by = NodeId::new(3);
    assert_eq!(cluster.token(7).unwrap().used_by, Some(by));
    let already_used = Rejection::Token(TokenRefusal::Used { by });
    cluster.rejects(join_with_token(7, core(4)), &already_used);
    // The admitted node may repeat its join, even after the token has expired.
    cluster.time = 999_000;
    cluster.accepts(join_with_token(7, core(3)));
    let expected = [
        "core2: token 0000000000000007 was created for role core",
        "core1: core3@h joined as core using token 0000000000000007",
    ];
    assert_eq!(cluster.event_log(), expected);
}

/// A retried join must succeed whatever happened to the token in between. Otherwise the node would
/// be locked out while its member record remains.
#[test]
fn existing_member_is_readmitted_by_key_alone() {
    let mut cluster = TestCluster::formed();
    cluster.run(create_token(7, TokenRole::Core));
    cluster.accepts(join_with_token(7, core(3)));
    cluster.run(create_token(8, TokenRole::Core));
    cluster.accepts(join_with_token(8, core(3)));
    assert_eq!(cluster.token(8).unwrap().used_by, None);
    cluster.accepts(revoke_token(7));
    cluster.accepts(join_with_token(7, core(3)));
    let mut impostor = core(3);
    impostor.key = [9; 32];
    let node = NodeId::new(3);
    let refusal = Rejection::Join(JoinRefusal::KeyMismatch { node });
    cluster.rejects(join_with_token(8, impostor), &refusal);
    assert_eq!(cluster.token(8).unwrap().used_by, None);
}

#[test]
fn replicant_token_is_reusable_until_expiry() {
    let mut cluster = TestCluster::formed();
    cluster.run(create_token(7, TokenRole::Replicant));
    for id in [8, 9] {
        cluster.accepts(join_with_token(7, replicant(id)));
    }
    assert_eq!(cluster.token(7).unwrap().used_by, None);
    cluster.time = 61_000;
    let at = Timestamp::new(61_000);
    let expired = Rejection::Token(TokenRefusal::Expired { at });
    cluster.rejects(join_with_token(7, replicant(10)), &expired);
    // A leader whose clock is behind does not make the token valid again.
    cluster.time = 5_000;
    cluster.rejects(join_with_token(7, replicant(10)), &expired);
}

#[test]
fn revoked_tokens_are_unknown() {
    let mut cluster = TestCluster::formed();
    cluster.run(create_token(7, TokenRole::Replicant));
    cluster.accepts(revoke_token(7));
    let unknown = Rejection::Token(TokenRefusal::Unknown);
    cluster.rejects(join_with_token(7, replicant(9)), &unknown);
    cluster.rejects(revoke_token(7), &unknown);
    let expected = [
        "core1: token 0000000000000007 was created for role replicant",
        "core1: token 0000000000000007 was revoked",
    ];
    assert_eq!(cluster.event_log(), expected);
}

#[test]
fn token_creation_is_idempotent() {
    let mut cluster = TestCluster::formed();
    cluster.run(create_token(7, TokenRole::Core));
    cluster.time = 2_000;
    cluster.accepts(create_token(7, TokenRole::Core));
    assert_eq!(cluster.token(7).unwrap().created, Timestamp::new(1_000));
    let id = TokenId::new(7);
    let id_taken = Rejection::TokenIdInUse { id };
    let create_with = |role, key, lifetime_ms| Command::CreateToken {
        id,
        role,
        key: [key; 32],
        lifetime_ms,
    };
    for conflicting in [
        create_with(TokenRole::Replicant, 7, LIFETIME_MS),
        create_with(TokenRole::Core, 8, LIFETIME_MS),
        create_with(TokenRole::Core, 7, LIFETIME_MS + 1),
    ] {
        cluster.rejects(conflicting, &id_taken);
    }
    assert_eq!(cluster.event_log().len(), 1);
    // The ID of an expired token can be reused with any parameters.
    cluster.time = 61_000;
    let reuse_id = create_with(TokenRole::Replicant, 8, LIFETIME_MS);
    cluster.accepts(reuse_id);
    assert_eq!(cluster.token(7).unwrap().created, Timestamp::new(61_000));
}

#[test]
fn token_lifetime_and_count_are_limited() {
    let mut cluster = TestCluster::formed();
    let create_with = |id, lifetime_ms| Command::CreateToken {
        id: TokenId::new(id),
        role: TokenRole::Core,
        key: [0; 32],
        lifetime_ms,
    };
    let min_lifetime = limits::MIN_TOKEN_LIFETIME_MS;
    let max_lifetime = limits::MAX_TOKEN_LIFETIME_MS;
    let bad_lifetime = Reply::Rejected(Rejection::InvalidTokenLifetime);
    for (lifetime_ms, expected) in [
        (min_lifetime - 1, bad_lifetime.clone()),
        (min_lifetime, Reply::Done),
        (max_lifetime, Reply::Done),
        (max_lifetime + 1, bad_lifetime.clone()),
        (u64::MAX, bad_lifetime),
    ] {
        // The lifetime doubles as a unique token ID.
        let reply = cluster.run(create_with(lifetime_ms, lifetime_ms));
        assert_eq!(reply, expected, "{lifetime_ms}");
    }
    // Fill the table; the loop above has already created two tokens.
    let commands = (0..limits::MAX_TOKENS as u64 - 2).map(|id| create_with(id, LIFETIME_MS));
    cluster.submit(1, 1, commands.collect()).unwrap();
    assert_eq!(cluster.state.tokens().count(), limits::MAX_TOKENS);
    let too_many = too_large(CommandLimit::Tokens, limits::MAX_TOKENS);
    cluster.rejects(create_with(5_000_000, LIFETIME_MS), &too_many);
    // A rejected command removes nothing, but an expired token makes room for a new one.
    assert_eq!(cluster.state.tokens().count(), limits::MAX_TOKENS);
    // The token with the minimum lifetime (one second) expires now.
    cluster.time = 2_000;
    cluster.accepts(create_with(5_000_000, LIFETIME_MS));
    assert_eq!(cluster.state.tokens().count(), limits::MAX_TOKENS);
    assert!(cluster.token(min_lifetime).is_none());
}

#[test]
fn token_stays_used_after_its_core_is_removed() {
    let mut cluster = TestCluster::formed();
    cluster.run(create_token(7, TokenRole::Core));
    cluster.run(join_with_token(7, core(3)));
    let node = NodeId::new(3);
    cluster.start(3, 1);
    cluster.run(remove(3));
    let removed = Rejection::Join(JoinRefusal::Removed { node });
    cluster.rejects(join_with_token(7, core(3)), &removed);
    let already_used = Rejection::Token(TokenRefusal::Used { by: node });
    cluster.rejects(join_with_token(7, core(4)), &already_used);
    let restored = cluster.snapshot_round_trip();
    assert_eq!(restored.token(TokenId::new(7)), cluster.token(7));
}

/// A rotation adds a CA with the next serial number, and removes the old CA once every member is
/// listed in `renewed` as having a certificate from the new one.
#[test]
fn authorities_rotate_one_at_a_time() {
    let mut cluster = TestCluster::formed();
    let wrong_serial = |expected| Reply::Rejected(Rejection::WrongAuthoritySerial { expected });
    let is_newest = Reply::Rejected(Rejection::NewestAuthority);
    let rotation_in_progress = Reply::Rejected(Rejection::RotationInProgress);
    let remove_with_renewed = |serial, ids: &[u64]| Command::RemoveAuthority {
        serial,
        renewed: ids.iter().copied().map(NodeId::new).collect(),
    };
    let remove = |serial| remove_with_renewed(serial, &[1, 2, 3]);
    let node = NodeId::new(2);
    let still_needed = Reply::Rejected(Rejection::AuthorityInUse { node });
    // Each row is a command, its reply and the serial numbers of the CAs afterwards.
    for (command, expected, serials) in [
        (remove(1), Reply::Done, vec![]),
        (add_authority(0, "a"), wrong_serial(1), vec![]),
        (add_authority(2, "a"), wrong_serial(1), vec![]),
        (add_authority(1, "a"), Reply::Done, vec![1]),
        (add_authority(1, "a"), Reply::Done, vec![1]),
        (add_authority(1, "b"), wrong_serial(2), vec![1]),
        (add_authority(3, "b"), wrong_serial(2), vec![1]),
        (remove(1), is_newest.clone(), vec![1]),
        (add_authority(2, "b"), Reply::Done, vec![1, 2]),
        (add_authority(1, "a"), Reply::Done, vec![1, 2]),
        (add_authority(3, "c"), rotation_in_progress, vec![1, 2]),
        (remove(2), is_newest, vec![1, 2]),
        (remove_with_renewed(1, &[1, 3]), still_needed, vec![1, 2]),
        (remove(1), Reply::Done, vec![2]),
        (remove_with_renewed(1, &[]), Reply::Done, vec![2]),
        (add_authority(1, "a"), wrong_serial(3), vec![2]),
        (add_authority(3, "c"), Reply::Done, vec![2, 3]),
    ] {
        let description = format!("{command:?}");
        assert_eq!(cluster.run(command), expected, "{description}");
        assert_eq!(cluster.serials(), serials, "{description}");
        let restored = cluster.snapshot_round_trip();
        assert!(restored.authorities().eq(cluster.state.authorities()));
    }
    let expected = [
        "core1: certificate authority 1 was added",
        "core1: certificate authority 2 was added",
        "core1: certificate authority 1 was removed",
        "core1: certificate authority 3 was added",
    ];
    assert_eq!(cluster.event_log(), expected);
}

#[test]
fn authorities_are_bounded_in_size() {
    let mut cluster = TestCluster::formed();
    let certificate = limits::MAX_AUTHORITY_CERTIFICATE_BYTES;
    let key = limits::MAX_AUTHORITY_KEY_BYTES;
    let add = |certificate, key| Command::AddAuthority {
        serial: 1,
        certificate: vec![1; certificate],
        key: SecretKey::new(vec![2; key]),
    };
    let long_certificate = too_large(CommandLimit::AuthorityCertificate, certificate);
    cluster.rejects(add(certificate + 1, key), &long_certificate);
    let long_key = too_large(CommandLimit::AuthorityKey, key);
    cluster.rejects(add(certificate, key + 1), &long_key);
    cluster.accepts(add(certificate, key));
}

/// Commands and CAs may be logged with `Debug`, which must not reveal private keys.
#[test]
fn debug_output_redacts_private_keys() {
    let mut cluster = TestCluster::formed();
    let command = Command::AddAuthority {
        serial: 1,
        certificate: b"public".to_vec(),
        key: SecretKey::new(vec![211; 3]),
    };
    cluster.run(command.clone());
    let (_, authority) = cluster.state.authorities().next().unwrap();
    assert_eq!(authority.key.as_bytes(), [211; 3]);
    let output = format!("{command:?} {authority:?} {:?}", cluster.state);
    assert!(
        output.contains("redacted") && !output.contains("211"),
        "{output}"
    );
}
