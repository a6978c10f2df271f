//! Tests of the SCRAM-SHA-256 server: the RFC 7677 example, malformed messages, replay and user
//! enumeration.

use std::sync::LazyLock;

use proptest::prelude::*;
use quorate_model::access::command::PolicyChange;
use quorate_model::access::{OldPassword, PasswordHash, UserName};
use quorate_model::ids::Timestamp;
use quorate_test_support::scram::ScramClient;

use super::*;
use crate::fixture::{ACME, BETA, CLUSTER, policy_with, policy_with_tenants};

const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

/// The user, password and salt of RFC 7677, section 3, a user whose name needs escaping, and one
/// with the MD5 hash of `pencil`.
static POLICY: LazyLock<Policy> = LazyLock::new(|| {
    let salt = BASE64.decode(SALT.as_bytes()).unwrap();
    let iterations = 4096_u32.try_into().unwrap();
    let hash = |password: &[u8]| ScramKeys::derive(password, &salt, iterations).encode();
    let imported = PasswordHash::new("$digest$md5$prefix$$qPaDC855Copn/C6E4SCTug==");
    policy_with(&[
        ("user", hash(b"pencil")),
        ("a,b=c", hash(b"rubber")),
        ("imported", imported),
    ])
});

fn start(client_first: &[u8], nonce: &str) -> Step {
    begin(client_first, nonce, CLUSTER, &Tenancy::default(), &POLICY)
}

/// Returns the server's challenge, and the exchange that waits for the client's answer.
fn expect_challenge(step: Step) -> (Vec<u8>, Box<Exchange>) {
    match step {
        Step::Challenge { data, next } => (data, next),
        Step::Granted { user, .. } => panic!("expected a challenge, got {user:?}"),
        Step::Refused(refusal) => panic!("{refusal}"),
    }
}

fn expect_refusal(step: Step) -> Refusal {
    match step {
        Step::Refused(refusal) => refusal,
        Step::Challenge { .. } => panic!("expected a refusal, got a challenge"),
        Step::Granted { user, .. } => panic!("expected a refusal, got {user:?}"),
    }
}

/// Runs a complete exchange and returns the authenticated user.
fn authenticate(mut client: ScramClient<'_>) -> Result<String, Refusal> {
    let (data, next) = expect_challenge(start(&client.client_first(), SERVER_NONCE));
    match next.advance(&client.client_final(&data)) {
        Step::Granted { data, user } => {
            assert!(client.verify_server_final(&data));
            Ok(user.name.to_string())
        }
        other => Err(expect_refusal(other)),
    }
}

#[test]
fn matches_rfc_7677_example() {
    let client_first = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    let (data, next) = expect_challenge(start(client_first, SERVER_NONCE));
    let server_first = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                        s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    assert_eq!(str::from_utf8(&data), Ok(server_first));
    let client_final = b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                 p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    let Step::Granted { data, user } = next.advance(client_final) else {
        panic!("valid proof was not accepted");
    };
    assert_eq!(user.name.as_str(), "user");
    let server_final = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
    assert_eq!(str::from_utf8(&data), Ok(server_final));
}

#[test]
fn one_challenge_serves_the_old_and_the_new_password() {
    let old = password::hash(b"old").unwrap();
    let new = password::hash_like(&old, b"new").unwrap();
    let mut policy = policy_with(&[("user", new.clone())]);
    let kept = OldPassword {
        hash: old.clone(),
        until: Timestamp::NEVER,
    };
    policy.apply(PolicyChange::OldPasswordSet(
        UserName::new("user").unwrap(),
        Some(kept),
    ));
    for (text, hash) in [("old", old), ("new", new)] {
        let mut client = ScramClient::new("user", text, CLIENT_NONCE);
        let (data, next) = expect_challenge(begin(
            &client.client_first(),
            SERVER_NONCE,
            CLUSTER,
            &Tenancy::default(),
            &policy,
        ));
        let Step::Granted { data, user } = next.advance(&client.client_final(&data)) else {
            panic!("the {text} password was refused");
        };
        assert!(client.verify_server_final(&data));
        assert_eq!(user.method, Method::Password(hash));
    }
}

#[test]
fn only_correct_password_authenticates() {
    for header in ["n,,", "y,,", "n,a=user,"] {
        let mut client = ScramClient::new("user", "pencil", CLIENT_NONCE);
        client.gs2_header = header;
        let user = authenticate(client);
        assert_eq!(user.as_deref(), Ok("user"), "{header}");
    }
    let escaped = ScramClient::new("a,b=c", "rubber", CLIENT_NONCE);
    assert_eq!(authenticate(escaped).as_deref(), Ok("a,b=c"));
    for (user, password) in [
        ("user", "Pencil"),
        ("user", ""),
        ("user", "rubber"),
        ("User", "pencil"),
        ("nobody", "pencil"),
        ("imported", "pencil"),
    ] {
        let client = ScramClient::new(user, password, CLIENT_NONCE);
        let result = authenticate(client);
        assert_eq!(result, Err(Refusal::WrongProof), "{user}");
    }
}

