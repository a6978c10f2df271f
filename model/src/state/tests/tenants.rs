//! Tests of creating and deleting tenants, and of what each may store.

use super::access::cluster_at;
use super::*;
use crate::access::command::{AccessCommand, AccessRejection, Edit, ImportId};
use crate::access::{
    Action, ManagedBy, NameMatcher, PasswordHash, Permission, Rule, RuleTopic, TenantEdit,
    TenantName, TenantRejection, TenantSettings, TenantState, UserName,
};
use crate::cluster::ban::{Ban, BanSubject};
use crate::ids::TenantId;
use crate::object::{CatalogCommand, ObjectKind, ObjectName, ObjectSpec, Options};
use crate::session::client_id::ClientId;
use crate::session::report::ClientSelector;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

fn access(command: AccessCommand) -> Command {
    Command::Access(Box::new(command))
}

fn edit(edit: Edit) -> Command {
    access(AccessCommand::Edit(edit))
}

fn create(name: &str) -> Command {
    edit(Edit::Tenant(Box::new(TenantEdit::Create {
        name: TenantName::new(name).unwrap(),
        settings: TenantSettings::default(),
    })))
}

fn set_state(id: TenantId, state: TenantState) -> Command {
    edit(Edit::Tenant(Box::new(TenantEdit::SetState { id, state })))
}

fn add_user(tenant: TenantId, name: &str) -> Edit {
    Edit::AddUser {
        name: UserName::in_tenant(tenant, name).unwrap(),
        password: PasswordHash::new("hash"),
        is_superuser: false,
        replace: false,
    }
}

fn retain_in(tenant: TenantId, topic: &str) -> Command {
    Command::Retain {
        topic: TopicName::in_tenant(tenant, topic).unwrap(),
        message: message("x"),
        owner: RetainedOwner::default(),
        publisher: None,
    }
}

fn rejection(rejection: TenantRejection) -> Rejection {
    Rejection::Access(rejection.into())
}

impl TestCluster {
    fn create_tenant(&mut self, name: &str) -> TenantId {
        self.accepts(create(name));
        self.state.view().policy().tenants().id_of(name).unwrap()
    }

    fn has_tenant(&self, id: TenantId) -> bool {
        self.state.view().policy().tenants().get(id).is_some()
    }

    /// Stores some of everything, and returns the command that disconnects the tenant's client.
    fn fill(&mut self, tenant: TenantId, count: usize) -> Command {
        let mut commands = Vec::new();
        for number in 0..count {
            commands.push(retain_in(tenant, &format!("a/{number}")));
        }
        commands.push(retain_in(tenant, "$own"));
        commands.push(edit(add_user(tenant, "alice")));
        let rule = Rule::new(Permission::Deny, Action::All, RuleTopic::Any);
        commands.push(edit(Edit::add_rule(tenant, rule, 0)));
        commands.push(Command::Ban {
            subject: BanSubject::in_tenant(tenant, "address:10.0.0.0/8").unwrap(),
            ban: Ban {
                reason: String::new(),
                until: None,
            },
        });
        let topics = vec![TopicFilter::in_tenant(tenant, "a/#").unwrap()];
        commands.push(Command::Catalog(Box::new(CatalogCommand::Create {
            name: ObjectName::in_tenant(tenant, "history").unwrap(),
            spec: ObjectSpec::new(ObjectKind::Stream, topics),
            secrets: Options::default(),
        })));
        let client = ClientId::in_tenant(tenant, "meter").unwrap();
        commands.push(Command::ClaimSession {
            client: client.clone(),
            request: session(None, 60),
        });
        for reply in self.submit(1, 1, commands).unwrap().replies {
            reply.into_result().unwrap();
        }
        Command::LeaveSession {
            epoch: self.state.owner(&client).unwrap().epoch,
            client,
            expiry_s: Some(60),
        }
    }

    fn totals(&self) -> [usize; 6] {
        let view = self.state.view();
        [
            view.retained_count(),
            view.policy().user_count(),
            view.policy().rule_count(),
            view.ban_count(),
            view.catalog().len(),
            self.state.owner_count(),
        ]
    }
}

