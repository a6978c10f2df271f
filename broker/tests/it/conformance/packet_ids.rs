//! Conformance tests for packet identifiers: their allocation and reuse, and matching responses to
//! requests.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PUBACK, PUBCOMP, PUBREC, PUBREL, UNSUBACK, acknowledgement, join, publish, simple_publish,
    subscribe, unsubscribe,
};
use crate::support::{TestBroker, VERSIONS, message};

conformance! {
    qos0_publish_has_no_packet_id: v5 ["2.2.1-2"], v3 ["2.3.1-5"];
    packet_id_zero_closes_connection: v3 ["2.3.1-1"];
    broker_assigns_unused_packet_ids:
        v5 ["2.2.1-4", "4.3.2-1", "4.3.3-1"], v3 ["2.3.1-1", "2.3.1-4", "4.3.2-1", "4.3.3-1"];
    ids_in_use_are_skipped_on_wraparound:
        v5 ["2.2.1-4", "4.3.2-1", "4.3.3-1"], v3 ["2.3.1-4", "4.3.2-1", "4.3.3-1"];
    acks_echo_publish_packet_id:
        v5 ["2.2.1-5", "4.3.2-4", "4.3.3-8", "4.3.3-11"], v3 ["2.3.1-6"];
    broker_pubrel_echoes_packet_id: v5 ["2.2.1-5", "4.3.3-4"], v3 ["2.3.1-6"];
    suback_and_unsuback_echo_packet_id:
        v5 ["2.2.1-6", "3.8.4-2", "3.10.4-5"], v3 ["2.3.1-7", "3.8.4-2", "3.10.4-4"];
    packet_id_is_reusable_after_ack: v3 ["2.3.1-3", "2.3.1-4"];
}

const SAMPLE_IDS: [u16; 4] = [1, 0x00ff, 0x1234, 0xffff];

fn qos0_publish_has_no_packet_id() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::ExactlyOnce);
        // At QoS 0 the bytes after the topic are payload, not a packet ID.
        client.send_bytes(&publish(version, 0, "t", None, &[], &[0, 5]));
        // The length-prefixed topic, a property length of 0 in MQTT 5, then the payload.
        let expected: &[u8] = if version.is_v5() {
            &[0, 1, b't', 0, 0, 5]
        } else {
            &[0, 1, b't', 0, 5]
        };
        client.expect_packet(0x30, expected);
        // A message downgraded to QoS 0 by the subscription has no packet ID either.
        client.subscribe_to("t", QoS::AtMostOnce);
        broker.publish(version, &message("t", QoS::ExactlyOnce, &[0, 5]));
        client.expect_packet(0x30, expected);
    }
}

fn packet_id_zero_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for bytes in [
            simple_publish(version, 0b0010, 0),
            simple_publish(version, 0b0100, 0),
            subscribe(version, 0, &[], &[(b"t", 0)]),
            unsubscribe(version, 0, &[b"t"]),
            acknowledgement(PUBACK, 0),
            acknowledgement(PUBREL, 0),
        ] {
            broker.expect_violation(version, &bytes, ReasonCode::MalformedPacket);
        }
    }
}

fn broker_assigns_unused_packet_ids() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut subscriber = broker.subscriber(version, "subscriber", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for number in 0..20 {
            let qos = [QoS::AtLeastOnce, QoS::ExactlyOnce][number % 2];
            publisher.publish(&message("t", qos, &[number as u8]));
        }
        let mut ids = BTreeSet::new();
        for number in 0..20 {
            let received = subscriber.expect_message("t", &[number]);
            let packet_id = received.publish_id();
            assert!(packet_id > 0 && ids.insert(packet_id), "{packet_id}");
            assert!(!received.as_publish().duplicate);
        }
    }
}

