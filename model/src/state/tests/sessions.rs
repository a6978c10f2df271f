//! Sessions go on wherever their clients come back.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::harness::{Cluster, claim, client, down, filter, up};
use super::*;
use crate::Target;
use crate::ids::{Epoch, Offset};
use crate::retained::QoS;
use crate::session::{
    Cursor, LEAVE_MS, SessionCheckpoint, SessionGrant, SessionRequest, Subscription,
    SubscriptionParams, SubscriptionRequest,
};
use crate::state::notice::Notice;
use crate::state::view::ClusterView;

pub(super) fn wish(expected: Option<u64>, expiry_s: u32) -> SessionRequest {
    SessionRequest {
        expected: expected.map(|revision| Epoch::new(Revision::new(revision))),
        is_clean: false,
        expiry_s,
        user: None,
        will: None,
        positions: vec![position(0, 5, &[])],
        is_known: false,
        is_urgent: true,
    }
}

pub(super) fn position(shard: u8, next: u64, received: &[u64]) -> Cursor {
    Cursor {
        shard,
        next: Offset::new(next),
        sent: Offset::new(next),
        received: received.iter().copied().map(Offset::new).collect(),
    }
}

pub(super) fn enter(name: &str, wish: SessionRequest) -> Command {
    let client = client(name);
    Command::ClaimSession { client, wish }
}

pub(super) fn subscribe(name: &str, epoch: u64, text: &str, qos: QoS) -> Command {
    Command::Subscribe {
        client: client(name),
        wish: SubscriptionRequest {
            epoch: Epoch::new(Revision::new(epoch)),
            subscription: Subscription {
                filter: filter(text),
                since: Revision::default(),
                terms: SubscriptionParams {
                    qos,
                    no_local: false,
                    retain_as_published: true,
                    was_logged: false,
                    id: 7,
                },
            },
        },
    }
}

pub(super) fn note(name: &str, epoch: u64, positions: Vec<Cursor>) -> Command {
    Command::NoteProgress {
        client: client(name),
        epoch: Epoch::new(Revision::new(epoch)),
        progress: SessionCheckpoint {
            positions,
            taken: vec![3],
        },
    }
}

pub(super) fn leave(name: &str, epoch: u64, expiry_s: Option<u32>) -> Command {
    Command::LeaveSession {
        client: client(name),
        epoch: Epoch::new(Revision::new(epoch)),
        expiry_s,
    }
}

pub(super) fn entered(reply: Reply) -> SessionGrant {
    match reply {
        Reply::Entered(entrance) => entrance,
        other => panic!("{other:?}"),
    }
}

/// Who gets a topic, in words.
pub(super) fn targets(view: &ClusterView, topic: &str) -> Vec<String> {
    let mut found = Vec::new();
    let topic = TopicName::new(topic).unwrap();
    view.for_each_target(&topic, |target| found.push(format!("{target:?}")));
    found.sort();
    found
}

pub(super) fn reader(node: u64) -> String {
    format!("{:?}", Target::Reader(NodeId::new(node)))
}

