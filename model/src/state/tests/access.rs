//! Tests of users, ACL rules and imports, and of the ownership of client IDs by principals.

use std::assert_matches;

use super::*;
use crate::access::command::{
    AccessCommand, AccessRejection, Edit, IMPORT_IDLE_TIMEOUT_MS, ImportId,
};
use crate::access::revocations::MAX_REVOCATIONS;
use crate::access::{
    Action, Client, Grant, HoldReason, ManagedBy, Method, NameMatcher, PasswordHash, Permission,
    Policy, Principal, Rule, RuleId, RuleTopic, UserName,
};
use crate::ids::TenantId;
use crate::retained::QoS;
use crate::session::will::WillId;

fn name(text: &str) -> UserName {
    UserName::new(text).unwrap()
}

fn access(command: AccessCommand) -> Command {
    Command::Access(Box::new(command))
}

fn edit(edit: Edit) -> Command {
    access(AccessCommand::Edit(edit))
}

fn begin(id: u64, source: ManagedBy) -> Command {
    let id = ImportId::new(id);
    access(AccessCommand::BeginImport { id, source })
}

fn stage(id: u64, edits: Vec<Edit>) -> Command {
    let id = ImportId::new(id);
    access(AccessCommand::Stage { id, edits })
}

fn commit(id: u64) -> Command {
    let id = ImportId::new(id);
    access(AccessCommand::CommitImport { id })
}

fn set_user(user: &str, hash: &str, replace: bool) -> Edit {
    Edit::AddUser {
        name: name(user),
        password: PasswordHash::new(hash),
        is_superuser: false,
        replace,
    }
}

fn add_user(user: &str) -> Edit {
    set_user(user, "hash", false)
}

fn promote(user: &str) -> Edit {
    Edit::UpdateUser {
        name: name(user),
        password: None,
        is_superuser: Some(true),
    }
}

fn remove_user(user: &str) -> Edit {
    Edit::RemoveUser { name: name(user) }
}

fn add_rule_for(user: NameMatcher) -> Edit {
    let rule = Rule {
        user,
        ..Rule::new(Permission::Allow, Action::All, RuleTopic::Any)
    };
    Edit::AddRule { rule, priority: 0 }
}

fn add_rule() -> Edit {
    add_rule_for(NameMatcher::Any)
}

fn remove_rule(id: u64) -> Edit {
    let id = RuleId::new(id);
    Edit::RemoveRule { id }
}

/// The names of the users and the IDs of the rules.
fn contents(policy: &Policy) -> String {
    let users = policy
        .users_of(TenantId::DEFAULT, "")
        .map(|(name, _)| name.to_string());
    let rules = policy
        .rules_of(TenantId::DEFAULT)
        .map(|rule| rule.id.to_string());
    users.chain(rules).collect::<Vec<_>>().join(" ")
}

impl TestCluster {
    fn policy(&self) -> &Policy {
        self.state.view().policy()
    }

    #[track_caller]
    fn refuses(&mut self, command: Command, rejection: AccessRejection) {
        self.rejects(command, &Rejection::Access(rejection));
    }

    #[track_caller]
    fn adds_rule(&mut self, id: u64) {
        let id = RuleId::new(id);
        assert_eq!(self.run(edit(add_rule())), Reply::RuleAdded { id });
    }

    #[track_caller]
    fn imports(&mut self, source: ManagedBy, edits: Vec<Edit>) {
        for command in [begin(9, source), stage(9, edits), commit(9)] {
            self.accepts(command);
        }
    }
}

pub(super) fn cluster_at(version: u16) -> TestCluster {
    let mut founder = member(candidate(1, Roles::Core));
    founder.max_version = version;
    let mut cluster = TestCluster::unformed();
    cluster.accepts(form(vec![founder]));
    cluster
}

/// Whether an anonymous client may have lost its right to a message that was routed at `revision`.
fn is_revoked_after(cluster: &TestCluster, revision: Revision) -> bool {
    let client = Client {
        principal: None,
        id: "c",
        address: [127, 0, 0, 1].into(),
    };
    cluster
        .policy()
        .is_revoked_after(revision, client, "t", QoS::AtLeastOnce)
}