/// Sends enough messages for the packet IDs to wrap around while two early IDs stay in use: one
/// awaiting PUBACK and one awaiting PUBCOMP.
fn ids_in_use_are_skipped_on_wraparound() {
    const BATCH_SIZE: u32 = 500;
    /// The broker wraps around after this ID. It reserves higher ones for the messages that the
    /// cluster stores for persistent sessions.
    const MAX_SEQUENTIAL_ID: u32 = 32_767;
    let broker = TestBroker::with_mqtt(|mqtt| {
        mqtt.max_inflight = NonZeroU16::new(1000);
        mqtt.receive_maximum = NonZeroU16::MAX;
    });
    for version in [Version::V3_1_1, Version::V5] {
        let mut subscriber = broker.subscriber(version, "subscriber", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(Version::V3_1_1, "publisher");
        let in_use = [QoS::AtLeastOnce, QoS::ExactlyOnce].map(|qos| {
            publisher.publish(&message("t", qos, b"held"));
            subscriber.expect_message("t", b"held").publish_id()
        });
        subscriber.send_bytes(&acknowledgement(PUBREC, in_use[1]));
        subscriber.expect_response(PUBREL, in_use[1]);
        let mut previous_id = 0;
        let mut wraparounds = 0;
        for batch in 0..MAX_SEQUENTIAL_ID / BATCH_SIZE + 1 {
            let publish_bytes = publish(Version::V3_1_1, 0b0010, "t", Some(7), &[], &[1]);
            publisher.send_bytes(&publish_bytes.repeat(BATCH_SIZE as usize));
            let mut pubacks = Vec::new();
            for index in 0..BATCH_SIZE {
                let packet_id = subscriber.receive().publish_id();
                let is_free = !in_use.contains(&packet_id);
                assert!(
                    is_free,
                    "{version}: ID {packet_id} reused for message {batch}.{index}"
                );
                wraparounds += u32::from(packet_id < previous_id);
                previous_id = packet_id;
                pubacks.extend(acknowledgement(PUBACK, packet_id));
            }
            subscriber.send_bytes(&pubacks);
            for _ in 0..BATCH_SIZE {
                assert_eq!(publisher.receive().first_byte, PUBACK);
            }
        }
        assert_eq!(wraparounds, 1, "packet IDs must wrap around exactly once");
    }
}

fn acks_echo_publish_packet_id() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        // MQTT 5 appends the reason code No matching subscribers.
        let no_subscribers_code: &[u8] = if version.is_v5() { &[0x10] } else { &[] };
        let mut client = broker.client(version, "client");
        for id in SAMPLE_IDS {
            let id_bytes = id.to_be_bytes();
            for (flags, first_byte) in [(0b0010, PUBACK), (0b0100, PUBREC)] {
                client.send_bytes(&simple_publish(version, flags, id));
                client.expect_packet(first_byte, &join(&[&id_bytes, no_subscribers_code]));
            }
            client.send_bytes(&acknowledgement(PUBREL, id));
            client.expect_packet(PUBCOMP, &id_bytes);
        }
    }
}

fn broker_pubrel_echoes_packet_id() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut subscriber = broker.subscriber(version, "subscriber", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for number in 0..3 {
            publisher.publish(&message("t", QoS::ExactlyOnce, &[number]));
        }
        let ids = [0, 1, 2].map(|number| subscriber.expect_message("t", &[number]).publish_id());
        // Acknowledge out of order, so that only the packet ID identifies each PUBREL.
        for id in [ids[1], ids[2], ids[0]] {
            subscriber.send_bytes(&acknowledgement(PUBREC, id));
            subscriber.expect_packet(PUBREL, &id.to_be_bytes());
            subscriber.send_bytes(&acknowledgement(PUBCOMP, id));
        }
        subscriber.expect_nothing_pending();
    }
}

fn suback_and_unsuback_echo_packet_id() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        // Pipeline all requests, so that only the packet ID identifies each SUBACK.
        for id in SAMPLE_IDS {
            client.send_bytes(&subscribe(version, id, &[], &[(b"t", 0)]));
        }
        let mut suback_ids = SAMPLE_IDS.map(|_| match client.receive().packet() {
            Packet::SubAck(suback) => suback.packet_id.get(),
            other => panic!("expected a SUBACK, got {other:?}"),
        });
        suback_ids.sort_unstable();
        assert_eq!(suback_ids, SAMPLE_IDS);
        for id in SAMPLE_IDS {
            // Only the first UNSUBSCRIBE matches a subscription, but each gets an UNSUBACK.
            client.send_bytes(&unsubscribe(version, id, &[b"t"]));
            client.expect_response(UNSUBACK, id);
        }
    }
}

/// The `message` helper gives every QoS 1 and 2 PUBLISH the packet ID 1, so the publisher reuses
/// that ID each time.
fn packet_id_is_reusable_after_ack() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut subscriber = broker.subscriber(version, "subscriber", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for number in 0..3 {
            for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
                publisher.publish(&message("t", qos, &[number]));
                subscriber.expect_and_ack("t", &[number]);
            }
        }
        subscriber.expect_nothing_pending();
    }
}