#[test]
fn a_session_goes_on_at_another_node() {
    let mut cluster = Cluster::formed();
    let first = entered(cluster.one(1, 1, enter("a", wish(None, 60))));
    let epoch = first.epoch.revision().get();
    assert_eq!((first.before, first.progress.positions.len()), (None, 1));
    for (text, qos) in [
        ("t/+", QoS::AtLeastOnce),
        ("t/0", QoS::AtMostOnce),
        ("$share/g/t/1", QoS::AtMostOnce),
    ] {
        let first = cluster.one(1, 1, subscribe("a", epoch, text, qos));
        assert!(matches!(first, Reply::Subscribed { .. }), "{first:?}");
        // It is as it was.
        let again = cluster.one(1, 1, subscribe("a", epoch, text, qos));
        assert_eq!(again, first);
    }
    // The one that has to arrive, and is nobody else's.
    assert_eq!(targets(cluster.state.view(), "t/1"), ["Log", &reader(1)]);
    let mut progress = vec![position(0, 9, &[10]), position(1, 3, &[])];
    assert_eq!(
        cluster.one(1, 1, note("a", epoch, progress.clone())),
        Reply::Done
    );
    // Nobody goes back, and what the client has it has.
    cluster.one(1, 1, note("a", epoch, vec![position(0, 8, &[8, 10, 12])]));
    progress[0] = position(0, 9, &[10, 12]);

    cluster.time += 7;
    cluster.one(2, 1, down(1, 1));
    assert_eq!(targets(cluster.state.view(), "t/1"), ["Log"]);
    let second = entered(cluster.one(2, 1, enter("a", wish(None, 60))));
    assert_eq!(second.session, first.session);
    assert_eq!(second.before, Some(first.epoch));
    assert_eq!(second.seen, Timestamp::new(cluster.time));
    // Nobody knows what the first node has sent.
    let lost = |position: Cursor| Cursor {
        sent: Offset::new(u64::MAX),
        ..position
    };
    let progress = progress.into_iter().map(lost).collect();
    assert_eq!(
        second.progress,
        SessionCheckpoint {
            positions: progress,
            taken: vec![3]
        }
    );
    assert_eq!(second.subscriptions.len(), 3);
    // What is not logged comes from the nodes of its publishers, from the first moment on.
    let targets_now = targets(cluster.state.view(), "t/1");
    let member = r#"Group { filter: "$share/g/t/1", members: [NodeId(0000000000000002)] }"#;
    assert_eq!(targets_now, [member, "Log", &reader(2)]);

    // What the first node has to say comes too late.
    cluster.one(1, 2, up(2));
    let late = cluster.one(1, 2, note("a", epoch, vec![position(0, 99, &[])]));
    assert!(matches!(late, Reply::Rejected(Rejection::ClaimLost { .. })));
    let again = second.epoch.revision().get();
    let third = SessionRequest {
        is_known: true,
        ..wish(Some(again), 60)
    };
    let third = entered(cluster.one(2, 1, enter("a", third)));
    assert_eq!(third.subscriptions, []);
    cluster.restored();
}

#[test]
fn a_session_is_left_in_order_before_another_node_has_it() {
    let mut cluster = Cluster::formed();
    let first = entered(cluster.one(1, 1, enter("a", wish(None, 60))));
    let epoch = first.epoch.revision().get();
    let patient = || SessionRequest {
        is_urgent: false,
        ..wish(Some(epoch), 60)
    };
    let ask = cluster.request(2, 1, vec![enter("a", patient())]);
    let asked = cluster.apply(vec![ask]);
    let replies = &asked.outcomes[0].as_ref().unwrap().replies;
    assert_eq!(*replies, [Reply::Awaited]);
    let wanted = Notice::Wanted {
        client: client("a"),
        epoch: first.epoch,
    };
    assert_eq!(asked.notices, [(NodeId::new(1), wanted)]);
    cluster.one(1, 1, subscribe("a", epoch, "t", QoS::AtLeastOnce));
    assert_eq!(targets(cluster.state.view(), "t"), ["Log", &reader(1)]);
    let leave = leave("a", epoch, Some(60));
    let leave = cluster.request(1, 1, vec![leave]);
    let left = Notice::Left {
        client: client("a"),
    };
    assert_eq!(cluster.apply(vec![leave]).notices, [(NodeId::new(2), left)]);
    // The route stays until another node claims the session.
    assert_eq!(targets(cluster.state.view(), "t"), ["Log", &reader(1)]);
    cluster.restored();
    let second = entered(cluster.one(2, 1, enter("a", patient())));
    assert_eq!(second.progress.positions, [position(0, 5, &[])]);
    // One that does not leave is not waited for.
    let urgent = wish(Some(second.epoch.revision().get()), 60);
    let third = entered(cluster.one(1, 1, enter("a", urgent)));
    let doubtful = Offset::new(u64::MAX);
    assert_eq!(third.progress.positions[0].sent, doubtful);
    // Nor is it waited for again by whoever comes after a while.
    let patient = || SessionRequest {
        is_urgent: false,
        ..wish(Some(third.epoch.revision().get()), 60)
    };
    let reply = cluster.one(2, 1, enter("a", patient()));
    assert_eq!(reply, Reply::Awaited);
    cluster.time += LEAVE_MS;
    let fourth = entered(cluster.one(2, 1, enter("a", patient())));
    assert_eq!(fourth.progress.positions[0].sent, doubtful);
}

