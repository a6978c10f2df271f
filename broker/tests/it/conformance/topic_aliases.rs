//! Conformance tests for MQTT 5 topic aliases, from client to broker and from broker to client.

use std::collections::BTreeMap;

use quorate_model::retained::QoS;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{PUBACK, RawConnect, publish};
use crate::support::{Client, TestBroker, message, persistent_connect};

conformance! {
    aliases_up_to_maximum_are_accepted: v5 ["3.3.2-12"];
    alias_above_maximum_closes_connection: v5 ["3.3.2-12", "4.13.1-1"];
    alias_zero_closes_connection: v5 ["3.3.2-8"];
    unmapped_alias_closes_connection: v5 ["3.3.2-7", "4.13.1-1"];
    alias_can_be_remapped: v5 ["3.3.2-12"];
    inbound_aliases_are_per_connection: v5 ["3.3.2-7"];
    outbound_aliases_are_per_connection: v5 ["3.3.2-7"];
    outbound_aliases_respect_client_maximum:
        v5 ["3.1.2-26", "3.3.2-8", "3.3.2-10", "3.3.2-11"];
    client_without_alias_support_gets_no_aliases: v5 ["3.1.2-27"];
}

/// Encodes a PUBLISH with a Topic Alias (0x23), which at QoS 1 doubles as the packet ID.
fn publish_with_alias(flags: u8, topic: &str, alias: u16, payload: &[u8]) -> Vec<u8> {
    let id = (flags > 0).then_some(alias);
    let [high, low] = alias.to_be_bytes();
    publish(Version::V5, flags, topic, id, &[0x23, high, low], payload)
}

/// Connects and also returns the broker's Topic Alias Maximum.
fn connect_for_maximum(broker: &TestBroker) -> (Client, u16) {
    let (client, connack) = broker.connect_with_connack(&persistent_connect(Version::V5, "client"));
    let maximum = connack.as_connack().capabilities.topic_alias_maximum;
    (client, maximum)
}

fn aliases_up_to_maximum_are_accepted() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("#");
    let (mut client, maximum) = connect_for_maximum(&broker);
    assert!(maximum > 0);
    for alias in 1..=maximum {
        client.send_bytes(&publish_with_alias(0, &format!("t/{alias}"), alias, b"set"));
    }
    for alias in (1..=maximum).rev() {
        client.send_bytes(&publish_with_alias(0, "", alias, b"used"));
    }
    for alias in 1..=maximum {
        watcher.expect_message(&format!("t/{alias}"), b"set");
    }
    for alias in (1..=maximum).rev() {
        watcher.expect_message(&format!("t/{alias}"), b"used");
    }
    client.expect_reply_type(&publish_with_alias(0b0010, "", 1, b"qos 1"), PUBACK);
    watcher.expect_message("t/1", b"qos 1");
}

fn alias_above_maximum_closes_connection() {
    let broker = TestBroker::start();
    let (_client, maximum) = connect_for_maximum(&broker);
    for alias in [maximum + 1, u16::MAX] {
        let bytes = publish_with_alias(0, "t", alias, b"x");
        broker.expect_violation(Version::V5, &bytes, ReasonCode::TopicAliasInvalid);
    }
    // With aliases disabled, the CONNACK advertises a maximum of 0 and any alias is invalid.
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.max_topic_alias = 0);
    let (mut client, maximum) = connect_for_maximum(&broker);
    assert_eq!(maximum, 0);
    client.send_bytes(&publish_with_alias(0, "t", 1, b"x"));
    client.expect_disconnect(ReasonCode::TopicAliasInvalid);
}

fn alias_zero_closes_connection() {
    let broker = TestBroker::start();
    for topic in ["t", ""] {
        let bytes = publish_with_alias(0, topic, 0, b"x");
        broker.expect_violation(Version::V5, &bytes, ReasonCode::TopicAliasInvalid);
    }
}

fn unmapped_alias_closes_connection() {
    let broker = TestBroker::start();
    // The three cases are: using alias 1 without setting it, using alias 2 after setting only alias
    // 1, and sending neither a topic nor an alias.
    for bytes in [
        publish_with_alias(0, "", 1, b"x"),
        [
            publish_with_alias(0, "t", 1, b"x"),
            publish_with_alias(0, "", 2, b"x"),
        ]
        .concat(),
        publish(Version::V5, 0, "", None, &[], b"x"),
    ] {
        broker.expect_violation(Version::V5, &bytes, ReasonCode::ProtocolError);
    }
}

fn alias_can_be_remapped() {
    let broker = TestBroker::start();
    let mut watcher = broker.watcher("#");
    let mut client = broker.client(Version::V5, "client");
    for topic in ["a", "b", "a"] {
        client.send_bytes(&publish_with_alias(0, topic, 1, b"set"));
        client.send_bytes(&publish_with_alias(0, "", 1, b"used"));
        watcher.expect_message(topic, b"set");
        watcher.expect_message(topic, b"used");
    }
}