#[test]
fn deletion_takes_bounded_steps_and_leaves_nothing_for_the_next_of_that_name() {
    let mut cluster = cluster_at(4);
    cluster.fill(TenantId::DEFAULT, 1);
    let neighbour = cluster.create_tenant("globex");
    cluster.fill(neighbour, 1);
    let before = cluster.totals();
    let id = cluster.create_tenant("acme");
    let disconnect = cluster.fill(id, 1_500);
    cluster.snapshot_round_trip();

    cluster.accepts(Command::PurgeTenant { id });
    assert!(cluster.totals()[0] > 1_500, "an active tenant was purged");
    cluster.accepts(set_state(id, TenantState::Deleting));
    let deleted = rejection(TenantRejection::Deleted);
    cluster.rejects(set_state(id, TenantState::Active), &deleted);
    cluster.rejects(edit(add_user(id, "late")), &deleted);
    cluster.rejects(retain_in(id, "late"), &Rejection::TenantDeleted);
    cluster.accepts(Command::PurgeTenant { id });
    assert!(cluster.totals()[0] > 500, "one step removed too much");
    cluster.accepts(Command::PurgeTenant { id });
    assert!(cluster.has_tenant(id), "a client is still connected");
    cluster.accepts(disconnect);
    cluster.accepts(Command::PurgeTenant { id });
    assert!(!cluster.has_tenant(id));
    assert_eq!(cluster.totals(), before);

    cluster.state = cluster.snapshot_round_trip();
    assert!(cluster.create_tenant("acme") > id);
}

#[test]
fn no_login_can_name_two_users() {
    let mut cluster = cluster_at(4);
    let ambiguous = |login: &str| rejection(TenantRejection::AmbiguousLogin(login.to_owned()));
    cluster.accepts(edit(add_user(TenantId::DEFAULT, "site:7")));
    cluster.rejects(create("site"), &ambiguous("site:7"));
    let sit = cluster.create_tenant("sit");
    let user = edit(add_user(TenantId::DEFAULT, "sit:7"));
    cluster.rejects(user, &ambiguous("sit:7"));
    cluster.accepts(edit(add_user(sit, "sit:7")));

    let id = ImportId::new(1);
    let source = ManagedBy::Api;
    cluster.accepts(access(AccessCommand::BeginImport { id, source }));
    let edits = vec![add_user(TenantId::DEFAULT, "staged:1")];
    cluster.accepts(access(AccessCommand::Stage { id, edits }));
    cluster.rejects(create("staged"), &ambiguous("staged:1"));
}

#[test]
fn import_of_a_tenant_starts_a_sweep_of_only_its_sessions() {
    let mut cluster = cluster_at(4);
    let acme = cluster.create_tenant("acme");
    for tenant in [acme, TenantId::DEFAULT] {
        let id = ImportId::new(1);
        let source = ManagedBy::Api;
        cluster.accepts(access(AccessCommand::BeginImport { id, source }));
        let edits = vec![add_user(tenant, "alice")];
        cluster.accepts(access(AccessCommand::Stage { id, edits }));
        let commit = access(AccessCommand::commit_import(id, tenant));
        let changes = cluster.effects(1, commit).changes;
        let swept = changes.iter().filter_map(Change::access_tenant);
        assert_eq!(Vec::from_iter(swept), [tenant]);
        let policy = cluster.state.view().policy();
        assert!(policy.settings_of(tenant).has_had_users);
    }
}

#[test]
fn users_and_rules_close_only_their_tenant_and_an_import_keeps_later_changes() {
    let mut cluster = cluster_at(4);
    let acme = cluster.create_tenant("acme");
    let id = ImportId::new(1);
    let source = ManagedBy::Api;
    cluster.accepts(access(AccessCommand::BeginImport { id, source }));
    let edits = vec![add_user(acme, "alice"), Edit::deny_by_default(acme)];
    cluster.accepts(access(AccessCommand::Stage { id, edits }));
    cluster.accepts(set_state(acme, TenantState::Suspended));
    let globex = cluster.create_tenant("globex");
    cluster.snapshot_round_trip();
    cluster.accepts(access(AccessCommand::CommitImport { id }));
    let policy = cluster.state.view().policy();
    for tenant in [TenantId::DEFAULT, acme, globex] {
        let settings = policy.settings_of(tenant);
        assert_eq!(settings.has_had_users, tenant == acme);
        assert_eq!(settings.denies_by_default, tenant == acme);
        assert_eq!(policy.tenants().is_active(tenant), tenant != acme);
    }
}

#[test]
fn tenant_has_few_rules_with_regular_expressions() {
    let mut cluster = cluster_at(4);
    let acme = cluster.create_tenant("acme");
    let rule = Rule {
        client: NameMatcher::regex("^meter").unwrap(),
        ..Rule::new(Permission::Allow, Action::All, RuleTopic::Any)
    };
    let mut add = |tenant| cluster.run(edit(Edit::add_rule(tenant, rule.clone(), 0)));
    for _ in 0..limits::MAX_TENANT_REGEX_RULES_PER_SCOPE {
        add(acme).into_result().unwrap();
        add(TenantId::DEFAULT).into_result().unwrap();
    }
    add(TenantId::DEFAULT).into_result().unwrap();
    let refusal = AccessRejection::Tenant(TenantRejection::TooManyRulesInScope);
    assert_eq!(add(acme), Reply::Rejected(Rejection::Access(refusal)));
}

