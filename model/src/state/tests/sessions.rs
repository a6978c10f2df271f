//! Tests of persistent sessions in the cluster state machine: takeover by another node, expiry and
//! subscriptions. Also defines the session command builders that sibling test modules use.
//!
//! A node *claims* a client ID to become its owner, and receives a *grant* with the session's
//! state. The revision (Raft log index) of the claim is the owner's *epoch*, a fencing token. In a
//! *handover*, the claim waits for the previous owner to commit its final state.
//!
//! QoS 1 and 2 subscriptions are *logged*: their messages are stored in the message log, which is
//! separate from the Raft log and split into shards. A session has one *cursor* (read position) per
//! shard, and a *checkpoint* commits those cursors. *Routes* say where messages on a topic must go:
//! to a node, to a shared subscription group, or into the message log. A logged subscription has
//! two: one into the log (`"Log"`), and a *reader* route to the session's owner.
//!
//! `execute` applies one command and returns its reply. `request` and `apply` do the same in two
//! steps, and also return the *notices*: instructions addressed to individual nodes. `execute`,
//! `request` and `member_down` take a node ID and that node's incarnation (restart counter), and
//! `member_up` takes the sender's new incarnation. `TestCluster::formed` has nodes 1 and 2, its
//! `time` is in milliseconds, and `owner_of` returns a node ID and an epoch. `snapshot_round_trip`
//! asserts that the state can be restored from a snapshot.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::harness::{TestCluster, claim, client, filter, member_down, member_up};
use super::*;
use crate::Target;
use crate::ids::{Epoch, Offset};
use crate::retained::QoS;
use crate::session::{
    Cursor, HANDOVER_TIMEOUT_MS, SessionCheckpoint, SessionGrant, SessionRequest, Subscription,
    SubscriptionParams, SubscriptionRequest,
};
use crate::state::notice::Notice;
use crate::state::view::ClusterView;

/// A request that resumes or creates a session without waiting for a handover. `expected` must be
/// the current owner's epoch, or `None` if the client ID has no owner.
pub(super) fn session_request(expected: Option<u64>, expiry_s: u32) -> SessionRequest {
    SessionRequest {
        expected: expected.map(|revision| Epoch::new(Revision::new(revision))),
        clean_start: false,
        expiry_s,
        user: None,
        will: None,
        // Where a new session starts to read the message log.
        cursors: vec![cursor(0, 5, &[])],
        has_local_state: false,
        force_takeover: true,
    }
}

/// A cursor that has consumed `shard` up to offset `next` and sent nothing beyond it. `received`
/// lists the later QoS 2 messages whose receipt the client has confirmed.
pub(super) fn cursor(shard: u8, next: u64, received: &[u64]) -> Cursor {
    Cursor {
        shard,
        next: Offset::new(next),
        sent: Offset::new(next),
        received: received.iter().copied().map(Offset::new).collect(),
    }
}

pub(super) fn claim_session(name: &str, request: SessionRequest) -> Command {
    let client = client(name);
    Command::ClaimSession { client, request }
}

/// Subscribes client `name` to the filter `text`.
pub(super) fn subscribe(name: &str, epoch: u64, text: &str, qos: QoS) -> Command {
    Command::Subscribe {
        client: client(name),
        request: SubscriptionRequest {
            epoch: Epoch::new(Revision::new(epoch)),
            subscription: Subscription {
                filter: filter(text),
                // Ignored: the state machine assigns the revision.
                since: Revision::default(),
                params: SubscriptionParams {
                    qos,
                    no_local: false,
                    retain_as_published: true,
                    // Set only for a subscription that was downgraded to QoS 0.
                    was_logged: false,
                    // An arbitrary MQTT Subscription Identifier.
                    id: 7,
                },
            },
        },
    }
}

/// A checkpoint with `cursors` and one arbitrary packet ID that awaits its PUBREL.
pub(super) fn commit_cursors(name: &str, epoch: u64, cursors: Vec<Cursor>) -> Command {
    Command::CommitCursors {
        client: client(name),
        epoch: Epoch::new(Revision::new(epoch)),
        checkpoint: SessionCheckpoint {
            cursors,
            awaiting_rel: vec![3],
        },
    }
}

