//! Tests of the hash and sticky shared subscription strategies, with publishers and group members
//! on different nodes. Each strategy must consistently pick the same member, whichever node a
//! message is published on.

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
            // `receive_all` polls the members in turn, so a read must not block for long.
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
            pairs = receive_all(&mut members);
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

/// Receives the messages of one `publish_from_every_node`, and returns the distinct pairs of topic
/// and index of the receiving member.
fn receive_all(members: &mut [Client]) -> BTreeSet<(String, usize)> {
    let mut pairs = Vec::new();
    wait_until("all messages arrive", || {
        for (index, member) in members.iter_mut().enumerate() {
            while let Some(received) = member.receive_unless_timed_out() {
                let publish = received.as_publish();
                pairs.push((publish.topic.to_owned(), index));
                member.acknowledge(&publish);
            }
        }
        ensure(pairs.len() >= NODES * PUBLISHERS, pairs.len())
    });
    pairs.into_iter().collect()
}
