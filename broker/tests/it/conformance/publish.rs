//! Conformance tests for PUBLISH: header flags, topic names, acknowledgements and the QoS of
//! deliveries.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::SubscriptionOptions;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{
    PUBACK, PUBCOMP, PUBREC, PUBREL, acknowledgement, packet, publish, simple_publish,
    string_property,
};
use crate::support::{EVERY_QOS, TestBroker, VERSIONS, message};

conformance! {
    dup_flag_with_qos0_closes_connection: v5 ["3.3.1-2"], v3 ["3.3.1-2"];
    qos0_delivery_never_sets_dup:
        v5 ["3.3.1-2", "4.3.1-1"], v3 ["3.3.1-2", "4.3.1-1"];
    publisher_dup_flag_is_not_forwarded: v5 ["3.3.1-3"], v3 ["3.3.1-3"];
    publish_qos_3_closes_connection: v5 ["3.3.1-4"], v3 ["3.3.1-4"];
    topic_name_is_required_and_first: v5 ["3.3.2-1"], v3 ["3.3.2-1"];
    wildcard_in_topic_closes_connection:
        v5 ["3.3.2-2", "4.7.0-1"], v3 ["3.3.2-2", "4.7.1-1"];
    wildcard_in_response_topic_closes_connection: v5 ["3.3.2-14"];
    delivery_keeps_original_topic: v5 ["3.3.2-3"], v3 ["3.3.2-3"];
    each_qos_gets_matching_ack: v5 ["3.3.4-1"], v3 ["3.3.4-1", "4.5.0-2"];
    overlapping_subscriptions_use_highest_qos: v5 ["3.3.4-2"], v3 ["3.3.5-1"];
    rejected_v3_publish_closes_connection:
        v3 ["3.3.5-2"];
}

fn dup_flag_with_qos0_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for flags in [0b1000, 0b1001] {
            let bytes = publish(version, flags, "t", None, &[], b"x");
            broker.expect_violation(version, &bytes, ReasonCode::MalformedPacket);
        }
    }
}

fn qos0_delivery_never_sets_dup() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::AtMostOnce);
        let mut publisher = broker.client(version, "publisher");
        // The delivery's DUP flag is 0 whatever the QoS and DUP flag of the original PUBLISH.
        for flags in [0, 0b0010, 0b1010, 0b0100, 0b1100] {
            let id = (flags > 0).then_some(u16::from(flags));
            publisher.send_bytes(&publish(version, flags, "t", id, &[], b"x"));
            assert_eq!(client.expect_message("t", b"x").first_byte, 0x30);
        }
        client.expect_nothing_pending();
    }
}

fn publisher_dup_flag_is_not_forwarded() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        for (flags, id) in [(0b1010, 1), (0b0010, 2), (0b1100, 3), (0b0100, 4)] {
            publisher.send_bytes(&simple_publish(version, flags, id));
            let received = client.expect_and_ack("t", b"x");
            // The QoS bits are kept, and DUP is cleared.
            assert_eq!(received.first_byte, 0x30 | flags & 0b0110);
        }
    }
}

fn publish_qos_3_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for flags in [0b0110, 0b0111, 0b1110, 0b1111] {
            let bytes = simple_publish(version, flags, 1);
            broker.expect_violation(version, &bytes, ReasonCode::MalformedPacket);
        }
    }
}

fn topic_name_is_required_and_first() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for bytes in [
            // A missing or truncated topic length, two topic lengths that run past the end, and a
            // truncated packet ID.
            packet(0x30, &[]),
            packet(0x30, &[0]),
            packet(0x30, &[0, 1]),
            packet(0x30, &[0, 9, b't', 0, b'x']),
            packet(0x32, &[0, 1, b't', 0]),
        ] {
            broker.expect_violation(version, &bytes, ReasonCode::MalformedPacket);
        }
        let mut client = broker.subscriber(version, "client", "topic", QoS::AtLeastOnce);
        client.send_bytes(&publish(version, 0b0010, "topic", Some(5), &[], b"x"));
        let received = client.receive();
        assert_eq!(received.body[..7], *b"\0\x05topic");
        let packet_id = &received.body[7..9];
        assert_ne!(packet_id, [0, 0]);
    }
}

fn wildcard_in_topic_closes_connection() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("#");
    for version in VERSIONS {
        for topic in ["#", "+", "a/#", "a/+/b", "a+", "#a", "a/b#"] {
            for flags in [0, 0b0010, 0b0100] {
                let id = (flags > 0).then_some(1);
                let bytes = publish(version, flags, topic, id, &[], b"x");
                broker.expect_violation(version, &bytes, ReasonCode::TopicNameInvalid);
            }
        }
    }
    watcher.expect_nothing_pending();
}

