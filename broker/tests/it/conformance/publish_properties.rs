//! Conformance tests for MQTT 5 message properties, which the broker must pass unchanged from the
//! publisher to every subscriber.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1).
//!
//! Properties are encoded by hand, and `join` concatenates the bytes. Their identifiers are Payload
//! Format Indicator (0x01), Message Expiry Interval (0x02), Content Type (0x03), Response Topic
//! (0x08) and Correlation Data (0x09).

use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use super::connect::persistent_connect;
use super::raw_packets::{
    RawConnect, join, length_prefixed, publish, string_property, user_property,
};
use crate::support::{ReceivedPacket, TestBroker};

conformance! {
    payload_format_is_forwarded: v5 ["3.3.2-4"];
    response_topic_is_forwarded: v5 ["3.3.2-15", "3.3.2-13"];
    correlation_data_is_forwarded: v5 ["3.3.2-16"];
    user_properties_are_forwarded_in_order: v5 ["3.3.2-17", "3.3.2-18"];
    content_type_is_forwarded: v5 ["3.3.2-20", "3.3.2-19"];
    will_properties_are_forwarded: v5 ["3.1.2-9", "3.1.3-10"];
}

/// Publishes with the given properties and calls `check` on each kind of delivery: live, shared,
/// queued for an offline session, resent and retained.
fn check_all_delivery_paths(
    property_bytes: &[u8],
    payload: &[u8],
    check: impl Fn(&ReceivedPacket),
) {
    let broker = TestBroker::start();
    // `false` clears Clean Start, so each connection resumes the session.
    let connect = persistent_connect(Version::V5, "offline", false);
    let mut offline = broker.connect(&connect);
    offline.subscribe_to("t", QoS::AtLeastOnce);
    offline.disconnect();
    let mut receivers = ["t", "t", "#", "$share/g/+"].map(|filter| {
        // An empty client ID makes the broker assign a distinct one.
        let mut receiver = broker.client(Version::V5, "");
        receiver.subscribe_to(filter, QoS::AtLeastOnce);
        receiver
    });
    // Publish twice with QoS 1 and RETAIN (flags `0b0011`), expecting a PUBACK (0x40) each time.
    let mut publisher = broker.client(Version::V5, "publisher");
    for _ in 0..2 {
        publisher.send_bytes(&publish(
            Version::V5,
            0b0011,
            "t",
            Some(1),
            property_bytes,
            payload,
        ));
        assert_eq!(publisher.receive().first_byte, 0x40);
        for receiver in &mut receivers {
            check(&receiver.expect_and_ack("t", payload));
        }
    }
    let mut offline = broker.connect(&connect);
    check(&offline.expect_message("t", payload));
    check(&offline.expect_message("t", payload));
    // Reconnect without acknowledging, so that the message is resent.
    offline.close_without_disconnect();
    let mut offline = broker.connect(&connect);
    check(&offline.expect_and_ack("t", payload));
    let mut late_subscriber = broker.client(Version::V5, "late");
    late_subscriber.subscribe_to("+", QoS::AtMostOnce);
    check(&late_subscriber.expect_message("t", payload));
    // An MQTT 3 subscriber receives the message without properties.
    let mut v3_client = broker.client(Version::V3_1_1, "old");
    v3_client.subscribe_to("t", QoS::AtMostOnce);
    assert_eq!(
        v3_client.receive().body,
        join(&[&length_prefixed("t"), payload])
    );
}

fn payload_format_is_forwarded() {
    for (property_bytes, expected) in [
        (&[][..], None),
        (&[0x01, 0], Some(false)),
        (&[0x01, 1], Some(true)),
    ] {
        check_all_delivery_paths(property_bytes, "text ✓".as_bytes(), |received| {
            assert_eq!(received.as_publish().properties.payload_is_utf8, expected);
        });
    }
    // A payload that is not declared as UTF-8 is not validated.
    check_all_delivery_paths(&[0x01, 0], b"\xff\0", |received| {
        assert_eq!(
            received.as_publish().properties.payload_is_utf8,
            Some(false)
        );
    });
}

fn response_topic_is_forwarded() {
    for topic in ["responses/to me", "/", "é/✓/\u{feff}"] {
        check_all_delivery_paths(&string_property(0x08, topic), b"x", |received| {
            assert_eq!(received.as_publish().properties.response_topic, Some(topic));
        });
    }
}

fn correlation_data_is_forwarded() {
    for data in [&b""[..], b"\0\xff\0", &[7; 1000]] {
        check_all_delivery_paths(&string_property(0x09, data), b"x", |received| {
            assert_eq!(
                received.as_publish().properties.correlation_data,
                Some(data)
            );
        });
    }
}

fn user_properties_are_forwarded_in_order() {
    let pairs = [("b", "1"), ("a", "2"), ("b", "1"), ("", ""), ("a", "1")];
    let [first, rest @ ..] = pairs.map(|(key, value)| user_property(key, value));
    // Interleave the user properties with other properties.
    let property_bytes = join(&[
        &[0x01, 0],
        &first,
        &string_property(0x03, "type"),
        &rest.concat(),
        &string_property(0x09, "data"),
    ]);
    check_all_delivery_paths(&property_bytes, b"x", |received| {
        let actual = received.as_publish().properties.user_properties;
        assert_eq!(actual.iter().collect::<Vec<_>>(), pairs);
    });
}

fn content_type_is_forwarded() {
    for content_type in ["", "text/plain; charset=utf-8", "é ✓"] {
        check_all_delivery_paths(&string_property(0x03, content_type), b"x", |received| {
            let actual = received.as_publish().properties.content_type;
            assert_eq!(actual, Some(content_type));
        });
    }
}

fn will_properties_are_forwarded() {
    let broker = TestBroker::start();
    let mut watcher = broker.client(Version::V5, "watcher");
    watcher.subscribe_to("will", QoS::AtMostOnce);
    let property_bytes = join(&[
        &[0x01, 1],
        &string_property(0x03, "type"),
        &string_property(0x08, "responses"),
        &string_property(0x09, b"\0\xff"),
        &[0x02, 0, 0, 0, 100],
        &user_property("key", "value"),
    ]);
    // The flags are Will Flag and Clean Start.
    let connect = RawConnect::new(Version::V5, "with-will").flags(0b0000_0110);
    let connect = connect.will_properties(&property_bytes);
    // The will topic and the will payload.
    let connect =
        connect.payload_field(&join(&[&length_prefixed("will"), &length_prefixed("bye")]));
    let mut client = broker.open_socket(Version::V5);
    client.send_bytes(&connect.encode());
    // A CONNACK.
    assert_eq!(client.receive().first_byte, 0x20);
    client.close_without_disconnect();
    let received = watcher.expect_message("will", b"bye");
    let properties = received.as_publish().properties;
    assert_eq!(properties.payload_is_utf8, Some(true));
    assert_eq!(properties.content_type, Some("type"));
    assert_eq!(properties.response_topic, Some("responses"));
    assert_eq!(properties.correlation_data, Some(&b"\0\xff"[..]));
    assert_eq!(properties.expiry_s, Some(100));
    let pairs: Vec<_> = properties.user_properties.iter().collect();
    assert_eq!(pairs, [("key", "value")]);
}
