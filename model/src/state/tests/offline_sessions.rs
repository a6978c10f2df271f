//! Tests of finding persistent sessions whose clients are offline, and of advancing their cursors.

use super::*;

#[test]
fn only_idle_offline_sessions_are_listed_and_advanced() {
    let mut cluster = TestCluster::formed();
    // "inflight" has a QoS 2 delivery in progress, so its cursor must not move.
    let sessions: [(&str, &[u64]); 3] = [("offline", &[]), ("online", &[]), ("inflight", &[11])];
    for (name, received) in sessions {
        let epoch = cluster.grant(1, name, session(None, 60)).epoch;
        cluster.run(subscribe(name, epoch, "t/+", QoS::AtLeastOnce));
        cluster.run(subscribe(name, epoch, "u", QoS::AtMostOnce));
        cluster.run(commit_cursors(name, epoch, vec![cursor(0, 9, received)]));
        if name != "online" {
            cluster.run(leave_session(name, epoch, Some(60)));
        }
    }
    // Every cursor is at offset 9, so the lag is 100.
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
    // The QoS 0 subscription `u` is not served from the log.
    assert_eq!(lagging[0].filters[0].0, filter("t/+"));
    let is_not_at_nine = |_: &_, (_, next)| next != Offset::new(9);
    assert_eq!(
        sessions.lagging_offline(0, end, (100, 9), is_not_at_nine),
        []
    );
    // Unlike the minimum lag above, the threshold of `scan_offline` is exclusive.
    let log_ranges = [end, Offset::new(7)].map(|end| Offset::default()..end);
    let list_offline = |lag_threshold| {
        let (offline, resume_at) =
            sessions.scan_offline(&ClientId::min_value(), &log_ranges, (lag_threshold, 9));
        assert_eq!(resume_at, None);
        let row = |s: OfflineSession| (s.client, s.need.cursors, s.need.filters[0].0.clone());
        offline.into_iter().map(row).collect::<Vec<_>>()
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
        drops_messages: true,
    };
    cluster.run(advance_cursors);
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
        let epoch = cluster.epoch_of(name);
        let grant = cluster.grant(1, name, local_session(epoch));
        (grant.previous_epoch == epoch, grant.subscriptions.len())
    };
    assert_eq!(reconnect("offline"), (false, 2));
    assert_eq!(reconnect("inflight"), (true, 0));
}