/// The server challenges an unknown user with a made-up (decoy) salt that looks like a real one.
#[test]
fn unknown_users_are_indistinguishable_from_known_ones() {
    let server_first_for = |user: &str| {
        let client_first = ScramClient::new(user, "", CLIENT_NONCE).client_first();
        let (data, _) = expect_challenge(start(&client_first, SERVER_NONCE));
        String::from_utf8(data).unwrap()
    };
    let [known, unknown, other_unknown, unknown_again] =
        ["user", "nobody", "nobody else", "nobody"].map(server_first_for);
    assert_eq!(known.len(), unknown.len());
    assert_eq!(known.len(), server_first_for("imported").len());
    assert_ne!(unknown, other_unknown);
    assert_eq!(unknown, unknown_again, "decoy salt must be stable");
    let iterations = |data: &str| data.rsplit_once(",i=").unwrap().1.to_owned();
    assert_eq!(iterations(&known), iterations(&unknown));
}

#[test]
fn refuses_invalid_client_first() {
    use Refusal::{Malformed, Unsupported};
    // The refusal for a field that is absent, out of order or lacks its prefix, such as `r=`.
    let missing = Malformed("expected `n,,n=user,r=nonce`");
    let flag = Malformed("GS2 flag is not n, y or p");
    let binding = Unsupported("channel binding");
    let impersonation = Unsupported("acting as another user");
    let name = Unsupported("invalid user name");
    let escape = Malformed("unescaped equals sign in name");
    let nonce = Malformed("nonce is empty or not printable");
    let extension = Malformed("extension is not `letter=value`");
    let cases: &[(&[u8], Refusal)] = &[
        (b"", missing),
        (b"n", missing),
        (b"n,", missing),
        (b"n,,", missing),
        (b"n,,n=user", missing),
        (b"n,,r=nonce,n=user", missing),
        (b"n,,user,r=nonce", missing),
        (b"n,,n=user,nonce", missing),
        (b"n,user,n=user,r=nonce", missing),
        (b"n=user,r=nonce", flag),
        (b"N,,n=user,r=nonce", flag),
        (b",,n=user,r=nonce", flag),
        (b"p=tls-unique,,n=user,r=nonce", binding),
        (b"n,a=root,n=user,r=nonce", impersonation),
        (b"n,a=,n=user,r=nonce", impersonation),
        (b"n,,m=x,n=user,r=nonce", Unsupported("mandatory extension")),
        (b"n,,n=user,r=nonce,m=x", Unsupported("mandatory extension")),
        (b"n,,n=,r=nonce", name),
        (b"n,,n=us\0er,r=nonce", name),
        (&[b'n'; 20_000], Malformed("message is too long")),
        (b"n,,n=us=er,r=nonce", escape),
        (b"n,,n=us=2cer,r=nonce", escape),
        (b"n,,n=user=,r=nonce", escape),
        (b"n,,n=user,r=", nonce),
        (b"n,,n=user,r=non ce", nonce),
        (b"n,,n=user,r=non\x7fce", nonce),
        (b"n,,n=user,r=nonce,", extension),
        (b"n,,n=user,r=nonce,1=x", extension),
        (b"n,,n=user,r=nonce,x=", extension),
        (b"n,,n=user,r=nonce,x=\0", extension),
        (b"n,,n=user,r=\xff", Malformed("invalid UTF-8")),
    ];
    for (client_first, expected) in cases {
        let actual = expect_refusal(start(client_first, SERVER_NONCE));
        assert_eq!(actual, *expected, "{}", client_first.escape_ascii());
    }
    // Unknown optional extensions are ignored.
    expect_challenge(start(b"n,,n=user,r=nonce,x=y,Z=0", SERVER_NONCE));
}

