//! Tests of a tenant's quotas, and of its share of each table.

use super::access::cluster_at;
use super::*;
use crate::access::command::{AccessCommand, Edit};
use crate::access::{TenantEdit, TenantName, TenantQuotas, TenantSettings, UserName};
use crate::ids::TenantId;
use crate::limits::{Resource, Scope};
use crate::message_log::Holder;
use crate::object::{CatalogCommand, ObjectKind, ObjectName, ObjectSpec, Options};
use crate::quota::Quotas;
use crate::session::client_id::ClientId;
use crate::session::reader_id::ReaderId;
use crate::session::will::{WillId, WillKind};
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

const ACME: TenantId = TenantId::new(1);
const OTHER: TenantId = TenantId::new(2);
const MIB: usize = 1 << 20;

/// Only `ACME` has the quotas.
fn cluster_with(configure: impl FnOnce(&mut TenantQuotas)) -> TestCluster {
    let founders = [1, 2].map(|id| Member {
        max_version: 4,
        ..member(candidate(id, Roles::Core))
    });
    let mut cluster = TestCluster::unformed();
    cluster.accepts(form(founders.into()));
    let mut limited = TenantSettings::default();
    configure(&mut limited.quotas);
    for (name, settings) in [("acme", limited), ("other", TenantSettings::default())] {
        let name = TenantName::new(name).unwrap();
        let edit = Edit::Tenant(Box::new(TenantEdit::Create { name, settings }));
        cluster.accepts(Command::Access(Box::new(AccessCommand::Edit(edit))));
    }
    cluster
}

/// Claims the client from `node`, as a user of the same name.
fn connect(
    cluster: &mut TestCluster,
    node: u64,
    (tenant, name): (TenantId, &str),
    expiry_s: u32,
) -> Result<Reply, Rejection> {
    let client = ClientId::in_tenant(tenant, name).unwrap();
    let expected = cluster.state.owner(&client).map(|owner| owner.epoch);
    let request = SessionRequest {
        user: Some(UserName::in_tenant(tenant, name).unwrap()),
        ..session(expected, expiry_s)
    };
    let command = Command::ClaimSession { client, request };
    cluster.execute(node, 1, command).into_result()
}

fn retain_in(tenant: TenantId, name: &str, bytes: usize) -> Command {
    Command::Retain {
        topic: TopicName::in_tenant(tenant, name).unwrap(),
        message: message(&"x".repeat(bytes)),
        owner: RetainedOwner::new(Some(&*tenant.qualify(name)), 0),
        publisher: None,
    }
}

#[test]
fn connection_quota_spans_nodes_and_spares_takeovers_and_survivors() {
    let mut cluster = cluster_with(|quotas| quotas.max_connections = Some(2));
    connect(&mut cluster, 1, (ACME, "a"), 0).unwrap();
    connect(&mut cluster, 2, (ACME, "b"), 60).unwrap();
    let refused = Err(too_large(CommandLimit::TenantConnections, 2));
    assert_eq!(connect(&mut cluster, 1, (ACME, "c"), 0), refused);
    connect(&mut cluster, 1, (ACME, "a"), 0).unwrap();
    connect(&mut cluster, 1, (OTHER, "c"), 0).unwrap();
    assert_eq!(cluster.snapshot_round_trip().connections_of(ACME), 2);

    cluster.run(member_down(2, 1));
    connect(&mut cluster, 1, (ACME, "c"), 0).unwrap();
    assert_eq!(cluster.state.connections_of(TenantId::DEFAULT), 0);
}

#[test]
fn session_quota_spares_resumed_and_clean_sessions() {
    let mut cluster = cluster_with(|quotas| quotas.max_sessions = Some(1));
    connect(&mut cluster, 1, (ACME, "a"), 60).unwrap();
    let refused = Err(too_large(CommandLimit::TenantSessions, 1));
    assert_eq!(connect(&mut cluster, 1, (ACME, "b"), 60), refused);
    connect(&mut cluster, 1, (ACME, "b"), 0).unwrap();
    connect(&mut cluster, 1, (ACME, "a"), 60).unwrap();
    assert_eq!(cluster.snapshot_round_trip().clients_of(ACME).sessions, 1);
}

#[test]
fn objects_and_retained_messages_share_the_stored_bytes() {
    let quota = 4 * MIB + 10_000;
    let mut cluster = cluster_with(|quotas| quotas.max_stored_bytes = Some(quota as u64));
    let create = |kind, max_bytes: usize| {
        let topics = vec![TopicFilter::in_tenant(ACME, "t").unwrap()];
        let mut spec = ObjectSpec::new(kind, topics);
        spec.max_bytes = max_bytes as u64;
        Command::Catalog(Box::new(CatalogCommand::Create {
            name: ObjectName::in_tenant(ACME, "o").unwrap(),
            spec,
            secrets: Options::default(),
        }))
    };
    let refused = too_large(CommandLimit::TenantReservedBytes, quota);
    cluster.rejects(create(ObjectKind::Queue, 4 * MIB), &refused);
    cluster.accepts(create(ObjectKind::Stream, 4 * MIB));

    cluster.accepts(retain_in(ACME, "a", 6_000));
    let refused = too_large(CommandLimit::TenantStoredBytes, quota);
    cluster.rejects(retain_in(ACME, "b", 6_000), &refused);
    cluster.accepts(retain_in(ACME, "a", 6_000));
    cluster.accepts(retain_in(OTHER, "b", 6_000));
    let restored = cluster.snapshot_round_trip();
    let reserved = restored.view().catalog().usage_of(ACME).reserved_bytes();
    assert_eq!(reserved, 4 * MIB as u64);
}

