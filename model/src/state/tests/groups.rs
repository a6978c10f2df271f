//! Tests of shared subscription groups in the replicated cluster state.
//!
//! Once a group has a member with a persistent session and QoS above 0, its messages are stored in
//! the message log, a sharded log separate from the Raft log of the cluster state. The group is
//! then stored like a session, with its filter as the client ID and a cursor: the offset of the
//! next message to consume in each shard.
//!
//! `execute` takes the sender's node ID and incarnation (restart counter) before the command.
//! `targets` lists where the state routes a message on a topic. `cluster.time` is in milliseconds.
//!
//! A node *claims* a client ID to become its owner. `session_request` takes the epoch of the owner
//! to replace, if any, and the session expiry in seconds; `claim` takes the same epoch. A
//! *revision* is a Raft log index.

use super::harness::{TestCluster, add_route, claim, client, filter};
use super::sessions::{
    claim_session, expect_grant, leave_session, reader_target, session_request, subscribe, targets,
};
use super::*;
use crate::ids::{Epoch, Offset};
use crate::retained::QoS;

const SHARED_FILTER: &str = "$share/g/t";

/// Creates a persistent session with its cursor at offset 5, subscribes it to the group, and
/// returns the epoch (fencing token) under which node 1 owns it.
fn add_subscriber(cluster: &mut TestCluster, name: &str, qos: QoS) -> u64 {
    let epoch =
        expect_grant(cluster.execute(1, 1, claim_session(name, session_request(None, 60)))).epoch;
    let epoch = epoch.revision().get();
    let subscribed = cluster.execute(1, 1, subscribe(name, epoch, SHARED_FILTER, qos));
    assert!(matches!(subscribed, Reply::Subscribed { .. }));
    epoch
}

/// The revision at which the group was created and its cursor in shard 0, if the group exists.
fn group_position(cluster: &TestCluster) -> Option<(u64, u64)> {
    let group = cluster.state.group_cursor(&filter(SHARED_FILTER), 0)?;
    Some((group.since.get(), group.next.get()))
}

fn unsubscribe(name: &str, epoch: u64) -> Command {
    Command::Unsubscribe {
        client: client(name),
        epoch: Epoch::new(Revision::new(epoch)),
        filter: filter(SHARED_FILTER),
    }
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
    let route_targets = targets(cluster.state.view(), "t");
    assert!(
        route_targets[0].contains("Group") && route_targets[1] == "Log",
        "{route_targets:?}"
    );

    let new_cursor = (client(SHARED_FILTER), Offset::new(9));
    let advance_cursors = Command::AdvanceCursors {
        shard: 0,
        sessions: vec![new_cursor],
        // The range that the cursor skips holds no messages for the group.
        drops_messages: false,
    };
    cluster.execute(2, 1, advance_cursors);
    assert_eq!(group_position(&cluster), Some((created_at, 9)));
    // `scan_offline` finds the offline sessions that lag behind the log, to enforce the quota on
    // their unconsumed messages. It must not list a group, however far that lags. `(0, 9)` is the
    // lag threshold and the number of sessions to scan.
    let whole_log = Offset::default()..Offset::new(99);
    let (sessions, log_ranges) = (cluster.state.sessions_snapshot(), [whole_log]);
    let (offline, _) = sessions.scan_offline(&ClientId::min_value(), &log_ranges, (0, 9));
    assert_eq!(offline, []);

    // A non-persistent member on node 2, represented by that node's route for the filter, keeps the
    // group alive after the persistent member unsubscribes.
    cluster.execute(2, 1, add_route(SHARED_FILTER));
    cluster.execute(1, 1, unsubscribe("a", epoch));
    for _ in 0..2 {
        cluster.time += 100_000;
        cluster.execute(2, 1, Command::ExpireSessions);
        assert_eq!(group_position(&cluster), Some((created_at, 9)));
    }
    // Once that member has left too, the group expires.
    let filter = filter(SHARED_FILTER);
    cluster.execute(2, 1, Command::RemoveRoute { filter });
    cluster.time += 100_000;
    cluster.execute(2, 1, Command::ExpireSessions);
    assert_eq!(group_position(&cluster), None);
    assert!(targets(cluster.state.view(), "t").is_empty());
}

#[test]
fn group_keeps_its_position_if_a_member_joins_before_expiry() {
    let mut cluster = TestCluster::formed();
    let epoch = add_subscriber(&mut cluster, "a", QoS::AtLeastOnce);
    let initial_position = group_position(&cluster);
    // The client goes offline, with a session expiry interval of 5 seconds.
    cluster.execute(1, 1, leave_session("a", epoch, Some(5)));
    cluster.execute(1, 1, unsubscribe("a", epoch));
    add_subscriber(&mut cluster, "b", QoS::ExactlyOnce);
    cluster.time += 1_000_000;
    cluster.execute(2, 1, Command::ExpireSessions);
    assert_eq!(group_position(&cluster), initial_position);
}

#[test]
fn group_id_cannot_be_claimed_or_kicked() {
    let mut cluster = TestCluster::formed();
    add_subscriber(&mut cluster, "a", QoS::AtLeastOnce);
    // No client may take ownership of the group's client ID, with or without a persistent session.
    let rejected = Reply::Rejected(Rejection::UserMismatch);
    assert_eq!(cluster.execute(1, 1, claim(SHARED_FILTER, None)), rejected);
    assert_eq!(
        cluster.execute(1, 1, claim_session(SHARED_FILTER, session_request(None, 9))),
        rejected
    );
    let kick = Command::Kick {
        client: client(SHARED_FILTER),
    };
    let rejected = Reply::Rejected(Rejection::NoSuchClient);
    assert_eq!(cluster.execute(1, 1, kick), rejected);
}

/// To save memory, a node that serves no clients omits the message log (`Log`) from the results of
/// its route lookups. The only target left is node 1, which reads the log for the session.
#[test]
fn view_can_omit_message_log_targets() {
    let mut cluster = TestCluster::formed();
    let epoch = add_subscriber(&mut cluster, "a", QoS::AtLeastOnce);
    cluster.execute(1, 1, subscribe("a", epoch, "t/1", QoS::AtLeastOnce));
    cluster.state.exclude_log_routes();
    cluster.execute(1, 1, subscribe("a", epoch, "t/2", QoS::AtLeastOnce));
    for topic in ["t/1", "t/2"] {
        assert_eq!(targets(cluster.state.view(), topic), [reader_target(1)]);
    }
    cluster.execute(1, 1, unsubscribe("a", epoch));
    cluster.state.validate();
}
