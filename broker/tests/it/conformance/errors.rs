//! Conformance tests for error handling: a malformed packet or protocol error closes the offending
//! connection and affects no other.

use quorate_conf::ByteSize;
use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PUBACK, RawConnect, acknowledgement, join, packet, publish, simple_publish, subscribe,
};
use crate::support::{TestBroker, VERSIONS, clean_start_connect, message, persistent_connect};

conformance! {
    malformed_packet_closes_connection: v5 ["4.13.1-1"], v3 ["4.8.0-1"];
    server_only_packet_closes_connection: v5 ["4.13.1-1"], v3 ["4.8.0-1"];
    oversized_packet_closes_connection: v5 ["4.13.1-1"], v3 ["4.8.0-1"];
    refused_connect_closes_connection: v5 ["4.13.2-1", "3.2.2-7"], v3 ["3.2.2-5"];
    transient_error_closes_v3_connection: v3 ["4.8.0-2"];
    malformed_packet_does_not_affect_other_clients: v5 ["4.13.1-1"], v3 ["4.8.0-1"];
    session_survives_malformed_packet: v5 ["4.13.1-1", "3.1.2-23"], v3 ["4.8.0-1"];
}

/// Returns packets that are malformed in every MQTT version, encoded for `version`.
fn malformed_packets(version: Version) -> Vec<Vec<u8>> {
    let mut truncated = subscribe(version, 1, &[], &[(b"t", 0)]);
    // Cut off the end of the SUBSCRIBE, and shorten its Remaining Length to match.
    truncated.truncate(truncated.len() - 2);
    truncated[1] -= 2;
    vec![
        truncated,
        // PINGREQ with an invalid remaining length, then with a body.
        vec![0xc0, 0xff, 0xff, 0xff, 0xff],
        packet(0xc0, &[0]),
        // Truncated PUBACK (twice), PUBREC, PUBREL, SUBSCRIBE and UNSUBSCRIBE.
        packet(0x40, &[]),
        packet(0x40, &[0]),
        packet(0x50, &[1]),
        packet(0x62, &[]),
        packet(0x82, &[]),
        packet(0xa2, &[0]),
        // QoS 3, packet type 0, packet ID 0, and a topic that is not UTF-8.
        packet(0x36, &[0, 1, b't', 0, 1]),
        vec![0x00, 0],
        acknowledgement(PUBACK, 0),
        publish(version, 0, b"\xff", None, &[], b"x"),
    ]
}

fn malformed_packet_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut packets = malformed_packets(version);
        if version.is_v5() {
            // A DISCONNECT and a PUBACK whose properties run past the end of the packet.
            packets.push(packet(0xe0, &[0, 9, 0]));
            packets.push(packet(0x40, &[0, 1, 0, 5]));
        } else {
            // A PUBACK and a DISCONNECT with a reason code, and an AUTH: all exist only in MQTT 5.
            packets.push(packet(0x40, &[0, 1, 0]));
            packets.push(packet(0xe0, &[0]));
            packets.push(packet(0xf0, &[]));
        }
        for bytes in packets {
            broker.expect_violation(version, &bytes, ReasonCode::MalformedPacket);
        }
    }
}

fn server_only_packet_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        // Only MQTT 5 has a Property Length, and a reason code in UNSUBACK. Each is one zero byte
        // here.
        let property_bytes: &[u8] = if version.is_v5() { &[0] } else { &[] };
        let reason_codes: &[u8] = property_bytes;
        // CONNACK, SUBACK, UNSUBACK and PINGRESP.
        for bytes in [
            packet(0x20, &join(&[&[0, 0], property_bytes])),
            packet(0x90, &join(&[&[0, 1], property_bytes, &[0]])),
            packet(0xb0, &join(&[&[0, 1], property_bytes, reason_codes])),
            vec![0xd0, 0],
        ] {
            broker.expect_violation(version, &bytes, ReasonCode::ProtocolError);
        }
    }
}

fn oversized_packet_closes_connection() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.max_packet_size = ByteSize::new(100));
    for version in VERSIONS {
        let mut client = broker.open_socket(version);
        let connack = client.connect(&clean_start_connect(version, "client"));
        let advertised = connack.as_connack().capabilities.maximum_packet_size;
        assert_eq!(advertised.map(u32::from), version.is_v5().then_some(100));
        client.subscribe_to("t", QoS::AtMostOnce);
        // Fixed header (2), topic (3) and, in MQTT 5, Property Length (1).
        let header_len = if version.is_v5() { 6 } else { 5 };
        let payload = vec![7; 100 - header_len];
        client.send_bytes(&publish(version, 0, "t", None, &[], &payload));
        client.expect_message("t", &payload);
        // The broker must reject the packet from its header alone; the body is never sent.
        client.send_bytes(&[0x30, 99]);
        client.expect_disconnect(ReasonCode::PacketTooLarge);
    }
}

fn refused_connect_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let overlong_id = RawConnect::new(version, &"x".repeat(2_000)).encode();
        // Client Identifier not valid: 0x85 in MQTT 5, 2 in MQTT 3.
        let code = if version.is_v5() { 0x85 } else { 2 };
        assert_eq!(broker.expect_any_refusal(version, &overlong_id), Some(code));
    }
}

/// MQTT 3 has no negative acknowledgement. If a retained message cannot be stored, the broker
/// closes the connection so that the client retries.
fn transient_error_closes_v3_connection() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("t");
    for version in [Version::V3_1, Version::V3_1_1] {
        // A retained PUBLISH at QoS 1, then at QoS 2. The retry adds the DUP flag, `0b1000`.
        for flags in [0b0011, 0b0101] {
            let connect = persistent_connect(version, "client");
            let mut client = broker.connect(&connect);
            broker.control_plane.set_unavailable(true);
            let bytes = simple_publish(version, flags, 1);
            client.send_bytes(&bytes);
            client.expect_closed();
            broker.control_plane.set_unavailable(false);
            // The retry succeeds once the cluster is reachable.
            let mut client = broker.connect(&connect);
            // The PUBACK or PUBREC for packet ID 1.
            client.expect_reply_body(&simple_publish(version, flags | 0b1000, 1), &[0, 1]);
            // The first attempt was delivered. At QoS 1 the retry is delivered too; at QoS 2 it is
            // discarded as a duplicate.
            watcher.expect_message("t", b"x");
            if flags & 0b0100 == 0 {
                watcher.expect_message("t", b"x");
            }
            watcher.expect_nothing_pending();
            broker.discard_session(version, "client");
            let mut late_subscriber = broker.subscriber(version, "late", "t", QoS::AtMostOnce);
            late_subscriber.expect_message("t", b"x");
        }
    }
}

fn malformed_packet_does_not_affect_other_clients() {
    let broker = TestBroker::start();
    let mut others = VERSIONS.map(|version| broker.client(version, &version.to_string()));
    for version in VERSIONS {
        for bytes in malformed_packets(version) {
            let mut client = broker.client(version, "hostile");
            client.send_bytes(&bytes);
            // Read until the broker closes the connection.
            while client.try_receive().is_some() {}
            for other in &mut others {
                other.expect_nothing_pending();
            }
        }
    }
}

fn session_survives_malformed_packet() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "client");
        let mut client = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
        // A PINGREQ with a reserved flag set.
        client.send_bytes(&[0xc1, 0]);
        client.expect_disconnect(ReasonCode::MalformedPacket);
        broker.publish(version, &message("t", QoS::AtLeastOnce, b"x"));
        broker.connect(&connect).expect_and_ack("t", b"x");
    }
}
