//! Sequences of MQTT packets that many of the node's tests need.

use std::net::SocketAddr;
use std::ops::Range;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill, Packet, Publish};
use quorate_mqtt::version::Version;

use crate::support::client::{Client, connect_v5, message, to_packet_id};

pub(crate) const LARGE_PAYLOAD_BYTES: usize = 500_000;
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

/// Connects to a persistent session, with MQTT 3.1.1.
pub(crate) fn resume(address: SocketAddr, id: &str) -> Client {
    let mut connect = Connect::new(Version::V3_1_1, id);
    connect.clean_start = false;
    connect_with(address, &connect)
}

/// Creates an offline session that subscribes to the topic with the name of its client ID.
pub(crate) fn offline_session(address: SocketAddr, id: &str) {
    let mut client = resume(address, id);
    client.subscribe_to(id, QoS::AtLeastOnce);
    client.disconnect();
}

pub(crate) fn incompressible_payload() -> Vec<u8> {
    let mut state = 1_u64;
    let next_byte = |_| {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (state >> 56) as u8
    };
    (0..LARGE_PAYLOAD_BYTES).map(next_byte).collect()
}

#[track_caller]
pub(crate) fn expect_numbers(client: &mut Client, count: usize) {
    for number in 0..count {
        let received = client.receive();
        assert_eq!(received.as_publish().payload, number.to_string().as_bytes());
        client.acknowledge(&received.as_publish());
    }
}

/// Publishes each of `numbers` as text, with QoS 1.
pub(crate) fn publish_numbers(address: SocketAddr, topic: &str, numbers: Range<usize>) {
    let mut publisher = connect_v5(address, "numbers");
    for number in numbers {
        publisher.publish(&message(
            topic,
            QoS::AtLeastOnce,
            number.to_string().as_bytes(),
        ));
    }
    publisher.disconnect();
}
