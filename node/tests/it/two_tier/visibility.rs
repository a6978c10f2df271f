//! New subscriptions and retained messages while a node is unresponsive or a session moves.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Acknowledgement, Packet, Publish, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;

use super::sessions::connect_persistent;
use super::with_cluster;
use crate::support::client::{connect_v5, message};

const PUBREL: u8 = 0x62;
const SUBACK: u8 = 0x90;

/// The client's publishes, including a retained one, overtake its SUBACK.
#[test]
fn suback_waits_for_a_paused_node_but_publishes_do_not() {
    with_cluster(|cluster| {
        let mut responder = connect_v5(cluster.address(1), "responder");
        responder.subscribe_to("request", QoS::AtMostOnce);
        let mut client = connect_v5(cluster.address(0), "client");
        cluster.replicants[1].pause();
        let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
        client.send_subscribe(1, &[("response", options)]);
        client.send_publish(&message("request", QoS::AtMostOnce, b"question"));
        client.publish(&Publish {
            retain: true,
            ..message("state", QoS::AtLeastOnce, b"new")
        });
        client.expect_nothing_pending();
        cluster.replicants[1].resume();
        responder.expect_message("request", b"question");
        client.expect_response(SUBACK, 1);
        responder.publish(&message("response", QoS::AtLeastOnce, b"answer"));
        client.expect_and_ack("response", b"answer");
        responder.subscribe_to("state", QoS::AtMostOnce);
        responder.expect_message("state", b"new");
    });
}

#[test]
fn retained_messages_are_resent_on_another_node() {
    const RETAINED: usize = 100;
    /// The default `mqtt.max_inflight`.
    const INFLIGHT: usize = 32;
    with_cluster(|cluster| {
        let mut publisher = connect_v5(cluster.address(2), "publisher");
        for number in 0..RETAINED {
            let topic = format!("many/{number}");
            publisher.publish(&Publish {
                retain: true,
                ..message(&topic, QoS::ExactlyOnce, b"retained")
            });
        }
        for (id, is_crash) in [("moved", false), ("failed-over", true)] {
            let mut client = connect_persistent(cluster.address(0), id);
            client.subscribe_to("many/+", QoS::ExactlyOnce);
            let mut sent: Vec<_> = (0..INFLIGHT).map(|_| client.receive()).collect();
            let packet_id = sent[0].as_publish().packet_id.unwrap();
            let ack = Acknowledgement::new(packet_id, ReasonCode::Success);
            client.send(&Packet::PubRec(ack.clone()));
            // A message whose PUBREL waits for a checkpoint makes room for the next one.
            sent.push(client.receive());
            let first = sent[0].as_publish();
            client.expect_response(PUBREL, sent[0].publish_id());
            if is_crash {
                // The restart ends the old incarnation without a wait for its lease.
                cluster.replicants[0].kill();
                cluster.replicants[0].start();
                cluster.replicants[0].wait_ready();
            }

            let mut client = connect_persistent(cluster.address(1), id);
            client.expect_response(PUBREL, sent[0].publish_id());
            client.send(&Packet::PubComp(ack));
            let mut topics = BTreeSet::from([first.topic.to_owned()]);
            for index in 1..RETAINED {
                let received = client.receive_and_ack();
                let publish = received.as_publish();
                if let Some(original) = sent.get(index).map(|sent| sent.as_publish()) {
                    assert_eq!(publish.topic, original.topic);
                    assert_eq!(publish.packet_id, original.packet_id);
                    assert!(publish.duplicate && publish.retain);
                }
                assert!(topics.insert(publish.topic.to_owned()), "{publish:?}");
            }
            client.expect_nothing_pending();
        }
    });
}
