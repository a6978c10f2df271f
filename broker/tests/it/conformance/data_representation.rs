//! Conformance tests for data representation: UTF-8 strings, Variable Byte Integers and string
//! pairs.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1).
//!
//! `packet` encodes a raw packet from its first byte and body. `publish` encodes a raw PUBLISH from
//! the version, flags, topic, packet ID, properties and payload. `subscribe` encodes a raw
//! SUBSCRIBE from the version, packet ID, properties, and pairs of a filter and its options byte,
//! whose lowest two bits are the QoS. `string_property` takes a property identifier and its value.

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    INVALID_UTF8, RawConnect, join, length_prefixed, packet, publish, string_property, subscribe,
    unsubscribe, user_property,
};
use crate::support::{Client, TestBroker, VERSIONS, message};

conformance! {
    invalid_utf8_topic_closes_connection:
        v5 ["1.5.4-1", "3.3.2-1", "3.8.3-1", "3.10.3-1"], v3 ["1.5.3-1", "3.3.2-1", "3.8.3-1", "3.10.3-1"];
    connect_with_invalid_utf8_is_refused:
        v5 ["1.5.4-1", "3.1.3-4", "3.1.3-11", "3.1.3-12"], v3 ["1.5.3-1", "3.1.3-10", "3.1.3-11"];
    invalid_utf8_property_closes_connection:
        v5 ["1.5.4-1", "1.5.7-1", "3.3.2-13", "3.3.2-19"];
    null_character_closes_connection:
        v5 ["1.5.4-2", "1.5.7-1", "4.7.3-2"], v3 ["1.5.3-2", "4.7.3-2"];
    connect_with_null_character_is_refused:
        v5 ["1.5.4-2", "1.5.7-1", "3.1.3-4", "3.1.3-11"], v3 ["1.5.3-2", "3.1.3-10"];
    byte_order_mark_is_preserved:
        v5 ["1.5.4-3", "4.7.3-4"], v3 ["1.5.3-3", "4.7.3-4"];
    non_minimal_variable_integer_closes_connection: v5 ["1.5.5-1"];
    broker_encodes_variable_integers_minimally: v5 ["1.5.5-1"];
    user_property_is_a_string_pair: v5 ["1.5.7-1"];
}

/// Connects, sends `bytes` and expects the broker to close the connection with `reason`.
fn expect_disconnected(broker: &TestBroker, version: Version, bytes: &[u8], reason: ReasonCode) {
    let mut client = broker.client(version, "hostile");
    client.send_bytes(bytes);
    client.expect_disconnect(reason);
}

fn invalid_utf8_topic_closes_connection() {
    let broker = TestBroker::start();
    let malformed = ReasonCode::MalformedPacket;
    for version in VERSIONS {
        for text in INVALID_UTF8 {
            let publish_bytes = publish(version, 0, text, None, &[], b"x");
            expect_disconnected(&broker, version, &publish_bytes, malformed);
            let subscribe_bytes = subscribe(version, 1, &[], &[(b"fine", 0), (text, 0)]);
            expect_disconnected(&broker, version, &subscribe_bytes, malformed);
            let unsubscribe_bytes = unsubscribe(version, 1, &[b"fine", text]);
            expect_disconnected(&broker, version, &unsubscribe_bytes, malformed);
        }
    }
}

/// Returns a valid CONNECT, followed by three that use `text` as the client ID, the will topic and
/// the user name respectively.
fn connect_variants(version: Version, text: &[u8]) -> Vec<Vec<u8>> {
    let build_connect = |client_id: &[u8], topic: &[u8], user_name: &[u8]| {
        // The flags are User Name, Will Flag and Clean Start.
        let mut connect = RawConnect::new(version, "").flags(0b1000_0110);
        connect.payload = length_prefixed(client_id);
        let connect = connect.will_properties(&[]);
        let fields = join(&[
            &length_prefixed(topic),
            &length_prefixed("payload"),
            &length_prefixed(user_name),
        ]);
        connect.payload_field(&fields).encode()
    };
    let valid = build_connect(b"id", b"will", b"user");
    let invalid = [
        build_connect(text, b"will", b"user"),
        build_connect(b"id", text, b"user"),
        build_connect(b"id", b"will", text),
    ];
    std::iter::once(valid).chain(invalid).collect()
}

