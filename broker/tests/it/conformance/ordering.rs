//! Conformance tests for message ordering: messages from one publisher with the same topic and QoS
//! arrive in publish order.

use std::num::NonZeroU16;
use std::ops::Range;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PUBACK, PUBCOMP, PUBREC, PUBREL, acknowledgement, publish, simple_publish,
};
use crate::support::{
    Client, EVERY_QOS, ReceivedPacket, TestBroker, VERSIONS, clean_start_connect, message,
    persistent_connect,
};

conformance! {
    order_is_preserved_per_qos:
        v5 ["4.6.0-5", "4.6.0-6"], v3 ["4.6.0-5", "4.6.0-6"];
    order_is_preserved_with_small_window: v5 ["4.6.0-5", "4.6.0-6"];
    order_is_preserved_while_offline: v5 ["4.6.0-5"], v3 ["4.6.0-6"];
    resent_messages_keep_their_order: v5 ["4.6.0-5"], v3 ["4.6.0-6"];
    pubrels_follow_pubrec_order: v5 ["4.6.0-5"], v3 ["4.6.0-6"];
    acks_follow_publish_order: v5 ["4.6.0-5"], v3 ["4.6.0-6"];
    order_is_preserved_for_every_filter: v5 ["4.6.0-6"], v3 ["4.6.0-5"];
}

/// Interleaves all three QoS levels and checks the order within each.
fn order_is_preserved_per_qos() {
    const MESSAGE_COUNT: u16 = 600;
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        // Publish everything without waiting for acknowledgements.
        for sequence in 0..MESSAGE_COUNT {
            // Cycle through QoS 0, 1 and 2, which occupy bits 1 and 2 of the flags.
            let flags = (sequence % 3 * 2) as u8;
            let id = (flags > 0).then_some(sequence + 1);
            let payload = sequence.to_be_bytes();
            publisher.send_bytes(&publish(version, flags, "t", id, &[], &payload));
        }
        // The next sequence number expected at each QoS.
        let mut next_by_qos = [0_u16, 1, 2];
        for _ in 0..MESSAGE_COUNT {
            let received = next_message(&mut client);
            let publish = received.as_publish();
            let expected = &mut next_by_qos[publish.qos as usize];
            assert_eq!(publish.payload, expected.to_be_bytes());
            *expected += 3;
        }
    }
}

/// The window is the client's Receive Maximum, which limits the messages in flight to it.
fn order_is_preserved_with_small_window() {
    let broker = TestBroker::start();
    for window in [1, 2, 5] {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut connect = clean_start_connect(Version::V5, "client");
            connect.receive_maximum = NonZeroU16::new(window);
            let mut client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
            let mut publisher = broker.client(Version::V5, "publisher");
            publish_in_order(&mut publisher, "t", qos, 0..50);
            receive_in_order(&mut client, 0..50);
        }
    }
}

/// Receives a message and sends its PUBACK or PUBREC. Answers the PUBRELs that arrive before it.
fn next_message(client: &mut Client) -> ReceivedPacket {
    loop {
        let received = client.receive();
        if let Packet::PubRel(pubrel) = received.packet() {
            assert_eq!(received.first_byte, PUBREL);
            client.send_bytes(&acknowledgement(PUBCOMP, pubrel.packet_id.get()));
            continue;
        }
        match received.as_publish().qos {
            QoS::AtMostOnce => {}
            QoS::AtLeastOnce => client.send_bytes(&acknowledgement(PUBACK, received.publish_id())),
            QoS::ExactlyOnce => client.send_bytes(&acknowledgement(PUBREC, received.publish_id())),
        }
        return received;
    }
}

fn publish_in_order(publisher: &mut Client, topic: &str, qos: QoS, sequences: Range<u16>) {
    for sequence in sequences {
        publisher.publish(&message(topic, qos, &sequence.to_be_bytes()));
    }
}

/// Expects the QoS 1 or 2 messages numbered `sequences` in order.
fn receive_in_order(client: &mut Client, sequences: Range<u16>) {
    for sequence in sequences {
        let received = next_message(client);
        assert_ne!(received.as_publish().qos, QoS::AtMostOnce);
        assert_eq!(received.as_publish().payload, sequence.to_be_bytes());
    }
}

fn order_is_preserved_while_offline() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client");
        let client = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
        let mut publisher = broker.client(version, "publisher");
        // Publish before, during and after the offline period; the client acknowledges nothing
        // until the end.
        publish_in_order(&mut publisher, "t", QoS::AtLeastOnce, 0..5);
        client.close_without_disconnect();
        publish_in_order(&mut publisher, "t", QoS::AtLeastOnce, 5..100);
        let mut client = broker.connect(&connect);
        publish_in_order(&mut publisher, "t", QoS::AtLeastOnce, 100..110);
        receive_in_order(&mut client, 0..110);
        client.expect_nothing_pending();
    }
}

fn resent_messages_keep_their_order() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client");
        let mut client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for sequence in 0..9_u16 {
            // Alternate between QoS 1 and QoS 2.
            let qos = EVERY_QOS[1 + usize::from(sequence % 2)];
            publisher.publish(&message("t", qos, &sequence.to_be_bytes()));
            let received = client.expect_message("t", &sequence.to_be_bytes());
            // Acknowledge two from the middle, so that the in-flight packet IDs have a gap.
            if sequence == 3 || sequence == 4 {
                client.acknowledge(&received.as_publish());
            }
        }
        for _ in 0..2 {
            client.close_without_disconnect();
            client = broker.connect(&connect);
            for sequence in [0_u16, 1, 2, 5, 6, 7, 8] {
                let resent = client.expect_message("t", &sequence.to_be_bytes());
                assert!(resent.as_publish().duplicate);
            }
        }
    }
}

fn pubrels_follow_pubrec_order() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        let mut ids = Vec::new();
        for sequence in 0..10 {
            publisher.publish(&message("t", QoS::ExactlyOnce, &[sequence]));
            ids.push(client.expect_message("t", &[sequence]).publish_id());
        }
        // Shuffle the IDs, so that the PUBRECs are not in publish order.
        ids.rotate_left(3);
        ids.swap(2, 8);
        let pubrecs = ids.iter().flat_map(|id| acknowledgement(PUBREC, *id));
        client.send_bytes(&pubrecs.collect::<Vec<_>>());
        for id in ids {
            client.expect_packet(PUBREL, &id.to_be_bytes());
        }
    }
}

fn acks_follow_publish_order() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        // The PUBLISH flags for QoS 1 and QoS 2, each with the acknowledgement that it gets.
        for (flags, ack_first_byte) in [(0b0010, PUBACK), (0b0100, PUBREC)] {
            let mut publisher = broker.client(version, "publisher");
            let ids = [7, 3, 900, 1, 65_535, 2];
            publisher.send_bytes(&ids.map(|id| simple_publish(version, flags, id)).concat());
            for id in ids {
                publisher.expect_response(ack_first_byte, id);
            }
        }
    }
}

fn order_is_preserved_for_every_filter() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut clients = ["a/b", "a/+", "#", "+/b"]
            .map(|filter| broker.subscriber(version, filter, filter, QoS::AtLeastOnce));
        let mut publisher = broker.client(version, "publisher");
        publish_in_order(&mut publisher, "a/b", QoS::AtLeastOnce, 0..100);
        for client in &mut clients {
            receive_in_order(client, 0..100);
            client.expect_nothing_pending();
        }
    }
}
