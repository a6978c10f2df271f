//! Shared subscriptions with members on several nodes: each message reaches a member whatever
//! fails, and the strategy chooses the same member whichever node the message is published on.

use std::collections::BTreeSet;

use quorate_conf::SharedStrategy;
use quorate_model::retained::QoS;
use quorate_sim::scenarios::full_cluster::plan::{Behaviour, ClientPlan, FullClusterPlan};
use quorate_test_support::client::{Client, message};

use super::{publish_numbers, qos1, receive_pending};
use crate::script::{Script, cluster, persistent, publisher, run, run_with_traffic, subscriber};

/// Time for the nodes to announce their member counts and to start reading the message log. A
/// SUBACK waits for neither.
const GROUP_START_MS: u64 = 1_000;

/// Two replicants, each with a persistent member of one group. The second also has a publisher.
fn group_on_two_nodes(cores: u64) -> FullClusterPlan {
    let member = |id, machine| subscriber(id, machine, "$share/group/s/#", QoS::AtLeastOnce);
    let mut plan = cluster(cores, 2);
    plan.clients = vec![
        persistent(member(1, cores + 1)),
        persistent(member(2, cores + 2)),
        persistent(publisher(3, cores + 2, "s/0", 40)),
    ];
    plan
}

#[test]
fn shared_subscriptions_survive_a_replicant_crash() {
    let traffic = run_with_traffic(group_on_two_nodes(1), |sim| {
        // The node's member is assigned messages that it does not receive.
        let pause = sim.pause(2);
        sim.sleep(300);
        sim.kill(&[2]);
        sim.heal(pause);
        sim.wait_until("it is marked down", || !sim.member_seen_by(1, 2).is_up);
    });
    traffic.assert_checked("shared delivery", 20);
}

#[test]
fn shared_subscriptions_survive_a_leader_crash() {
    let traffic = run_with_traffic(group_on_two_nodes(3), |sim| {
        sim.restart(&[sim.leader()]);
        sim.sleep(1_000);
    });
    traffic.assert_checked("shared delivery", 20);
}

#[test]
fn sessions_and_shared_subscriptions_follow_reconnecting_clients() {
    let mut plan = group_on_two_nodes(1);
    let session = persistent(subscriber(4, 2, "s/#", QoS::ExactlyOnce));
    plan.clients.push(ClientPlan {
        behaviour: Some(Behaviour::Takeover { interval_ms: 200 }),
        ..session
    });
    plan.clients[0].behaviour = Some(Behaviour::Reconnect { interval_ms: 200 });
    plan.clients[1].behaviour = Some(Behaviour::Takeover { interval_ms: 200 });
    let traffic = run_with_traffic(plan, |sim| sim.sleep(3_000));
    traffic.assert_checked("session persistence", 15);
    traffic.assert_checked("shared delivery", 20);
    traffic.assert_checked("acknowledged delivery", 20);
}

/// One member never acknowledges its messages. Another member on the same node receives the rest,
/// and also gets the unacknowledged ones once the stalled member disconnects.
#[test]
fn stalled_member_does_not_block_its_group() {
    /// Fewer messages than a member may have in flight, so that the healthy one always has room.
    const BATCH: u16 = 20;
    const BATCHES: usize = 20;
    run(cluster(1, 1), |sim| {
        let [stalled, mut member] = ["stalled", "member"].map(|id| {
            let mut client = sim.connect_persistent(2, id);
            client.subscribe_to("$share/group/jobs/+", QoS::AtLeastOnce);
            client
        });
        let mut publisher = sim.connect(2, "publisher");
        let mut jobs = BTreeSet::new();
        // Returns the number of distinct messages that the healthy member has received so far.
        let mut receive_jobs = || {
            sim.sleep(50);
            for received in receive_pending(&mut member) {
                let job = received.as_publish();
                jobs.insert((job.topic.to_owned(), job.payload.to_vec()));
            }
            jobs.len()
        };
        for batch in 0..BATCHES {
            publish_numbers(&mut publisher, &format!("jobs/{batch}"), BATCH);
            receive_jobs();
        }
        let total = BATCHES * usize::from(BATCH);
        // The stalled member holds little more than its in-flight messages.
        let received = receive_jobs();
        assert!((total * 9 / 10..total).contains(&received), "{received}");
        drop(stalled);
        sim.wait_until("the rest has arrived", || receive_jobs() == total);
    });
}