#[test]
fn user_prefix_finds_the_sessions_of_one_tenant() {
    let mut cluster = cluster_at(4);
    let first = cluster.create_tenant("first");
    let second = cluster.create_tenant("second");
    // The default tenant's names sort on both sides of the others'.
    let names = ["!a", "bill", "billing", "shop"];
    let tenants = [TenantId::DEFAULT, first, second];
    for tenant in tenants {
        for name in names {
            let request = SessionRequest {
                user: Some(UserName::in_tenant(tenant, name).unwrap()),
                ..session(None, 60)
            };
            let client = ClientId::in_tenant(tenant, name).unwrap();
            cluster.run(Command::ClaimSession { client, request });
        }
    }
    let sessions = cluster.state.sessions_snapshot();
    for tenant in tenants {
        for prefix in ["", "!", "$", "bill", "billi", "c"] {
            let matching = names.into_iter().filter(|name| name.starts_with(prefix));
            let expected = matching.map(|name| ClientId::in_tenant(tenant, name).unwrap());
            let found = Vec::from_iter(sessions.clients_by_user_prefix(tenant, prefix));
            assert_eq!(found, Vec::from_iter(expected), "{prefix:?}");
        }
    }
}

#[test]
fn client_list_and_its_total_cover_one_tenant() {
    let mut cluster = cluster_at(4);
    let first = cluster.create_tenant("first");
    let second = cluster.create_tenant("second");
    // The default tenant's IDs sort on both sides of the others'.
    let ids = ["!a", "b", "c"];
    let counts = [(TenantId::DEFAULT, 3), (first, 1), (second, 2)];
    for (tenant, count) in counts {
        for id in &ids[..count] {
            cluster.run(Command::Claim {
                client: ClientId::in_tenant(tenant, id).unwrap(),
                expected_epoch: None,
            });
        }
    }
    let owners = cluster.state.owners_snapshot();
    for (tenant, count) in counts {
        let list = |search: &str| {
            let selector = ClientSelector {
                search: search.to_owned(),
                ..ClientSelector::default()
            };
            owners.list(&selector, &tenant.qualify(""), 9)
        };
        let all = list("");
        let listed: Vec<_> = all.clients.iter().map(|(id, _)| id.plain()).collect();
        assert_eq!(listed, ids[..count]);
        assert_eq!(all.total, count as u64);
        assert!(all.clients.iter().all(|(id, _)| id.tenant() == tenant));
        assert_eq!(list("!A").total, 1);
        assert_eq!(list("000").total, 0);
    }
}

#[test]
fn ca_of_a_deleted_tenant_is_remembered_until_another_gets_it() {
    let authority = [7; 32];
    let create_with_ca = edit(Edit::Tenant(Box::new(TenantEdit::Create {
        name: TenantName::new("acme").unwrap(),
        settings: TenantSettings {
            authorities: vec![authority],
            ..TenantSettings::default()
        },
    })));
    let is_former = |state: &ClusterState| {
        state
            .view()
            .policy()
            .tenants()
            .is_former_authority(&authority)
    };
    let mut cluster = cluster_at(4);
    cluster.accepts(create_with_ca.clone());
    let id = TenantId::new(1);
    cluster.accepts(set_state(id, TenantState::Deleting));
    cluster.accepts(Command::PurgeTenant { id });
    assert!(is_former(&cluster.snapshot_round_trip()));
    cluster.accepts(create_with_ca);
    assert!(!is_former(&cluster.state));
}

#[test]
fn ca_that_is_taken_from_a_tenant_is_remembered_until_it_is_released() {
    let former = [7; 32];
    let kept = [8; 32];
    let with_cas = |authorities: &[[u8; 32]]| TenantSettings {
        authorities: authorities.to_vec(),
        ..TenantSettings::default()
    };
    let command = |change| edit(Edit::Tenant(Box::new(change)));
    let release = |authority| command(TenantEdit::ReleaseAuthorities(vec![authority]));
    let are_former = |state: &ClusterState| {
        [former, kept].map(|authority| {
            state
                .view()
                .policy()
                .tenants()
                .is_former_authority(&authority)
        })
    };
    let name = TenantName::new("acme").unwrap();
    let mut cluster = cluster_at(4);
    cluster.accepts(command(TenantEdit::Create {
        name: name.clone(),
        settings: with_cas(&[former, kept]),
    }));
    cluster.accepts(command(TenantEdit::Update {
        id: TenantId::new(1),
        expected: with_cas(&[former, kept]),
        settings: with_cas(&[kept]),
    }));
    assert_eq!(are_former(&cluster.snapshot_round_trip()), [true, false]);
    let in_use = AccessRejection::Tenant(TenantRejection::AuthorityInUse(name));
    cluster.rejects(release(kept), &Rejection::Access(in_use));
    cluster.accepts(release(former));
    assert_eq!(are_former(&cluster.state), [false, false]);
}
