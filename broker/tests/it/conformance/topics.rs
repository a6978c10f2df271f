//! Conformance tests for topic names and filters: wildcards, length limits, matching and the syntax
//! of shared subscriptions.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::SubscriptionOptions;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{RawConnect, publish, subscribe, unsubscribe};
use crate::support::{TestBroker, VERSIONS, message, retained_message};

conformance! {
    multi_level_wildcard_must_be_last_level: v5 ["4.7.1-1"], v3 ["4.7.1-2"];
    single_level_wildcard_must_fill_level: v5 ["4.7.1-2"], v3 ["4.7.1-3"];
    wildcards_are_rejected_in_topic_names: v5 ["4.7.0-1"], v3 ["4.7.1-1"];
    leading_wildcard_does_not_match_dollar_topics: v5 ["4.7.2-1"], v3 ["4.7.2-1"];
    empty_filter_closes_connection: v5 ["4.7.3-1"], v3 ["4.7.3-1"];
    empty_topic_closes_connection: v5 ["4.7.3-1"], v3 ["4.7.3-1"];
    maximum_length_topics_are_accepted: v5 ["4.7.3-3"], v3 ["4.7.3-3"];
    overflowed_topic_length_closes_connection: v5 ["4.7.3-3"], v3 ["4.7.3-3"];
    topics_are_matched_without_normalisation: v5 ["4.7.3-4"], v3 ["4.7.3-4"];
    share_name_must_not_be_empty: v5 ["4.8.2-1"];
    share_name_forbids_wildcards_and_requires_filter: v5 ["4.8.2-2"];
}

/// Expects a SUBSCRIBE or UNSUBSCRIBE with any of `filters` to close the connection with `reason`.
fn expect_filters_refused(filters: &[&str], reason: ReasonCode, versions: &[Version]) {
    let broker = TestBroker::start();
    for version in versions {
        for filter in filters {
            let bytes = subscribe(*version, 1, &[], &[(b"fine", 0), (filter.as_bytes(), 0)]);
            broker.expect_violation(*version, &bytes, reason);
            let bytes = unsubscribe(*version, 1, &[filter.as_bytes()]);
            broker.expect_violation(*version, &bytes, reason);
        }
    }
}

fn expect_filters_accepted(filters: &[&str]) {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for filter in filters {
            let mut client = broker.subscriber(version, "client", filter, QoS::AtMostOnce);
            client.unsubscribe(&[filter]);
        }
    }
}

fn multi_level_wildcard_must_be_last_level() {
    expect_filters_accepted(&["#", "a/#", "/#", "a//#", "+/#"]);
    let invalid = [
        "a#", "#a", "a/#b", "a/b#", "#/a", "a/#/b", "#/", "##", "a/#/#", "#/+",
    ];
    expect_filters_refused(&invalid, ReasonCode::TopicFilterInvalid, &VERSIONS);
}

fn single_level_wildcard_must_fill_level() {
    expect_filters_accepted(&["+", "+/+", "/+", "+/", "a/+/b", "+/a/+", "a/+/#"]);
    let invalid = ["a+", "+a", "a/+b", "a/b+", "++", "a/++/b", "+#", "#+"];
    expect_filters_refused(&invalid, ReasonCode::TopicFilterInvalid, &VERSIONS);
}

/// Covers the will topic as well as the topic of a PUBLISH.
fn wildcards_are_rejected_in_topic_names() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for topic in ["#", "+", "a/+", "a/#", "a+b"] {
            let connect = RawConnect::new(version, "hostile").will(topic, &[]);
            broker.expect_malformed_connect(version, &connect.encode());
            let bytes = publish(version, 0b0010, topic, Some(1), &[], b"x");
            broker.expect_violation(version, &bytes, ReasonCode::TopicNameInvalid);
        }
    }
}

fn leading_wildcard_does_not_match_dollar_topics() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut explicit_subscriber = broker.client(version, "explicit");
        for filter in ["$own/x", "$own/+", "$own/#"] {
            explicit_subscriber.subscribe_to(filter, QoS::AtMostOnce);
        }
        let mut wildcard_subscriber = broker.client(version, "wildcard");
        for filter in ["#", "+/x", "+/#", "+/+", "$share/g/#", "$share/g/+/x"] {
            wildcard_subscriber.subscribe_to(filter, QoS::AtMostOnce);
        }
        let mut publisher = broker.client(version, "publisher");
        // Retain the message to check that later wildcard subscriptions do not receive it either.
        let mut publish = retained_message("$own/x", QoS::AtLeastOnce, b"x");
        publisher.publish(&publish);
        explicit_subscriber.expect_message("$own/x", b"x");
        explicit_subscriber.expect_nothing_pending();
        wildcard_subscriber.expect_nothing_pending();
        wildcard_subscriber.subscribe_to("#", QoS::AtMostOnce);
        wildcard_subscriber.subscribe_to("+/x", QoS::AtMostOnce);
        wildcard_subscriber.expect_nothing_pending();
        // `$` is special only at the start of a topic.
        wildcard_subscriber.unsubscribe(&["$share/g/#", "$share/g/+/x", "+/x", "+/#", "+/+"]);
        publisher.publish(&message("a/$own", QoS::AtLeastOnce, b"x"));
        wildcard_subscriber.expect_message("a/$own", b"x");
        // Delete the retained message before testing the next version.
        publish.payload = b"";
        publisher.publish(&publish);
    }
}