/// Reports that the client has disconnected, so that its session starts to expire. An `expiry_s` of
/// `None` means that the owner never accepted the connection, and also gives up the client ID.
pub(super) fn leave_session(name: &str, epoch: u64, expiry_s: Option<u32>) -> Command {
    Command::LeaveSession {
        client: client(name),
        epoch: Epoch::new(Revision::new(epoch)),
        expiry_s,
    }
}

/// Unwraps the session state that a successful claim returns.
pub(super) fn expect_grant(reply: Reply) -> SessionGrant {
    match reply {
        Reply::SessionClaimed(grant) => grant,
        other => panic!("{other:?}"),
    }
}

/// The route targets that match `topic`, as sorted `Debug` strings.
pub(super) fn targets(view: &ClusterView, topic: &str) -> Vec<String> {
    let mut targets = Vec::new();
    let topic = TopicName::new(topic).unwrap();
    view.for_each_target(&topic, |target| targets.push(format!("{target:?}")));
    targets.sort();
    targets
}

/// The `targets` entry for a node that reads the topic from the message log.
pub(super) fn reader_target(node: u64) -> String {
    format!("{:?}", Target::LogReader(NodeId::new(node)))
}

#[test]
fn session_resumes_on_another_node() {
    let mut cluster = TestCluster::formed();
    let first = expect_grant(cluster.execute(1, 1, claim_session("a", session_request(None, 60))));
    let epoch = first.epoch.revision().get();
    assert_eq!(
        (first.previous_epoch, first.checkpoint.cursors.len()),
        (None, 1)
    );
    for (text, qos) in [
        ("t/+", QoS::AtLeastOnce),
        ("t/0", QoS::AtMostOnce),
        ("$share/g/t/1", QoS::AtMostOnce),
    ] {
        let reply = cluster.execute(1, 1, subscribe("a", epoch, text, qos));
        assert!(matches!(reply, Reply::Subscribed { .. }), "{reply:?}");
        // Repeating the subscription changes nothing.
        let repeated_reply = cluster.execute(1, 1, subscribe("a", epoch, text, qos));
        assert_eq!(repeated_reply, reply);
    }
    // Only the non-shared QoS 1 subscription creates message log routes.
    assert_eq!(
        targets(cluster.state.view(), "t/1"),
        ["Log", &reader_target(1)]
    );
    let mut cursors = vec![cursor(0, 9, &[10]), cursor(1, 3, &[])];
    assert_eq!(
        cluster.execute(1, 1, commit_cursors("a", epoch, cursors.clone())),
        Reply::Done
    );
    // A cursor never moves backwards, but newly confirmed QoS 2 messages are recorded.
    cluster.execute(
        1,
        1,
        commit_cursors("a", epoch, vec![cursor(0, 8, &[8, 10, 12])]),
    );
    cursors[0] = cursor(0, 9, &[10, 12]);

    // Node 1 goes down and loses its reader route. Node 2 then resumes the session.
    cluster.time += 7;
    cluster.execute(2, 1, member_down(1, 1));
    assert_eq!(targets(cluster.state.view(), "t/1"), ["Log"]);
    let second = expect_grant(cluster.execute(2, 1, claim_session("a", session_request(None, 60))));
    assert_eq!(second.session, first.session);
    assert_eq!(second.previous_epoch, Some(first.epoch));
    // `sent_until` is the latest publication time of a message that the client may have been sent.
    // Here it is the time at which node 1 was lost.
    assert_eq!(second.sent_until, Timestamp::new(cluster.time));
    // Node 1 went down without a handover, so it may have sent messages beyond its last checkpoint.
    // A `sent` offset of `u64::MAX` records that the real one is unknown.
    let with_unknown_sent = |original: Cursor| Cursor {
        sent: Offset::new(u64::MAX),
        ..original
    };
    let cursors = cursors.into_iter().map(with_unknown_sent).collect();
    assert_eq!(
        second.checkpoint,
        SessionCheckpoint {
            cursors,
            awaiting_rel: vec![3]
        }
    );
    assert_eq!(second.subscriptions.len(), 3);
    // The claim immediately adds routes to node 2 for the QoS 0 subscriptions, which bypass the
    // log. Of those, only the shared one matches this topic.
    let targets_now = targets(cluster.state.view(), "t/1");
    let group_target = r#"Group { filter: "$share/g/t/1", members: [NodeId(0000000000000002)] }"#;
    assert_eq!(targets_now, [group_target, "Log", &reader_target(2)]);

    // A checkpoint from the previous owner is rejected.
    cluster.execute(1, 2, member_up(2));
    let stale_reply = cluster.execute(1, 2, commit_cursors("a", epoch, vec![cursor(0, 99, &[])]));
    assert!(matches!(
        stale_reply,
        Reply::Rejected(Rejection::ClaimLost { .. })
    ));
    let second_epoch = second.epoch.revision().get();
    // The subscriptions are not sent to a node that still has the session in memory.
    let third = SessionRequest {
        has_local_state: true,
        ..session_request(Some(second_epoch), 60)
    };
    let third = expect_grant(cluster.execute(2, 1, claim_session("a", third)));
    assert_eq!(third.subscriptions, []);
    cluster.snapshot_round_trip();
}