#[test]
fn small_principals_of_one_tenant_leave_the_tables_to_others() {
    let mut cluster = cluster_with(|_| {});
    let quotas = Quotas {
        retained_bytes: 100_000,
        session_bytes: 30_000,
        ..Quotas::DEFAULT
    };
    cluster.accepts(Command::SetQuotas(quotas));
    let share = |resource, limit| too_large(CommandLimit::Quota(resource, Scope::Principal), limit);
    let names = || (0..1_000).map(|number: u32| number.to_string());

    let retained = names().find_map(|name| {
        let reply = cluster.run(retain_in(ACME, &name, 2_000));
        reply.into_result().err()
    });
    assert_eq!(retained, Some(share(Resource::RetainedBytes, 75_000)));
    cluster.accepts(retain_in(OTHER, "a", 2_000));

    let sessions = names().find_map(|name| connect(&mut cluster, 1, (ACME, &name), 60).err());
    assert_eq!(sessions, Some(share(Resource::SessionBytes, 22_500)));
    connect(&mut cluster, 1, (OTHER, "a"), 60).unwrap();
}

#[test]
fn tenant_leaves_a_share_of_the_number_of_retained_messages() {
    let mut cluster = cluster_with(|_| {});
    cluster.accepts(Command::SetQuotas(Quotas {
        retained_messages: 40,
        ..Quotas::DEFAULT
    }));
    for number in 0..30 {
        cluster.accepts(retain_in(ACME, &number.to_string(), 1));
    }
    let share = CommandLimit::Quota(Resource::RetainedMessages, Scope::Principal);
    cluster.rejects(retain_in(ACME, "further", 1), &too_large(share, 30));
    cluster.accepts(retain_in(ACME, "0", 2));
    for number in 0..10 {
        cluster.accepts(retain_in(OTHER, &number.to_string(), 1));
    }
}

#[test]
fn tenant_leaves_as_much_room_for_events_as_it_uses() {
    let mut cluster = cluster_with(|_| {});
    let event_id = |name| WillId {
        client: ClientId::in_tenant(ACME, name).unwrap(),
        kind: WillKind::ConnectedEvent,
        epoch: Epoch::new(Revision::new(1)),
    };
    for id in ["a", "b"].map(event_id) {
        let event = will("connected", 0);
        cluster.accepts(Command::StoreEvent { id, event });
    }
    let has_room = |state: &ClusterState| {
        [ACME, OTHER].map(|tenant| state.core.has_room_for_taken_will(tenant, 4))
    };
    assert_eq!(has_room(&cluster.state), [false, true]);
    assert_eq!(has_room(&cluster.snapshot_round_trip()), [false, true]);
    cluster.accepts(Command::RemoveWill { id: event_id("a") });
    assert_eq!(has_room(&cluster.state), [true, true]);
}

#[test]
fn session_with_a_prefix_belongs_to_no_tenant_before_that_is_created() {
    let client = ClientId::in_tenant(ACME, "a").unwrap();
    let reader = ReaderId::Session(client.clone());
    let mut old = cluster_at(3);
    connect(&mut old, 1, (ACME, "a"), 60).unwrap();
    connect(&mut old, 1, (TenantId::DEFAULT, "a"), 60).unwrap();
    assert_eq!(old.state.tenants_with_clients().max(), Some(ACME));
    let sessions = old.state.sessions_snapshot();
    assert_eq!(sessions.clients_of_future_tenants(), [client]);
    let holder = Holder::of(&reader, None, sessions.last_tenant());
    assert_eq!(holder, Holder::Anonymous(reader.clone()));

    let mut new = cluster_with(|_| ());
    connect(&mut new, 1, (ACME, "a"), 60).unwrap();
    let sessions = new.state.sessions_snapshot();
    assert!(sessions.clients_of_future_tenants().is_empty());
    let holder = Holder::of(&reader, None, sessions.last_tenant());
    assert_eq!(holder, Holder::Tenant(ACME));
}

/// Release 0.3 lets a client choose an ID with the prefix of a tenant, and applies its commands like
/// any others. It cannot decode `Rejection::TenantDeleted`.
#[test]
fn prefix_of_a_tenant_has_no_meaning_in_version_3() {
    let first_rejections = |tenant: TenantId| {
        let mut cluster = cluster_at(3);
        cluster.accepts(Command::SetQuotas(Quotas {
            retained_bytes: 100_000,
            session_bytes: 30_000,
            ..Quotas::DEFAULT
        }));
        let names = || (0..1_000).map(|number: u32| number.to_string());
        let session = names().find_map(|name| connect(&mut cluster, 1, (tenant, &name), 60).err());
        let retained = names().find_map(|name| {
            let reply = cluster.run(retain_in(tenant, &name, 2_000));
            reply.into_result().err()
        });
        cluster.snapshot_round_trip();
        [session.unwrap(), retained.unwrap()]
    };
    assert_eq!(first_rejections(ACME), first_rejections(TenantId::DEFAULT));

    let claim = connect(&mut cluster_at(4), 1, (ACME, "a"), 60);
    assert_eq!(claim, Err(Rejection::TenantDeleted));
}
