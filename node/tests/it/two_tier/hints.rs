//! A publisher does not wait for a subscriber's node that has stopped responding. That subscriber
//! later either gets the messages or is disconnected.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::reason::ReasonCode;

use super::with_cluster;
use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;

const MESSAGES: u8 = 20;

/// Returns a subscriber on replicant 1, which is left paused after replicant 0 has acknowledged
/// messages for it.
fn publish_to_paused_node(cluster: &Cluster) -> Client {
    let mut subscriber = connect_v5(cluster.address(1), "subscriber");
    subscriber.subscribe_to("#", QoS::AtLeastOnce);
    let mut publisher = connect_v5(cluster.address(0), "publisher");
    cluster.replicants[1].pause();
    for number in 0..MESSAGES {
        publisher.publish(&message("t", QoS::AtLeastOnce, &[number]));
    }
    subscriber
}

/// Had the PUBACKs waited for the node to be marked down, the subscriber would be disconnected.
#[test]
fn paused_node_gets_the_messages_that_were_acknowledged_without_it() {
    with_cluster(|cluster| {
        let mut subscriber = publish_to_paused_node(cluster);
        cluster.replicants[1].resume();
        for number in 0..MESSAGES {
            subscriber.expect_and_ack("t", &[number]);
        }
        subscriber.expect_nothing_pending();
    });
}

#[test]
fn subscriber_is_disconnected_if_its_buffered_messages_are_lost() {
    with_cluster(|cluster| {
        let mut subscriber = publish_to_paused_node(cluster);
        cluster.replicants[0].kill();
        cluster.replicants[1].resume();
        // The first few messages may have waited in the paused node's socket.
        loop {
            match subscriber.receive().packet() {
                Packet::Publish(_) => {}
                Packet::Disconnect(disconnect) => {
                    return assert_eq!(disconnect.reason, ReasonCode::UseAnotherServer);
                }
                other => panic!("unexpected packet: {other:?}"),
            }
        }
    });
}
