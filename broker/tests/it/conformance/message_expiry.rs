//! Conformance tests for the MQTT 5 Message Expiry Interval.

use std::ops::RangeInclusive;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Publish;
use quorate_mqtt::version::Version;

use super::raw_packets::{PUBCOMP, PUBREC, PUBREL, acknowledgement};
use crate::support::{
    ReceivedPacket, SHORT_TIMEOUT, SHORT_TIMEOUT_S, TestBroker, message, persistent_connect,
};

conformance! {
    expired_message_is_not_delivered: v5 ["3.3.2-5"];
    delivered_message_carries_remaining_expiry: v5 ["3.3.2-6"];
    in_flight_qos2_message_does_not_expire: v5 ["4.3.3-7", "4.3.3-6"];
    qos2_handshake_completes_after_expiry: v5 ["4.3.3-13"];
}

fn expiring_message<'a>(topic: &'a str, qos: QoS, payload: &'a [u8], expiry_s: u32) -> Publish<'a> {
    let mut publish = message(topic, qos, payload);
    publish.properties.expiry_s = Some(expiry_s);
    publish
}

/// Covers an offline subscriber, a subscriber whose Receive Maximum is reached, and a retained
/// message.
fn expired_message_is_not_delivered() {
    let broker = TestBroker::start();
    let connect = persistent_connect(Version::V5, "subscriber");
    broker.subscribe_offline(&connect, "t", QoS::ExactlyOnce);
    let mut throttled_connect = persistent_connect(Version::V5, "throttled");
    throttled_connect.receive_maximum = std::num::NonZeroU16::new(1);
    let mut throttled = broker.subscriber_with(&throttled_connect, "t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, b"first"));
    // `throttled` does not acknowledge this message yet, so the later ones wait in the broker.
    let first = throttled.expect_message("t", b"first");
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        publisher.publish(&expiring_message("t", qos, b"brief", 1));
        publisher.publish(&expiring_message("t", qos, b"long", 600));
    }
    let mut retained = expiring_message("retained", QoS::AtLeastOnce, b"brief", 1);
    retained.retain = true;
    publisher.publish(&retained);
    sleep(Duration::from_millis(1_200));
    let mut subscriber = broker.connect(&connect);
    subscriber.expect_and_ack("t", b"first");
    subscriber.expect_and_ack("t", b"long");
    subscriber.expect_and_ack("t", b"long");
    subscriber.expect_nothing_pending();
    throttled.acknowledge(&first.as_publish());
    throttled.expect_and_ack("t", b"long");
    throttled.expect_and_ack("t", b"long");
    throttled.expect_nothing_pending();
    throttled.subscribe_to("retained", QoS::AtLeastOnce);
    throttled.expect_nothing_pending();
}

#[test]
fn message_with_expiry_0_reaches_connected_subscribers() {
    let broker = TestBroker::start();
    let mut subscriber = broker.subscriber(Version::V5, "subscriber", "t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        publisher.publish(&expiring_message("t", qos, b"now", 0));
        assert_expiry_in(1..=1, &subscriber.expect_and_ack("t", b"now"));
    }
}

#[track_caller]
fn assert_expiry_in(range_s: RangeInclusive<u32>, received: &ReceivedPacket) {
    let remaining_s = received.as_publish().properties.expiry_s.unwrap();
    assert!(range_s.contains(&remaining_s), "{remaining_s}");
}

