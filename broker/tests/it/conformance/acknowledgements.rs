//! Conformance tests for the reason codes of PUBACK, PUBREC, PUBREL and PUBCOMP.

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PUBACK, PUBCOMP, PUBREC, PUBREL, ack_with_reason, acknowledgement, publish,
};
use crate::support::{TestBroker, message};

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
/// invalid UTF-8 payload, retained without a subscriber, and retained beyond the quota.
fn collect_publish_reason_codes(qos: QoS, ack_first_byte: u8) -> Vec<u8> {
    let broker = TestBroker::with_retained_quota(1, 1 << 20);
    let mut client = broker.client(Version::V5, "client");
    let _watcher = broker.watcher("subscribed");
    let flags = (qos as u8) << 1;
    let mut code_for = |flags: u8, topic: &str, property_bytes: &[u8], payload: &[u8]| {
        let bytes = publish(Version::V5, flags, topic, Some(9), property_bytes, payload);
        client.send_bytes(&bytes);
        let received = client.expect_response(ack_first_byte, 9);
        if qos == QoS::ExactlyOnce {
            client.expect_reply_type(&acknowledgement(PUBREL, 9), PUBCOMP);
        }
        // The reason code follows the packet ID, and may be omitted for Success.
        received.body.get(2).copied().unwrap_or(0)
    };
    vec![
        code_for(flags, "subscribed", &[], b"x"),
        code_for(flags, "unsubscribed", &[], b"x"),
        // Property 0x01, the Payload Format Indicator, declares that the payload is UTF-8.
        code_for(flags, "subscribed", &[0x01, 1], b"\xff"),
        code_for(flags | 1, "unsubscribed", &[], b"x"),
        code_for(flags | 1, "subscribed", &[], b"x"),
    ]
}

fn puback_uses_only_valid_reason_codes() {
    expect_only_valid_codes_accepted(PUBACK, &PUBACK_PUBREC_CODES);
    let codes = collect_publish_reason_codes(QoS::AtLeastOnce, PUBACK);
    // Success, No matching subscribers, Payload format invalid, No matching subscribers again,
    // and Quota exceeded.
    assert_eq!(codes, [0x00, 0x10, 0x99, 0x10, 0x97]);
}

fn pubrec_uses_only_valid_reason_codes() {
    expect_only_valid_codes_accepted(PUBREC, &PUBACK_PUBREC_CODES);
    let codes = collect_publish_reason_codes(QoS::ExactlyOnce, PUBREC);
    // The same codes as for PUBACK.
    assert_eq!(codes, [0x00, 0x10, 0x99, 0x10, 0x97]);
}

fn pubrel_uses_only_valid_reason_codes() {
    expect_only_valid_codes_accepted(PUBREL, &PUBREL_PUBCOMP_CODES);
    let broker = TestBroker::start();
    let mut client = broker.subscriber(Version::V5, "client", "t", QoS::ExactlyOnce);
    broker.publish(Version::V5, &message("t", QoS::ExactlyOnce, b"x"));
    let id = client.expect_message("t", b"x").publish_id();
    client.send_bytes(&acknowledgement(PUBREC, id));
    // The PUBREL holds only the packet ID: the reason code Success is omitted.
    assert_eq!(client.receive().body, id.to_be_bytes());
    // The PUBREL holds the unknown packet ID 777 (0x0309), then Packet Identifier not found.
    client.expect_reply_body(&acknowledgement(PUBREC, 777), &[3, 9, 0x92]);
}

fn pubcomp_uses_only_valid_reason_codes() {
    expect_only_valid_codes_accepted(PUBCOMP, &PUBREL_PUBCOMP_CODES);
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    client.publish(&message("t", QoS::ExactlyOnce, b"x"));
    // The exchange for packet ID 1 is complete, so a second PUBREL gets Packet Identifier not
    // found.
    client.expect_reply_body(&acknowledgement(PUBREL, 1), &[0, 1, 0x92]);
}
