//! Conformance tests for MQTT 5 message properties, which the broker must pass unchanged from the
//! publisher to every subscriber.
//!
//! The property identifiers are Payload Format Indicator (0x01), Message Expiry Interval (0x02),
//! Content Type (0x03), Response Topic (0x08) and Correlation Data (0x09).

use quorate_model::retained::QoS;
use quorate_mqtt::packet::PublishProperties;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PUBACK, RawConnect, join, length_prefixed, publish, string_property, user_property,
};
use crate::support::{ReceivedPacket, TestBroker, persistent_connect};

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
    check: impl Fn(PublishProperties<'_>),
) {
    let check = |received: &ReceivedPacket| check(received.as_publish().properties);
    let broker = TestBroker::start();
    let connect = persistent_connect(Version::V5, "offline");
    broker.subscribe_offline(&connect, "t", QoS::AtLeastOnce);
    let mut receivers = ["t", "t", "#", "$share/g/+"].map(|filter| {
        // An empty client ID makes the broker assign a distinct one.
        broker.subscriber(Version::V5, "", filter, QoS::AtLeastOnce)
    });
    // Publish twice with QoS 1 and RETAIN.
    let mut publisher = broker.client(Version::V5, "publisher");
    for _ in 0..2 {
        let bytes = publish(Version::V5, 0b0011, "t", Some(1), property_bytes, payload);
        publisher.expect_reply_type(&bytes, PUBACK);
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
    let mut late_subscriber = broker.subscriber(Version::V5, "late", "+", QoS::AtMostOnce);
    check(&late_subscriber.expect_message("t", payload));
    // An MQTT 3 subscriber receives the message without properties.
    let mut v3_client = broker.subscriber(Version::V3_1_1, "old", "t", QoS::AtMostOnce);
    let expected = join(&[&length_prefixed("t"), payload]);
    assert_eq!(v3_client.receive().body, expected);
}

fn payload_format_is_forwarded() {
    for (property_bytes, expected) in [
        (&[][..], None),
        (&[0x01, 0], Some(false)),
        (&[0x01, 1], Some(true)),
    ] {
        check_all_delivery_paths(property_bytes, "text ✓".as_bytes(), |properties| {
            assert_eq!(properties.payload_is_utf8, expected);
        });
    }
    // A payload that is not declared as UTF-8 is not validated.
    check_all_delivery_paths(&[0x01, 0], b"\xff\0", |properties| {
        assert_eq!(properties.payload_is_utf8, Some(false));
    });
}

fn response_topic_is_forwarded() {
    for topic in ["responses/to me", "/", "é/✓/\u{feff}"] {
        check_all_delivery_paths(&string_property(0x08, topic), b"x", |properties| {
            assert_eq!(properties.response_topic, Some(topic));
        });
    }
}

fn correlation_data_is_forwarded() {
    for data in [&b""[..], b"\0\xff\0", &[7; 1000]] {
        check_all_delivery_paths(&string_property(0x09, data), b"x", |properties| {
            assert_eq!(properties.correlation_data, Some(data));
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
    check_all_delivery_paths(&property_bytes, b"x", |properties| {
        assert_eq!(properties.user_properties.iter().collect::<Vec<_>>(), pairs);
    });
}

fn content_type_is_forwarded() {
    for content_type in ["", "text/plain; charset=utf-8", "é ✓"] {
        check_all_delivery_paths(&string_property(0x03, content_type), b"x", |properties| {
            assert_eq!(properties.content_type, Some(content_type));
        });
    }
}

/// Returns the delivery of a will with the given properties.
pub(super) fn published_will(property_bytes: &[u8]) -> ReceivedPacket {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("will");
    let connect = RawConnect::new(Version::V5, "with-will").will("will", property_bytes);
    let client = broker.expect_accepted(Version::V5, &connect.encode());
    client.close_without_disconnect();
    watcher.expect_message("will", b"bye")
}

fn will_properties_are_forwarded() {
    let property_bytes = join(&[
        &[0x01, 1],
        &string_property(0x03, "type"),
        &string_property(0x08, "responses"),
        &string_property(0x09, b"\0\xff"),
        &[0x02, 0, 0, 0, 100],
        &user_property("key", "value"),
    ]);
    let received = published_will(&property_bytes);
    let properties = received.as_publish().properties;
    assert_eq!(properties.payload_is_utf8, Some(true));
    assert_eq!(properties.content_type, Some("type"));
    assert_eq!(properties.response_topic, Some("responses"));
    assert_eq!(properties.correlation_data, Some(&b"\0\xff"[..]));
    assert_eq!(properties.expiry_s, Some(100));
    let pairs: Vec<_> = properties.user_properties.iter().collect();
    assert_eq!(pairs, [("key", "value")]);
}
