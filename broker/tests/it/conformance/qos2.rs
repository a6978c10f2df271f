//! Conformance tests for the QoS 2 flow (PUBLISH, PUBREC, PUBREL, PUBCOMP), with the broker as
//! sender and as receiver.
//!
//! The body of an acknowledgement is its two-byte packet ID and an optional reason code. For
//! example, `[0, 9]` reports success for packet ID 9.

use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use super::qos1::{expect_ack_transfers_ownership, expect_resent_until_acked};
use super::raw_packets::{
    PUBACK, PUBCOMP, PUBREC, PUBREL, ack_with_reason, acknowledgement, invalid_utf8_publish,
    publish, simple_publish,
};
use crate::support::{Client, TestBroker, VERSIONS, message, persistent_connect};

conformance! {
    first_qos2_delivery_has_no_dup_flag: v5 ["4.3.3-2"], v3 ["4.3.3-1"];
    qos2_message_is_in_flight_until_pubrec:
        v5 ["4.3.3-3", "4.4.0-1"], v3 ["4.3.3-1", "4.4.0-1"];
    pubrec_gets_pubrel: v5 ["4.3.3-4"], v3 ["4.3.3-1"];
    pubrel_is_resent_until_pubcomp:
        v5 ["4.3.3-5", "4.3.3-6", "4.4.0-1"], v3 ["4.3.3-1", "4.4.0-1"];
    pubrec_transfers_ownership_to_broker: v5 ["4.3.3-8"], v3 ["4.3.3-2"];
    packet_id_reused_after_error_is_new_message: v5 ["4.3.3-9"];
    duplicate_before_pubrel_is_not_delivered: v5 ["4.3.3-10"], v3 ["4.3.3-2"];
    duplicate_after_reconnect_is_not_delivered: v5 ["4.3.3-10"], v3 ["4.3.3-2"];
    every_pubrel_gets_pubcomp: v5 ["4.3.3-11"], v3 ["4.3.3-2"];
    packet_id_reused_after_pubrel_is_new_message: v5 ["4.3.3-12"], v3 ["4.3.3-2"];
}

fn first_qos2_delivery_has_no_dup_flag() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = persistent_connect(version, "client");
        let mut client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t", QoS::ExactlyOnce, b"x"));
        // 0x34 is PUBLISH with QoS 2 and no DUP flag.
        assert_eq!(client.expect_and_ack("t", b"x").first_byte, 0x34);
        client.disconnect();
        publisher.publish(&message("t", QoS::ExactlyOnce, b"queued"));
        let mut client = broker.connect(&connect);
        assert_eq!(client.expect_and_ack("t", b"queued").first_byte, 0x34);
        broker.discard_session(version, "client");
    }
}

/// Returns a client with a persistent session and the packet ID of a QoS 2 message that it has
/// received but not acknowledged.
fn subscriber_with_unacked_message(broker: &TestBroker, version: Version) -> (Client, u16) {
    let mut client = broker.connect(&persistent_connect(version, "client"));
    client.subscribe_to("t", QoS::ExactlyOnce);
    broker.publish(version, &message("t", QoS::ExactlyOnce, b"x"));
    let id = client.expect_message("t", b"x").publish_id();
    (client, id)
}

fn qos2_message_is_in_flight_until_pubrec() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let (mut client, id) = subscriber_with_unacked_message(&broker, version);
        // Neither PUBACK nor PUBCOMP can stand in for PUBREC.
        client.send_bytes(&acknowledgement(PUBACK, id));
        client.send_bytes(&acknowledgement(PUBCOMP, id));
        client.close_without_disconnect();
        let connect = persistent_connect(version, "client");
        // 0x3c is PUBLISH with QoS 2 and the DUP flag.
        expect_resent_until_acked(&broker, &connect, 0x3c, id);
    }
}

fn pubrec_gets_pubrel() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let (mut client, id) = subscriber_with_unacked_message(&broker, version);
        client.send_bytes(&acknowledgement(PUBREC, id));
        client.expect_packet(PUBREL, &id.to_be_bytes());
        client.expect_nothing_pending();
        // A duplicate PUBREC gets another PUBREL.
        client.send_bytes(&acknowledgement(PUBREC, id));
        client.expect_packet(PUBREL, &id.to_be_bytes());
        client.send_bytes(&acknowledgement(PUBCOMP, id));
        client.expect_nothing_pending();
    }
    // Reason codes below 0x80 mean success; the others end the flow without a PUBREL.
    for (reason, expects_pubrel) in [(0x00, true), (0x10, true), (0x80, false), (0x97, false)] {
        let broker = TestBroker::start();
        let (mut client, id) = subscriber_with_unacked_message(&broker, Version::V5);
        client.send_bytes(&ack_with_reason(PUBREC, id, reason));
        if expects_pubrel {
            client.expect_packet(PUBREL, &id.to_be_bytes());
        }
        client.expect_nothing_pending();
    }
}

