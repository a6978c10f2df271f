//! Conformance tests for MQTT 5 Subscription Identifiers, which tell a client which of its
//! subscriptions a message matched.

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{join, publish, subscribe, variable_integer};
use crate::support::{
    Client, ReceivedPacket, TestBroker, message, persistent_connect, retained_message,
};

conformance! {
    message_carries_all_matching_subscription_ids: v5 ["3.3.4-3", "3.3.4-4"];
    each_copy_carries_its_own_subscription_id: v5 ["3.3.4-3", "3.3.4-5"];
    subscription_id_in_client_publish_closes_connection: v5 ["3.3.4-6"];
    zero_or_repeated_subscription_id_closes_connection: v5 ["3.3.4-6", "4.13.1-1"];
    queued_messages_keep_subscription_ids: v5 ["3.3.4-3"];
    retained_messages_carry_subscription_id: v5 ["3.3.4-3"];
}

/// Encodes a Subscription Identifier property (0x0b).
fn subscription_id_property(subscription_id: u32) -> Vec<u8> {
    join(&[&[0x0b], &variable_integer(subscription_id as usize)])
}

/// Subscribes at QoS 1 and expects a SUBACK that grants it.
fn subscribe_with_id(client: &mut Client, filter: &str, subscription_id: Option<u32>) {
    let property_bytes = subscription_id.map_or(Vec::new(), subscription_id_property);
    let bytes = subscribe(Version::V5, 1, &property_bytes, &[(filter.as_bytes(), 1)]);
    // Packet ID 1, no properties, and QoS 1 granted.
    client.expect_reply_body(&bytes, &[0, 1, 0, 1]);
}

/// Returns the message's Subscription Identifiers, sorted because their order is not significant.
fn sorted_subscription_ids(received: &ReceivedPacket) -> Vec<u32> {
    let ids = received.as_publish().subscription_ids;
    let mut ids: Vec<u32> = ids.iter().map(|id| id.get()).collect();
    ids.sort_unstable();
    ids
}

fn message_carries_all_matching_subscription_ids() {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    let mut publisher = broker.client(Version::V5, "publisher");
    let mut expect_ids = |client: &mut Client, topic, expected: &[u32]| {
        publisher.publish(&message(topic, QoS::AtLeastOnce, b"x"));
        let received = client.expect_and_ack(topic, b"x");
        assert_eq!(sorted_subscription_ids(&received), expected);
        client.expect_nothing_pending();
    };
    subscribe_with_id(&mut client, "a/b", Some(1));
    expect_ids(&mut client, "a/b", &[1]);
    subscribe_with_id(&mut client, "a/+", Some(128));
    // The largest possible identifier.
    subscribe_with_id(&mut client, "a/#", Some(268_435_455));
    subscribe_with_id(&mut client, "+/b", None);
    expect_ids(&mut client, "a/b", &[1, 128, 268_435_455]);
    expect_ids(&mut client, "a/c", &[128, 268_435_455]);
    expect_ids(&mut client, "c/b", &[]);
    // Subscribing again replaces or removes the identifier.
    subscribe_with_id(&mut client, "a/+", Some(7));
    expect_ids(&mut client, "a/b", &[1, 7, 268_435_455]);
    subscribe_with_id(&mut client, "a/b", None);
    subscribe_with_id(&mut client, "a/#", None);
    expect_ids(&mut client, "a/b", &[7]);
    client.unsubscribe(&["a/+"]);
    expect_ids(&mut client, "a/b", &[]);
}

fn each_copy_carries_its_own_subscription_id() {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    subscribe_with_id(&mut client, "$share/g/t", Some(1));
    subscribe_with_id(&mut client, "$share/h/+", Some(2));
    subscribe_with_id(&mut client, "$share/i/#", None);
    subscribe_with_id(&mut client, "t", Some(4));
    broker.publish(Version::V5, &message("t", QoS::AtLeastOnce, b"x"));
    // One copy per shared group, plus one for the non-shared subscription.
    let mut ids_per_copy: Vec<_> = (0..4)
        .map(|_| sorted_subscription_ids(&client.expect_and_ack("t", b"x")))
        .collect();
    ids_per_copy.sort_unstable();
    assert_eq!(ids_per_copy, [vec![], vec![1], vec![2], vec![4]]);
    client.expect_nothing_pending();
}

fn subscription_id_in_client_publish_closes_connection() {
    let broker = TestBroker::start();
    // The PUBLISH flags for QoS 0, 1 and 2.
    for (flags, packet_id) in [(0, None), (0b0010, Some(1)), (0b0100, Some(1))] {
        let property = subscription_id_property(1);
        let bytes = publish(Version::V5, flags, "t", packet_id, &property, b"x");
        broker.expect_violation(Version::V5, &bytes, ReasonCode::ProtocolError);
    }
}

fn zero_or_repeated_subscription_id_closes_connection() {
    let broker = TestBroker::start();
    let repeated = join(&[&subscription_id_property(1), &subscription_id_property(2)]);
    for property_bytes in [subscription_id_property(0), repeated] {
        let bytes = subscribe(Version::V5, 1, &property_bytes, &[(b"t", 0)]);
        broker.expect_violation(Version::V5, &bytes, ReasonCode::ProtocolError);
    }
}

/// A queued message carries the identifiers of the subscriptions that matched at publish time.
fn queued_messages_keep_subscription_ids() {
    let broker = TestBroker::start();
    let connect = persistent_connect(Version::V5, "client");
    let mut client = broker.connect(&connect);
    for (filter, subscription_id) in [("t", 1), ("+", 2), ("#", 3)] {
        subscribe_with_id(&mut client, filter, Some(subscription_id));
    }
    client.disconnect();
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
    let mut client = broker.connect(&connect);
    let received = client.expect_message("t", b"x");
    assert_eq!(sorted_subscription_ids(&received), [1, 2, 3]);
    client.close_without_disconnect();
    // A resent message carries them too.
    let mut client = broker.connect(&connect);
    let received = client.expect_and_ack("t", b"x");
    assert_eq!(sorted_subscription_ids(&received), [1, 2, 3]);
    publisher.publish(&message("u", QoS::AtLeastOnce, b"y"));
    let received = client.expect_and_ack("u", b"y");
    assert_eq!(sorted_subscription_ids(&received), [2, 3]);
}

fn retained_messages_carry_subscription_id() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&retained_message("t", QoS::AtLeastOnce, b"retained"));
    let mut client = broker.client(Version::V5, "client");
    for (filter, subscription_id) in [("t", Some(5)), ("+", Some(6)), ("#", None)] {
        subscribe_with_id(&mut client, filter, subscription_id);
        let expected: Vec<u32> = subscription_id.into_iter().collect();
        let received = client.expect_and_ack("t", b"retained");
        assert_eq!(sorted_subscription_ids(&received), expected);
    }
    client.expect_nothing_pending();
}
