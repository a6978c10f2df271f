//! Conformance tests for message ordering: messages from one publisher with the same topic and QoS
//! arrive in publish order.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1). Raw packets are identified by their first byte: 0x30 is PUBLISH, 0x40
//! PUBACK and 0x50 PUBREC. The last argument of `persistent_connect` is Clean Start.

use std::num::NonZeroU16;

use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use super::connect::persistent_connect;
use super::raw_packets::{PUBCOMP, PUBREC, PUBREL, acknowledgement, publish};
use crate::support::{Client, TestBroker, VERSIONS, message};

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

const EVERY_QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

fn sequence_payload(sequence: u16) -> [u8; 2] {
    sequence.to_be_bytes()
}

/// Interleaves all three QoS levels and checks the order within each.
fn order_is_preserved_per_qos() {
    const MESSAGE_COUNT: u16 = 600;
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        client.subscribe_to("t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        // Publish everything without waiting for acknowledgements.
        for sequence in 0..MESSAGE_COUNT {
            // Cycle through QoS 0, 1 and 2, which occupy bits 1 and 2 of the flags.
            let flags = (sequence % 3 * 2) as u8;
            let id = (flags > 0).then_some(sequence + 1);
            publisher.send_bytes(&publish(
                version,
                flags,
                "t",
                id,
                &[],
                &sequence_payload(sequence),
            ));
        }
        // The next sequence number expected at each QoS.
        let mut next_by_qos = [0, 1, 2];
        for _ in 0..MESSAGE_COUNT {
            let received = loop {
                let received = client.receive();
                match received.first_byte & 0xf0 {
                    0x30 => break received,
                    // A PUBREL in response to an earlier PUBREC.
                    0x60 => {
                        let id = u16::from_be_bytes([received.body[0], received.body[1]]);
                        client.send_bytes(&acknowledgement(PUBCOMP, id));
                    }
                    other => panic!("{other:#x}"),
                }
            };
            let publish = received.as_publish();
            let expected = &mut next_by_qos[publish.qos as usize];
            assert_eq!(publish.payload, sequence_payload(*expected));
            *expected += 3;
            if let Some(id) = publish.packet_id {
                let ack_first_byte = if publish.qos == QoS::AtLeastOnce {
                    0x40
                } else {
                    PUBREC
                };
                client.send_bytes(&acknowledgement(ack_first_byte, id.get()));
            }
        }
    }
}

/// The window is the client's Receive Maximum, which limits the messages in flight to it.
fn order_is_preserved_with_small_window() {
    let broker = TestBroker::start();
    for window in [1, 2, 5] {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut connect = persistent_connect(Version::V5, "client", true);
            connect.receive_maximum = NonZeroU16::new(window);
            let mut client = broker.connect(&connect);
            client.subscribe_to("t", QoS::ExactlyOnce);
            let mut publisher = broker.client(Version::V5, "publisher");
            for sequence in 0..50 {
                publisher.publish(&message("t", qos, &sequence_payload(sequence)));
            }
            receive_in_order(&mut client, 0..50);
        }
    }
}

/// Expects the messages numbered `sequences` in order. Acknowledges each one and completes QoS 2
/// handshakes as their PUBRELs arrive.
fn receive_in_order(client: &mut Client, sequences: std::ops::Range<u16>) {
    for sequence in sequences {
        let received = loop {
            let received = client.receive();
            // Packet type 3 is PUBLISH.
            if received.first_byte >> 4 == 3 {
                break received;
            }
            assert_eq!(received.first_byte, PUBREL);
            let id = u16::from_be_bytes([received.body[0], received.body[1]]);
            client.send_bytes(&acknowledgement(PUBCOMP, id));
        };
        let publish = received.as_publish();
        assert_eq!(publish.payload, sequence_payload(sequence));
        let ack_first_byte = if publish.qos == QoS::AtLeastOnce {
            0x40
        } else {
            PUBREC
        };
        client.send_bytes(&acknowledgement(
            ack_first_byte,
            publish.packet_id.unwrap().get(),
        ));
    }
}

