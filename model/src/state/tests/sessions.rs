//! Tests of persistent sessions: takeover by another node, expiry and subscriptions.

use std::assert_matches;
use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::retained::RetainedOwner;
use crate::session::replay::{ReplayCheckpoint, ReplayedMessage};

#[test]
fn replaced_retained_message_is_kept_while_a_checkpoint_lists_it() {
    let mut cluster = TestCluster::formed();
    let store = |payload| retain("t", message(payload), RetainedOwner::new(None, 1));
    cluster.accepts(store("first"));
    let revision = cluster.state.revision();
    let sessions = ["a", "b"].map(|name| (name, cluster.grant(1, name, session(None, 60)).epoch));
    let unacknowledged = ReplayedMessage {
        topic: topic("t"),
        revision,
        qos: QoS::AtLeastOnce,
        subscription_id: 0,
        is_overtaken: false,
    };
    for (name, epoch) in sessions {
        let replay = ReplayCheckpoint {
            messages: vec![unacknowledged.clone()],
            ..ReplayCheckpoint::default()
        };
        cluster.accepts(Command::CommitCursors {
            client: client(name),
            epoch,
            checkpoint: SessionCheckpoint {
                replay: Some(Box::new(replay)),
                ..SessionCheckpoint::default()
            },
        });
    }
    let is_kept = |state: &ClusterState| {
        let kept = state.view().replaced_retained(&topic("t"), revision);
        kept.is_some()
    };
    assert!(!is_kept(&cluster.state));
    cluster.accepts(store("second"));
    assert!(is_kept(&cluster.snapshot_round_trip()));
    let [(first, first_epoch), (second, second_epoch)] = sessions;
    cluster.accepts(commit_cursors(first, first_epoch, Vec::new()));
    assert!(is_kept(&cluster.state));
    cluster.accepts(release(second, second_epoch));
    assert!(!is_kept(&cluster.state));
}

#[test]
fn session_resumes_on_another_node() {
    let mut cluster = TestCluster::formed();
    let first = cluster.grant(1, "a", session(None, 60));
    let epoch = first.epoch;
    assert_eq!(first.previous_epoch, None);
    assert_eq!(first.checkpoint.cursors.len(), 1);
    for (text, qos) in [
        ("t/+", QoS::AtLeastOnce),
        ("t/0", QoS::AtMostOnce),
        ("$share/g/t/1", QoS::AtMostOnce),
    ] {
        let reply = cluster.run(subscribe("a", epoch, text, qos));
        assert!(matches!(reply, Reply::Subscribed { .. }), "{reply:?}");
        // Repeating the subscription changes nothing.
        let repeated_reply = cluster.run(subscribe("a", epoch, text, qos));
        assert_eq!(repeated_reply, reply);
    }
    // Only the non-shared QoS 1 subscription creates message log routes.
    assert_eq!(cluster.targets("t/1"), ["Log", &reader(1)]);
    let mut cursors = vec![cursor(0, 9, &[10]), cursor(1, 3, &[])];
    cluster.accepts(commit_cursors("a", epoch, cursors.clone()));
    // A cursor never moves backwards, but newly confirmed QoS 2 messages are recorded.
    cluster.run(commit_cursors("a", epoch, vec![cursor(0, 8, &[8, 10, 12])]));
    cursors[0] = cursor(0, 9, &[8, 10, 12]);

    // Node 1 goes down and loses its reader route. Node 2 then resumes the session.
    cluster.time += 7;
    cluster.execute(2, 1, member_down(1, 1));
    assert_eq!(cluster.targets("t/1"), ["Log"]);
    let second = cluster.grant(2, "a", session(None, 60));
    assert_eq!(second.session, first.session);
    assert_eq!(second.previous_epoch, Some(first.epoch));
    assert_eq!(second.sent_until, Timestamp::new(cluster.time));
    // Node 1 went down without a handover, so it may have sent messages beyond its last checkpoint,
    // up to the time at which it was lost.
    for cursor in &mut cursors {
        cursor.sent = Offset::MAX;
    }
    assert_eq!(second.checkpoint.cursors, cursors);
    assert_eq!(second.subscriptions.len(), 3);
    // The claim immediately adds routes to node 2 for the QoS 0 subscriptions, which bypass the
    // log. Of those, only the shared one matches this topic.
    let targets_now = cluster.targets("t/1");
    let group_target = r#"Group { filter: "$share/g/t/1", members: [NodeId(0000000000000002)] }"#;
    assert_eq!(targets_now, [group_target, "Log", &reader(2)]);

    // A checkpoint from the previous owner is rejected.
    cluster.start(1, 2);
    let stale_reply = cluster.execute(1, 2, commit_cursors("a", epoch, vec![cursor(0, 99, &[])]));
    assert_matches!(stale_reply, Reply::Rejected(Rejection::ClaimLost { .. }));

    // The subscriptions are not sent to a node that still has the session in memory.
    let third = cluster.grant(2, "a", local_session(Some(second.epoch)));
    assert_eq!(third.subscriptions, []);
    cluster.snapshot_round_trip();
}

