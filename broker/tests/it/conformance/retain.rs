//! Conformance tests for retained messages: storing, replacing and deleting them, and the RETAIN
//! flag on deliveries.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Publish, SubscriptionOptions};
use quorate_mqtt::version::Version;

use crate::support::{Client, EVERY_QOS, TestBroker, VERSIONS, message, retained_message};

conformance! {
    retained_message_replaces_previous: v5 ["3.3.1-5"], v3 ["3.3.1-5"];
    new_subscription_gets_latest_retained_per_topic:
        v5 ["3.3.1-5", "3.3.1-9"], v3 ["3.3.1-6"];
    many_retained_messages_are_each_sent_once: v5 ["3.3.1-9"], v3 ["3.3.1-6"];
    qos0_retained_message_replaces_previous: v5 ["3.3.1-5"], v3 ["3.3.1-7"];
    empty_payload_deletes_retained_message: v5 ["3.3.1-6"], v3 ["3.3.1-10"];
    empty_payload_is_not_retained: v5 ["3.3.1-7"], v3 ["3.3.1-11"];
    non_retained_publish_keeps_retained_message:
        v5 ["3.3.1-8"], v3 ["3.3.1-12"];
    retain_flag_is_set_for_new_subscription: v3 ["3.3.1-8"];
    retain_flag_is_cleared_for_live_delivery: v5 ["3.3.1-12"], v3 ["3.3.1-9"];
    retain_as_published_preserves_flag: v5 ["3.3.1-13"];
    retained_message_outlives_publisher_session: v5 ["3.3.1-5"], v3 ["3.3.1-5"];
}

/// Publishes and waits until the cluster has committed any resulting change to retained messages.
fn publish_and_wait(publisher: &mut Client, publish: &Publish<'_>) {
    publisher.publish(publish);
    // QoS 0 has no ack to wait for. Commits are ordered, so the ack of this later retained publish
    // shows that the first one has committed too.
    let barrier = retained_message("barrier", QoS::AtLeastOnce, b"");
    publisher.publish(&barrier);
}

/// Asserts the retained payload and QoS that a new subscriber receives, in every MQTT version.
fn expect_retained(broker: &TestBroker, topic: &str, expected: Option<(&[u8], QoS)>) {
    for version in VERSIONS {
        let mut subscriber = broker.subscriber(version, "late", topic, QoS::ExactlyOnce);
        if let Some((payload, qos)) = expected {
            let received = subscriber.expect_and_ack(topic, payload);
            let publish = received.as_publish();
            assert_eq!((publish.qos, publish.retain), (qos, true));
        }
        subscriber.expect_nothing_pending();
    }
}

fn retained_message_replaces_previous() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let mut publisher = broker.client(version, "publisher");
        for (old_qos, new_qos) in EVERY_QOS
            .into_iter()
            .flat_map(|old_qos| EVERY_QOS.map(|new_qos| (old_qos, new_qos)))
        {
            publish_and_wait(&mut publisher, &retained_message("t", old_qos, b"before"));
            expect_retained(&broker, "t", Some((b"before", old_qos)));
            publish_and_wait(&mut publisher, &retained_message("t", new_qos, b"after"));
            expect_retained(&broker, "t", Some((b"after", new_qos)));
        }
    }
}

/// Acknowledges and checks exactly `count` messages. Returns their topics, sorted.
fn receive_topics(client: &mut Client, count: usize, check: impl Fn(&Publish<'_>)) -> Vec<String> {
    let mut topics = Vec::new();
    for _ in 0..count {
        let received = client.receive_and_ack();
        check(&received.as_publish());
        topics.push(received.as_publish().topic.to_owned());
    }
    client.expect_nothing_pending();
    topics.sort_unstable();
    topics
}

fn new_subscription_gets_latest_retained_per_topic() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    for payload in [b"1", b"2"] {
        for topic in ["a/x", "a/y", "a/x/deep", "b/x", "a", "$hidden/a"] {
            publisher.publish(&retained_message(topic, QoS::AtLeastOnce, payload));
        }
    }
    for version in VERSIONS {
        for (filter, topics) in [
            ("a/x", &["a/x"][..]),
            ("a/+", &["a/x", "a/y"]),
            ("a/#", &["a", "a/x", "a/x/deep", "a/y"]),
            ("+/x", &["a/x", "b/x"]),
            ("#", &["a", "a/x", "a/x/deep", "a/y", "b/x"]),
            ("$hidden/+", &["$hidden/a"]),
            ("c/#", &[]),
        ] {
            let mut subscriber = broker.subscriber(version, "late", filter, QoS::AtLeastOnce);
            let received_topics = receive_topics(&mut subscriber, topics.len(), |publish| {
                assert_eq!(publish.payload, b"2");
            });
            assert_eq!(received_topics, topics, "{filter}");
        }
    }
}

/// Uses more retained messages than the broker keeps in flight to one client, or fetches in one
/// read from the replicated state that stores them.
fn many_retained_messages_are_each_sent_once() {
    const TOPIC_COUNT: usize = 200;
    let broker = TestBroker::start();
    for qos in EVERY_QOS {
        let mut publisher = broker.client(Version::V5, "publisher");
        let prefix = qos as u8;
        let topics: Vec<String> = (0..TOPIC_COUNT)
            .map(|number| format!("{prefix}/{number:03}"))
            .collect();
        for topic in &topics {
            publisher.publish(&retained_message(topic, qos, topic.as_bytes()));
        }
        let other = retained_message("other", QoS::AtLeastOnce, b"x");
        publish_and_wait(&mut publisher, &other);
        for version in VERSIONS {
            let mut subscriber = broker.client(version, "late");
            // Each SUBSCRIBE delivers the full set again.
            for _ in 0..2 {
                subscriber.subscribe_to(&format!("{prefix}/+"), QoS::ExactlyOnce);
                let received_topics = receive_topics(&mut subscriber, topics.len(), |publish| {
                    assert_eq!((publish.qos, publish.retain), (qos, true));
                    assert_eq!(publish.payload, publish.topic.as_bytes());
                });
                assert_eq!(received_topics, topics, "{version}");
            }
        }
    }
}