fn wildcard_in_response_topic_closes_connection() {
    let broker = TestBroker::start();
    for topic in ["#", "+", "a/+", "a#b"] {
        // 0x08 is the Response Topic property.
        let property = string_property(0x08, topic);
        let bytes = publish(Version::V5, 0, "t", None, &property, b"x");
        broker.expect_violation(Version::V5, &bytes, ReasonCode::TopicNameInvalid);
    }
}

fn delivery_keeps_original_topic() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        let mut publisher = broker.client(version, "publisher");
        for (filter, matching, non_matching) in [
            (
                "a/b",
                &["a/b"][..],
                &["a", "a/b/c", "a/c", "A/b", "a/b/", "/a/b"][..],
            ),
            ("a/+", &["a/b", "a/"], &["a", "a/b/c", "b/a"]),
            ("a/#", &["a", "a/b", "a/b/c", "a/"], &["b", "ab", "/a"]),
            ("+/+", &["a/b", "/", "/a"], &["a", "a/b/c"]),
            ("+/b/#", &["a/b", "a/b/c/d", "/b"], &["a/c/b", "b"]),
        ] {
            client.subscribe_to(filter, QoS::AtMostOnce);
            for topic in matching {
                publisher.publish(&message(topic, QoS::AtLeastOnce, topic.as_bytes()));
                client.expect_message(topic, topic.as_bytes());
            }
            for topic in non_matching {
                publisher.publish(&message(topic, QoS::AtLeastOnce, b"no match"));
            }
            client.expect_nothing_pending();
            client.unsubscribe(&[filter]);
        }
    }
}

/// The acknowledgements are sent whether or not the topic has a subscriber.
fn each_qos_gets_matching_ack() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let _subscriber = broker.subscriber(version, "somebody", "somebody", QoS::AtMostOnce);
        let mut client = broker.client(version, "client");
        for topic in ["nobody", "somebody"] {
            client.send_bytes(&publish(version, 0, topic, None, &[], b"x"));
            client.expect_nothing_pending();
            client.send_bytes(&publish(version, 0b0010, topic, Some(7), &[], b"x"));
            client.expect_response(PUBACK, 7);
            client.expect_nothing_pending();
            client.send_bytes(&publish(version, 0b0100, topic, Some(8), &[], b"x"));
            client.expect_response(PUBREC, 8);
            client.send_bytes(&acknowledgement(PUBREL, 8));
            client.expect_response(PUBCOMP, 8);
            client.expect_nothing_pending();
        }
    }
}

/// The broker sends a single copy, at the highest QoS among the matching subscriptions.
fn overlapping_subscriptions_use_highest_qos() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        let mut publisher = broker.client(version, "publisher");
        let filters = ["a/b", "a/+", "a/#"];
        for rotation in 0..3 {
            let options_for =
                |index: usize| SubscriptionOptions::from_qos(EVERY_QOS[(index + rotation) % 3]);
            client.subscribe(&[0, 1, 2].map(|index| (filters[index], options_for(index))));
            for qos in EVERY_QOS {
                publisher.publish(&message("a/b", qos, b"x"));
                let received = client.expect_and_ack("a/b", b"x");
                assert_eq!(received.as_publish().qos, qos);
                client.expect_nothing_pending();
            }
        }
    }
}

/// MQTT 3 has no negative acknowledgement, so the broker rejects a PUBLISH by closing the
/// connection.
fn rejected_v3_publish_closes_connection() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.retain_available = false);
    let mut watcher = broker.watcher("#");
    for version in [Version::V3_1, Version::V3_1_1] {
        for (flags, id) in [(0b0001, None), (0b0011, Some(1)), (0b0101, Some(1))] {
            let mut client = broker.client(version, "client");
            client.send_bytes(&publish(version, flags, "t", id, &[], b"x"));
            client.expect_closed();
        }
    }
    watcher.expect_nothing_pending();
    // A retained message that cannot be stored is not acknowledged either.
    let broker = TestBroker::start();
    for version in [Version::V3_1, Version::V3_1_1] {
        let mut client = broker.client(version, "client");
        broker.control_plane.set_unavailable(true);
        client.send_bytes(&simple_publish(version, 0b0011, 1));
        client.expect_closed();
        broker.control_plane.set_unavailable(false);
    }
}