#[test]
fn revocation_dates_from_its_commit_and_outlasts_the_limit() {
    for version in [3, 4] {
        let mut cluster = cluster_at(version);
        cluster.adds_rule(1);
        cluster.accepts(begin(1, ManagedBy::Api));
        cluster.accepts(stage(1, vec![remove_rule(1)]));
        cluster.snapshot_round_trip();
        let staged = cluster.state.revision();
        assert!(!is_revoked_after(&cluster, staged));
        cluster.accepts(commit(1));
        assert_eq!(is_revoked_after(&cluster, staged), version == 4);
        assert!(!is_revoked_after(&cluster, cluster.state.revision()));

        let for_others = (2..).take(MAX_REVOCATIONS).flat_map(|id| {
            [
                add_rule_for(NameMatcher::exact("ann").unwrap()),
                remove_rule(id),
            ]
        });
        cluster.imports(ManagedBy::Api, for_others.collect());
        assert!(cluster.policy().revocations.len() <= MAX_REVOCATIONS);
        assert_eq!(is_revoked_after(&cluster, staged), version == 4);
    }
}

#[test]
fn rule_update_keeps_the_id_and_detects_a_concurrent_change() {
    let mut cluster = cluster_at(4);
    cluster.adds_rule(1);
    cluster.adds_rule(2);
    let id = RuleId::new(1);
    let update = edit(Edit::UpdateRule {
        expected: Box::new(cluster.policy().rule(id).unwrap().clone()),
        rule: Box::new(Rule::new(Permission::Deny, Action::All, RuleTopic::Any)),
        priority: 0,
    });
    assert_eq!(update.required_version(), Some(4));
    let before = cluster.state.revision();
    cluster.accepts(update.clone());
    assert!(is_revoked_after(&cluster, before));
    cluster.refuses(update, AccessRejection::RuleChanged(id));
    cluster.adds_rule(3);
    assert_eq!(contents(cluster.policy()), "1 2 3");
}

#[test]
fn old_password_ends_with_its_period_or_the_next_change() {
    let passwords = |cluster: &TestCluster| {
        let hashes = cluster.policy().passwords(&name("ann"));
        Vec::from_iter(hashes.map(PasswordHash::reveal)).join(" ")
    };
    let rotate = |hash: &str| {
        edit(Edit::RotatePassword {
            name: name("ann"),
            password: PasswordHash::new(hash),
            keep_ms: 60_000,
        })
    };
    let mut cluster = cluster_at(4);
    cluster.accepts(edit(set_user("ann", "a", false)));
    for (command, expected) in [
        (rotate("b"), "b a"),
        (rotate("b"), "b a"),
        (edit(promote("ann")), "b a"),
        (rotate("c"), "c b"),
        (edit(set_user("ann", "d", true)), "d"),
        (rotate("e"), "e d"),
        (edit(remove_user("ann")), ""),
        (edit(set_user("ann", "f", false)), "f"),
        (rotate("g"), "g f"),
    ] {
        cluster.accepts(command);
        assert_eq!(passwords(&cluster), expected);
    }
    cluster.time += 60_000;
    let restored = cluster.snapshot_round_trip();
    assert!(restored.has_expired_passwords(Timestamp::new(cluster.time)));
    let changes = cluster.effects(1, Command::Barrier).changes;
    assert!(changes.iter().any(Change::affects_access));
    assert_eq!(passwords(&cluster), "g");
}

const PUBLISH: (&str, QoS, bool) = ("t", QoS::AtLeastOnce, false);

fn ann(method: Method) -> Principal {
    let name = name("ann");
    Principal { name, method }
}

fn with_password(hash: &str) -> Principal {
    ann(Method::Password(PasswordHash::new(hash)))
}

fn client_of(principal: &Principal) -> Client<'_> {
    Client {
        principal: Some(principal),
        id: "c",
        address: [127, 0, 0, 1].into(),
    }
}

