//! Tests of API keys, operator accounts and the audit log.

use super::*;
use crate::access::command::{AccessCommand, AccessRejection, Edit};
use crate::access::{PasswordHash, TenantEdit, TenantName, TenantRejection, TenantSettings};
use crate::admin::{
    AdminCommand, AdminRejection, AuditRecord, Holder, PUBLISH_ACTION, Person, PersonLogin, Role,
    confined_actor,
};
use crate::cluster::ban::{Ban, BanSubject};
use crate::ids::{ApiKeyId, TenantId};
use crate::state::permissions::may_replicant_propose;

fn admin(command: AdminCommand) -> Command {
    Command::Admin(Box::new(command))
}

fn alice() -> UserName {
    UserName::new("alice").unwrap()
}

fn add_alice() -> Command {
    let operator = Operator {
        role: Role::Viewer,
        password: PasswordHash::new("first"),
    };
    let name = alice();
    admin(AdminCommand::AddOperator { name, operator })
}

fn log_in(id: u64, verified: &str) -> Command {
    admin(AdminCommand::LogIn {
        name: alice(),
        verified: PasswordHash::new(verified),
        id: ApiKeyId::new(id),
        hash: [0; 32],
        expires: Timestamp::NEVER,
    })
}

fn create_key(id: u64, expires: Option<u64>) -> Command {
    admin(AdminCommand::CreateKey {
        id: ApiKeyId::new(id),
        hash: [1; 32],
        role: Role::Admin,
        name: Some("ci".to_owned()),
        expires: expires.map(Timestamp::new),
    })
}

fn record(target: &str) -> AuditRecord {
    AuditRecord {
        actor: "operator:alice".to_owned(),
        address: Some([10, 0, 0, 1].into()),
        node: "core1@h".to_owned(),
        action: "test".to_owned(),
        target: target.to_owned(),
    }
}

fn unconditional_audit(target: &str) -> Command {
    Command::Audit {
        record: Box::new(record(target)),
        describes_previous: false,
    }
}

fn key_ids(cluster: &TestCluster) -> Vec<u64> {
    let keys = cluster.state.view().api_keys();
    keys.map(|(id, _)| id.get()).collect()
}

fn audit_records(cluster: &TestCluster) -> Vec<AuditRecord> {
    let entries = cluster.state.audit_log(u64::MAX);
    entries.map(|(_, entry)| entry.record.clone()).collect()
}

#[test]
fn login_keys_end_with_the_password_and_with_the_account() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(create_key(1, None));
    cluster.accepts(add_alice());
    cluster.accepts(log_in(2, "first"));
    assert_eq!(key_ids(&cluster), [1, 2]);
    cluster.snapshot_round_trip();

    let name = alice();
    let password = PasswordHash::new("second");
    cluster.accepts(admin(AdminCommand::SetPassword { name, password }));
    assert_eq!(key_ids(&cluster), [1]);
    let stale = Rejection::Admin(AdminRejection::StaleLogin);
    cluster.rejects(log_in(3, "first"), &stale);

    cluster.accepts(log_in(4, "second"));
    cluster.accepts(admin(AdminCommand::RemoveOperator { name: alice() }));
    assert_eq!(key_ids(&cluster), [1]);
    cluster.rejects(log_in(5, "second"), &stale);
}

#[test]
fn excess_logins_revoke_the_oldest() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(add_alice());
    let max = limits::MAX_LOGINS_PER_OPERATOR as u64;
    for id in (0..=max).rev() {
        cluster.time += 1;
        cluster.accepts(log_in(id, "first"));
    }
    assert_eq!(key_ids(&cluster), (0..max).collect::<Vec<_>>());
}

#[test]
fn new_key_removes_expired_keys() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(create_key(1, Some(2_000)));
    cluster.time = 2_000;
    cluster.accepts(create_key(2, None));
    assert_eq!(key_ids(&cluster), [2]);
}

#[test]
fn rejected_change_is_not_audited() {
    let mut cluster = TestCluster::formed();
    let mut commands = add_alice().audited(Some(record("accepted")));
    commands.extend(add_alice().audited(Some(record("duplicate"))));
    cluster.submit(1, 1, commands).unwrap();
    assert_eq!(audit_records(&cluster), [record("accepted")]);
    cluster.snapshot_round_trip();
}