fn inbound_aliases_are_per_connection() {
    let broker = TestBroker::start();
    let connect = persistent_connect(Version::V5, "client");
    let mut client = broker.connect(&connect);
    client.expect_reply_type(&publish_with_alias(0b0010, "t", 1, b"x"), PUBACK);
    client.close_without_disconnect();
    let mut client = broker.connect(&connect);
    client.send_bytes(&publish_with_alias(0b0010, "", 1, b"x"));
    client.expect_disconnect(ReasonCode::ProtocolError);
    // Aliases are not shared between clients either.
    let mut first_client = broker.client(Version::V5, "one");
    first_client.expect_reply_type(&publish_with_alias(0b0010, "t", 1, b"x"), PUBACK);
    let mut second_client = broker.client(Version::V5, "other");
    second_client.send_bytes(&publish_with_alias(0, "", 1, b"x"));
    second_client.expect_disconnect(ReasonCode::ProtocolError);
}

/// A client that tracks the aliases that the broker assigns during one connection.
struct AliasResolver {
    client: Client,
    alias_maximum: u16,
    topics: BTreeMap<u16, String>,
}

impl AliasResolver {
    fn connect(broker: &TestBroker, alias_maximum: u16) -> Self {
        let mut connect = persistent_connect(Version::V5, "resolving");
        connect.topic_alias_maximum = alias_maximum;
        Self {
            client: broker.connect(&connect),
            alias_maximum,
            topics: BTreeMap::new(),
        }
    }

    /// Expects a PUBLISH that resolves to `topic`. Returns whether it carried an alias.
    fn expect_topic(&mut self, topic: &str) -> bool {
        let received = self.client.receive();
        let publish = received.as_publish();
        let Some(alias) = publish.topic_alias else {
            assert_eq!(publish.topic, topic);
            return false;
        };
        assert!(alias.get() <= self.alias_maximum, "{alias}");
        if !publish.topic.is_empty() {
            self.topics.insert(alias.get(), publish.topic.to_owned());
        }
        assert_eq!(self.topics[&alias.get()], topic);
        true
    }
}

/// Publishes twice to each of 20 topics and returns the topics in publish order.
fn publish_to_topics_twice(broker: &TestBroker) -> Vec<String> {
    let mut publisher = broker.client(Version::V5, "publisher");
    let topics: Vec<String> = (0..40).map(|number| format!("t/{}", number % 20)).collect();
    for topic in &topics {
        publisher.publish(&message(topic, QoS::ExactlyOnce, b"x"));
    }
    topics
}

fn outbound_aliases_respect_client_maximum() {
    let broker = TestBroker::start();
    for maximum in [1, 2, 10, u16::MAX] {
        let mut resolver = AliasResolver::connect(&broker, maximum);
        resolver.client.subscribe_to("t/+", QoS::AtMostOnce);
        let topics = publish_to_topics_twice(&broker);
        let aliased = topics.iter().filter(|topic| resolver.expect_topic(topic));
        assert!(aliased.count() > 0, "no alias of {maximum} was used");
    }
}

/// Each reconnect resumes the session and resends its unacknowledged message, which must not rely
/// on an alias from an earlier connection.
fn outbound_aliases_are_per_connection() {
    let broker = TestBroker::start();
    let mut resolver = AliasResolver::connect(&broker, 16);
    resolver.client.subscribe_to("unacked", QoS::AtLeastOnce);
    broker.publish(Version::V5, &message("unacked", QoS::AtLeastOnce, b"x"));
    assert!(resolver.expect_topic("unacked"), "no alias was used");
    resolver.client.close_without_disconnect();
    for maximum in [16, 16, 2, 16] {
        let mut resolver = AliasResolver::connect(&broker, maximum);
        resolver.expect_topic("unacked");
        resolver.client.subscribe_to("t/+", QoS::AtMostOnce);
        for topic in publish_to_topics_twice(&broker) {
            resolver.expect_topic(&topic);
        }
        resolver.client.close_without_disconnect();
    }
}

fn client_without_alias_support_gets_no_aliases() {
    let broker = TestBroker::start();
    // Topic Alias Maximum (0x22) is either absent or 0.
    for property in [&[][..], &[0x22, 0, 0]] {
        let connect = RawConnect::new(Version::V5, "client").property(property);
        let mut client = broker.expect_accepted(Version::V5, &connect.encode());
        client.subscribe_to("t/+", QoS::AtMostOnce);
        for topic in publish_to_topics_twice(&broker) {
            let received = client.expect_message(&topic, b"x");
            assert_eq!(received.as_publish().topic_alias, None);
        }
    }
}