/// Accepts a delayed message now, and returns a check of what holds it back later.
fn delay(
    cluster: &TestCluster,
    principal: &Principal,
) -> impl Fn(&TestCluster) -> Option<HoldReason> + use<> {
    let author = client_of(principal).will_author(PUBLISH);
    let stamp = Some(cluster.policy().stamp(client_of(principal), PUBLISH));
    move |later: &TestCluster| later.policy().hold_reason(&author, "c", stamp, PUBLISH)
}

#[test]
fn delayed_message_is_held_back_once_its_password_is_replaced_but_not_rotated() {
    let mut cluster = cluster_at(4);
    cluster.accepts(edit(set_user("ann", "a", false)));
    let first = delay(&cluster, &with_password("a"));
    cluster.accepts(edit(promote("ann")));
    cluster.accepts(edit(Edit::RotatePassword {
        name: name("ann"),
        password: PasswordHash::new("b"),
        keep_ms: 1,
    }));
    let keep_old = Edit::SetOldPassword {
        name: name("ann"),
        hash: Some(PasswordHash::new("b")),
    };
    cluster.imports(ManagedBy::File, vec![set_user("ann", "c", true), keep_old]);
    assert_eq!(first(&cluster), None);

    cluster.accepts(begin(1, ManagedBy::File));
    cluster.accepts(stage(1, vec![set_user("ann", "d", true)]));
    let during_import = delay(&cluster, &with_password("c"));
    cluster.accepts(commit(1));
    assert_eq!(during_import(&cluster), Some(HoldReason::PasswordChanged));
    let second = delay(&cluster, &with_password("d"));
    assert_eq!(second(&cluster), None);

    cluster.imports(ManagedBy::File, vec![remove_user("ann")]);
    assert_eq!(second(&cluster), Some(HoldReason::UserRemoved));
    cluster.accepts(edit(set_user("ann", "d", false)));
    assert_eq!(second(&cluster), Some(HoldReason::PasswordChanged));
    cluster.snapshot_round_trip();
    cluster.accepts(edit(Edit::ReleaseDelayed { name: name("ann") }));
    assert_eq!([first(&cluster), second(&cluster)], [None, None]);
}

#[test]
fn new_credentials_revive_nothing_of_a_revoked_user() {
    let token = |issued_ms| {
        ann(Method::Jwt(Box::new(Grant {
            issued: Some(Timestamp::new(issued_ms)),
            ..Grant::default()
        })))
    };
    let mut cluster = cluster_at(4);
    let stolen = [with_password("a"), token(0), ann(Method::Certificate)];
    let fresh = [with_password("b"), token(u64::MAX)];
    let accepted = |cluster: &TestCluster| {
        let principals = stolen.iter().chain(&fresh);
        Vec::from_iter(principals.map(|principal| cluster.policy().accepts(principal)))
    };
    let reinstate = || edit(Edit::ReinstateUser { name: name("ann") });
    cluster.refuses(reinstate(), AccessRejection::NotRevoked(name("ann")));
    cluster.accepts(edit(set_user("ann", "a", false)));
    let messages = stolen
        .each_ref()
        .map(|principal| delay(&cluster, principal));

    cluster.accepts(edit(Edit::RevokeUser { name: name("ann") }));
    assert_eq!(accepted(&cluster), [false; 5]);
    // A claim that was on its way.
    let late = Epoch::new(cluster.effects(1, Command::Barrier).revision);
    cluster.accepts(edit(Edit::RotatePassword {
        name: name("ann"),
        password: PasswordHash::new("b"),
        keep_ms: 60_000,
    }));
    assert_eq!(accepted(&cluster), [false, false, false, true, false]);
    cluster.accepts(reinstate());
    assert_eq!(accepted(&cluster), [false, false, true, true, true]);
    cluster.snapshot_round_trip();

    let next = Epoch::new(cluster.effects(1, Command::Barrier).revision);
    for principal in &fresh {
        let author = client_of(principal).will_author(PUBLISH);
        assert!(cluster.policy().is_will_revoked(&author, late));
        assert!(!cluster.policy().is_will_revoked(&author, next));
        assert_eq!(delay(&cluster, principal)(&cluster), None);
    }
    for message in &messages {
        assert_eq!(message(&cluster), Some(HoldReason::Revoked));
    }
    cluster.accepts(edit(Edit::UndoRevocation { name: name("ann") }));
    assert_eq!(accepted(&cluster), [true; 5]);
    assert!(messages.iter().all(|message| message(&cluster).is_none()));
}

