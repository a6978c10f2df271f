//! Sequences of MQTT packets that many of the node's tests need.

use std::net::SocketAddr;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill, Packet, Publish};

use crate::support::client::{Client, connect_v5, message, to_packet_id};

pub(crate) const ALL_QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

#[track_caller]
pub(crate) fn connect_with(address: SocketAddr, connect: &Connect<'_>) -> Client {
    let mut client = Client::open(address, connect.version);
    client.connect(connect);
    client
}

/// Connects an MQTT 5.0 client and subscribes it to `filter` at QoS 1.
pub(crate) fn subscribed(address: SocketAddr, client_id: &str, filter: &str) -> Client {
    let mut client = connect_v5(address, client_id);
    client.subscribe_to(filter, QoS::AtLeastOnce);
    client
}

/// A QoS 1 PUBLISH with the given packet ID.
pub(crate) fn qos1_packet<'a>(packet_id: u16, topic: &'a str, payload: &'a [u8]) -> Packet<'a> {
    Packet::Publish(Publish {
        packet_id: Some(to_packet_id(packet_id)),
        ..message(topic, QoS::AtLeastOnce, payload)
    })
}

pub(crate) fn retained_message<'a>(topic: &'a str, payload: &'a [u8]) -> Publish<'a> {
    Publish {
        retain: true,
        ..message(topic, QoS::AtLeastOnce, payload)
    }
}

/// A QoS 1 will with the payload `gone`.
pub(crate) fn last_will(topic: &str, retain: bool) -> LastWill<'_> {
    LastWill {
        topic,
        payload: b"gone",
        qos: QoS::AtLeastOnce,
        retain,
        delay_s: 0,
        properties: Default::default(),
    }
}

/// Receives and acknowledges a message, and returns its payload.
pub(crate) fn receive_payload(client: &mut Client) -> Vec<u8> {
    let received = client.receive();
    let publish = received.as_publish();
    client.acknowledge(&publish);
    publish.payload.to_vec()
}
