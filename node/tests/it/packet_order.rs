//! A client's packets take effect in the order it sent them, on real processes.

use std::net::SocketAddr;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, Publish, SubscriptionOptions};
use quorate_mqtt::version::Version;

use crate::client::{Client, id, message};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::until;
use crate::tiers::fixture::{Tiers, client};

const ROUNDS: u16 = 20;

/// Subscribes to a new reply topic and publishes a request without waiting for the SUBACK.
fn request_and_reply(requester: &mut Client, responder: &mut Client) {
    responder.subscribe_to("request", QoS::AtMostOnce);
    for round in 0..ROUNDS {
        let reply = format!("reply/{round}");
        let options = SubscriptionOptions::of_qos(QoS::AtLeastOnce);
        requester.ask_for(1, &[(reply.as_str(), options)]);
        requester.publish(&message("request", QoS::AtMostOnce, b"question"));
        responder.expect_message("request", b"question");
        responder.publish(&message(&reply, QoS::AtLeastOnce, b"answer"));
        assert!(matches!(requester.receive().packet(), Packet::SubAck(_)));
        requester.take_message(&reply, b"answer");
    }
}

#[test]
fn pipelined_request_gets_reply_from_another_node() {
    let home = tempfile::tempdir().unwrap();
    let tiers = Tiers::start(home.path(), 1, 2);
    let mut requester = client(tiers.address(0), "requester");
    request_and_reply(&mut requester, &mut client(tiers.address(1), "responder"));
}

#[test]
fn pipelined_request_gets_reply_with_persistent_session_on_one_node() {
    let home = tempfile::tempdir().unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut node = Node::new(home.path(), "single");
    node.sets = vec![format!("listeners.tcp.default.bind={address}")];
    node.start();
    node.wait_settled();
    let mut connect = Connect::new(Version::V5, "requester");
    connect.session_expiry_s = Some(60);
    let mut requester = until("the node accepts clients", || {
        std::net::TcpStream::connect(address).map_err(|error| error.to_string())?;
        let mut requester = Client::open(address, Version::V5);
        match requester.ask_to_be_let_in(&connect) {
            0 => Ok(requester),
            code => Err(format!("CONNACK {code:#x}")),
        }
    });
    request_and_reply(&mut requester, &mut client(address, "responder"));
}

#[test]
fn pubacks_follow_publish_order() {
    let home = tempfile::tempdir().unwrap();
    let tiers = Tiers::start(home.path(), 1, 2);
    let mut subscriber = client(tiers.address(1), "subscriber");
    subscriber.subscribe_to("remote", QoS::AtLeastOnce);
    let mut publisher = client(tiers.address(0), "publisher");
    // These complete after a commit, after a round trip to the other node, and at once.
    let topics = ["retained", "remote", "unmatched"];
    for (number, topic) in (1..=ROUNDS).zip(topics.into_iter().cycle()) {
        publisher.send(&Packet::Publish(Publish {
            retain: topic == "retained",
            packet_id: Some(id(number)),
            ..message(topic, QoS::AtLeastOnce, b"x")
        }));
    }
    for number in 1..=ROUNDS {
        match publisher.receive().packet() {
            Packet::PubAck(ack) => assert_eq!(ack.packet_id, id(number)),
            other => panic!("{other:?} instead of a PUBACK"),
        }
    }
}

#[test]
fn unsubscribe_does_not_overtake_own_publish_in_a_persistent_session() {
    let home = tempfile::tempdir().unwrap();
    let tiers = Tiers::start(home.path(), 1, 1);
    let mut client = Client::open(tiers.address(0), Version::V5);
    let mut connect = Connect::new(Version::V5, "echo");
    connect.session_expiry_s = Some(60);
    client.connect(&connect);
    for round in 0..20 {
        client.subscribe_to("t", QoS::AtLeastOnce);
        client.send(&Packet::Publish(message("t", QoS::AtLeastOnce, b"x")));
        client.ask_to_unsubscribe(&["t"]);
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
