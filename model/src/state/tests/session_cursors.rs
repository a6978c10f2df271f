//! Tests of the sessions' cursors in the message log. A session that keeps up shares the cursor of
//! its reactor (broker thread), and a quota may advance a session's cursor.

use super::access::cluster_at;
use super::*;
use crate::access::TopicSet;
use crate::session::hold::{Hold, LoginRights, Withholding};

fn position(cluster: &TestCluster, name: &str) -> u64 {
    let sessions = cluster.state.sessions_snapshot();
    let reader = session_reader(name);
    let (_, position) = sessions.positions(&reader, 0).next().unwrap();
    position.next.get()
}

fn subscriber(cluster: &mut TestCluster, name: &str) -> Epoch {
    let epoch = cluster.grant(1, name, session(None, 60)).epoch;
    cluster.run(subscribe(name, epoch, "t/+", QoS::AtLeastOnce));
    cluster.run(subscribe(name, epoch, "u", QoS::AtMostOnce));
    epoch
}

fn checkpoint(name: &str, epoch: Epoch, next: u64, follows: Option<u8>) -> Command {
    let mut command = commit_cursors(name, epoch, vec![cursor(0, next, &[])]);
    if let Command::CommitCursors { checkpoint, .. } = &mut command {
        checkpoint.follows = follows;
    }
    command
}

fn reactor_cursor(reactor: u8, next: u64) -> Command {
    Command::CommitReactorCursor {
        reactor,
        offsets: vec![Offset::new(next)],
    }
}

#[test]
fn sessions_share_the_reactor_cursor_until_they_lag_or_disconnect() {
    let mut cluster = TestCluster::formed();
    let names = ["stays", "lags", "leaves", "reconnects", "other reactor"];
    let epochs = names.map(|name| subscriber(&mut cluster, name));
    for (name, epoch) in names.into_iter().zip(epochs) {
        cluster.run(checkpoint(
            name,
            epoch,
            9,
            Some(u8::from(name == "other reactor")),
        ));
    }
    cluster.run(reactor_cursor(0, 20));
    cluster.snapshot_round_trip();
    cluster.run(checkpoint("lags", epochs[1], 21, None));
    cluster.run(leave_session("leaves", epochs[2], Some(60)));
    let grant = cluster.grant(1, "reconnects", session(Some(epochs[3]), 60));
    assert_eq!(grant.checkpoint.cursors[0].next, Offset::new(20));
    cluster.run(reactor_cursor(0, 30));
    assert_eq!(
        names.map(|name| position(&cluster, name)),
        [30, 21, 20, 20, 9]
    );
}

#[test]
fn sessions_of_a_failed_node_keep_its_last_reactor_cursor() {
    let mut cluster = TestCluster::formed();
    let epoch = subscriber(&mut cluster, "a");
    cluster.run(checkpoint("a", epoch, 9, Some(0)));
    cluster.run(reactor_cursor(0, 20));
    let node = NodeId::new(1);
    let incarnation = Incarnation::new(1);
    cluster.execute(2, 1, Command::MemberDown { node, incarnation });
    assert_eq!(position(&cluster, "a"), 20);
    assert_eq!(cluster.state.core.rows.reactor_cursors.len(), 0);
}

#[test]
fn reported_cursor_is_stored_once_and_only_for_a_live_node_with_clients() {
    let mut cluster = TestCluster::formed();
    let node = NodeId::new(1);
    let incarnation = Incarnation::new(1);
    // Returns whether the core would have proposed the cursor.
    let report = |cluster: &mut TestCluster, next| {
        let cursor = ReactorCursor {
            origin: Origin { node, incarnation },
            reactor: 0,
            offsets: vec![Offset::new(next)],
        };
        let is_needed = cluster.state.needs_reactor_cursor(&cursor);
        let cursors = vec![cursor];
        cluster.execute(2, 1, Command::CommitReportedCursors { cursors });
        is_needed
    };
    assert!(!report(&mut cluster, 5));
    assert_eq!(cluster.state.core.rows.reactor_cursors.len(), 0);
    let epoch = subscriber(&mut cluster, "a");
    cluster.run(checkpoint("a", epoch, 9, Some(0)));
    assert!(report(&mut cluster, 20));
    assert!(!report(&mut cluster, 20));
    assert!(!report(&mut cluster, 15));
    cluster.execute(2, 1, Command::MemberDown { node, incarnation });
    assert!(!report(&mut cluster, 30));
    assert_eq!(position(&cluster, "a"), 20);
    assert_eq!(cluster.state.core.rows.reactor_cursors.len(), 0);
}

#[test]
fn unloading_a_session_does_not_extend_its_life() {
    let mut cluster = TestCluster::formed();
    let epoch = subscriber(&mut cluster, "a");
    cluster.run(leave_session("a", epoch, Some(60)));
    let expires = cluster.state.time().plus_millis(60_000);
    cluster.time += 59_000;
    cluster.run(leave_session("a", epoch, None));
    assert_eq!(cluster.epoch_of("a"), None);
    // Past the original expiry time and its grace period, but not past a renewed one.
    cluster.time += 12_000;
    cluster.run(Command::ExpireSessions);
    let after = cluster.state.sessions_snapshot();
    let ended = after.ended_after(Revision::default());
    assert!(ended.map(|ended| ended.owed_until).eq([expires]));
    assert_eq!(after.readers(&filter("t/+"), 0).count(), 0);
}