#[test]
fn takeover_waits_for_handover_by_the_owner() {
    let mut cluster = TestCluster::formed();
    let first = expect_grant(cluster.execute(1, 1, claim_session("a", session_request(None, 60))));
    let epoch = first.epoch.revision().get();
    let unforced_request = || SessionRequest {
        force_takeover: false,
        ..session_request(Some(epoch), 60)
    };
    // Node 2's claim has to wait, and node 1 is asked to hand over.
    let request = cluster.request(2, 1, vec![claim_session("a", unforced_request())]);
    let applied = cluster.apply(vec![request]);
    let replies = &applied.outcomes[0].as_ref().unwrap().replies;
    assert_eq!(*replies, [Reply::HandoverPending]);
    let handover_requested = Notice::HandoverRequested {
        client: client("a"),
        epoch: first.epoch,
    };
    assert_eq!(applied.notices, [(NodeId::new(1), handover_requested)]);
    // Node 1 is still the owner, and can change the session.
    cluster.execute(1, 1, subscribe("a", epoch, "t", QoS::AtLeastOnce));
    assert_eq!(
        targets(cluster.state.view(), "t"),
        ["Log", &reader_target(1)]
    );
    // Node 1 completes the handover by reporting the disconnect, and node 2 is notified.
    let command = leave_session("a", epoch, Some(60));
    let request = cluster.request(1, 1, vec![command]);
    let handover_done = Notice::HandoverComplete {
        client: client("a"),
    };
    assert_eq!(
        cluster.apply(vec![request]).notices,
        [(NodeId::new(2), handover_done)]
    );
    // Node 1 keeps its reader route until another node claims the session.
    assert_eq!(
        targets(cluster.state.view(), "t"),
        ["Log", &reader_target(1)]
    );
    cluster.snapshot_round_trip();
    let second = expect_grant(cluster.execute(2, 1, claim_session("a", unforced_request())));
    assert_eq!(second.checkpoint.cursors, [cursor(0, 5, &[])]);
    // A forced takeover does not wait for the owner, so it is unknown how far the owner had sent.
    let forced_request = session_request(Some(second.epoch.revision().get()), 60);
    let third = expect_grant(cluster.execute(1, 1, claim_session("a", forced_request)));
    let unknown_sent = Offset::new(u64::MAX);
    assert_eq!(third.checkpoint.cursors[0].sent, unknown_sent);
    // Once the handover timeout has passed, an unforced claim succeeds too.
    let unforced_request = || SessionRequest {
        force_takeover: false,
        ..session_request(Some(third.epoch.revision().get()), 60)
    };
    let reply = cluster.execute(2, 1, claim_session("a", unforced_request()));
    assert_eq!(reply, Reply::HandoverPending);
    cluster.time += HANDOVER_TIMEOUT_MS;
    let fourth = expect_grant(cluster.execute(2, 1, claim_session("a", unforced_request())));
    assert_eq!(fourth.checkpoint.cursors[0].sent, unknown_sent);
}