fn delivered_message_carries_remaining_expiry() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    let connect = persistent_connect(Version::V5, "subscriber");
    let mut subscriber = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
    let start = Instant::now();
    // Upper bound on the time that a message has spent in the broker, allowing for rounding.
    let max_wait_s = || u32::try_from(start.elapsed().as_secs()).unwrap() + 2;
    // An immediate delivery keeps about its full interval; a message without one gets none.
    publisher.publish(&expiring_message("t", QoS::AtLeastOnce, b"at once", 100));
    let received = subscriber.expect_and_ack("t", b"at once");
    assert_expiry_in(100 - max_wait_s()..=100, &received);
    publisher.publish(&message("t", QoS::AtLeastOnce, b"for ever"));
    let received = subscriber.expect_and_ack("t", b"for ever");
    assert_eq!(received.as_publish().properties.expiry_s, None);
    subscriber.disconnect();
    publisher.publish(&expiring_message("t", QoS::AtLeastOnce, b"queued", 100));
    publisher.publish(&expiring_message("t", QoS::AtLeastOnce, b"long", u32::MAX));
    let mut retained = expiring_message("retained", QoS::AtLeastOnce, b"queued", 100);
    retained.retain = true;
    publisher.publish(&retained);
    sleep(Duration::from_millis(2_100));
    // The messages have now waited for at least two seconds, so at most 98 of their 100 remain.
    let mut subscriber = broker.connect(&connect);
    let received = subscriber.expect_and_ack("t", b"queued");
    assert_expiry_in(100 - max_wait_s()..=98, &received);
    let received = subscriber.expect_and_ack("t", b"long");
    assert_expiry_in(u32::MAX - max_wait_s()..=u32::MAX - 2, &received);
    subscriber.subscribe_to("retained", QoS::AtLeastOnce);
    let received = subscriber.expect_and_ack("retained", b"queued");
    assert_expiry_in(100 - max_wait_s()..=98, &received);
}

fn in_flight_qos2_message_does_not_expire() {
    let broker = TestBroker::start();
    let connect = persistent_connect(Version::V5, "client");
    let mut client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    // Both messages expire while the client is away: the first after the broker has sent its
    // PUBREL, the second still unacknowledged. Their expiry interval, `SHORT_TIMEOUT_S`
    // (`SHORT_TIMEOUT` in seconds), is long enough for the client to receive both first.
    for payload in [b"released", b"inflight"] {
        let publish = expiring_message("t", QoS::ExactlyOnce, payload, SHORT_TIMEOUT_S);
        publisher.publish(&publish);
    }
    let released_id = client.expect_message("t", b"released").publish_id();
    let unacked_id = client.expect_message("t", b"inflight").publish_id();
    client.expect_reply_type(&acknowledgement(PUBREC, released_id), PUBREL);
    client.close_without_disconnect();
    sleep(SHORT_TIMEOUT + Duration::from_millis(500));
    let mut client = broker.connect(&connect);
    client.expect_packet(PUBREL, &released_id.to_be_bytes());
    let resent = client.expect_message("t", b"inflight");
    assert_eq!(resent.publish_id(), unacked_id);
    assert!(resent.as_publish().duplicate);
    client.send_bytes(&acknowledgement(PUBCOMP, released_id));
    client.acknowledge(&resent.as_publish());
    client.expect_nothing_pending();
}

/// The message expires after the publisher has received PUBREC but before it sends PUBREL.
fn qos2_handshake_completes_after_expiry() {
    let broker = TestBroker::start();
    let connect = persistent_connect(Version::V5, "subscriber");
    broker.subscribe_offline(&connect, "t", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    let mut publish = expiring_message("t", QoS::ExactlyOnce, b"x", 1);
    publisher.send_publish(&publish);
    // A successful PUBREC for packet ID 1.
    assert_eq!(publisher.receive().body, [0, 1]);
    sleep(Duration::from_millis(1_200));
    let mut subscriber = broker.connect(&connect);
    subscriber.expect_nothing_pending();
    // Until PUBREL, a resend counts as a duplicate even though the message has expired.
    publish.duplicate = true;
    publisher.send_publish(&publish);
    assert_eq!(publisher.receive().body, [0, 1]);
    publisher.send_bytes(&acknowledgement(PUBREL, 1));
    publisher.expect_packet(PUBCOMP, &[0, 1]);
    subscriber.expect_nothing_pending();
}