#[test]
fn backlog_counts_as_lost_unless_its_client_gives_it_up() {
    let mut cluster = TestCluster::formed();
    for (name, expiry_s) in [("expires", 1), ("returns late", 1), ("starts clean", 600)] {
        let epoch = subscriber(&mut cluster, name);
        cluster.run(checkpoint(name, epoch, 9, None));
        cluster.run(leave_session(name, epoch, Some(expiry_s)));
    }
    cluster.time += 30_000;
    cluster.grant(
        1,
        "returns late",
        session(cluster.epoch_of("returns late"), 60),
    );
    let clean = SessionRequest {
        clean_start: true,
        ..session(cluster.epoch_of("starts clean"), 60)
    };
    cluster.grant(1, "starts clean", clean);
    let before_expiry = cluster.state.revision();
    cluster.run(Command::ExpireSessions);

    let sessions = cluster.state.sessions_snapshot();
    let ended_after = |revision| -> Vec<_> {
        let ended = sessions.ended_after(revision);
        ended.map(|ended| ended.reader.name()).collect()
    };
    assert_eq!(
        ended_after(Revision::default()),
        ["expires", "returns late"]
    );
    assert_eq!(ended_after(before_expiry), ["expires"]);
    let ended = sessions.ended_after(before_expiry).next().unwrap();
    let positions = ended.positions(0);
    let positions = positions.map(|(filter, position)| (filter, position.next.get()));
    assert!(positions.eq([(filter("t/+"), 9)]));
}

#[test]
fn a_quota_moves_cursors_but_keeps_unfinished_qos_2_deliveries() {
    let mut cluster = TestCluster::formed();
    let sessions: [(&str, &[u64]); 3] = [("offline", &[]), ("online", &[]), ("inflight", &[11])];
    for (name, received) in sessions {
        let epoch = subscriber(&mut cluster, name);
        cluster.run(commit_cursors(name, epoch, vec![cursor(0, 9, received)]));
        if name != "online" {
            cluster.run(leave_session(name, epoch, Some(60)));
        }
    }
    // The QoS 0 subscription `u` is not served from the log.
    let snapshot = cluster.state.sessions_snapshot();
    assert_eq!(snapshot.readers(&filter("u"), 0).count(), 0);
    assert_eq!(snapshot.readers(&filter("t/+"), 0).count(), 3);

    let names = ["offline", "online", "inflight", "unknown"].map(session_reader);
    cluster.run(Command::AdvanceCursors {
        shard: 0,
        readers: names.map(|reader| (reader, Offset::new(109))).into(),
        drops_messages: true,
    });
    cluster.snapshot_round_trip();
    assert_eq!(sessions.map(|(name, _)| position(&cluster, name)), [109; 3]);
    // The owner's copy of an offline session is now stale, so it receives the session again.
    let mut reconnect = |name: &str| {
        let epoch = cluster.epoch_of(name);
        let grant = cluster.grant(1, name, local_session(epoch));
        let received = grant.checkpoint.cursors[0].received.len();
        (
            grant.previous_epoch == epoch,
            grant.subscriptions.len(),
            received,
        )
    };
    assert_eq!(reconnect("offline"), (false, 2, 0));
    assert_eq!(reconnect("online"), (true, 0, 0));
    assert_eq!(reconnect("inflight"), (false, 2, 1));
}

#[test]
fn each_claim_gets_the_next_id_range_from_version_4() {
    for (version, expected) in [(3, vec![]), (4, vec![1, 2, 3, 4, 5, 6, 7, 0, 1])] {
        let mut cluster = cluster_at(version);
        let mut epoch = subscriber(&mut cluster, "a");
        let mut ranges = Vec::new();
        for _ in 0..9 {
            epoch = match cluster.run(claim_session("a", session(Some(epoch), 60))) {
                Reply::SessionClaimed(grant) => grant.epoch,
                Reply::SessionResumed(grant, _, range) => {
                    ranges.push(range.index());
                    grant.epoch
                }
                other => panic!("{other:?}"),
            };
            cluster.snapshot_round_trip();
        }
        assert_eq!(ranges, expected);
    }
}

#[test]
fn holds_move_with_the_session_and_do_not_undo_a_quota() {
    let mut cluster = cluster_at(4);
    let epoch = subscriber(&mut cluster, "a");
    let mut hold = Hold {
        shard: 0,
        start: Offset::new(20),
        end: Offset::new(30),
        topics: TopicSet {
            all_of: vec!["t/#".into()],
            none_of: vec!["t/open".into()],
        },
        revision: cluster.state.revision(),
        denied_by: Some(7),
    };
    let login = LoginRights {
        fingerprint: 9,
        since: epoch.revision(),
    };
    let commit = Command::CommitCursorsWithHolds {
        client: client("a"),
        checkpoint: SessionCheckpoint {
            cursors: vec![cursor(0, 40, &[])],
            ..SessionCheckpoint::default()
        },
        epoch,
        withholding: Box::new(Withholding {
            holds: vec![hold.clone()],
            login,
        }),
    };
    assert_eq!(commit.required_version(), Some(4));
    cluster.accepts(commit.clone());
    hold.start = Offset::new(25);
    cluster.accepts(Command::AdvanceCursors {
        shard: 0,
        readers: vec![(session_reader("a"), hold.start)],
        drops_messages: true,
    });
    cluster.accepts(commit);
    cluster.snapshot_round_trip();
    let reply = cluster.run(claim_session("a", session(Some(epoch), 60)));
    let Reply::SessionResumed(grant, withholding, _) = reply else {
        panic!("{reply:?}");
    };
    assert_eq!(grant.checkpoint.cursors[0].next, Offset::new(40));
    assert_eq!(withholding.holds, [hold]);
    assert_eq!(withholding.login, login);
}
