//! A persistent publisher moves between nodes in the middle of a QoS 2 exchange. Subscribers with
//! clean sessions, which do not read from the message log, must get each message exactly once.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Publish;

use super::sessions::connect_persistent;
use crate::support::client::{Client, connect_v5, message, to_packet_id};
use crate::support::cluster::Cluster;

const TOPIC: &str = "once";
const PACKET_ID: u8 = 7;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;

/// Sends the same content with the same packet ID each time, so that only the progress of the
/// exchange distinguishes a new message from a retransmission.
fn publish(publisher: &mut Client, duplicate: bool) {
    publisher.send_publish(&Publish {
        duplicate,
        packet_id: Some(to_packet_id(PACKET_ID.into())),
        ..message(TOPIC, QoS::ExactlyOnce, b"same")
    });
    publisher.expect_response(PUBREC, PACKET_ID.into());
}

fn release(publisher: &mut Client) {
    publisher.send_bytes(&[PUBREL, 2, 0, PACKET_ID]);
    publisher.expect_response(PUBCOMP, PACKET_ID.into());
}

/// Connects an ordinary subscriber and the only member of a group to the first replicant.
fn subscribe(cluster: &Cluster) -> [Client; 2] {
    [("plain", TOPIC), ("member", "$share/group/once")].map(|(id, filter)| {
        let mut subscriber = connect_v5(cluster.address(0), id);
        subscriber.subscribe_to(filter, QoS::AtLeastOnce);
        subscriber
    })
}

/// Checks that each subscriber has received exactly `count` messages since the last call.
fn expect_count(subscribers: &mut [Client], publisher: &mut Client, count: usize) {
    publisher.publish(&message(TOPIC, QoS::AtLeastOnce, b"end"));
    for subscriber in subscribers {
        for _ in 0..count {
            subscriber.expect_and_ack(TOPIC, b"same");
        }
        subscriber.expect_and_ack(TOPIC, b"end");
    }
}

/// The publisher's node crashes, and the publisher retransmits to the restarted node. After a
/// second crash, it retransmits to the subscribers' own node.
pub(super) fn retransmission_after_a_crash_is_not_delivered_again(cluster: &mut Cluster) {
    let mut subscribers = subscribe(cluster);
    let mut publisher = connect_persistent(cluster.address(1), "publisher");
    for next_node in [1, 0] {
        publish(&mut publisher, false);
        cluster.replicants[1].kill();
        cluster.replicants[1].start();
        cluster.replicants[1].wait_ready();
        publisher = connect_persistent(cluster.address(next_node), "publisher");
        publish(&mut publisher, true);
        release(&mut publisher);
        expect_count(&mut subscribers, &mut publisher, 1);
    }
}

/// The client reuses the packet ID for an equal message, whose first transmission reaches no node.
pub(super) fn reused_packet_id_is_not_taken_for_a_retransmission(cluster: &Cluster) {
    let mut subscribers = subscribe(cluster);
    // The nodes that get the first message's PUBLISH and PUBREL, and the second message.
    for nodes in [[1, 1, 2], [1, 2, 1], [1, 2, 2], [0, 1, 2], [1, 1, 1]] {
        let connect = |step: usize| connect_persistent(cluster.address(nodes[step]), "publisher");
        let mut publisher = connect(0);
        publish(&mut publisher, false);
        if nodes[1] != nodes[0] {
            publisher = connect(1);
        }
        release(&mut publisher);
        publisher = connect(2);
        publish(&mut publisher, true);
        release(&mut publisher);
        expect_count(&mut subscribers, &mut publisher, 2);
    }
}

/// A client that has lost its own state abandons a packet ID without a PUBREL, and completes an
/// equal message with that ID. A later one must not match the abandoned message.
pub(super) fn abandoned_packet_id_is_not_taken_for_a_retransmission(cluster: &mut Cluster) {
    let mut subscribers = subscribe(cluster);
    let mut publisher = connect_persistent(cluster.address(1), "publisher");
    publish(&mut publisher, false);
    cluster.replicants[1].kill();
    for duplicate in [false, true] {
        publisher = connect_persistent(cluster.address(2), "publisher");
        publish(&mut publisher, duplicate);
        release(&mut publisher);
    }
    expect_count(&mut subscribers, &mut publisher, 3);
    cluster.replicants[1].start();
    cluster.replicants[1].wait_ready();
}