fn qos0_retained_message_replaces_previous() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&retained_message("t", QoS::ExactlyOnce, b"before"));
        let replacement = retained_message("t", QoS::AtMostOnce, b"after");
        publish_and_wait(&mut publisher, &replacement);
        expect_retained(&broker, "t", Some((b"after", QoS::AtMostOnce)));
    }
}

fn empty_payload_deletes_retained_message() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for qos in EVERY_QOS {
            let mut publisher = broker.client(version, "publisher");
            publisher.publish(&retained_message("t", QoS::AtLeastOnce, b"retained"));
            publisher.publish(&retained_message("t/other", QoS::AtLeastOnce, b"retained"));
            let mut online = broker.subscriber(version, "online", "t", QoS::ExactlyOnce);
            online.expect_and_ack("t", b"retained");
            publish_and_wait(&mut publisher, &retained_message("t", qos, b""));
            // Existing subscribers receive the empty message as a normal delivery.
            let received = online.expect_and_ack("t", b"");
            let publish = received.as_publish();
            assert_eq!((publish.qos, publish.retain), (qos, false));
            expect_retained(&broker, "t", None);
            expect_retained(&broker, "t/other", Some((b"retained", QoS::AtLeastOnce)));
        }
    }
}

fn empty_payload_is_not_retained() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for qos in EVERY_QOS {
            let mut publisher = broker.client(version, "publisher");
            publish_and_wait(&mut publisher, &retained_message("never", qos, b""));
            expect_retained(&broker, "never", None);
        }
    }
}

fn non_retained_publish_keeps_retained_message() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for qos in EVERY_QOS {
            let mut publisher = broker.client(version, "publisher");
            publisher.publish(&retained_message("t", QoS::AtLeastOnce, b"retained"));
            publish_and_wait(&mut publisher, &message("t", qos, b"live"));
            expect_retained(&broker, "t", Some((b"retained", QoS::AtLeastOnce)));
            publish_and_wait(&mut publisher, &message("t", qos, b""));
            expect_retained(&broker, "t", Some((b"retained", QoS::AtLeastOnce)));
            publish_and_wait(&mut publisher, &message("other", qos, b"live"));
            expect_retained(&broker, "other", None);
        }
    }
}

fn retain_flag_is_set_for_new_subscription() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&retained_message("t", QoS::AtLeastOnce, b"retained"));
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        // 0x31 and 0x33 are a PUBLISH with RETAIN at QoS 0 and 1; the message's own QoS caps the
        // third delivery. Subscribing again counts as a new subscription.
        for (qos, first_byte) in EVERY_QOS.into_iter().zip([0x31, 0x33, 0x33]) {
            client.subscribe_to("t", qos);
            let received = client.expect_and_ack("t", b"retained");
            assert_eq!(received.first_byte, first_byte);
        }
    }
}

fn retain_flag_is_cleared_for_live_delivery() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        for qos in EVERY_QOS {
            let topic = format!("{version}/{}", qos as u8);
            let mut client = broker.subscriber(version, "client", &topic, QoS::ExactlyOnce);
            let mut publisher = broker.client(version, "publisher");
            for retain in [true, false] {
                let mut publish = message(&topic, qos, b"x");
                publish.retain = retain;
                publisher.publish(&publish);
                let received = client.expect_and_ack(&topic, b"x");
                // A PUBLISH (0x30) with the QoS in bits 1 and 2, and RETAIN (bit 0) clear.
                assert_eq!(received.first_byte, 0x30 | (qos as u8) << 1);
            }
        }
    }
}

fn retain_as_published_preserves_flag() {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    let mut options = SubscriptionOptions::from_qos(QoS::ExactlyOnce);
    options.retain_as_published = true;
    client.subscribe(&[("t", options)]);
    let mut publisher = broker.client(Version::V3_1_1, "publisher");
    for qos in EVERY_QOS {
        for retain in [true, false] {
            let mut publish = message("t", qos, b"x");
            publish.retain = retain;
            publisher.publish(&publish);
            let received = client.expect_and_ack("t", b"x");
            let flags = (qos as u8) << 1 | u8::from(retain);
            assert_eq!(received.first_byte, 0x30 | flags);
        }
    }
    // Subscribing again resends the retained message. Without the option, live deliveries have
    // RETAIN cleared again.
    client.subscribe(&[("t", SubscriptionOptions::from_qos(QoS::AtMostOnce))]);
    client.expect_and_ack("t", b"x");
    publisher.publish(&retained_message("t", QoS::AtLeastOnce, b"y"));
    assert_eq!(client.expect_and_ack("t", b"y").first_byte, 0x30);
}

fn retained_message_outlives_publisher_session() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut publisher = broker.client(version, "publisher");
        let payload = version.to_string().into_bytes();
        publisher.publish(&retained_message("t", QoS::AtLeastOnce, &payload));
        publisher.disconnect();
        // A clean start discards the publisher's session.
        broker.connect_and_abort(&Connect::new(version, "publisher"));
        expect_retained(&broker, "t", Some((&payload[..], QoS::AtLeastOnce)));
    }
}