fn order_is_preserved_while_offline() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client", false);
        let mut client = broker.connect(&connect);
        client.subscribe_to("t", QoS::AtLeastOnce);
        let mut publisher = broker.client(version, "publisher");
        // Publish before, during and after the offline period; the client acknowledges nothing
        // until the end.
        for sequence in 0..5 {
            publisher.publish(&message("t", QoS::AtLeastOnce, &sequence_payload(sequence)));
        }
        client.close_without_disconnect();
        for sequence in 5..100 {
            publisher.publish(&message("t", QoS::AtLeastOnce, &sequence_payload(sequence)));
        }
        let mut client = broker.connect(&connect);
        for sequence in 100..110 {
            publisher.publish(&message("t", QoS::AtLeastOnce, &sequence_payload(sequence)));
        }
        receive_in_order(&mut client, 0..110);
        client.expect_nothing_pending();
    }
}

fn resent_messages_keep_their_order() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client", false);
        let mut client = broker.connect(&connect);
        client.subscribe_to("t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for sequence in 0..9 {
            // Alternate between QoS 1 and QoS 2.
            let qos = EVERY_QOS[1 + usize::from(sequence % 2)];
            publisher.publish(&message("t", qos, &sequence_payload(sequence)));
            let received = client.expect_message("t", &sequence_payload(sequence));
            // Acknowledge two from the middle, so that the in-flight packet IDs have a gap.
            if sequence == 3 || sequence == 4 {
                client.acknowledge(&received.as_publish());
            }
        }
        for _ in 0..2 {
            client.close_without_disconnect();
            client = broker.connect(&connect);
            for sequence in [0, 1, 2, 5, 6, 7, 8] {
                let resent = client.expect_message("t", &sequence_payload(sequence));
                assert!(resent.as_publish().duplicate);
            }
        }
    }
}

fn pubrels_follow_pubrec_order() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        client.subscribe_to("t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        let mut ids: Vec<u16> = (0..10)
            .map(|sequence| {
                publisher.publish(&message("t", QoS::ExactlyOnce, &sequence_payload(sequence)));
                let received = client.expect_message("t", &sequence_payload(sequence));
                received.as_publish().packet_id.unwrap().get()
            })
            .collect();
        // Shuffle the IDs, so that the PUBRECs are not in publish order.
        ids.rotate_left(3);
        ids.swap(2, 8);
        let pubrecs: Vec<u8> = ids
            .iter()
            .flat_map(|id| acknowledgement(PUBREC, *id))
            .collect();
        client.send_bytes(&pubrecs);
        for id in ids {
            let pubrel = client.receive();
            assert_eq!(
                (pubrel.first_byte, &pubrel.body[..]),
                (PUBREL, &id.to_be_bytes()[..])
            );
        }
    }
}

fn acks_follow_publish_order() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        // The PUBLISH flags for QoS 1 and QoS 2, each with the acknowledgement that it gets.
        for (flags, ack_first_byte) in [(0b0010, 0x40), (0b0100, 0x50)] {
            let mut publisher = broker.client(version, "publisher");
            let ids = [7, 3, 900, 1, 65_535, 2];
            let publishes: Vec<u8> = ids
                .iter()
                .flat_map(|id| publish(version, flags, "t", Some(*id), &[], b"x"))
                .collect();
            publisher.send_bytes(&publishes);
            for id in ids {
                let received = publisher.receive();
                let expected = (ack_first_byte, &id.to_be_bytes()[..]);
                assert_eq!((received.first_byte, &received.body[..2]), expected);
            }
        }
    }
}

fn order_is_preserved_for_every_filter() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut clients = ["a/b", "a/+", "#", "+/b"].map(|filter| {
            let mut client = broker.client(version, filter);
            client.subscribe_to(filter, QoS::AtLeastOnce);
            client
        });
        let mut publisher = broker.client(version, "publisher");
        for sequence in 0..100 {
            publisher.publish(&message(
                "a/b",
                QoS::AtLeastOnce,
                &sequence_payload(sequence),
            ));
        }
        for client in &mut clients {
            receive_in_order(client, 0..100);
            client.expect_nothing_pending();
        }
    }
}
