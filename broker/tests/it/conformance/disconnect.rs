//! Conformance tests for DISCONNECT, sent by the broker or by the client.

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{PINGREQ, RawConnect, join, packet, publish, simple_publish, subscribe};
use crate::support::{TestBroker, clean_start_connect, message};

conformance! {
    no_disconnect_before_connack: v5 ["3.14.0-1"];
    broker_disconnect_reports_cause: v5 ["3.14.2-1", "4.13.1-1"];
    client_disconnect_requires_client_reason_code: v5 ["3.14.2-1"];
    broker_disconnect_has_no_session_expiry: v5 ["3.14.2-2"];
    broker_sends_nothing_after_disconnect: v5 ["3.14.4-1", "3.14.4-2"];
    packets_after_client_disconnect_are_ignored: v5 ["3.14.4-1", "3.14.4-2"];
}

fn no_disconnect_before_connack() {
    let broker = TestBroker::start();
    // Clean Start and the reserved flag.
    let malformed = RawConnect::new(Version::V5, "id").flags(0b11);
    // Receive Maximum (0x21), twice.
    let duplicate_property = RawConnect::new(Version::V5, "id").property(&[0x21, 0, 1, 0x21, 0, 1]);
    let overlong_id = RawConnect::new(Version::V5, &"x".repeat(2_000));
    let unknown_level = RawConnect::new(Version::V5, "id").level(6).encode();
    // Return code 1 is Unacceptable Protocol Version.
    let code = broker.expect_any_refusal(Version::V3_1_1, &unknown_level);
    assert_eq!(code, Some(1));
    // The Authentication Method property (0x15), for the AUTH packet below.
    let auth_method = [0x15, 0, 4, b'n', b'o', b'n', b'e'];
    for bytes in [
        malformed.encode(),
        duplicate_property.encode(),
        overlong_id.encode(),
        // A PUBLISH, a CONNECT with an invalid length, an oversized CONNECT, then PINGREQ, AUTH and
        // DISCONNECT.
        vec![0x30, 0],
        vec![0x10, 0xff, 0xff, 0xff, 0xff, 0x01],
        vec![0x10, 0xff, 0xff, 0xff, 0x7f],
        PINGREQ.to_vec(),
        packet(0xf0, &join(&[&[0x18, 7], &auth_method])),
        vec![0xe0, 0],
    ] {
        // The broker may send a refusing CONNACK, but nothing else.
        broker.expect_any_refusal(Version::V5, &bytes);
    }
}

/// Returns packets that are invalid on an established connection, each with the reason code of the
/// DISCONNECT that it must cause.
fn protocol_violations() -> Vec<(Vec<u8>, ReasonCode)> {
    use ReasonCode::{
        MalformedPacket, PacketTooLarge, ProtocolError, TopicAliasInvalid, TopicFilterInvalid,
        TopicNameInvalid,
    };
    let v5 = Version::V5;
    let qos0 = |topic: &str, properties: &[u8]| publish(v5, 0, topic, None, properties, b"x");
    let unknown_level = RawConnect::new(v5, "id").level(6);
    vec![
        // QoS 3.
        (simple_publish(v5, 0b0110, 1), MalformedPacket),
        // Session Expiry Interval is not a PUBLISH property.
        (qos0("t", &[0x11, 0, 0, 0, 1]), MalformedPacket),
        // An invalid Payload Format Indicator, then a repeated one.
        (qos0("t", &[0x01, 2]), ProtocolError),
        (qos0("t", &[0x01, 0, 0x01, 0]), ProtocolError),
        // An empty topic without a Topic Alias, then a wildcard as the topic.
        (qos0("", &[]), ProtocolError),
        (qos0("#", &[]), TopicNameInvalid),
        // Topic Alias 0, then one above the maximum.
        (qos0("t", &[0x23, 0, 0]), TopicAliasInvalid),
        (qos0("t", &[0x23, 0xff, 0xff]), TopicAliasInvalid),
        (subscribe(v5, 1, &[], &[(b"a#", 0)]), TopicFilterInvalid),
        // A SUBSCRIBE without filters, then a second CONNECT.
        (subscribe(v5, 1, &[], &[]), ProtocolError),
        (RawConnect::new(v5, "id").encode(), ProtocolError),
        // A second CONNECT with an unknown level is a protocol error too, because Unsupported
        // Protocol Version is a CONNACK code and is not valid in a DISCONNECT.
        (unknown_level.encode(), ProtocolError),
        // The header of a PUBLISH with the largest possible Remaining Length.
        (vec![0x30, 0xff, 0xff, 0xff, 0x7f], PacketTooLarge),
        // CONNACK, SUBACK, UNSUBACK and PINGRESP, which only a server may send.
        (vec![0x20, 3, 0, 0, 0], ProtocolError),
        (vec![0x90, 4, 0, 1, 0, 0], ProtocolError),
        (vec![0xb0, 4, 0, 1, 0, 0], ProtocolError),
        (vec![0xd0, 0], ProtocolError),
        // Packet type 0, a PINGREQ with a body, and an AUTH outside an authentication exchange.
        (vec![0x00, 0], MalformedPacket),
        (vec![0xc0, 1, 0], MalformedPacket),
        (vec![0xf0, 0], ProtocolError),
    ]
}