/// Receives `count` messages, and returns the topic and the index of the member for each.
fn receive(sim: &Script, members: &mut [Client], count: usize) -> Vec<(String, usize)> {
    let mut pairs = Vec::new();
    sim.wait_until("all messages have arrived", || {
        for (index, member) in members.iter_mut().enumerate() {
            for received in receive_pending(member) {
                pairs.push((received.as_publish().topic.to_owned(), index));
            }
        }
        pairs.len() >= count
    });
    assert_eq!(pairs.len(), count);
    pairs
}

#[test]
fn round_robin_is_even_across_nodes_with_unequal_members() {
    const SHARE: usize = 6;
    run(cluster(1, 3), |sim| {
        for (topic, qos) in [("forwarded", QoS::AtMostOnce), ("logged", QoS::AtLeastOnce)] {
            let mut members = [(2, "a"), (2, "b"), (3, "c")].map(|(machine, id)| {
                let mut client = sim.connect(machine, &format!("{topic}/{id}"));
                client.subscribe_to(&format!("$share/g/{topic}"), qos);
                client
            });
            sim.sleep(GROUP_START_MS);
            for machine in 2..=4 {
                let mut publisher = sim.connect(machine, &format!("{topic}/from{machine}"));
                for _ in 0..3 * SHARE {
                    publisher.publish(&message(topic, qos, b"x"));
                }
                let mut shares = [0; 3];
                for (_, member) in receive(sim, &mut members, 3 * SHARE) {
                    shares[member] += 1;
                }
                assert_eq!(shares, [SHARE; 3], "{topic} from machine {machine}");
            }
        }
    });
}

/// Checks that all messages of a publisher, which has its own topic, go to one member, and that
/// `expected_members` members are used in total.
fn check_strategy(strategy: SharedStrategy, expected_members: usize) {
    const PUBLISHERS: usize = 24;
    let mut plan = cluster(1, 3);
    plan.shared_strategy = strategy;
    run(plan, |sim| {
        // Two members are on each of two nodes. If the same hash chose both the node and the member
        // on that node, two members would receive nothing.
        let join = |kind: &str, connect: fn(&Script, u64, &str) -> Client| {
            [0, 1, 2, 3].map(|index| {
                let mut client = connect(sim, 2 + index % 2, &format!("{kind}{index}"));
                client.subscribe_to(&format!("$share/g/{kind}/#"), QoS::AtLeastOnce);
                client
            })
        };
        let groups = [
            join("clean", Script::connect),
            join("persistent", Script::connect_persistent),
        ];
        sim.sleep(GROUP_START_MS);
        for machine in 2..=4 {
            for number in 0..PUBLISHERS {
                let mut publisher = sim.connect(machine, &format!("publisher{number}"));
                publisher.publish(&qos1(&format!("clean/{number}"), b"x"));
                publisher.publish(&qos1(&format!("persistent/{number}"), b"x"));
                publisher.disconnect();
            }
        }
        for mut members in groups {
            let pairs = BTreeSet::from_iter(receive(sim, &mut members, 3 * PUBLISHERS));
            assert_eq!(pairs.len(), PUBLISHERS, "{pairs:?}");
            let used: BTreeSet<usize> = pairs.iter().map(|(_, member)| *member).collect();
            assert_eq!(used.len(), expected_members, "{pairs:?}");
        }
    });
}

#[test]
fn hash_clientid_pins_publishers_and_uses_all_members() {
    check_strategy(SharedStrategy::HashClientId, 4);
}

#[test]
fn hash_topic_pins_topics_and_uses_all_members() {
    check_strategy(SharedStrategy::HashTopic, 4);
}

#[test]
fn sticky_uses_one_member() {
    check_strategy(SharedStrategy::Sticky, 1);
}
