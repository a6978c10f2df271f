//! Shared subscription strategies with publishers and members on different nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use crate::client::{Client, message};
use crate::support::wait::until;
use crate::tiers::fixture::{Tiers, client};

const NODES: usize = 3;
/// Two on each of two nodes. If one hash picked both node and member, two would get nothing.
const MEMBERS: usize = 4;
const PUBLISHERS: usize = 48;

#[test]
fn hash_clientid_pins_publishers_and_uses_all_members() {
    check("hash_clientid", MEMBERS);
}

#[test]
fn hash_topic_pins_topics_and_uses_all_members() {
    check("hash_topic", MEMBERS);
}

#[test]
fn sticky_uses_one_member() {
    check("sticky", 1);
}

fn check(strategy: &str, expected_members: usize) {
    let home = tempfile::tempdir().unwrap();
    let mut tiers = Tiers::start(home.path(), 1, 0);
    for node in 0..NODES {
        let mut replicant = tiers.new_replicant(home.path(), &format!("rep{node}"));
        let setting = format!("mqtt.shared_subscription_strategy={strategy}");
        replicant.node.sets.push(setting);
        tiers.add(replicant);
    }
    for (prefix, session_expiry_s) in [("forwarded", None), ("logged", Some(600))] {
        let mut members: [Client; MEMBERS] = std::array::from_fn(|member| {
            let id = format!("{prefix}{member}");
            let mut client = Client::open(tiers.address(member % 2), Version::V5);
            client.connect(&Connect {
                session_expiry_s,
                ..Connect::new(Version::V5, &id)
            });
            client.subscribe_to(&format!("$share/g/{prefix}/#"), QoS::AtLeastOnce);
            let poll = Some(Duration::from_millis(20));
            client
                .socket
                .as_ref()
                .unwrap()
                .set_read_timeout(poll)
                .unwrap();
            client
        });
        // Keys may move until both nodes have started to read the message log.
        until("each key stays on one member", || {
            publish_from_every_node(&tiers, prefix);
            let pairs = receive_all(&mut members);
            let used: BTreeSet<usize> = pairs.iter().map(|(_, member)| *member).collect();
            match (pairs.len(), used.len()) == (PUBLISHERS, expected_members) {
                true => Ok(()),
                false => Err(format!("{pairs:?}")),
            }
        });
    }
}

/// Each publisher has its own topic.
fn publish_from_every_node(tiers: &Tiers, prefix: &str) {
    for node in 0..NODES {
        for number in 0..PUBLISHERS {
            let mut publisher = client(tiers.address(node), &format!("publisher{number}"));
            let topic = format!("{prefix}/{number}");
            publisher.publish(&message(&topic, QoS::AtLeastOnce, b"x"));
            publisher.leave();
        }
    }
}

/// Returns the distinct pairs of topic and receiving member.
fn receive_all(members: &mut [Client]) -> BTreeSet<(String, usize)> {
    let mut pairs = Vec::new();
    until("all messages arrive", || {
        for (index, member) in members.iter_mut().enumerate() {
            while let Some(received) = member.receive_soon() {
                let publish = received.publish();
                pairs.push((publish.topic.to_owned(), index));
                member.acknowledge(&publish);
            }
        }
        match pairs.len() >= NODES * PUBLISHERS {
            true => Ok(()),
            false => Err(format!("received {}", pairs.len())),
        }
    });
    pairs.into_iter().collect()
}