fn broker_disconnect_reports_cause() {
    let broker = TestBroker::start();
    for (bytes, reason) in protocol_violations() {
        let mut client = broker.client(Version::V5, "hostile");
        client.send_bytes(&bytes);
        let received = client.receive();
        assert_eq!(received.as_disconnect().reason, reason, "{bytes:?}");
        client.expect_closed();
    }
    let mut taken_over = broker.client(Version::V5, "same");
    let _new_owner = broker.client(Version::V5, "same");
    taken_over.expect_disconnect(ReasonCode::SessionTakenOver);
    let mut client_at_shutdown = broker.client(Version::V5, "last");
    client_at_shutdown.expect_nothing_pending();
    // Dropping the broker shuts it down gracefully, and blocks until it has stopped.
    let shutdown = std::thread::spawn(move || drop(broker));
    client_at_shutdown.expect_disconnect(ReasonCode::ServerShuttingDown);
    drop((client_at_shutdown, taken_over, _new_owner));
    shutdown.join().unwrap();
}

/// Server-only and undefined reason codes are protocol errors.
fn client_disconnect_requires_client_reason_code() {
    let broker = TestBroker::start();
    let client_codes = [
        0x00, 0x04, 0x80, 0x81, 0x82, 0x83, 0x90, 0x93, 0x94, 0x95, 0x96, 0x97, 0x98, 0x99,
    ];
    for code in 0..=255 {
        let mut client = broker.client(Version::V5, "client");
        client.send_bytes(&[0xe0, 1, code]);
        if client_codes.contains(&code) {
            client.expect_closed();
        } else {
            client.expect_disconnect(ReasonCode::ProtocolError);
        }
    }
}

fn broker_disconnect_has_no_session_expiry() {
    let broker = TestBroker::start();
    for expiry in [None, Some(60), Some(u32::MAX)] {
        for (bytes, _) in protocol_violations() {
            let mut connect = clean_start_connect(Version::V5, "hostile");
            connect.session_expiry_s = expiry;
            let mut client = broker.connect(&connect);
            client.send_bytes(&bytes);
            let received = client.receive();
            assert_eq!(received.as_disconnect().session_expiry_s, None);
        }
    }
}

/// The DISCONNECT is followed neither by responses to pipelined packets nor by deliveries.
fn broker_sends_nothing_after_disconnect() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    for (bytes, reason) in protocol_violations() {
        let mut client = broker.subscriber(Version::V5, "hostile", "t", QoS::AtLeastOnce);
        let own_publish = publish(Version::V5, 0b0010, "t", Some(1), &[], b"own");
        client.send_bytes(&join(&[&bytes, &PINGREQ, &own_publish]));
        publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
        let mut received = client.receive();
        // The publisher's message (packet type 3, PUBLISH) may arrive before the DISCONNECT.
        if received.first_byte >> 4 == 3 {
            assert_eq!(received.as_publish().payload, b"x");
            received = client.receive();
        }
        assert_eq!(received.as_disconnect().reason, reason);
        client.expect_closed();
    }
}

fn packets_after_client_disconnect_are_ignored() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("#");
    // Valid DISCONNECTs: empty, normal, with will (0x04), and normal with empty properties.
    for disconnect_bytes in [
        &[0xe0, 0][..],
        &[0xe0, 1, 0],
        &[0xe0, 1, 4],
        &[0xe0, 2, 0, 0],
    ] {
        let mut client = broker.client(Version::V5, "client");
        let late_publish = publish(Version::V5, 0b0010, "t", Some(1), &[], b"late");
        client.send_bytes(&join(&[disconnect_bytes, &late_publish, &PINGREQ]));
        client.expect_closed();
    }
    watcher.expect_nothing_pending();
}