#[test]
fn refuses_invalid_client_final() {
    use Refusal::{Malformed, Unsupported, WrongProof};
    let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
    let proof = BASE64.encode(&[7; 32]);
    let short_proof = BASE64.encode(&[7; 31]);
    // The refusal for a field that is absent or out of order.
    let missing = Malformed("expected `c=biws,r=nonce,p=proof`");
    let nonce_mismatch = Malformed("nonce differs from server-first");
    let binding_mismatch = Malformed("channel binding differs from client-first");
    let proof_length = Malformed("proof is not 32 bytes long");
    let mandatory = Unsupported("mandatory extension");
    let extension = Malformed("extension is not `letter=value`");
    let invalid_base64 = Malformed("invalid base64");
    let cases = [
        (String::new(), missing),
        (format!("c=biws,r={nonce}"), missing),
        (format!("p={proof}"), missing),
        (format!("c=biws,p={proof}"), missing),
        (format!("r={nonce},c=biws,p={proof}"), missing),
        (format!("c=biws,r={nonce},p=,x=y"), invalid_base64),
        (format!("c=biws,r={nonce},p={proof}="), invalid_base64),
        (format!("c=biws,r={nonce},p={proof} "), invalid_base64),
        (format!("c=bi ws,r={nonce},p={proof}"), invalid_base64),
        (format!("c=biws,r={nonce},p="), proof_length),
        (format!("c=biws,r={nonce},p={short_proof}"), proof_length),
        // `eSws` decodes to the GS2 header `y,,`, but the client's first message had `n,,`.
        (format!("c=eSws,r={nonce},p={proof}"), binding_mismatch),
        (format!("c=,r={nonce},p={proof}"), binding_mismatch),
        (format!("c=biws,r={CLIENT_NONCE},p={proof}"), nonce_mismatch),
        (format!("c=biws,r={SERVER_NONCE},p={proof}"), nonce_mismatch),
        (format!("c=biws,r={nonce}x,p={proof}"), nonce_mismatch),
        (format!("c=biws,r={nonce},m=x,p={proof}"), mandatory),
        (format!("c=biws,r={nonce},x,p={proof}"), extension),
        (format!("c=biws,r={nonce},p={proof}"), WrongProof),
    ];
    let client_first = ScramClient::new("user", "pencil", CLIENT_NONCE).client_first();
    for (client_final, expected) in cases {
        let (_, next) = expect_challenge(start(&client_first, SERVER_NONCE));
        let refusal = expect_refusal(next.advance(client_final.as_bytes()));
        assert_eq!(refusal, expected, "{client_final}");
    }
}

/// A proof is bound to one exchange, so an eavesdropper cannot reuse it.
#[test]
fn replayed_proof_is_refused() {
    let mut client = ScramClient::new("user", "pencil", CLIENT_NONCE);
    let (data, next) = expect_challenge(start(&client.client_first(), SERVER_NONCE));
    let captured = client.client_final(&data);
    assert!(matches!(next.advance(&captured), Step::Granted { .. }));
    let (_, next) = expect_challenge(start(&client.client_first(), "fresh"));
    let replayed = String::from_utf8(captured).unwrap();
    let nonce_mismatch = Refusal::Malformed("nonce differs from server-first");
    let refusal = expect_refusal(next.advance(replayed.as_bytes()));
    assert_eq!(refusal, nonce_mismatch);
    let (_, next) = expect_challenge(start(&client.client_first(), "fresh"));
    let with_new_nonce = replayed.replace(SERVER_NONCE, "fresh");
    let refusal = expect_refusal(next.advance(with_new_nonce.as_bytes()));
    assert_eq!(refusal, Refusal::WrongProof);
}

#[test]
fn debug_output_hides_secrets() {
    let client_first = ScramClient::new("user", "pencil", CLIENT_NONCE).client_first();
    let (_, next) = expect_challenge(start(&client_first, SERVER_NONCE));
    assert_eq!(format!("{next:?}"), "scram::Exchange { .. }");
}

/// Random bytes mixed with fragments of valid SCRAM messages.
fn arbitrary_message() -> impl Strategy<Value = Vec<u8>> {
    let fragments = prop_oneof![
        proptest::sample::select(vec![
            "n", "y", "p=", ",", "=", "n=", "r=", "a=", "m=", "c=", "biws", "=2C", "=3D", "user",
            "nonce", ",p=", "AAAA",
        ])
        .prop_map(|fragment| fragment.as_bytes().to_vec()),
        proptest::collection::vec(any::<u8>(), 0..4),
    ];
    proptest::collection::vec(fragments, 0..16).prop_map(|fragments| fragments.concat())
}

proptest! {
    #[test]
    fn arbitrary_input_never_authenticates_or_panics(client_first in arbitrary_message(), client_final in arbitrary_message()) {
        if let Step::Challenge { data, next } = start(&client_first, SERVER_NONCE) {
            prop_assert!(data.starts_with(b"r="));
            prop_assert!(matches!(next.advance(&client_final), Step::Refused(_)));
        }
        let client_first = ScramClient::new("user", "pencil", CLIENT_NONCE).client_first();
        let (_, next) = expect_challenge(start(&client_first, SERVER_NONCE));
        prop_assert!(matches!(next.advance(&client_final), Step::Refused(_)));
    }
}

#[test]
fn user_of_a_tenant_needs_its_prefix_or_its_listener() {
    let policy = policy_with_tenants(&[(ACME, "user", password::hash(b"pencil").unwrap())]);
    let tenant_of = |bound, login: &str| {
        let mut client = ScramClient::new(login, "pencil", CLIENT_NONCE);
        let tenancy = Tenancy::new(bound, &policy);
        let client_first = client.client_first();
        let step = begin(&client_first, SERVER_NONCE, CLUSTER, &tenancy, &policy);
        let (data, next) = expect_challenge(step);
        match next.advance(&client.client_final(&data)) {
            Step::Granted { user, .. } => Some(user.name.tenant()),
            _ => None,
        }
    };
    assert_eq!(tenant_of(None, "acme:user"), Some(ACME));
    assert_eq!(tenant_of(Some(ACME), "user"), Some(ACME));
    assert_eq!(tenant_of(None, "user"), None);
    assert_eq!(tenant_of(Some(BETA), "acme:user"), None);
}