#[test]
fn second_revocation_keeps_the_passwords_of_the_first() {
    let mut cluster = TestCluster::formed();
    for password in ["a", "b"] {
        cluster.accepts(edit(set_user("ann", password, true)));
        cluster.accepts(edit(Edit::RevokeUser { name: name("ann") }));
    }
    for (password, is_revoked) in [("a", true), ("b", true), ("c", false)] {
        cluster.accepts(edit(set_user("ann", password, true)));
        let policy = cluster.policy();
        assert_eq!(policy.has_revoked_password(&name("ann")), is_revoked);
    }
}

#[test]
fn users_are_added_changed_and_removed() {
    let mut cluster = TestCluster::formed();
    for missing in [promote("ann"), remove_user("ann")] {
        cluster.refuses(edit(missing), AccessRejection::NoSuchUser(name("ann")));
    }
    cluster.accepts(edit(add_user("ann")));
    let exists = AccessRejection::UserExists(name("ann"));
    cluster.refuses(edit(add_user("ann")), exists);
    cluster.accepts(edit(set_user("ann", "other", true)));
    cluster.accepts(edit(promote("ann")));
    let ann = cluster.policy().user(&name("ann")).unwrap();
    assert_eq!((ann.password.reveal(), ann.is_superuser), ("other", true));
    cluster.accepts(edit(remove_user("ann")));
    assert_eq!(contents(cluster.policy()), "");
}

#[test]
fn user_name_with_the_client_id_prefix_is_rejected() {
    let mut cluster = TestCluster::formed();
    let reserved = AccessRejection::ReservedName(name("clientid:meter"));
    cluster.refuses(edit(add_user("clientid:meter")), reserved);
    cluster.accepts(edit(add_user("clientid")));
}

#[test]
fn removing_the_last_user_and_rule_does_not_open_the_cluster() {
    let latches = |policy: &Policy| {
        let settings = policy.settings();
        (settings.has_had_users, settings.denies_by_default)
    };
    let mut cluster = TestCluster::formed();
    assert_eq!(latches(cluster.policy()), (false, false));
    cluster.accepts(edit(add_user("ann")));
    assert_eq!(latches(cluster.policy()), (true, false));
    cluster.adds_rule(1);
    cluster.accepts(edit(remove_user("ann")));
    cluster.accepts(edit(remove_rule(1)));
    cluster.state = cluster.snapshot_round_trip();
    assert_eq!(latches(cluster.policy()), (true, true));
    // Rule IDs are not reused.
    let missing = AccessRejection::NoSuchRule(RuleId::new(1));
    cluster.refuses(edit(remove_rule(1)), missing);
    cluster.adds_rule(2);
}

#[test]
fn edits_beyond_the_limits_are_rejected() {
    let mut cluster = TestCluster::formed();
    let hash = "x".repeat(limits::MAX_PASSWORD_HASH_BYTES + 1);
    let long_hash = set_user("ann", &hash, false);
    cluster.refuses(edit(long_hash), AccessRejection::HashTooLong);
    let long_name = NameMatcher::Exact("x".repeat(limits::MAX_RULE_TEXT_BYTES + 1));
    cluster.refuses(edit(add_rule_for(long_name)), AccessRejection::RuleTooLong);
    cluster.accepts(begin(1, ManagedBy::Api));
    let edits = vec![add_rule(); limits::MAX_STAGED_EDITS + 1];
    cluster.refuses(stage(1, edits), AccessRejection::TooManyEdits);

    cluster.accepts(begin(2, ManagedBy::Api));
    for _ in 0..limits::MAX_RULES_PER_SCOPE / limits::MAX_STAGED_EDITS {
        cluster.accepts(stage(2, vec![add_rule(); limits::MAX_STAGED_EDITS]));
    }
    cluster.accepts(commit(2));
    cluster.refuses(edit(add_rule()), AccessRejection::TooManyRulesInScope);
    let reply = cluster.run(edit(add_rule_for(NameMatcher::exact("ann").unwrap())));
    assert!(matches!(reply, Reply::RuleAdded { .. }), "{reply:?}");
}

