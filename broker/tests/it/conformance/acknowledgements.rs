//! Conformance tests for the reason codes of PUBACK, PUBREC, PUBREL and PUBCOMP.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1). The broker runs against a fake control plane, which tests use to delay
//! or fail commits to the cluster state.
//!
//! The raw `publish` encoder takes the version, flags (QoS in bits 1 and 2, RETAIN in bit 0),
//! topic, packet ID, encoded properties and payload.

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PUBACK, PUBCOMP, PUBREC, PUBREL, ack_with_reason, acknowledgement, publish,
};
use crate::support::{Client, TestBroker, message};

conformance! {
    puback_uses_only_valid_reason_codes: v5 ["3.4.2-1"];
    pubrec_uses_only_valid_reason_codes: v5 ["3.5.2-1"];
    pubrel_uses_only_valid_reason_codes: v5 ["3.6.2-1"];
    pubcomp_uses_only_valid_reason_codes: v5 ["3.7.2-1"];
}

/// Reason codes that the standard allows in PUBACK and PUBREC.
const PUBACK_PUBREC_CODES: [u8; 9] = [0x00, 0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99];
/// Reason codes that the standard allows in PUBREL and PUBCOMP.
const PUBREL_PUBCOMP_CODES: [u8; 2] = [0x00, 0x92];

/// Sends an ack for the unknown packet ID 9 with every possible reason code. `first_byte` is the
/// start of the fixed header and selects the packet type. Codes outside `valid_codes` must close
/// the connection.
fn expect_only_valid_codes_accepted(first_byte: u8, valid_codes: &[u8]) {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    for code in 0..=255 {
        client.send_bytes(&ack_with_reason(first_byte, 9, code));
        if !valid_codes.contains(&code) {
            client.expect_disconnect(ReasonCode::ProtocolError);
            client = broker.client(Version::V5, "client");
            continue;
        }
        // A PUBREL always gets a PUBCOMP, but a PUBREC gets a PUBREL only if its code is not an
        // error.
        let expects_response = first_byte == PUBREL || first_byte == PUBREC && code < 0x80;
        // 0x92 is Packet Identifier not found.
        if expects_response {
            assert_eq!(client.receive().body, [0, 9, 0x92]);
        }
        client.expect_nothing_pending();
    }
}

/// Returns the broker's reason codes for five publishes: with a subscriber, without one, with an
/// invalid UTF-8 payload, retained while the cluster is unreachable, and retained without a
/// subscriber.
fn collect_publish_reason_codes(qos: QoS, ack_first_byte: u8) -> Vec<u8> {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    let mut subscriber = broker.client(Version::V5, "subscriber");
    subscriber.subscribe_to("subscribed", QoS::AtMostOnce);
    let flags = (qos as u8) << 1;
    let send_and_read_code = |client: &mut Client, bytes: &[u8]| {
        client.send_bytes(bytes);
        let received = client.receive();
        assert_eq!(
            (received.first_byte, &received.body[..2]),
            (ack_first_byte, &[0, 9][..])
        );
        if qos == QoS::ExactlyOnce {
            client.send_bytes(&acknowledgement(PUBREL, 9));
            assert_eq!(client.receive().first_byte, PUBCOMP);
        }
        // The reason code follows the packet ID, and may be omitted for Success.
        received.body.get(2).copied().unwrap_or(0)
    };
    let plain_publish = |flags, topic| publish(Version::V5, flags, topic, Some(9), &[], b"x");
    // Property 0x01, the Payload Format Indicator, declares that the payload is UTF-8.
    let invalid_utf8 = publish(
        Version::V5,
        flags,
        "subscribed",
        Some(9),
        &[0x01, 1],
        b"\xff",
    );
    let mut codes = vec![
        send_and_read_code(&mut client, &plain_publish(flags, "subscribed")),
        send_and_read_code(&mut client, &plain_publish(flags, "unsubscribed")),
        send_and_read_code(&mut client, &invalid_utf8),
    ];
    broker.control_plane.set_unavailable(true);
    codes.push(send_and_read_code(
        &mut client,
        &plain_publish(flags | 1, "subscribed"),
    ));
    broker.control_plane.set_unavailable(false);
    codes.push(send_and_read_code(
        &mut client,
        &plain_publish(flags | 1, "unsubscribed"),
    ));
    codes
}

fn puback_uses_only_valid_reason_codes() {
    expect_only_valid_codes_accepted(PUBACK, &PUBACK_PUBREC_CODES);
    let codes = collect_publish_reason_codes(QoS::AtLeastOnce, PUBACK);
    // Success, No matching subscribers, Payload format invalid, Unspecified error, and No matching
    // subscribers again.
    assert_eq!(codes, [0x00, 0x10, 0x99, 0x80, 0x10]);
}

fn pubrec_uses_only_valid_reason_codes() {
    expect_only_valid_codes_accepted(PUBREC, &PUBACK_PUBREC_CODES);
    let codes = collect_publish_reason_codes(QoS::ExactlyOnce, PUBREC);
    // The same codes as for PUBACK.
    assert_eq!(codes, [0x00, 0x10, 0x99, 0x80, 0x10]);
}

fn pubrel_uses_only_valid_reason_codes() {
    expect_only_valid_codes_accepted(PUBREL, &PUBREL_PUBCOMP_CODES);
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    client.subscribe_to("t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::ExactlyOnce, b"x"));
    let received = client.expect_message("t", b"x");
    let id = received.as_publish().packet_id.unwrap().get();
    client.send_bytes(&acknowledgement(PUBREC, id));
    // The PUBREL holds only the packet ID: the reason code Success is omitted.
    assert_eq!(client.receive().body, id.to_be_bytes());
    client.send_bytes(&acknowledgement(PUBREC, 777));
    // The PUBREL holds the unknown packet ID 777 (0x0309), then Packet Identifier not found.
    assert_eq!(client.receive().body, [3, 9, 0x92]);
}

fn pubcomp_uses_only_valid_reason_codes() {
    expect_only_valid_codes_accepted(PUBCOMP, &PUBREL_PUBCOMP_CODES);
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    client.publish(&message("t", QoS::ExactlyOnce, b"x"));
    // The exchange for packet ID 1 is complete, so a second PUBREL gets Packet Identifier not
    // found.
    client.send_bytes(&acknowledgement(PUBREL, 1));
    assert_eq!(client.receive().body, [0, 1, 0x92]);
}