#[test]
fn session_ends_on_expiry_clean_start_or_plain_claim() {
    let mut cluster = TestCluster::formed();
    let claim_and_subscribe = |cluster: &mut TestCluster| {
        let request = session(cluster.epoch_of("a"), 60);
        let epoch = cluster.grant(1, "a", request).epoch;
        cluster.run(subscribe("a", epoch, "t", QoS::AtLeastOnce));
        epoch
    };
    let epoch = claim_and_subscribe(&mut cluster);
    let clean = SessionRequest {
        clean_start: true,
        ..session(Some(epoch), 60)
    };
    let grant = cluster.grant(1, "a", clean);
    // A grant without a previous epoch is for a new session.
    assert_eq!(grant.previous_epoch, None);
    assert!(cluster.targets("t").is_empty());

    let epoch = claim_and_subscribe(&mut cluster);
    // A plain claim, made for a client without a persistent session, deletes the session.
    cluster.run(claim("a", Some(epoch)));
    assert_eq!(cluster.state.session_count(), 0);
    assert!(cluster.targets("t").is_empty());

    let epoch = claim_and_subscribe(&mut cluster);
    cluster.run(leave_session("a", epoch, Some(5)));
    cluster.time += 6_000;
    // The session has expired, but `ExpireSessions` spares it for a grace period of 10 seconds, in
    // which the owner can end the session itself.
    cluster.execute(2, 1, Command::ExpireSessions);
    assert_eq!(cluster.state.session_count(), 1);
    cluster.time += 10_000;
    let now = Timestamp::new(cluster.time);
    assert!(cluster.state.has_expired_sessions(now));
    let applied = cluster.effects(2, Command::ExpireSessions);
    assert_eq!(cluster.state.session_count(), 0);
    // The owner is told to drop the client.
    assert_matches!(applied.notices[..], [(_, Notice::Kicked { .. })]);
    assert_eq!(cluster.owner_of("a"), None);

    // A claim with expiry 0 still resumes the existing session. That session then ends with its
    // connection, so the next claim gets a new, empty one.
    let epoch = claim_and_subscribe(&mut cluster);
    let grant = cluster.grant(1, "a", session(Some(epoch), 0));
    assert_eq!(grant.subscriptions.len(), 1);
    let grant = cluster.grant(1, "a", session(Some(grant.epoch), 60));
    assert_eq!((grant.previous_epoch, grant.subscriptions.len()), (None, 0));
    // With expiry 0 and no session to resume, no session is created.
    let claimed = cluster.execute(2, 1, claim_session("b", session(None, 0)));
    assert_matches!(claimed, Reply::Claimed { .. });
    assert_eq!(cluster.state.session_count(), 1);

    // A session also starts to expire when its owner goes down. Once expired, it cannot be resumed,
    // even if it has not been deleted yet.
    let epoch = claim_and_subscribe(&mut cluster);
    cluster.execute(2, 1, member_down(1, 1));
    cluster.time += 60_000;
    assert_eq!(cluster.state.session_count(), 1);
    let grant = cluster.grant(2, "a", session(None, 60));
    assert_eq!(grant.previous_epoch, None);
    assert!(grant.epoch > epoch);
    assert!(cluster.targets("t").is_empty());
}

#[test]
fn session_cannot_be_claimed_by_another_user() {
    let mut cluster = TestCluster::formed();
    let request_as = |user: &str| SessionRequest {
        user: UserName::new(user).ok(),
        ..session(None, 60)
    };
    cluster.grant(1, "a", request_as("ann"));
    cluster.execute(2, 1, member_down(1, 1));
    let reply = cluster.execute(2, 1, claim_session("a", request_as("bob")));
    assert_eq!(reply, Reply::Rejected(Rejection::UserMismatch));
    // A plain claim, which carries no user name, cannot end the session either.
    let reply = cluster.execute(2, 1, claim("a", None));
    assert_eq!(reply, Reply::Rejected(Rejection::UserMismatch));
    let grant = cluster.grant(2, "a", request_as("ann"));
    assert!(grant.previous_epoch.is_some());
}