fn expect_only_first_accepted(broker: &TestBroker, version: Version, connects: &[Vec<u8>]) {
    for (index, connect) in connects.iter().enumerate() {
        let mut client = broker.open_socket(version);
        client.send_bytes(connect);
        match index {
            // The CONNACK's flags and reason code.
            0 => assert_eq!(
                client.receive().body[..2],
                [0, 0],
                "the valid CONNECT was refused"
            ),
            _ => client.expect_refused_as_malformed(),
        }
    }
}

fn connect_with_invalid_utf8_is_refused() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for text in INVALID_UTF8 {
            expect_only_first_accepted(&broker, version, &connect_variants(version, text));
        }
    }
}

fn connect_with_null_character_is_refused() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        expect_only_first_accepted(&broker, version, &connect_variants(version, b"a\0b"));
    }
    let build_connect = |property_bytes: &[u8]| {
        RawConnect::new(Version::V5, "id")
            .property(property_bytes)
            .encode()
    };
    let connects = [
        build_connect(&user_property("key", "value")),
        build_connect(&user_property("k\0y", "value")),
        build_connect(&user_property("key", "\0")),
    ];
    expect_only_first_accepted(&broker, Version::V5, &connects);
}

/// Returns each string property of a PUBLISH set to `text`: Content Type, Response Topic, and the
/// key and value of a User Property.
fn string_properties(text: &[u8]) -> [Vec<u8>; 4] {
    [
        string_property(0x03, text),
        string_property(0x08, text),
        user_property(text, "value"),
        user_property("key", text),
    ]
}

fn invalid_utf8_property_closes_connection() {
    let broker = TestBroker::start();
    for text in INVALID_UTF8 {
        for property in string_properties(text) {
            let bytes = publish(Version::V5, 0, "topic", None, &property, b"x");
            expect_disconnected(&broker, Version::V5, &bytes, ReasonCode::MalformedPacket);
        }
        for bytes in [
            subscribe(Version::V5, 1, &user_property("key", text), &[(b"a", 0)]),
            // A PUBACK and a DISCONNECT with a reason string.
            packet(
                0x40,
                &with_properties(&[0, 1, 0], &string_property(0x1f, text)),
            ),
            packet(0xe0, &with_properties(&[0], &string_property(0x1f, text))),
        ] {
            expect_disconnected(&broker, Version::V5, &bytes, ReasonCode::MalformedPacket);
        }
    }
}

/// Builds a packet body: `prefix`, then the properties with their one-byte length.
fn with_properties(prefix: &[u8], property_bytes: &[u8]) -> Vec<u8> {
    join(&[prefix, &[property_bytes.len() as u8], property_bytes])
}

fn null_character_closes_connection() {
    let broker = TestBroker::start();
    let malformed = ReasonCode::MalformedPacket;
    for text in [&b"\0"[..], b"a\0", b"\0a", b"a/\0/b"] {
        for version in VERSIONS {
            for bytes in [
                publish(version, 0, text, None, &[], b"x"),
                subscribe(version, 1, &[], &[(text, 0)]),
                unsubscribe(version, 1, &[text]),
            ] {
                expect_disconnected(&broker, version, &bytes, malformed);
            }
        }
        for property in string_properties(text) {
            let bytes = publish(Version::V5, 0, "topic", None, &property, b"x");
            expect_disconnected(&broker, Version::V5, &bytes, malformed);
        }
    }
}

fn byte_order_mark_is_preserved() {
    const BOM_TOPIC: &str = "\u{feff}a\u{feff}/b";
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut plain_subscriber = broker.client(version, "plain");
        plain_subscriber.subscribe_to("a/b", QoS::AtLeastOnce);
        let mut bom_subscriber = broker.client(version, "marked");
        bom_subscriber.subscribe_to(BOM_TOPIC, QoS::AtLeastOnce);
        // A leading byte order mark makes this a different client ID, so there is no takeover.
        let mut publisher = broker.client(version, "\u{feff}plain");
        publisher.publish(&message(BOM_TOPIC, QoS::AtLeastOnce, b"marked"));
        let received = bom_subscriber.expect_and_ack(BOM_TOPIC, b"marked");
        // The byte order mark in UTF-8, after the two-byte length of the topic.
        assert_eq!(received.body[2..5], [0xef, 0xbb, 0xbf]);
        plain_subscriber.expect_nothing_pending();
        publisher.publish(&message("a/b", QoS::AtLeastOnce, b"plain"));
        plain_subscriber.expect_and_ack("a/b", b"plain");
        bom_subscriber.expect_nothing_pending();
    }
}

