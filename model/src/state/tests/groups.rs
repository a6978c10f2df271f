//! Tests of shared subscription groups.

use std::assert_matches;

use super::*;
use crate::access::command::{AccessCommand, Edit};
use crate::access::{TenantEdit, TenantName, TenantSettings};
use crate::ids::TenantId;
use crate::session::reader_id::ReaderId;

const GROUP: &str = "$share/g/t";

/// Creates a persistent session on node 1 and subscribes it to the group.
fn add_subscriber(cluster: &mut TestCluster, name: &str, qos: QoS) -> Epoch {
    let epoch = cluster.grant(1, name, session(None, 60)).epoch;
    let subscribed = cluster.run(subscribe(name, epoch, GROUP, qos));
    assert_matches!(subscribed, Reply::Subscribed { .. });
    epoch
}

/// The revision at which the group was created and its cursor in shard 0, if the group exists.
fn group_position(cluster: &TestCluster) -> Option<(u64, u64)> {
    let group = cluster.state.group_cursor(&filter(GROUP), 0)?;
    Some((group.since.get(), group.next.get()))
}

fn group_reader() -> ReaderId {
    ReaderId::Group(filter(GROUP))
}

fn add_group_route() -> Command {
    let filter = filter(GROUP);
    Command::AddGroupRoute { filter, user: None }
}

fn remove_group_route() -> Command {
    let filter = filter(GROUP);
    Command::RemoveRoute { filter }
}

#[test]
fn group_is_logged_from_its_second_node_until_its_last_member_leaves() {
    let mut cluster = TestCluster::formed();
    for _ in 0..2 {
        cluster.execute(1, 1, add_group_route());
    }
    // A QoS 0 member on another node does not need the log.
    cluster.execute(2, 1, add_route(GROUP));
    assert!(!cluster.state.view().is_log_used());
    cluster.execute(2, 1, add_group_route());
    let position = Some((cluster.state.revision().get(), 0));
    assert_eq!(group_position(&cluster), position);
    cluster.snapshot_round_trip();

    cluster.execute(1, 1, remove_group_route());
    cluster.time += 100_000;
    cluster.execute(2, 1, Command::ExpireSessions);
    assert_eq!(group_position(&cluster), position);
    cluster.execute(2, 1, remove_group_route());
    assert_eq!(group_position(&cluster), None);
    assert!(cluster.targets("t").is_empty());
}

#[test]
fn group_outlives_a_failed_node_but_not_all_of_its_nodes() {
    let mut cluster = TestCluster::formed();
    for node in [1, 2] {
        cluster.execute(node, 1, add_group_route());
    }
    let position = group_position(&cluster);
    assert!(position.is_some());
    // A new incarnation drops the node's routes.
    cluster.start(2, 2);
    cluster.execute(2, 2, add_group_route());
    assert_eq!(group_position(&cluster), position);

    cluster.start(1, 2);
    cluster.start(2, 3);
    cluster.execute(2, 3, add_group_route());
    assert_eq!(group_position(&cluster), None);
    cluster.snapshot_round_trip();
}

#[test]
fn group_exists_while_it_has_members() {
    let mut cluster = TestCluster::formed();
    add_subscriber(&mut cluster, "qos0", QoS::AtMostOnce);
    assert_eq!(group_position(&cluster), None);
    let epoch = add_subscriber(&mut cluster, "a", QoS::AtLeastOnce);
    let created_at = cluster.state.revision().get();
    assert_eq!(group_position(&cluster), Some((created_at, 5)));
    // A message on the topic now goes both to the group and to the message log.
    let targets = cluster.targets("t");
    assert!(targets[0].contains("Group"), "{targets:?}");
    assert_eq!(targets[1], "Log");

    let new_cursor = (group_reader(), Offset::new(9));
    let advance_cursors = Command::AdvanceCursors {
        shard: 0,
        readers: vec![new_cursor],
        drops_messages: false,
    };
    cluster.execute(2, 1, advance_cursors);
    assert_eq!(group_position(&cluster), Some((created_at, 9)));
    // The quotas of offline sessions do not apply to a group.
    assert!(
        !cluster
            .state
            .sessions_snapshot()
            .is_offline(&group_reader())
    );

    // A non-persistent member on node 2, represented by that node's route for the filter, keeps the
    // group alive after the persistent member unsubscribes.
    cluster.execute(2, 1, add_route(GROUP));
    cluster.run(unsubscribe("a", epoch, GROUP));
    for _ in 0..2 {
        cluster.time += 100_000;
        cluster.execute(2, 1, Command::ExpireSessions);
        assert_eq!(group_position(&cluster), Some((created_at, 9)));
    }
    // Once that member has left too, the group expires.
    let filter = filter(GROUP);
    cluster.execute(2, 1, Command::RemoveRoute { filter });
    cluster.time += 100_000;
    cluster.execute(2, 1, Command::ExpireSessions);
    assert_eq!(group_position(&cluster), None);
    assert!(cluster.targets("t").is_empty());
}