#[test]
fn only_the_access_file_changes_what_it_declares() {
    let mut cluster = TestCluster::formed();
    let digest = Edit::SetFileDigest([1; 32]);
    cluster.imports(ManagedBy::File, vec![add_user("ann"), add_rule(), digest]);
    assert_eq!(cluster.policy().settings().file_digest, Some([1; 32]));
    let declared = || AccessRejection::DeclaredUser(name("ann"));
    for change in [
        set_user("ann", "x", true),
        promote("ann"),
        remove_user("ann"),
    ] {
        cluster.refuses(edit(change.clone()), declared());
        cluster.accepts(begin(1, ManagedBy::Api));
        cluster.refuses(stage(1, vec![change]), declared());
    }
    let declared = AccessRejection::DeclaredRule(RuleId::new(1));
    cluster.refuses(edit(remove_rule(1)), declared);
    cluster.imports(ManagedBy::File, vec![remove_user("ann"), remove_rule(1)]);
    assert_eq!(contents(cluster.policy()), "");
}

#[test]
fn import_takes_effect_in_one_step() {
    let mut cluster = TestCluster::formed();
    let settings = *cluster.policy().settings();
    let steps = [vec![add_user("ann"), add_rule()], vec![add_user("bob")]];
    let steps = steps.map(|edits| stage(1, edits));
    for command in [begin(1, ManagedBy::Api)].into_iter().chain(steps) {
        let changes = cluster.effects(1, command).changes;
        assert!(!changes.iter().any(Change::affects_access));
        assert_eq!(contents(cluster.policy()), "");
        assert_eq!(*cluster.policy().settings(), settings);
    }
    let changes = cluster.effects(1, commit(1)).changes;
    assert!(changes.iter().any(Change::affects_access));
    assert_eq!(contents(cluster.policy()), "ann bob 1");
    cluster.refuses(commit(1), AccessRejection::ImportDiscarded);
}

#[test]
fn rejected_edit_or_abort_discards_the_whole_import() {
    let mut cluster = TestCluster::formed();
    let id = ImportId::new(1);
    let bad_step = stage(1, vec![add_user("bob"), add_user("ann")]);
    let exists = Rejection::Access(AccessRejection::UserExists(name("ann")));
    for (last_step, reply) in [
        (bad_step, Reply::Rejected(exists)),
        (access(AccessCommand::AbortImport { id }), Reply::Done),
    ] {
        cluster.accepts(begin(1, ManagedBy::Api));
        cluster.accepts(stage(1, vec![add_user("ann"), add_rule()]));
        assert_eq!(cluster.run(last_step), reply);
        cluster.refuses(stage(1, Vec::new()), AccessRejection::ImportDiscarded);
        cluster.refuses(commit(1), AccessRejection::ImportDiscarded);
        assert_eq!(contents(cluster.policy()), "");
        assert!(!cluster.policy().settings().has_had_users);
    }
}

#[test]
fn import_does_not_undo_edits_made_while_it_was_staged() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(edit(add_user("eve")));
    cluster.adds_rule(1);
    cluster.accepts(begin(1, ManagedBy::Api));
    cluster.accepts(stage(1, vec![add_user("ann"), add_rule()]));
    cluster.accepts(edit(remove_user("eve")));
    cluster.accepts(edit(remove_rule(1)));
    cluster.accepts(edit(add_user("bob")));
    cluster.adds_rule(3);
    assert_eq!(contents(cluster.policy()), "bob 3");
    cluster.accepts(commit(1));
    assert_eq!(contents(cluster.policy()), "ann bob 2 3");
}