#[test]
fn session_ends_on_expiry_clean_start_or_plain_claim() {
    let mut cluster = TestCluster::formed();
    let claim_and_subscribe = |cluster: &mut TestCluster, request: SessionRequest| {
        let grant = expect_grant(cluster.execute(1, 1, claim_session("a", request)));
        let epoch = grant.epoch.revision().get();
        cluster.execute(1, 1, subscribe("a", epoch, "t", QoS::AtLeastOnce));
        epoch
    };
    let epoch = claim_and_subscribe(&mut cluster, session_request(None, 60));
    let clean = SessionRequest {
        clean_start: true,
        ..session_request(Some(epoch), 60)
    };
    let grant = expect_grant(cluster.execute(1, 1, claim_session("a", clean)));
    // A grant without a previous epoch is for a new session.
    assert_eq!(grant.previous_epoch, None);
    assert!(targets(cluster.state.view(), "t").is_empty());

    let epoch = claim_and_subscribe(
        &mut cluster,
        session_request(Some(grant.epoch.revision().get()), 60),
    );
    // A plain claim, made for a client without a persistent session, deletes the session.
    cluster.execute(1, 1, claim("a", Some(epoch)));
    assert_eq!(cluster.state.session_count(), 0);
    assert!(targets(cluster.state.view(), "t").is_empty());

    let owner_epoch = cluster.owner_of("a").unwrap().1;
    let epoch = claim_and_subscribe(&mut cluster, session_request(Some(owner_epoch), 60));
    cluster.execute(1, 1, leave_session("a", epoch, Some(5)));
    cluster.time += 6_000;
    // The session has expired, but `ExpireSessions` spares it for a grace period of 10 seconds, in
    // which the owner can end the session itself.
    cluster.execute(2, 1, Command::ExpireSessions);
    assert_eq!(cluster.state.session_count(), 1);
    cluster.time += 10_000;
    assert!(
        cluster
            .state
            .has_expired_sessions(Timestamp::new(cluster.time))
    );
    let request = cluster.request(2, 1, vec![Command::ExpireSessions]);
    let applied = cluster.apply(vec![request]);
    assert_eq!(cluster.state.session_count(), 0);
    // The owner is told to drop the client.
    assert!(matches!(applied.notices[..], [(_, Notice::Kicked { .. })]));
    assert_eq!(cluster.owner_of("a"), None);

    // A claim with expiry 0 still resumes the existing session. That session then ends with its
    // connection, so node 2's claim gets a new, empty one.
    let epoch = claim_and_subscribe(&mut cluster, session_request(None, 60));
    let grant =
        expect_grant(cluster.execute(1, 1, claim_session("a", session_request(Some(epoch), 0))));
    assert_eq!(grant.subscriptions.len(), 1);
    let owner_epoch = cluster.owner_of("a").unwrap().1;
    let grant = expect_grant(cluster.execute(
        2,
        1,
        claim_session("a", session_request(Some(owner_epoch), 60)),
    ));
    assert_eq!((grant.previous_epoch, grant.subscriptions.len()), (None, 0));
    // With expiry 0 and no session to resume, no session is created.
    let owner = cluster.owner_of("b");
    let claimed = cluster.execute(
        2,
        1,
        claim_session("b", session_request(owner.map(|owner| owner.1), 0)),
    );
    assert!(matches!(claimed, Reply::Claimed { .. }));
    assert_eq!(cluster.state.session_count(), 1);

    // A session also starts to expire when its owner goes down. Once expired, it cannot be resumed,
    // even if it has not been deleted yet.
    let owner_epoch = cluster.owner_of("a").unwrap().1;
    let epoch = claim_and_subscribe(&mut cluster, session_request(Some(owner_epoch), 60));
    cluster.execute(2, 1, member_down(1, 1));
    cluster.time += 60_000;
    assert_eq!(cluster.state.session_count(), 1);
    let grant = expect_grant(cluster.execute(2, 1, claim_session("a", session_request(None, 60))));
    assert_eq!(grant.previous_epoch, None);
    assert!(grant.epoch.revision().get() > epoch);
    assert!(targets(cluster.state.view(), "t").is_empty());
}

