//! Conformance tests for the packet type and flags in the fixed header, and for the MQTT 5 Property
//! Length field.

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PINGREQ, PINGRESP, PUBACK, PUBCOMP, PUBREC, PUBREL, RawConnect, SUBACK, UNSUBACK,
    acknowledgement, packet, publish, simple_publish, subscribe, unsubscribe,
};
use crate::support::{TestBroker, VERSIONS, message};

conformance! {
    reserved_flags_close_connection:
        v5 ["2.1.3-1", "4.13.1-1"], v3 ["2.2.2-1", "2.2.2-2"];
    connect_with_reserved_flags_is_refused:
        v5 ["2.1.3-1", "3.1.4-1"], v3 ["2.2.2-1", "2.2.2-2", "3.1.4-1"];
    reserved_packet_types_close_connection: v5 ["2.1.3-1"], v3 ["2.2.2-2"];
    wrong_pubrel_flags_close_connection: v5 ["3.6.1-1"], v3 ["3.6.1-1"];
    wrong_subscribe_flags_close_connection: v5 ["3.8.1-1"], v3 ["3.8.1-1"];
    wrong_unsubscribe_flags_close_connection: v5 ["3.10.1-1"], v3 ["3.10.1-1"];
    wrong_disconnect_flags_close_connection_and_publish_will:
        v5 ["3.14.1-1"], v3 ["3.14.1-1"];
    wrong_auth_flags_close_connection: v5 ["3.15.1-1"];
    broker_sets_no_reserved_flags: v5 ["2.1.3-1"], v3 ["2.2.2-1"];
    empty_properties_are_sent_as_zero_length: v5 ["2.2.2-1"];
    missing_property_length_is_malformed: v5 ["2.2.2-1"];
}

const MALFORMED: ReasonCode = ReasonCode::MalformedPacket;

/// Sends `valid_packet` with every invalid combination of header flags, each on a new connection.
/// If `v3_1_allows_dup`, the DUP flag is not counted as invalid in MQTT 3.1, which sets it when it
/// resends this type of packet.
fn expect_wrong_flags_refused(valid_packet: &[u8], v3_1_allows_dup: bool, versions: &[Version]) {
    let broker = TestBroker::start();
    for version in versions {
        for flags in 0..16 {
            let ignores_dup = *version == Version::V3_1 && v3_1_allows_dup;
            let checked_flags = flags & if ignores_dup { 0b0111 } else { 0b1111 };
            if checked_flags == valid_packet[0] & 0x0f {
                continue;
            }
            let mut bytes = valid_packet.to_vec();
            bytes[0] = valid_packet[0] & 0xf0 | flags;
            broker.expect_violation(*version, &bytes, MALFORMED);
        }
    }
}

fn reserved_flags_close_connection() {
    for valid_packet in [
        acknowledgement(PUBACK, 1),
        acknowledgement(PUBREC, 1),
        acknowledgement(PUBCOMP, 1),
        PINGREQ.to_vec(),
    ] {
        expect_wrong_flags_refused(&valid_packet, false, &VERSIONS);
    }
}

fn connect_with_reserved_flags_is_refused() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for flags in 1..16 {
            let mut connect = RawConnect::new(version, "hostile");
            connect.first_byte |= flags;
            broker.expect_malformed_connect(version, &connect.encode());
        }
    }
}

fn reserved_packet_types_close_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        // Type 0 is always reserved, and type 15 is reserved before MQTT 5.
        let mut first_bytes = vec![0x00, 0x0f];
        if !version.is_v5() {
            first_bytes.push(0xf0);
        }
        for first_byte in first_bytes {
            broker.expect_violation(version, &[first_byte, 0], MALFORMED);
        }
    }
}

fn wrong_pubrel_flags_close_connection() {
    expect_wrong_flags_refused(&acknowledgement(PUBREL, 1), true, &VERSIONS);
}

fn wrong_subscribe_flags_close_connection() {
    for version in VERSIONS {
        let valid_packet = subscribe(version, 1, &[], &[(b"a", 0)]);
        expect_wrong_flags_refused(&valid_packet, true, &[version]);
    }
}

fn wrong_unsubscribe_flags_close_connection() {
    for version in VERSIONS {
        let valid_packet = unsubscribe(version, 1, &[b"a"]);
        expect_wrong_flags_refused(&valid_packet, true, &[version]);
    }
}