/// One action in the property test, which concerns a client or a node.
#[derive(Clone, Debug)]
enum Action {
    ClaimSession { clean_start: bool },
    Claim,
    Subscribe(&'static str, QoS),
    Unsubscribe(&'static str),
    Leave,
    Release,
    Restart,
    Wait,
}

const GROUP: &str = "$share/g/t";

/// An action, the client that it concerns, and the node that claims or restarts.
fn step() -> impl Strategy<Value = (Action, &'static str, u64)> {
    let text = || prop::sample::select(vec!["t", "t/#", "+", GROUP]);
    let qos = prop::sample::select(vec![QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce]);
    let action = prop_oneof![
        4 => prop::bool::weighted(0.2).prop_map(|clean_start| Action::ClaimSession { clean_start }),
        1 => Just(Action::Claim),
        8 => (text(), qos).prop_map(|(text, qos)| Action::Subscribe(text, qos)),
        2 => text().prop_map(Action::Unsubscribe),
        1 => Just(Action::Leave),
        1 => Just(Action::Release),
        1 => Just(Action::Restart),
        1 => Just(Action::Wait),
    ];
    (action, prop::sample::select(vec!["a", "b", "c"]), 1..3_u64)
}

proptest! {
    /// After any sequence of steps, the session tables and message log routes agree with a simple
    /// model of each client's subscriptions.
    #[test]
    fn subscriptions_match_reference_model(steps in prop::collection::vec(step(), 1..60)) {
        let mut cluster = TestCluster::formed();
        let send = |cluster: &mut TestCluster, node: u64, command: Command| {
            let incarnation = cluster.member(node).incarnation.get();
            cluster.execute(node, incarnation, command)
        };
        // The QoS of each subscription, by client and then filter.
        let mut expected = BTreeMap::<&str, BTreeMap<&str, QoS>>::new();
        // A logged shared subscription creates a group, which is counted with the sessions and
        // which no step here ends.
        let mut has_group = false;
        for (action, name, node) in steps {
            let current = cluster.epoch_of(name);
            // Another node's claim succeeds only after the owner has handed the client over.
            if matches!(action, Action::ClaimSession { .. } | Action::Claim)
                && let Some((owner, epoch)) = cluster.owner_of(name)
                && owner != node
            {
                send(&mut cluster, owner, leave_session(name, epoch, Some(60)));
            }
            match (action, cluster.owner_of(name)) {
                (Action::ClaimSession { clean_start }, _) => {
                    let request = SessionRequest { clean_start, ..session(current, 60) };
                    let reply = send(&mut cluster, node, claim_session(name, request));
                    let Reply::SessionClaimed(grant) = reply else { panic!("{reply:?}") };
                    if clean_start {
                        expected.remove(name);
                    }
                    let subscriptions = expected.entry(name).or_default();
                    prop_assert_eq!(grant.subscriptions.len(), subscriptions.len());
                }
                (Action::Claim, _) => {
                    send(&mut cluster, node, claim(name, current));
                    expected.remove(name);
                }
                (Action::Restart, _) => {
                    let incarnation = cluster.member(node).incarnation.next();
                    cluster.start(node, incarnation.get());
                }
                (Action::Wait, _) => cluster.time += 100,
                // The remaining actions come from the client's owner.
                (_, None) => continue,
                (Action::Subscribe(text, qos), Some((owner, epoch))) => {
                    let reply = send(&mut cluster, owner, subscribe(name, epoch, text, qos));
                    if let Some(subscriptions) = expected.get_mut(name) {
                        let is_subscribed = matches!(reply, Reply::Subscribed { .. });
                        prop_assert!(is_subscribed);
                        subscriptions.insert(text, qos);
                    }
                }
                (Action::Unsubscribe(text), Some((owner, epoch))) => {
                    send(&mut cluster, owner, unsubscribe(name, epoch, text));
                    if let Some(subscriptions) = expected.get_mut(name) {
                        subscriptions.remove(text);
                    }
                }
                (Action::Leave, Some((owner, epoch))) => {
                    // The epoch's parity is just a cheap way to cover both `Some` and `None`.
                    let expiry_s = epoch.revision().get().is_multiple_of(2).then_some(60);
                    send(&mut cluster, owner, leave_session(name, epoch, expiry_s));
                }
                (Action::Release, Some((owner, epoch))) => {
                    send(&mut cluster, owner, release(name, epoch));
                    expected.remove(name);
                }
            }
            let subscriptions = expected.values().flatten();
            let mut logged = subscriptions.filter(|(_, qos)| **qos > QoS::AtMostOnce).peekable();
            let is_logged = logged.peek().is_some();
            has_group |= logged.any(|(text, _)| *text == GROUP);
            prop_assert_eq!(cluster.state.view().is_log_used(), is_logged || has_group);
            prop_assert_eq!(cluster.state.session_count(), expected.len() + usize::from(has_group));
        }
        cluster.snapshot_round_trip();
    }
}