#[test]
fn only_an_idle_import_is_replaced() {
    for next_id in [1, 2] {
        let mut cluster = TestCluster::formed();
        cluster.accepts(begin(1, ManagedBy::Api));
        cluster.time += IMPORT_IDLE_TIMEOUT_MS - 1;
        // Each step restarts the timeout.
        cluster.accepts(stage(1, vec![add_user("ann")]));
        cluster.time += IMPORT_IDLE_TIMEOUT_MS - 1;
        let busy = AccessRejection::ImportInProgress;
        cluster.refuses(begin(next_id, ManagedBy::Api), busy);
        // The steps of another import leave the draft alone.
        cluster.refuses(stage(3, Vec::new()), AccessRejection::ImportDiscarded);
        cluster.time += 1;
        cluster.accepts(begin(next_id, ManagedBy::Api));
        cluster.accepts(stage(next_id, vec![add_user("bob")]));
        cluster.accepts(commit(next_id));
        assert_eq!(contents(cluster.policy()), "bob");
    }
}

#[test]
fn import_continues_after_a_snapshot() {
    let mut cluster = TestCluster::formed();
    cluster.imports(ManagedBy::Api, vec![add_user("eve"), add_rule()]);
    cluster.accepts(begin(1, ManagedBy::File));
    let regex = add_rule_for(NameMatcher::regex("^a").unwrap());
    cluster.accepts(stage(1, vec![remove_user("eve"), add_user("ann"), regex]));
    cluster.state = cluster.snapshot_round_trip();
    assert_eq!(contents(cluster.policy()), "eve 1");

    // A replicant that starts from the view's snapshot has the draft too.
    let mut snapshot = cluster.state.view_snapshot();
    let mut restoring = RestoringView::new(5, NodeId::new(1));
    while let Some(chunk) = snapshot.next_chunk() {
        restoring.push(&chunk).unwrap();
    }
    let mut view = restoring.finish().unwrap().view;
    for command in [stage(1, vec![add_rule()]), commit(1)] {
        let changes = cluster.effects(1, command).changes;
        changes.iter().for_each(|change| view.apply_change(change));
    }
    assert_eq!(view.digest(), cluster.state.view().digest());
    assert_eq!(contents(view.policy()), "ann 1 2 3");
    let ann = view.policy().user(&name("ann")).unwrap();
    assert_eq!(ann.source, ManagedBy::File);
}

fn session_as(user: &str, expected: Option<Epoch>) -> SessionRequest {
    SessionRequest {
        user: Some(name(user)),
        ..session(expected, 60)
    }
}

fn clean_as(user: &str, expected: Option<Epoch>) -> SessionRequest {
    SessionRequest {
        clean_start: true,
        expiry_s: 0,
        ..session_as(user, expected)
    }
}

#[test]
fn client_id_of_a_clean_session_belongs_to_its_user_on_all_nodes() {
    let mut cluster = TestCluster::formed();
    let with_will = SessionRequest {
        will: Some(will("gone", 0)),
        ..clean_as("ann", None)
    };
    let reply = cluster.run(claim_session("a", with_will));
    assert!(matches!(reply, Reply::Claimed { .. }), "{reply:?}");
    assert_eq!(cluster.state.session_count(), 0);
    cluster.state = cluster.snapshot_round_trip();
    let owner = cluster.owner_of("a");
    let epoch = cluster.epoch_of("a");
    for intruder in [
        claim_session("a", clean_as("bob", epoch)),
        claim_session("a", session_as("bob", epoch)),
        claim_session("a", session(epoch, 60)),
        claim("a", epoch),
    ] {
        let reply = cluster.execute(2, 1, intruder);
        assert_eq!(reply, Reply::Rejected(Rejection::UserMismatch));
        assert_eq!(cluster.owner_of("a"), owner);
    }
    cluster.accepts(leave_session("a", epoch.unwrap(), Some(0)));
    let reply = cluster.execute(2, 1, claim_session("a", clean_as("ann", epoch)));
    let Reply::ClaimedWithPreviousWill { epoch, will } = reply else {
        panic!("{reply:?}");
    };
    let remove_will = Command::RemoveWill {
        id: WillId::of_client(client("a"), will.epoch),
    };
    assert_eq!(cluster.execute(2, 1, remove_will), Reply::Done);
    assert_eq!(cluster.execute(2, 1, release("a", epoch)), Reply::Done);
    let reply = cluster.run(claim_session("a", clean_as("bob", None)));
    assert!(matches!(reply, Reply::Claimed { .. }), "{reply:?}");
}