#[test]
fn session_cannot_be_claimed_by_another_user() {
    let mut cluster = TestCluster::formed();
    let request_as = |user: &str| SessionRequest {
        user: Some(user.to_owned()),
        ..session_request(None, 60)
    };
    expect_grant(cluster.execute(1, 1, claim_session("a", request_as("ann"))));
    cluster.execute(2, 1, member_down(1, 1));
    let reply = cluster.execute(2, 1, claim_session("a", request_as("bob")));
    assert_eq!(reply, Reply::Rejected(Rejection::UserMismatch));
    // A plain claim, which carries no user name, cannot end the session either.
    let reply = cluster.execute(2, 1, claim("a", None));
    assert_eq!(reply, Reply::Rejected(Rejection::UserMismatch));
    assert!(
        expect_grant(cluster.execute(2, 1, claim_session("a", request_as("ann"))))
            .previous_epoch
            .is_some()
    );
}

/// One action in the property test. `client` and `filter` index `CLIENTS` and `FILTERS`.
#[derive(Clone, Debug)]
enum Step {
    ClaimSession {
        client: usize,
        node: u64,
        clean_start: bool,
    },
    /// A plain claim, which deletes any persistent session.
    Claim {
        client: usize,
        node: u64,
    },
    Subscribe {
        client: usize,
        filter: usize,
        qos: QoS,
    },
    Unsubscribe {
        client: usize,
        filter: usize,
    },
    /// The client disconnects and its session remains.
    Leave {
        client: usize,
    },
    /// The owner gives up the client ID, which ends the session.
    Release {
        client: usize,
    },
    Restart {
        node: u64,
    },
    Wait,
}

const CLIENTS: [&str; 3] = ["a", "b", "c"];
const FILTERS: [&str; 4] = ["t", "t/#", "+", "$share/g/t"];

fn client_at(index: usize) -> ClientId {
    client(CLIENTS[index])
}

fn filter_at(index: usize) -> TopicFilter {
    filter(FILTERS[index])
}

fn step() -> impl Strategy<Value = Step> {
    let (client, node) = (0..CLIENTS.len(), 1..3_u64);
    let qos = prop_oneof![
        Just(QoS::AtMostOnce),
        Just(QoS::AtLeastOnce),
        Just(QoS::ExactlyOnce)
    ];
    prop_oneof![
        4 => (client.clone(), node.clone(), prop::bool::weighted(0.2))
            .prop_map(|(client, node, clean_start)| Step::ClaimSession { client, node, clean_start }),
        1 => (client.clone(), node.clone()).prop_map(|(client, node)| Step::Claim { client, node }),
        8 => (client.clone(), 0..FILTERS.len(), qos)
            .prop_map(|(client, filter, qos)| Step::Subscribe { client, filter, qos }),
        2 => (client.clone(), 0..FILTERS.len())
            .prop_map(|(client, filter)| Step::Unsubscribe { client, filter }),
        1 => client.clone().prop_map(|client| Step::Leave { client }),
        1 => client.prop_map(|client| Step::Release { client }),
        1 => node.prop_map(|node| Step::Restart { node }),
        1 => Just(Step::Wait),
    ]
}