#[test]
fn audit_log_is_bounded() {
    let mut cluster = TestCluster::formed();
    let commands = vec![unconditional_audit("t"); limits::MAX_AUDIT_ENTRIES];
    cluster.submit(1, 1, commands).unwrap();
    cluster.accepts(unconditional_audit(&"€".repeat(1_000)));
    assert_eq!(cluster.state.audit_entry_count(), limits::MAX_AUDIT_ENTRIES);
    let oldest = cluster.state.audit_log(3).map(|(id, _)| id);
    assert_eq!(oldest.collect::<Vec<_>>(), [3, 2]);
    assert_eq!(audit_records(&cluster)[0].target, "€".repeat(341));
}

#[test]
fn publishes_do_not_displace_other_audit_entries() {
    let publish = Command::Audit {
        record: Box::new(AuditRecord {
            action: PUBLISH_ACTION.to_owned(),
            ..record("topic")
        }),
        describes_previous: false,
    };
    let mut cluster = TestCluster::formed();
    cluster.accepts(unconditional_audit("before"));
    let commands = vec![publish; limits::MAX_AUDIT_ENTRIES];
    cluster.submit(1, 1, commands).unwrap();
    cluster.accepts(unconditional_audit("after"));
    cluster.snapshot_round_trip();

    let records = audit_records(&cluster);
    assert_eq!(records.len(), limits::MAX_PUBLISH_AUDIT_ENTRIES + 2);
    assert_eq!(records.len(), cluster.state.audit_entry_count());
    assert_eq!(records.first(), Some(&record("after")));
    assert_eq!(records.last(), Some(&record("before")));
    let page = cluster.state.audit_log(5).map(|(id, _)| id);
    assert_eq!(page.collect::<Vec<_>>(), [1]);
}

#[test]
fn replicant_may_not_propose_the_changes_of_operators() {
    let subject = BanSubject::Client(client("c"));
    let ban = Command::Ban {
        subject: subject.clone(),
        ban: Ban {
            reason: String::new(),
            until: None,
        },
    };
    for command in [
        create_key(1, None),
        add_alice(),
        unconditional_audit("t"),
        drop_session("c"),
        ban,
        Command::Unban { subject },
    ] {
        let is_allowed = may_replicant_propose(NodeId::new(3), &command);
        assert!(!is_allowed, "{command:?}");
    }
}

#[test]
fn last_backup_survives_a_snapshot() {
    let mut cluster = TestCluster::formed();
    let record = admin(AdminCommand::RecordBackup);
    assert_eq!(record.required_version(), Some(4));
    assert_eq!(cluster.state.last_backup(), None);
    cluster.accepts(record);
    let mut snapshot = cluster.state.snapshot();
    let restored = ClusterState::restore(0, std::iter::from_fn(|| snapshot.next_chunk())).unwrap();
    assert_eq!(restored.last_backup(), Some(cluster.state.time()));
}

fn log_in_person(id: u64, subject: &str) -> Command {
    admin(AdminCommand::LogInPerson(Box::new(PersonLogin {
        person: Person::new("https://id", subject, "alice").unwrap(),
        role: Role::Admin,
        id: ApiKeyId::new(id),
        hash: [0; 32],
        expires: Timestamp::NEVER,
    })))
}

#[test]
fn logins_of_a_person_displace_only_that_subject() {
    let mut cluster = TestCluster::formed();
    assert_eq!(log_in_person(1, "a").required_version(), Some(4));
    cluster.accepts(add_alice());
    cluster.accepts(log_in(1, "first"));
    cluster.accepts(log_in_person(2, "namesake"));
    for id in 3..100 {
        cluster.accepts(log_in_person(id, "busy"));
    }
    let view = cluster.state.view();
    assert_eq!(view.api_keys().count(), 2 + limits::MAX_LOGINS_PER_OPERATOR);
    let namesake = Holder::Person {
        issuer: "https://id",
        subject: "namesake",
        name: "alice",
    };
    assert_eq!(view.api_key(ApiKeyId::new(2)).unwrap().holder(), namesake);
}

#[test]
fn account_with_the_id_of_a_person_does_not_own_its_logins() {
    let mut cluster = TestCluster::formed();
    cluster.accepts(log_in_person(1, "a"));
    let name = UserName::new("https://id#a").unwrap();
    let operator = Operator {
        role: Role::Viewer,
        password: PasswordHash::new("first"),
    };
    cluster.accepts(admin(AdminCommand::AddOperator {
        name: name.clone(),
        operator,
    }));
    cluster.accepts(admin(AdminCommand::RemoveOperator { name }));
    assert_eq!(cluster.state.view().api_keys().count(), 1);
}