fn empty_filter_closes_connection() {
    expect_filters_refused(&[""], ReasonCode::TopicFilterInvalid, &VERSIONS);
}

fn empty_topic_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        // The PUBLISH flags and packet ID for QoS 0 and QoS 1.
        for (flags, id) in [(0, None), (0b0010, Some(1))] {
            let bytes = publish(version, flags, "", id, &[], b"x");
            broker.expect_violation(version, &bytes, ReasonCode::ProtocolError);
        }
        let connect = RawConnect::new(version, "hostile").will("", &[]);
        broker.expect_malformed_connect(version, &connect.encode());
    }
    // An empty Response Topic (property 0x08).
    let bytes = publish(Version::V5, 0, "t", None, &[0x08, 0, 0], b"x");
    broker.expect_violation(Version::V5, &bytes, ReasonCode::TopicNameInvalid);
}

fn maximum_length_topics_are_accepted() {
    let broker = TestBroker::start();
    // Topics of 65,535 bytes, made of three-byte and of one-byte characters.
    let longest_topics = ["✓".repeat(21_845), "x".repeat(65_535)];
    for version in VERSIONS {
        for topic in &longest_topics {
            assert_eq!(topic.len(), 65_535);
            let mut client = broker.client(version, "client");
            let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
            client.subscribe(&[(topic, options)]);
            broker.publish(version, &message(topic, QoS::AtLeastOnce, b"x"));
            client.expect_message(topic, b"x");
        }
    }
}

/// A topic length of 65,536 overflows its two-byte prefix to 0. The broker must go by the prefix
/// and reject the packet.
fn overflowed_topic_length_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut watcher = broker.subscriber(version, "watcher", "#", QoS::AtMostOnce);
        let mut hostile = broker.client(version, "hostile");
        let mut bytes = publish(version, 0, "x".repeat(65_535), None, &[], b"xx");
        // Zero the topic length, which follows the first byte and a three-byte remaining length.
        bytes[4..6].copy_from_slice(&[0, 0]);
        hostile.send_bytes(&bytes);
        hostile.expect_disconnect(if version.is_v5() {
            // The bytes after the empty topic are parsed as invalid properties.
            ReasonCode::MalformedPacket
        } else {
            ReasonCode::ProtocolError
        });
        watcher.expect_nothing_pending();
    }
}

fn topics_are_matched_without_normalisation() {
    let broker = TestBroker::start();
    let topics = [
        "a/b",
        "A/b",
        "a/B",
        "/a/b",
        "a/b/",
        "a//b",
        "a/b ",
        " a/b",
        "a/./b",
        "a/%62",
        "a\\b",
        "caf\u{e9}",
        "cafe\u{301}",
        "\u{212b}",
        "\u{c5}",
        "\u{fffd}",
        "\u{1f600}",
        "a/*",
        "a\u{200b}",
    ];
    for version in VERSIONS {
        // Each topic doubles as the client ID of its subscriber.
        let mut clients =
            topics.map(|topic| broker.subscriber(version, topic, topic, QoS::AtMostOnce));
        let mut publisher = broker.client(version, "publisher");
        for topic in topics {
            publisher.publish(&message(topic, QoS::AtLeastOnce, topic.as_bytes()));
        }
        // Each client receives only its own topic, unmodified.
        for (client, topic) in clients.iter_mut().zip(topics) {
            client.expect_message(topic, topic.as_bytes());
            client.expect_nothing_pending();
        }
    }
}

fn share_name_must_not_be_empty() {
    let invalid = ["$share//t", "$share//#", "$share/", "$share"];
    expect_filters_refused(&invalid, ReasonCode::TopicFilterInvalid, &[Version::V5]);
    let broker = TestBroker::start();
    let mut client = broker.subscriber(Version::V5, "client", "$share/g/t", QoS::AtMostOnce);
    // Only the exact prefix `$share/` makes a subscription shared.
    client.subscribe_to("$shared/g/t", QoS::AtMostOnce);
    client.subscribe_to("$SHARE/g/t", QoS::AtMostOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    for topic in ["t", "$shared/g/t", "$SHARE/g/t"] {
        publisher.publish(&message(topic, QoS::AtLeastOnce, b"x"));
        client.expect_message(topic, b"x");
    }
    client.expect_nothing_pending();
}

fn share_name_forbids_wildcards_and_requires_filter() {
    let invalid = [
        "$share/+/t",
        "$share/#/t",
        "$share/g+/t",
        "$share/#",
        "$share/g",
        "$share/g/",
        "$share/g/a#",
        "$share/g/a/#/b",
        "$share/g/+a",
    ];
    expect_filters_refused(&invalid, ReasonCode::TopicFilterInvalid, &[Version::V5]);
    // The filter starts after the `/` that ends the share name and may itself start with `/`.
    let broker = TestBroker::start();
    let mut client = broker.subscriber(Version::V5, "client", "$share/g//t", QoS::AtMostOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
    client.expect_nothing_pending();
    publisher.publish(&message("/t", QoS::AtLeastOnce, b"x"));
    client.expect_message("/t", b"x");
}
