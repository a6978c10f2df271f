//! Checks, on real node processes, that a client's packets take effect in the order in which it
//! sent them.

use std::assert_matches;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, Publish, SubscriptionOptions};
use quorate_mqtt::version::Version;

use crate::support::client::{Client, connect_v5, message, to_packet_id};
use crate::support::cluster::Cluster;
use crate::support::mqtt::subscribed;
use crate::support::node::Node;
use crate::support::wait::wait_until;

const ROUNDS: u16 = 20;

/// In each round, the requester subscribes to a new reply topic and publishes a request without
/// waiting for the SUBACK. It receives the reply only if the subscription took effect first.
fn request_and_reply(requester: &mut Client, responder: &mut Client) {
    responder.subscribe_to("request", QoS::AtMostOnce);
    for round in 0..ROUNDS {
        let reply_topic = format!("reply/{round}");
        let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
        requester.send_subscribe(1, &[(reply_topic.as_str(), options)]);
        requester.publish(&message("request", QoS::AtMostOnce, b"question"));
        responder.expect_message("request", b"question");
        responder.publish(&message(&reply_topic, QoS::AtLeastOnce, b"answer"));
        assert_matches!(requester.receive().packet(), Packet::SubAck(_));
        requester.expect_and_ack(&reply_topic, b"answer");
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn pipelined_request_gets_reply_from_another_node() {
    let base_dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(base_dir.path(), 1, 2);
    let mut requester = connect_v5(cluster.address(0), "requester");
    let mut responder = connect_v5(cluster.address(1), "responder");
    request_and_reply(&mut requester, &mut responder);
}

#[test]
fn pipelined_request_gets_reply_with_persistent_session_on_one_node() {
    let base_dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(base_dir.path(), "single", Vec::new());
    let address = node.mqtt_address();
    let mut connect = Connect::new(Version::V5, "requester");
    connect.session_expiry_s = Some(60);
    let mut requester = wait_until("the node accepts clients", || {
        let mut requester = Client::open(address, Version::V5);
        match requester.try_connect(&connect) {
            0 => Ok(requester),
            code => Err(format!("CONNACK {code:#x}")),
        }
    });
    request_and_reply(&mut requester, &mut connect_v5(address, "responder"));
}

#[test]
fn pubacks_follow_publish_order() {
    let base_dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(base_dir.path(), 1, 2);
    let _subscriber = subscribed(cluster.address(1), "subscriber", "remote");
    let mut publisher = connect_v5(cluster.address(0), "publisher");
    // The topics differ in how soon a publish could be acknowledged: `retained` after a Raft
    // commit, `remote` after a round trip to the other node, and `unmatched` at once.
    let topics = ["retained", "remote", "unmatched"];
    for (number, topic) in (1..=ROUNDS).zip(topics.into_iter().cycle()) {
        publisher.send(&Packet::Publish(Publish {
            retain: topic == "retained",
            packet_id: Some(to_packet_id(number)),
            ..message(topic, QoS::AtLeastOnce, b"x")
        }));
    }
    for number in 1..=ROUNDS {
        match publisher.receive().packet() {
            Packet::PubAck(ack) => assert_eq!(ack.packet_id, to_packet_id(number)),
            other => panic!("expected a PUBACK, got {other:?}"),
        }
    }
}

#[test]
fn unsubscribe_does_not_overtake_own_publish_in_a_persistent_session() {
    let base_dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(base_dir.path(), 1, 1);
    let mut client = Client::open(cluster.address(0), Version::V5);
    let mut connect = Connect::new(Version::V5, "echo");
    connect.session_expiry_s = Some(60);
    client.connect(&connect);
    for round in 0..20 {
        client.subscribe_to("t", QoS::AtLeastOnce);
        client.send(&Packet::Publish(message("t", QoS::AtLeastOnce, b"x")));
        client.send_unsubscribe(&["t"]);
        let mut deliveries = 0;
        loop {
            match client.receive().packet() {
                Packet::Publish(_) => deliveries += 1,
                Packet::UnsubAck(_) => break,
                _ => {}
            }
        }
        assert_eq!(deliveries, 1, "round {round}");
    }
}