#[test]
fn name_of_a_person_is_made_to_fit() {
    let name = |text: &str| {
        Person::new("https://id", "a", text)
            .unwrap()
            .name()
            .to_owned()
    };
    assert_eq!(name("al\nice"), "alice");
    assert_eq!(name("\n"), "a");
    assert_eq!(name(&"€".repeat(100)), "€".repeat(42));
    for subject in ["", "a\nb", &"a".repeat(600)] {
        assert_eq!(Person::new("https://id", subject, "alice"), None);
    }
}

fn add_tenant(cluster: &mut TestCluster, name: &str) -> TenantId {
    let edit = Edit::Tenant(Box::new(TenantEdit::Create {
        name: TenantName::new(name).unwrap(),
        settings: TenantSettings::default(),
    }));
    cluster.accepts(Command::Access(Box::new(AccessCommand::Edit(edit))));
    let tenants = cluster.state.view().policy().tenants();
    tenants.id_of(name).unwrap()
}

#[test]
fn tenant_that_uses_up_its_keys_leaves_the_operator_room() {
    let mut cluster = TestCluster::formed();
    let tenant = add_tenant(&mut cluster, "acme");
    let confined_key = |id: u64| {
        admin(AdminCommand::CreateKey {
            id: ApiKeyId::new(id),
            hash: [1; 32],
            role: Role::Admin,
            name: Some(tenant.qualify("").into_owned()),
            expires: None,
        })
    };
    let commands = (0..=limits::MAX_API_KEYS as u64).map(confined_key);
    cluster.submit(1, 1, commands.collect()).unwrap();
    assert_eq!(key_ids(&cluster).len(), limits::MAX_API_KEYS);
    cluster.accepts(create_key(u64::MAX, None));

    let key = cluster.state.view().api_key(ApiKeyId::new(0)).unwrap();
    assert_eq!(key.tenant(), tenant);
    assert_eq!(key.holder(), Holder::Bearer { label: None });
}

#[test]
fn operator_that_looks_like_a_login_of_a_tenant_is_rejected() {
    let mut cluster = TestCluster::formed();
    add_tenant(&mut cluster, "acme");
    let command = admin(AdminCommand::AddOperator {
        name: UserName::new("acme:alice").unwrap(),
        operator: Operator {
            role: Role::Admin,
            password: PasswordHash::new("first"),
        },
    });
    let ambiguous = TenantRejection::AmbiguousLogin("acme:alice".to_owned());
    let expected = Rejection::Access(AccessRejection::Tenant(ambiguous));
    cluster.rejects(command, &expected);
}

#[test]
fn changes_of_a_tenant_displace_only_its_own_audit_entries() {
    let by_tenant = |tenant: &str| Command::Audit {
        record: Box::new(AuditRecord {
            actor: confined_actor(tenant, "operator:alice"),
            ..record(tenant)
        }),
        describes_previous: false,
    };
    let mut cluster = TestCluster::formed();
    cluster.accepts(unconditional_audit("cluster"));
    cluster.accepts(by_tenant("quiet"));
    let commands = vec![by_tenant("noisy"); 2 * limits::MAX_AUDIT_ENTRIES_PER_TENANT];
    cluster.submit(1, 1, commands).unwrap();
    cluster.snapshot_round_trip();

    let mut records = audit_records(&cluster);
    assert_eq!(records.len(), limits::MAX_AUDIT_ENTRIES_PER_TENANT + 2);
    assert_eq!(records.len(), cluster.state.audit_entry_count());
    assert_eq!(records.pop().unwrap().target, "cluster");
    assert_eq!(records.pop().unwrap().target, "quiet");
}

#[test]
fn messages_name_the_tenant_of_each_stored_name() {
    let mut cluster = TestCluster::formed();
    let tenant = add_tenant(&mut cluster, "acme");
    let message = format!("$5 for {} and b$", tenant.qualify_topic("$SYS/a"));
    let tenants = cluster.state.view().policy().tenants();
    assert_eq!(
        tenants.with_full_names(&message),
        "$5 for acme:$SYS/a and b$"
    );
}