#[test]
fn only_an_offline_anonymous_session_is_adopted() {
    let adopt = |user, epoch| SessionRequest {
        adopts_anonymous: true,
        ..session_as(user, Some(epoch))
    };
    let mut cluster = TestCluster::formed();
    let mismatch = Rejection::UserMismatch;
    let first = cluster.grant(1, "a", session(None, 60));
    cluster.rejects(claim_session("a", adopt("ann", first.epoch)), &mismatch);
    cluster.accepts(leave_session("a", first.epoch, Some(60)));
    let without_flag = session_as("ann", Some(first.epoch));
    cluster.rejects(claim_session("a", without_flag), &mismatch);

    let adopted = cluster.grant(2, "a", adopt("ann", first.epoch));
    assert_eq!(adopted.session, first.session);
    let leave = leave_session("a", adopted.epoch, Some(60));
    assert_eq!(cluster.execute(2, 1, leave), Reply::Done);
    cluster.rejects(claim_session("a", adopt("bob", adopted.epoch)), &mismatch);
    cluster.rejects(claim("a", Some(adopted.epoch)), &mismatch);
    // The ID is free once the session has expired.
    cluster.time += 60_001;
    let fresh = cluster.grant(1, "a", session_as("bob", Some(adopted.epoch)));
    assert_ne!(fresh.session, first.session);
}

fn drop_sessions(user: &str) -> Command {
    Command::DropSessions { user: name(user) }
}

impl TestCluster {
    /// Creates offline sessions without an owner, whose client IDs are `user` and a number.
    fn park_sessions(&mut self, user: &str, count: usize) {
        let epoch = Epoch::new(self.state.revision().next());
        let ids = (0..count).map(|number| format!("{user}{number:04}"));
        let commands = ids.flat_map(|id| {
            let claim = claim_session(&id, session_as(user, None));
            [claim, leave_session(&id, epoch, None)]
        });
        self.submit(1, 1, commands.collect()).unwrap();
    }

    fn sessions_of(&self, user: &str) -> usize {
        self.state.sessions_snapshot().count_of(&name(user))
    }
}

#[test]
fn dropping_sessions_notifies_their_owners_and_spares_other_users() {
    let mut cluster = TestCluster::formed();
    let connected = cluster.grant(1, "a", session_as("ann", None)).epoch;
    cluster.run(subscribe("a", connected, "t", QoS::AtLeastOnce));
    let offline = cluster.grant(1, "b", session_as("ann", None)).epoch;
    cluster.accepts(leave_session("b", offline, Some(60)));
    cluster.grant(1, "c", session_as("anna", None));

    let applied = cluster.effects(2, drop_sessions("ann"));
    let kicked = [("a", connected), ("b", offline)].map(|(id, epoch)| {
        let client = client(id);
        (NodeId::new(1), Notice::Kicked { client, epoch })
    });
    assert_eq!(applied.notices, kicked);
    assert_eq!(cluster.state.session_count(), 1);
    assert_eq!(cluster.state.view().route_count(), 0);
    assert!(!cluster.state.has_dropped_sessions());
    // Only the owner can tell that a connection has been closed.
    assert_eq!(cluster.epoch_of("a"), Some(connected));
    cluster.grant(2, "b", session_as("bob", None));
}

#[test]
fn removed_users_sessions_end_at_once_and_are_deleted_in_bounded_steps() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(edit(add_user("ann")));
    cluster.park_sessions("ann", 7_000);
    cluster.accepts(edit(set_user("ann", "another password", true)));
    assert_eq!(cluster.sessions_of("ann"), 7_000);
    let commands = vec![edit(remove_user("ann")), edit(add_user("ann"))];
    cluster.submit(1, 1, commands).unwrap();
    assert_eq!(cluster.sessions_of("ann"), 5_000);
    cluster.state = cluster.snapshot_round_trip();

    // The deletion has reached neither of these.
    let namesake = cluster.grant(1, "ann6999", session_as("ann", None));
    assert_eq!(namesake.previous_epoch, None);
    let other = cluster.grant(1, "ann6998", session_as("bob", None));
    assert_eq!(other.previous_epoch, None);
    assert!(cluster.state.has_dropped_sessions());
    cluster.accepts(Command::Barrier);
    assert!(!cluster.state.has_dropped_sessions());
    assert_eq!(cluster.sessions_of("ann"), 1);
}