#[test]
fn a_session_ends_by_time_by_a_clean_start_and_with_another_kind_of_claim() {
    let mut cluster = Cluster::formed();
    let subscribed = |cluster: &mut Cluster, wish: SessionRequest| {
        let entrance = entered(cluster.one(1, 1, enter("a", wish)));
        let epoch = entrance.epoch.revision().get();
        cluster.one(1, 1, subscribe("a", epoch, "t", QoS::AtLeastOnce));
        epoch
    };
    let epoch = subscribed(&mut cluster, wish(None, 60));
    let clean = SessionRequest {
        is_clean: true,
        ..wish(Some(epoch), 60)
    };
    let entrance = entered(cluster.one(1, 1, enter("a", clean)));
    assert_eq!(entrance.before, None);
    assert!(targets(cluster.state.view(), "t").is_empty());

    let epoch = subscribed(
        &mut cluster,
        wish(Some(entrance.epoch.revision().get()), 60),
    );
    cluster.one(1, 1, claim("a", Some(epoch)));
    assert_eq!(cluster.state.session_count(), 0);
    assert!(targets(cluster.state.view(), "t").is_empty());

    let held = cluster.owner_of("a").unwrap().1;
    let epoch = subscribed(&mut cluster, wish(Some(held), 60));
    cluster.one(1, 1, leave("a", epoch, Some(5)));
    cluster.time += 6_000;
    // The node that has it ends it by itself.
    cluster.one(2, 1, Command::EndSessions);
    assert_eq!(cluster.state.session_count(), 1);
    cluster.time += 10_000;
    assert!(
        cluster
            .state
            .has_ended_sessions(Timestamp::new(cluster.time))
    );
    let end = cluster.request(2, 1, vec![Command::EndSessions]);
    let applied = cluster.apply(vec![end]);
    assert_eq!(cluster.state.session_count(), 0);
    assert!(matches!(applied.notices[..], [(_, Notice::Kicked { .. })]));
    assert_eq!(cluster.owner_of("a"), None);

    // One that is over is not there for who comes too late, though nobody has ended it.
    // One without an expiry ends with its connection.
    let epoch = subscribed(&mut cluster, wish(None, 60));
    let entrance = entered(cluster.one(1, 1, enter("a", wish(Some(epoch), 0))));
    assert_eq!(entrance.subscriptions.len(), 1);
    let held = cluster.owner_of("a").unwrap().1;
    let entrance = entered(cluster.one(2, 1, enter("a", wish(Some(held), 60))));
    assert_eq!((entrance.before, entrance.subscriptions.len()), (None, 0));
    // There is none to go on with.
    let held = cluster.owner_of("b");
    let claimed = cluster.one(2, 1, enter("b", wish(held.map(|it| it.1), 0)));
    assert!(matches!(claimed, Reply::Claimed { .. }));
    assert_eq!(cluster.state.session_count(), 1);

    let held = cluster.owner_of("a").unwrap().1;
    let epoch = subscribed(&mut cluster, wish(Some(held), 60));
    cluster.one(2, 1, down(1, 1));
    cluster.time += 60_000;
    assert_eq!(cluster.state.session_count(), 1);
    let entrance = entered(cluster.one(2, 1, enter("a", wish(None, 60))));
    assert_eq!(entrance.before, None);
    assert!(entrance.epoch.revision().get() > epoch);
    assert!(targets(cluster.state.view(), "t").is_empty());
}

#[test]
fn nobody_gets_another_users_session() {
    let mut cluster = Cluster::formed();
    let of = |user: &str| SessionRequest {
        user: Some(user.to_owned()),
        ..wish(None, 60)
    };
    entered(cluster.one(1, 1, enter("a", of("ann"))));
    cluster.one(2, 1, down(1, 1));
    let refused = cluster.one(2, 1, enter("a", of("bob")));
    assert_eq!(refused, Reply::Rejected(Rejection::OtherUser));
    // Nor does anybody end it who does not say who he is.
    let refused = cluster.one(2, 1, claim("a", None));
    assert_eq!(refused, Reply::Rejected(Rejection::OtherUser));
    assert!(
        entered(cluster.one(2, 1, enter("a", of("ann"))))
            .before
            .is_some()
    );
}

