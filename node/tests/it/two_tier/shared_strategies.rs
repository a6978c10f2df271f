//! Tests of the shared subscription strategies, with publishers and group members on different
//! nodes. Whichever node a message is published on, the hash and sticky strategies must pick the
//! same member, and round robin must give all members equal shares.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::load::LargeClusterPermit;
use crate::support::wait::{ensure, wait_until};

const NODES: usize = 3;
/// The members of the shared subscription: two on each of two nodes. If the broker used the same
/// hash to pick both the node and the member on that node, two members would receive nothing.
const MEMBERS: usize = 4;
const PUBLISHERS: usize = 48;
/// Retries are counted and not timed, because a round can take a minute on a busy machine.
const MAX_ROUNDS: usize = 10;

#[test]
fn hash_clientid_pins_publishers_and_uses_all_members() {
    check_strategy("hash_clientid", MEMBERS);
}

#[test]
fn hash_topic_pins_topics_and_uses_all_members() {
    check_strategy("hash_topic", MEMBERS);
}

#[test]
fn sticky_uses_one_member() {
    check_strategy("sticky", 1);
}

#[test]
fn round_robin_is_even_across_nodes_with_unequal_members() {
    const SHARE: usize = 10;
    let _permit = LargeClusterPermit::acquire();
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 1, 0);
    for node in 0..NODES {
        let replicant = cluster.new_replicant(dir.path(), &format!("rep{node}"));
        cluster.add_replicant(replicant);
    }
    for (topic, qos) in [("forwarded", QoS::AtMostOnce), ("logged", QoS::AtLeastOnce)] {
        // Two members are on node 0, one is on node 1, and none is on node 2.
        let mut members: [Client; 3] = std::array::from_fn(|member| {
            let mut client = connect_v5(cluster.address(member % 2), &format!("{topic}{member}"));
            client.subscribe_to(&format!("$share/g/{topic}"), qos);
            let read_timeout = Some(Duration::from_millis(20));
            let socket = client.socket.as_ref().unwrap();
            socket.set_read_timeout(read_timeout).unwrap();
            client
        });
        for node in 0..NODES {
            let mut publisher = connect_v5(cluster.address(node), &format!("{topic}-from-{node}"));
            // Retry, because a SUBACK does not wait until the member count has been announced.
            let mut shares = [0; 3];
            let is_even = (0..MAX_ROUNDS).any(|_| {
                for _ in 0..3 * SHARE {
                    publisher.publish(&message(topic, qos, b"x"));
                }
                shares = [0; 3];
                for (_, member) in receive(&mut members, 3 * SHARE) {
                    shares[member] += 1;
                }
                shares == [SHARE; 3]
            });
            assert!(is_even, "{topic} from node {node}: {shares:?}");
        }
    }
}

/// Checks that each publisher's messages go to a single member, and that `expected_members` members
/// are used in total. Covers both clean and persistent sessions.
fn check_strategy(strategy: &str, expected_members: usize) {
    let _permit = LargeClusterPermit::acquire();
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 1, 0);
    for node in 0..NODES {
        let replicant = cluster.new_replicant(dir.path(), &format!("rep{node}"));
        let setting = format!("mqtt.shared_subscription_strategy={strategy}");
        cluster.add_replicant(replicant.with([setting]));
    }
    // With members on two nodes, both kinds of group are served from the message log.
    for (prefix, session_expiry_s) in [("clean", None), ("persistent", Some(600))] {
        let mut members: [Client; MEMBERS] = std::array::from_fn(|member| {
            let id = format!("{prefix}{member}");
            let mut client = Client::open(cluster.address(member % 2), Version::V5);
            client.connect(&Connect {
                session_expiry_s,
                ..Connect::new(Version::V5, &id)
            });
            client.subscribe_to(&format!("$share/g/{prefix}/#"), QoS::AtLeastOnce);
            // `receive` polls the members in turn, so a read must not block for long.
            let read_timeout = Some(Duration::from_millis(20));
            let socket = client.socket.as_ref().unwrap();
            socket.set_read_timeout(read_timeout).unwrap();
            client
        });
        // Retry, because the member chosen for a publisher may change until both nodes have started
        // to read the message log for their members. Each publisher has its own topic,
        // so exactly `PUBLISHERS` pairs means that no publisher reached two members.
        let mut pairs = BTreeSet::new();
        let is_pinned = (0..MAX_ROUNDS).any(|_| {
            publish_from_every_node(&cluster, prefix);
            pairs = receive(&mut members, NODES * PUBLISHERS)
                .into_iter()
                .collect();
            let used_members: BTreeSet<usize> = pairs.iter().map(|(_, member)| *member).collect();
            (pairs.len(), used_members.len()) == (PUBLISHERS, expected_members)
        });
        assert!(is_pinned, "unexpected topics and members: {pairs:?}");
    }
}

/// Each publisher connects to every node in turn and publishes one message there. Each has its own
/// client ID and topic.
fn publish_from_every_node(cluster: &Cluster, prefix: &str) {
    for node in 0..NODES {
        for number in 0..PUBLISHERS {
            let mut publisher = connect_v5(cluster.address(node), &format!("publisher{number}"));
            let topic = format!("{prefix}/{number}");
            publisher.publish(&message(&topic, QoS::AtLeastOnce, b"x"));
            publisher.disconnect();
        }
    }
}

/// Receives `count` messages, and returns the topic and the index of the receiving member for each.
fn receive(members: &mut [Client], count: usize) -> Vec<(String, usize)> {
    let mut pairs = Vec::new();
    wait_until("all messages arrive", || {
        for (index, member) in members.iter_mut().enumerate() {
            while let Some(received) = member.receive_unless_timed_out() {
                let publish = received.as_publish();
                pairs.push((publish.topic.to_owned(), index));
                member.acknowledge(&publish);
            }
        }
        ensure(pairs.len() >= count, pairs.len())
    });
    pairs
}