#[test]
fn import_drops_the_sessions_of_its_removed_users_only_when_it_commits() {
    let mut cluster = TestCluster::formed();
    cluster.imports(ManagedBy::File, vec![add_user("ann")]);
    cluster.park_sessions("ann", 1);
    let id = ImportId::new(1);
    cluster.accepts(begin(1, ManagedBy::File));
    cluster.accepts(stage(1, vec![remove_user("ann")]));
    cluster.accepts(access(AccessCommand::AbortImport { id }));
    cluster.imports(ManagedBy::File, Vec::new());
    assert_eq!(cluster.sessions_of("ann"), 1);

    cluster.accepts(begin(2, ManagedBy::File));
    cluster.accepts(stage(2, vec![remove_user("ann")]));
    cluster.grant(1, "late", session_as("ann", None));
    cluster.state = cluster.snapshot_round_trip();
    assert_eq!(cluster.sessions_of("ann"), 2);
    // The last two commands precede the entry's share of the deletion.
    let resume = claim_session("ann0000", session_as("ann", None));
    let commands = vec![commit(2), begin(3, ManagedBy::Api), resume];
    let replies = cluster.submit(1, 1, commands).unwrap().replies;
    let busy = Rejection::Access(AccessRejection::ImportInProgress);
    assert_eq!(replies[1], Reply::Rejected(busy));
    let Reply::SessionClaimed(grant) = &replies[2] else {
        panic!("{replies:?}");
    };
    assert_eq!(grant.previous_epoch, None);
    assert_eq!(cluster.sessions_of("ann"), 1);
    cluster.accepts(begin(3, ManagedBy::Api));
}

fn transfer(id: &str, user: &str) -> Command {
    Command::TransferSession {
        client: client(id),
        user: name(user),
    }
}

#[test]
fn transferred_session_is_resumed_only_by_its_new_user() {
    let mut cluster = TestCluster::formed();
    cluster.rejects(transfer("a", "bob"), &Rejection::NoSuchClient);
    let first = cluster.grant(1, "a", session_as("ann", None));
    cluster.run(subscribe("a", first.epoch, "t", QoS::AtLeastOnce));
    cluster.accepts(leave_session("a", first.epoch, Some(60)));

    let applied = cluster.effects(2, transfer("a", "bob"));
    assert_matches!(applied.notices[..], [(_, Notice::TakenOver { .. })]);
    cluster.accepts(drop_sessions("ann"));
    cluster.rejects(
        claim_session("a", session_as("ann", None)),
        &Rejection::UserMismatch,
    );
    let resumed = cluster.grant(2, "a", session_as("bob", None));
    assert_eq!(resumed.session, first.session);
    assert_eq!(resumed.subscriptions.len(), 1);
}

#[test]
fn transferred_session_outlives_the_old_connection_however_that_ends() {
    for releases in [false, true] {
        let mut cluster = TestCluster::formed();
        let first = cluster.grant(1, "a", session_as("ann", None));
        let epoch = first.epoch;
        cluster.run(subscribe("a", epoch, "t", QoS::AtLeastOnce));

        let applied = cluster.effects(2, transfer("a", "bob"));
        assert_matches!(applied.notices[..], [(_, Notice::HandoverRequested { .. })]);
        assert_eq!(cluster.snapshot_round_trip().session_count(), 1);
        let reconnect = claim_session("a", session_as("ann", Some(epoch)));
        cluster.rejects(reconnect, &Rejection::UserMismatch);
        if releases {
            cluster.accepts(Command::Release {
                client: client("a"),
                epoch,
            });
        } else {
            cluster.accepts(leave_session("a", epoch, Some(60)));
        }
        assert_eq!(cluster.epoch_of("a"), None);
        let resumed = cluster.grant(1, "a", session_as("bob", None));
        assert_eq!(resumed.session, first.session);
    }
}