proptest! {
    /// After any sequence of steps, the session tables and message log routes agree with a simple
    /// model of each client's subscriptions.
    #[test]
    fn subscriptions_match_reference_model(steps in prop::collection::vec(step(), 1..60)) {
        let mut cluster = TestCluster::formed();
        // Indexed by node ID; index 0 is unused.
        let mut incarnations = [1, 1, 1];
        // The QoS of each subscription, by client index and then filter index.
        let mut expected = BTreeMap::<usize, BTreeMap<usize, QoS>>::new();
        // A logged shared subscription gives its group a session of its own, which no step here
        // ends.
        let mut has_group = false;
        for step in steps {
            let owner = |cluster: &TestCluster, client_index: usize| cluster.owner_of(CLIENTS[client_index]);
            match step {
                Step::ClaimSession { client, node, clean_start } => {
                    let owner_epoch = owner(&cluster, client).map(|(_, epoch)| epoch);
                    let request = SessionRequest { clean_start, ..session_request(owner_epoch, 60) };
                    let command = claim_session(CLIENTS[client], request);
                    let grant = expect_grant(cluster.execute(node, incarnations[node as usize], command));
                    if clean_start {
                        expected.remove(&client);
                    }
                    let subscriptions = expected.entry(client).or_default();
                    prop_assert_eq!(grant.subscriptions.len(), subscriptions.len());
                }
                Step::Claim { client, node } => {
                    let owner_epoch = owner(&cluster, client).map(|(_, epoch)| epoch);
                    cluster.execute(node, incarnations[node as usize], claim(CLIENTS[client], owner_epoch));
                    expected.remove(&client);
                }
                Step::Subscribe { client, filter, qos } => {
                    let Some((node, epoch)) = owner(&cluster, client) else { continue };
                    let command = subscribe(CLIENTS[client], epoch, FILTERS[filter], qos);
                    let reply = cluster.execute(node, incarnations[node as usize], command);
                    if let Some(subscriptions) = expected.get_mut(&client) {
                        let is_subscribed = matches!(reply, Reply::Subscribed { .. });
                        prop_assert!(is_subscribed);
                        subscriptions.insert(filter, qos);
                    }
                }
                Step::Unsubscribe { client, filter } => {
                    let Some((node, epoch)) = owner(&cluster, client) else { continue };
                    cluster.execute(node, incarnations[node as usize], Command::Unsubscribe {
                        client: client_at(client),
                        epoch: Epoch::new(Revision::new(epoch)),
                        filter: filter_at(filter),
                    });
                    expected.entry(client).and_modify(|subscriptions| { subscriptions.remove(&filter); });
                }
                Step::Leave { client } => {
                    let Some((node, epoch)) = owner(&cluster, client) else { continue };
                    // The epoch's parity is just a cheap way to cover both `Some` and `None`.
                    let expiry_s = epoch.is_multiple_of(2).then_some(60);
                    let command = leave_session(CLIENTS[client], epoch, expiry_s);
                    cluster.execute(node, incarnations[node as usize], command);
                }
                Step::Release { client } => {
                    let Some((node, epoch)) = owner(&cluster, client) else { continue };
                    cluster.execute(node, incarnations[node as usize], Command::Release {
                        client: client_at(client),
                        epoch: Epoch::new(Revision::new(epoch)),
                    });
                    expected.remove(&client);
                }
                Step::Restart { node } => {
                    incarnations[node as usize] += 1;
                    let incarnation = incarnations[node as usize];
                    cluster.execute(node, incarnation, member_up(incarnation));
                }
                Step::Wait => cluster.time += 100,
            }
            let subscriptions = expected.values().flatten();
            let mut logged = subscriptions.filter(|(_, qos)| **qos > QoS::AtMostOnce).peekable();
            let is_logged = logged.peek().is_some();
            // `FILTERS[3]` is the shared subscription.
            has_group |= logged.any(|(filter, _)| *filter == 3);
            // `is_log_used` reports whether any route leads into the message log.
            prop_assert_eq!(cluster.state.view().is_log_used(), is_logged || has_group);
            prop_assert_eq!(cluster.state.session_count(), expected.len() + usize::from(has_group));
        }
        cluster.snapshot_round_trip();
    }
}