#[derive(Clone, Debug)]
enum Step {
    Enter {
        client: usize,
        node: u64,
        is_clean: bool,
    },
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
    Leave {
        client: usize,
    },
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

fn id_of(at: usize) -> ClientId {
    client(CLIENTS[at])
}

fn filter_of(at: usize) -> TopicFilter {
    filter(FILTERS[at])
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
            .prop_map(|(client, node, is_clean)| Step::Enter { client, node, is_clean }),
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
    /// What the tables say after any steps is what a plain list of subscriptions says, and the
    /// routes follow from it.
    #[test]
    fn subscriptions_are_those_that_were_made(steps in prop::collection::vec(step(), 1..60)) {
        let mut cluster = Cluster::formed();
        let mut lives = [1, 1, 1];
        let mut expected = BTreeMap::<usize, BTreeMap<usize, QoS>>::new();
        // Nobody ends the group's own session here.
        let mut has_group = false;
        for step in steps {
            let owner = |cluster: &Cluster, of: usize| cluster.owner_of(CLIENTS[of]);
            match step {
                Step::Enter { client, node, is_clean } => {
                    let held = owner(&cluster, client).map(|(_, epoch)| epoch);
                    let wish = SessionRequest { is_clean, ..wish(held, 60) };
                    let entrance = enter(CLIENTS[client], wish);
                    let entrance = entered(cluster.one(node, lives[node as usize], entrance));
                    if is_clean {
                        expected.remove(&client);
                    }
                    let known = expected.entry(client).or_default();
                    prop_assert_eq!(entrance.subscriptions.len(), known.len());
                }
                Step::Claim { client, node } => {
                    let held = owner(&cluster, client).map(|(_, epoch)| epoch);
                    cluster.one(node, lives[node as usize], claim(CLIENTS[client], held));
                    expected.remove(&client);
                }
                Step::Subscribe { client, filter, qos } => {
                    let Some((node, epoch)) = owner(&cluster, client) else { continue };
                    let command = subscribe(CLIENTS[client], epoch, FILTERS[filter], qos);
                    let reply = cluster.one(node, lives[node as usize], command);
                    if let Some(known) = expected.get_mut(&client) {
                        let is_subscribed = matches!(reply, Reply::Subscribed { .. });
                        prop_assert!(is_subscribed);
                        known.insert(filter, qos);
                    }
                }
                Step::Unsubscribe { client, filter } => {
                    let Some((node, epoch)) = owner(&cluster, client) else { continue };
                    cluster.one(node, lives[node as usize], Command::Unsubscribe {
                        client: id_of(client),
                        epoch: Epoch::new(Revision::new(epoch)),
                        filter: filter_of(filter),
                    });
                    expected.entry(client).and_modify(|known| { known.remove(&filter); });
                }
                Step::Leave { client } => {
                    let Some((node, epoch)) = owner(&cluster, client) else { continue };
                    let expiry_s = epoch.is_multiple_of(2).then_some(60);
                    let leave = leave(CLIENTS[client], epoch, expiry_s);
                    cluster.one(node, lives[node as usize], leave);
                }
                Step::Release { client } => {
                    let Some((node, epoch)) = owner(&cluster, client) else { continue };
                    cluster.one(node, lives[node as usize], Command::Release {
                        client: id_of(client),
                        epoch: Epoch::new(Revision::new(epoch)),
                    });
                    expected.remove(&client);
                }
                Step::Restart { node } => {
                    lives[node as usize] += 1;
                    let life = lives[node as usize];
                    cluster.one(node, life, up(life));
                }
                Step::Wait => cluster.time += 100,
            }
            let subscriptions = expected.values().flatten();
            let mut logged = subscriptions.filter(|(_, qos)| **qos > QoS::AtMostOnce).peekable();
            let is_logged = logged.peek().is_some();
            has_group |= logged.any(|(filter, _)| *filter == 3);
            prop_assert_eq!(cluster.state.view().is_log_used(), is_logged || has_group);
            prop_assert_eq!(cluster.state.session_count(), expected.len() + usize::from(has_group));
        }
        cluster.restored();
    }
}