fn wrong_disconnect_flags_close_connection_and_publish_will() {
    expect_wrong_flags_refused(&[0xe0, 0], false, &VERSIONS);
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut watcher = broker.watcher("will");
        let connect = RawConnect::new(version, "hostile").will("will", &[]);
        let mut client = broker.expect_accepted(version, &connect.encode());
        client.send_bytes(&[0xe1, 0]);
        client.expect_disconnect(MALFORMED);
        watcher.expect_message("will", b"bye");
    }
}

fn wrong_auth_flags_close_connection() {
    // Re-authenticate (0x19), with 4 bytes of properties: an Authentication Method (0x15).
    let with_method = packet(0xf0, &[0x19, 4, 0x15, 0, 1, b'm']);
    for valid_packet in [vec![0xf0, 0], with_method] {
        expect_wrong_flags_refused(&valid_packet, false, &[Version::V5]);
    }
}

fn broker_sets_no_reserved_flags() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client =
            broker.expect_accepted(version, &RawConnect::new(version, "client").encode());
        client.expect_reply_type(&subscribe(version, 1, &[], &[(b"t", 2)]), SUBACK);
        client.expect_reply_type(&unsubscribe(version, 2, &[b"other"]), UNSUBACK);
        client.send_bytes(&PINGREQ);
        client.expect_packet(PINGRESP[0], &[]);
        // The client publishes to itself at QoS 2, so it sees both sides of the handshake.
        client.send_bytes(&simple_publish(version, 0b0100, 9));
        let mut first_bytes = [client.receive().first_byte, client.receive().first_byte];
        first_bytes.sort_unstable();
        assert_eq!(first_bytes, [0x34, 0x50]);
        client.expect_reply_type(&acknowledgement(PUBREL, 9), PUBCOMP);
        // The broker's own PUBLISH (0x34) was its first on this connection, so it has packet ID 1.
        client.expect_reply_type(&acknowledgement(PUBREC, 1), PUBREL);
        let mut other = broker.client(version, "other");
        other.send_bytes(&publish(version, 0b0010, "none", Some(3), &[], b"x"));
        assert_eq!(other.receive().first_byte, PUBACK);
        if version.is_v5() {
            // Provoke a DISCONNECT with a PINGREQ that has a reserved flag set.
            other.expect_reply_type(&[0xc1, 0], 0xe0);
        }
    }
}

/// The Property Length follows the packet ID in a SUBACK or UNSUBACK, the topic in a QoS 0 PUBLISH,
/// and the reason code in a CONNACK.
fn empty_properties_are_sent_as_zero_length() {
    let broker = TestBroker::start();
    let version = Version::V5;
    let mut client = broker.client(version, "client");
    client.send_bytes(&subscribe(version, 0x0102, &[], &[(b"t", 1)]));
    assert_eq!(client.receive().body, [1, 2, 0, 1]);
    client.send_bytes(&publish(version, 0, "t", None, &[], b"x"));
    assert_eq!(client.receive().body, [0, 1, b't', 0, b'x']);
    client.expect_reply_body(&unsubscribe(version, 0x0304, &[b"t"]), &[3, 4, 0, 0]);
    client.publish(&message("t", QoS::AtMostOnce, b""));
    client.expect_nothing_pending();
    // A refusing CONNACK has a Property Length too.
    // An authentication method that the broker does not support.
    let connect = RawConnect::new(version, "client").property(&[0x15, 0, 1, b'?']);
    let mut refused = broker.open_and_send(version, &connect.encode());
    // 0x8c is Bad authentication method.
    assert_eq!(refused.receive().body, [0, 0x8c, 0]);
}

fn missing_property_length_is_malformed() {
    let broker = TestBroker::start();
    // PUBLISH, SUBSCRIBE and UNSUBSCRIBE that end before the Property Length.
    for bytes in [
        packet(0x30, &[0, 1, b't']),
        packet(0x82, &[0, 1]),
        packet(0xa2, &[0, 1]),
        // A Property Length that runs past the end of the packet.
        packet(0x30, &[0, 1, b't', 3, 1]),
        packet(0x82, &[0, 1, 9, 0, 1, b't', 0]),
    ] {
        broker.expect_violation(Version::V5, &bytes, MALFORMED);
    }
    let mut connect = RawConnect::new(Version::V5, "");
    connect.payload = Vec::new();
    let mut bytes = connect.encode();
    // Remove the Property Length, which is the last byte of this CONNECT.
    bytes.pop();
    bytes[1] -= 1;
    broker.expect_any_refusal(Version::V5, &bytes);
}