#[test]
fn group_keeps_its_position_if_a_member_joins_before_expiry() {
    let mut cluster = TestCluster::formed();
    let epoch = add_subscriber(&mut cluster, "a", QoS::AtLeastOnce);
    let initial_position = group_position(&cluster);
    cluster.run(leave_session("a", epoch, Some(5)));
    cluster.run(unsubscribe("a", epoch, GROUP));
    add_subscriber(&mut cluster, "b", QoS::ExactlyOnce);
    cluster.time += 1_000_000;
    cluster.execute(2, 1, Command::ExpireSessions);
    assert_eq!(group_position(&cluster), initial_position);
}

/// A broker refuses such a client ID, but a faulty node could still claim it.
#[test]
fn client_with_the_name_of_a_group_does_not_affect_the_group() {
    let mut cluster = TestCluster::formed();
    add_subscriber(&mut cluster, "a", QoS::AtLeastOnce);
    let position = group_position(&cluster);
    cluster.rejects(drop_session(GROUP), &Rejection::NoSuchClient);
    let epoch = cluster.grant(1, GROUP, session(None, 60)).epoch;
    cluster.run(commit_cursors(GROUP, epoch, vec![cursor(0, 99, &[])]));
    cluster.snapshot_round_trip();
    cluster.accepts(release(GROUP, epoch));
    assert_eq!(group_position(&cluster), position);
}

#[test]
fn group_is_listed_among_the_sessions_by_name() {
    let mut cluster = TestCluster::formed();
    for name in ["!", "a"] {
        add_subscriber(&mut cluster, name, QoS::AtLeastOnce);
    }
    let sessions = cluster.state.sessions_snapshot();
    let all = [session_reader("!"), group_reader(), session_reader("a")];
    let search = |text, from, limit| sessions.search(TenantId::DEFAULT, text, from, limit);
    assert_eq!(search("", "", 2), (all[..2].to_vec(), 3));
    assert_eq!(search("", GROUP, 9), (all[1..].to_vec(), 3));
    assert_eq!(search("/G/", "", 9), (vec![group_reader()], 1));

    // The members read nothing themselves. The group starts at its first member's offset, 5.
    let stored = [Offset::new(0)..Offset::new(8)];
    let lagging = sessions.most_lagging(TenantId::DEFAULT, &stored, 9);
    assert_eq!(lagging, [group_reader()]);
    let report = sessions.report(&group_reader(), &stored, 1).unwrap();
    assert_eq!(report.lag, 3);
    assert_eq!(report.filters[0].filter, filter("t"));
}

#[test]
fn group_retains_messages_beside_a_session_with_the_same_filter() {
    let mut cluster = TestCluster::formed();
    let epoch = add_subscriber(&mut cluster, "a", QoS::AtLeastOnce);
    let sessions = cluster.state.sessions_snapshot();
    assert_eq!(sessions.readers(&filter("t"), 0).count(), 1);

    cluster.run(subscribe("a", epoch, "t", QoS::AtLeastOnce));
    let sessions = cluster.snapshot_round_trip().sessions_snapshot();
    let readers = sessions.readers(&filter("t"), 0).map(|(reader, _)| reader);
    assert!(readers.eq([group_reader(), session_reader("a")]));
}

#[test]
fn sessions_and_groups_are_listed_only_in_their_tenant() {
    let mut cluster = TestCluster::formed();
    let create = TenantEdit::Create {
        name: TenantName::new("acme").unwrap(),
        settings: TenantSettings::default(),
    };
    let edit = AccessCommand::Edit(Edit::Tenant(Box::new(create)));
    cluster.accepts(Command::Access(Box::new(edit)));
    let tenants = [TenantId::DEFAULT, TenantId::new(1)];
    for tenant in tenants {
        for (name, group) in [("!", "$share/g/$x"), ("a", "$share/g/!")] {
            let client = ClientId::in_tenant(tenant, name).unwrap();
            cluster.run(Command::ClaimSession {
                client: client.clone(),
                request: session(None, 60),
            });
            let epoch = cluster.state.owner(&client).unwrap().epoch;
            let Command::Subscribe { mut request, .. } =
                subscribe(name, epoch, group, QoS::AtLeastOnce)
            else {
                unreachable!();
            };
            request.subscription.filter = TopicFilter::in_tenant(tenant, group).unwrap();
            let reply = cluster.run(Command::Subscribe { client, request });
            assert_matches!(reply, Reply::Subscribed { .. });
        }
    }
    let sessions = cluster.state.sessions_snapshot();
    for tenant in tenants {
        for (search, from, expected, total) in [
            ("", "", "! $share/g/! $share/g/$x", 4),
            ("", "$share/g/$", "$share/g/$x a", 4),
            ("g/$X", "", "$share/g/$x", 1),
            ("000001", "", "", 0),
        ] {
            let (page, found) = sessions.search(tenant, search, from, 3);
            assert!(page.iter().all(|reader| reader.tenant() == tenant));
            let names: Vec<_> = page.iter().map(ReaderId::plain_name).collect();
            assert_eq!((names.join(" ").as_str(), found), (expected, total));
        }
        assert_eq!(sessions.count_in(tenant), 4);
        let lagging = sessions.most_lagging(tenant, &[Offset::new(0)..Offset::new(8)], 9);
        let owners: Vec<_> = lagging.iter().map(ReaderId::tenant).collect();
        assert_eq!(owners, [tenant, tenant]);
    }
}