fn pubrel_is_resent_until_pubcomp() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client");
        let (mut client, id) = subscriber_with_unacked_message(&broker, version);
        client.send_bytes(&acknowledgement(PUBREC, id));
        client.expect_packet(PUBREL, &id.to_be_bytes());
        client.close_without_disconnect();
        for _ in 0..2 {
            let mut client = broker.connect(&connect);
            client.expect_packet(PUBREL, &id.to_be_bytes());
            // The PUBLISH itself is not resent.
            client.expect_nothing_pending();
            client.close_without_disconnect();
        }
        let mut client = broker.connect(&connect);
        client.expect_packet(PUBREL, &id.to_be_bytes());
        client.send_bytes(&acknowledgement(PUBCOMP, id));
        client.expect_nothing_pending();
        client.close_without_disconnect();
        broker.connect(&connect).expect_nothing_pending();
    }
}

/// Delivery does not wait for PUBREL.
fn pubrec_transfers_ownership_to_broker() {
    expect_ack_transfers_ownership(QoS::ExactlyOnce, PUBREC);
}

fn packet_id_reused_after_error_is_new_message() {
    let broker = TestBroker::with_retained_quota(1, 1);
    let mut client = broker.subscriber(Version::V5, "client", "t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.send_bytes(&invalid_utf8_publish(0b0100, 9));
    publisher.expect_packet(PUBREC, &[0, 9, 0x99]);
    // The error has freed packet ID 9, so the next PUBLISH with that ID is a new message.
    for flags in [0b0100, 0b1100] {
        publisher.expect_reply_body(&simple_publish(Version::V5, flags, 9), &[0, 9]);
        client.expect_and_ack("t", b"x");
        publisher.expect_reply_body(&acknowledgement(PUBREL, 9), &[0, 9]);
    }
    // The packet ID is also freed by Quota exceeded (0x97), which this message gets for its RETAIN
    // flag.
    publisher.send_bytes(&publish(Version::V5, 0b0101, "u", Some(9), &[], b"x"));
    publisher.expect_packet(PUBREC, &[0, 9, 0x97]);
    publisher.send_bytes(&publish(Version::V5, 0b0100, "t", Some(9), &[], b"y"));
    assert_eq!(publisher.receive().body, [0, 9]);
    client.expect_and_ack("t", b"y");
}

fn duplicate_before_pubrel_is_not_delivered() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for (attempt, flags) in [0b0100, 0b1100, 0b0100, 0b1100].into_iter().enumerate() {
            publisher.send_bytes(&simple_publish(version, flags, 9));
            publisher.expect_packet(PUBREC, &[0, 9]);
            if attempt == 0 {
                client.expect_and_ack("t", b"x");
            }
            client.expect_nothing_pending();
        }
        // A different packet ID is a new message.
        publisher.expect_reply_body(&simple_publish(version, 0b0100, 10), &[0, 10]);
        client.expect_and_ack("t", b"x");
    }
}

fn duplicate_after_reconnect_is_not_delivered() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::ExactlyOnce);
        let connect = persistent_connect(version, "publisher");
        for attempt in 0..3 {
            let mut publisher = broker.connect(&connect);
            let flags = if attempt == 0 { 0b0100 } else { 0b1100 };
            publisher.expect_reply_body(&simple_publish(version, flags, 9), &[0, 9]);
            if attempt == 0 {
                client.expect_and_ack("t", b"x");
            }
            client.expect_nothing_pending();
            publisher.close_without_disconnect();
        }
        // A clean start discards the unreleased packet ID.
        let mut publisher = broker.client(version, "publisher");
        publisher.expect_reply_body(&simple_publish(version, 0b0100, 9), &[0, 9]);
        client.expect_and_ack("t", b"x");
        publisher.close_without_disconnect();
    }
}

fn every_pubrel_gets_pubcomp() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut publisher = broker.client(version, "publisher");
        publisher.expect_reply_type(&simple_publish(version, 0b0100, 9), PUBREC);
        // The second PUBREL simulates a lost PUBCOMP and gets Packet Identifier not found.
        for reason in [0, 0x92] {
            publisher.send_bytes(&acknowledgement(PUBREL, 9));
            let pubcomp = publisher.expect_response(PUBCOMP, 9);
            let actual_reason = pubcomp.body.get(2).copied().unwrap_or(0);
            assert_eq!(actual_reason, if version.is_v5() { reason } else { 0 });
        }
        publisher.send_bytes(&acknowledgement(PUBREL, 0xffff));
        assert_eq!(publisher.receive().body[..2], [0xff, 0xff]);
    }
}

fn packet_id_reused_after_pubrel_is_new_message() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for flags in [0b0100, 0b1100, 0b0100] {
            publisher.expect_reply_body(&simple_publish(version, flags, 9), &[0, 9]);
            client.expect_and_ack("t", b"x");
            publisher.expect_reply_body(&acknowledgement(PUBREL, 9), &[0, 9]);
        }
        client.expect_nothing_pending();
    }
}