fn non_minimal_variable_integer_closes_connection() {
    let broker = TestBroker::start();
    let malformed = ReasonCode::MalformedPacket;
    for bytes in [
        // Two PINGREQs and a PUBLISH with a non-minimal Remaining Length, then a PUBLISH with a
        // non-minimal Property Length.
        vec![0xc0, 0x80, 0x00],
        vec![0xc0, 0x80, 0x80, 0x80, 0x00],
        vec![0x30, 0x85, 0x00, 0, 1, b'a', 0, b'x'],
        vec![0x30, 6, 0, 1, b'a', 0x80, 0x00, b'x'],
        // A five-byte integer; the maximum is four.
        vec![0x30, 0xff, 0xff, 0xff, 0xff, 0x01],
        // Subscription Identifier 1 encoded in two bytes.
        subscribe(Version::V5, 1, &[0x0b, 0x81, 0x00], &[(b"a", 0)]),
    ] {
        expect_disconnected(&broker, Version::V5, &bytes, malformed);
    }
}

fn broker_encodes_variable_integers_minimally() {
    let broker = TestBroker::start();
    let mut subscriber = broker.client(Version::V5, "subscriber");
    let subscription_id_128 = [0x0b, 0x80, 0x01];
    subscriber.send_bytes(&subscribe(
        Version::V5,
        1,
        &subscription_id_128,
        &[(b"t", 0)],
    ));
    // 0x90 is SUBACK.
    assert_eq!(subscriber.receive().first_byte, 0x90);
    let mut publisher = broker.client(Version::V5, "publisher");
    // The rest of the body takes 7 bytes, so these straddle the remaining lengths 128 and 16,384,
    // at which the encoding gains a byte.
    for payload_len in [0, 119, 120, 121, 16_376, 16_377, 200_000] {
        let payload = vec![7; payload_len];
        publisher.send_bytes(&publish(Version::V5, 0, "t", None, &[], &payload));
        expect_shortest_length(
            &mut subscriber,
            // The topic `t`, a Property Length of 3, that property and the payload.
            &join(&[&[0, 1, b't', 3], &subscription_id_128, &payload]),
        );
    }
}

/// Reads a PUBLISH as raw bytes and compares it with the minimal encoding of `body`.
fn expect_shortest_length(client: &mut Client, body: &[u8]) {
    let expected = packet(0x30, body);
    let mut bytes = vec![0; expected.len()];
    client.read_exact(&mut bytes);
    assert!(bytes == expected, "{:?}", &bytes[..8.min(bytes.len())]);
}

fn user_property_is_a_string_pair() {
    let broker = TestBroker::start();
    let mut subscriber = broker.client(Version::V5, "subscriber");
    subscriber.subscribe_to("t", QoS::AtMostOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    // An empty key and value are valid.
    let property_bytes = join(&[&user_property("", ""), &user_property("é", "✓")]);
    publisher.send_bytes(&publish(Version::V5, 0, "t", None, &property_bytes, b"x"));
    let received = subscriber.expect_message("t", b"x");
    let pairs = received.as_publish().properties.user_properties;
    assert_eq!(pairs.iter().collect::<Vec<_>>(), [("", ""), ("é", "✓")]);
    // User Properties (0x26): a key without a value, then a value whose length runs past the
    // properties.
    for property_bytes in [&[0x26, 0, 1, b'k'][..], &[0x26, 0, 1, b'k', 0, 9, b'v']] {
        let bytes = publish(Version::V5, 0, "t", None, property_bytes, b"");
        expect_disconnected(&broker, Version::V5, &bytes, ReasonCode::MalformedPacket);
    }
}
