//! Conformance tests for data representation: UTF-8 strings, Variable Byte Integers and string
//! pairs.

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    INVALID_UTF8, RawConnect, SUBACK, join, length_prefixed, packet, properties, publish,
    string_property, subscribe, unsubscribe, user_property,
};
use crate::support::{TestBroker, VERSIONS, message};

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

fn invalid_utf8_topic_closes_connection() {
    let broker = TestBroker::start();
    let malformed = ReasonCode::MalformedPacket;
    for version in VERSIONS {
        for text in INVALID_UTF8 {
            for bytes in [
                publish(version, 0, text, None, &[], b"x"),
                subscribe(version, 1, &[], &[(b"fine", 0), (text, 0)]),
                unsubscribe(version, 1, &[b"fine", text]),
            ] {
                broker.expect_violation(version, &bytes, malformed);
            }
        }
    }
}

/// Returns a valid CONNECT, followed by three that use `text` as the client ID, the will topic and
/// the user name respectively.
fn connect_variants(version: Version, text: &[u8]) -> [Vec<u8>; 4] {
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
    [
        build_connect(b"id", b"will", b"user"),
        build_connect(text, b"will", b"user"),
        build_connect(b"id", text, b"user"),
        build_connect(b"id", b"will", text),
    ]
}

fn expect_only_first_accepted(broker: &TestBroker, version: Version, connects: &[Vec<u8>]) {
    // The CONNACK's flags and reason code.
    let connack = broker.open_and_send(version, &connects[0]).receive();
    assert_eq!(connack.body[..2], [0, 0], "the valid CONNECT was refused");
    for connect in &connects[1..] {
        broker.expect_malformed_connect(version, connect);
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
    let connects = [("key", "value"), ("k\0y", "value"), ("key", "\0")].map(|(key, value)| {
        let connect = RawConnect::new(Version::V5, "id");
        connect.property(&user_property(key, value)).encode()
    });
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
            broker.expect_violation(Version::V5, &bytes, ReasonCode::MalformedPacket);
        }
        let reason_string = properties(Version::V5, &string_property(0x1f, text));
        for bytes in [
            subscribe(Version::V5, 1, &user_property("key", text), &[(b"a", 0)]),
            // A PUBACK and a DISCONNECT with a reason string.
            packet(0x40, &join(&[&[0, 1, 0], &reason_string])),
            packet(0xe0, &join(&[&[0], &reason_string])),
        ] {
            broker.expect_violation(Version::V5, &bytes, ReasonCode::MalformedPacket);
        }
    }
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
                broker.expect_violation(version, &bytes, malformed);
            }
        }
        for property in string_properties(text) {
            let bytes = publish(Version::V5, 0, "topic", None, &property, b"x");
            broker.expect_violation(Version::V5, &bytes, malformed);
        }
    }
}

fn byte_order_mark_is_preserved() {
    const BOM_TOPIC: &str = "\u{feff}a\u{feff}/b";
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut plain_subscriber = broker.subscriber(version, "plain", "a/b", QoS::AtLeastOnce);
        let mut bom_subscriber = broker.subscriber(version, "marked", BOM_TOPIC, QoS::AtLeastOnce);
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
        broker.expect_violation(Version::V5, &bytes, malformed);
    }
}

fn broker_encodes_variable_integers_minimally() {
    let broker = TestBroker::start();
    let mut subscriber = broker.client(Version::V5, "subscriber");
    let subscription_id_128 = [0x0b, 0x80, 0x01];
    let bytes = subscribe(Version::V5, 1, &subscription_id_128, &[(b"t", 0)]);
    subscriber.expect_reply_type(&bytes, SUBACK);
    let mut publisher = broker.client(Version::V5, "publisher");
    // The rest of the body takes 7 bytes, so these straddle the remaining lengths 128 and 16,384,
    // at which the encoding gains a byte.
    for payload_len in [0, 119, 120, 121, 16_376, 16_377, 200_000] {
        let payload = vec![7; payload_len];
        publisher.send_bytes(&publish(Version::V5, 0, "t", None, &[], &payload));
        // The topic `t`, a Property Length of 3, that property and the payload.
        let body = join(&[&[0, 1, b't', 3], &subscription_id_128, &payload]);
        let expected = packet(0x30, &body);
        let mut bytes = vec![0; expected.len()];
        subscriber.read_exact(&mut bytes);
        assert!(bytes == expected, "{:?}", &bytes[..8.min(bytes.len())]);
    }
}

fn user_property_is_a_string_pair() {
    let broker = TestBroker::start();
    let mut subscriber = broker.subscriber(Version::V5, "subscriber", "t", QoS::AtMostOnce);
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
        broker.expect_violation(Version::V5, &bytes, ReasonCode::MalformedPacket);
    }
}
