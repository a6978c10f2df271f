//! Tests of finding persistent sessions whose clients are offline, and of advancing their cursors.
//!
//! Messages for persistent sessions are stored in the message log, which is split into shards. A
//! session's cursor is the offset of the next message that it needs from a shard, and its lag is
//! the distance from there to the shard's end.
//!
//! `execute` takes the sender's node ID and incarnation (restart counter) before the command. A
//! node *claims* a session to become its owner, and the revision (Raft index) of the claim is the
//! *epoch* that its later commands must carry. `session_request` takes the current owner's epoch,
//! if any, and the session expiry interval in seconds.

use std::collections::BTreeMap;

use super::harness::{TestCluster, client, filter};
use super::sessions::{
    claim_session, commit_cursors, cursor, expect_grant, session_request, subscribe,
};
use super::*;
use crate::ids::Offset;
use crate::retained::QoS;
use crate::session::SessionRequest;

#[test]
fn only_idle_offline_sessions_are_listed_and_advanced() {
    let mut cluster = TestCluster::formed();
    let mut epochs = BTreeMap::new();
    // Creates a session with its cursor in shard 0 at offset 9, and takes it offline unless it is
    // called "online". `received` lists the offsets of QoS 2 deliveries in progress. An offline
    // session without such deliveries is *idle*.
    let mut create_session = |name: &'static str, received: &[u64]| {
        let epoch =
            expect_grant(cluster.execute(1, 1, claim_session(name, session_request(None, 60))))
                .epoch;
        let revision = epoch.revision().get();
        epochs.insert(name, revision);
        cluster.execute(1, 1, subscribe(name, revision, "t/+", QoS::AtLeastOnce));
        cluster.execute(1, 1, subscribe(name, revision, "u", QoS::AtMostOnce));
        cluster.execute(
            1,
            1,
            commit_cursors(name, revision, vec![cursor(0, 9, received)]),
        );
        let client = client(name);
        let expiry_s = Some(60);
        if name != "online" {
            cluster.execute(
                1,
                1,
                Command::LeaveSession {
                    client,
                    epoch,
                    expiry_s,
                },
            );
        }
    };
    create_session("offline", &[]);
    create_session("online", &[]);
    // This session has a QoS 2 delivery in progress, so its cursor must not move.
    create_session("inflight", &[11]);
    // Every cursor is at offset 9, so the lag is 100. `lagging_offline` takes a shard, its end,
    // (minimum lag, result limit) and a further condition on each session.
    let end = Offset::new(109);
    let sessions = cluster.state.sessions_snapshot();
    assert_eq!(sessions.lagging_offline(0, end, (101, 9), |_, _| true), []);
    assert_eq!(sessions.lagging_offline(1, end, (0, 9), |_, _| true), []);
    let lagging = sessions.lagging_offline(0, end, (100, 9), |_, _| true);
    let expected = LaggingSession {
        client: client("offline"),
        epoch: lagging[0].epoch,
        next: Offset::new(9),
        filters: lagging[0].filters.clone(),
    };
    assert_eq!(lagging, [expected]);
    // `filters` lists the subscriptions served from the log, each with the revision at which it was
    // made. The QoS 0 subscription `u` is not among them.
    assert_eq!(lagging[0].filters[0].0, filter("t/+"));
    let is_not_at_nine = |_: &_, (_, next)| next != Offset::new(9);
    assert_eq!(
        sessions.lagging_offline(0, end, (100, 9), is_not_at_nine),
        []
    );
    // `scan_offline` lists the sessions whose lag is strictly above a threshold, and returns the
    // client ID at which to resume the scan. It takes the first client ID, the offset range of each
    // shard (here two) and (lag threshold, most sessions to scan). `need` is what a session still
    // needs from the log: its next offset in each shard, and its filters.
    let log_ranges = [end, Offset::new(7)].map(|end| Offset::default()..end);
    let list_offline = |lag_threshold| {
        let (offline, resume_at) =
            sessions.scan_offline(&ClientId::min_value(), &log_ranges, (lag_threshold, 9));
        assert_eq!(resume_at, None);
        let offline = offline.into_iter();
        let offline = offline.map(|session| {
            (
                session.client,
                session.need.next,
                session.need.filters[0].0.clone(),
            )
        });
        offline.collect::<Vec<_>>()
    };
    let expected_offsets = vec![Offset::new(9), Offset::new(0)];
    assert_eq!(
        list_offline(99),
        [(client("offline"), expected_offsets, filter("t/+"))]
    );
    assert_eq!(list_offline(100), []);
    // Sessions are scanned in client ID order, so a limit of two stops before "online".
    let (_, resume_at) = sessions.scan_offline(&ClientId::min_value(), &log_ranges, (0, 2));
    assert_eq!(resume_at, Some(client("online")));
    let names = ["offline", "online", "inflight", "nobody"].map(client);
    let advance_cursors = Command::AdvanceCursors {
        shard: 0,
        sessions: names.into_iter().map(|client| (client, end)).collect(),
        // The skipped range holds messages for these sessions, which they lose.
        drops_messages: true,
    };
    cluster.execute(1, 1, advance_cursors);
    cluster.snapshot_round_trip();
    let next_offset = |name: &str| {
        let sessions = cluster.state.sessions_snapshot();
        let session = sessions.sessions.get(&client(name)).unwrap();
        session.cursors.iter().next().unwrap().next.get()
    };
    assert_eq!(
        ["offline", "online", "inflight"].map(next_offset),
        [109, 9, 9]
    );
    // Dropping messages changed the epoch of "offline", so its owner's in-memory copy is stale and
    // the owner receives the subscriptions again. `reconnect` claims a session, and returns whether
    // the node's own copy is still valid and how many subscriptions the cluster sends it.
    let mut reconnect = |name: &str| {
        let request = SessionRequest {
            has_local_state: true,
            ..session_request(Some(epochs[name]), 60)
        };
        let grant = expect_grant(cluster.execute(1, 1, claim_session(name, request)));
        let local_state_valid =
            grant.previous_epoch.map(|epoch| epoch.revision().get()) == Some(epochs[name]);
        (local_state_valid, grant.subscriptions.len())
    };
    assert_eq!(reconnect("offline"), (false, 2));
    assert_eq!(reconnect("inflight"), (true, 0));
}
