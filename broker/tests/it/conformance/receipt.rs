//! Conformance tests for message receipt: once the broker accepts a message, it adds it to every
//! session with a matching subscription.

use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use super::raw_packets::{PUBACK, PUBCOMP, PUBREC, PUBREL, acknowledgement, simple_publish};
use crate::support::{
    TestBroker, VERSIONS, clean_start_connect, last_will, message, persistent_connect,
};

conformance! {
    message_is_added_to_every_matching_session: v5 ["4.5.0-1"], v3 ["4.5.0-1"];
    publish_is_acked_regardless_of_subscribers: v3 ["4.5.0-2"];
    will_is_added_to_offline_sessions: v5 ["4.5.0-1"], v3 ["4.5.0-1"];
}

fn message_is_added_to_every_matching_session() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let filters = ["t/x", "t/+", "#", "t/#", "+/x"];
        let offline_ids: Vec<String> = (0..10).map(|number| format!("offline{number}")).collect();
        for (id, filter) in offline_ids.iter().zip(filters.into_iter().cycle()) {
            broker.subscribe_offline(&persistent_connect(version, id), filter, QoS::ExactlyOnce);
        }
        let mut non_matching =
            broker.subscriber_with(&persistent_connect(version, "other"), "t", QoS::ExactlyOnce);
        let mut online = broker.subscriber(version, "online", "t/x", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t/x", QoS::AtLeastOnce, b"1"));
        publisher.publish(&message("t/x", QoS::ExactlyOnce, b"2"));
        online.expect_and_ack("t/x", b"1");
        online.expect_and_ack("t/x", b"2");
        for id in &offline_ids {
            let mut client = broker.connect(&persistent_connect(version, id));
            client.expect_and_ack("t/x", b"1");
            client.expect_and_ack("t/x", b"2");
            client.expect_nothing_pending();
        }
        non_matching.expect_nothing_pending();
    }
}

/// A subscriber that acknowledges nothing does not hold up the publisher's acknowledgements.
fn publish_is_acked_regardless_of_subscribers() {
    let broker = TestBroker::start();
    for version in [Version::V3_1, Version::V3_1_1] {
        let _unresponsive = broker.subscriber(version, "silent", "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        // Publish more messages than the subscriber's in-flight window holds.
        for id in 1..100 {
            publisher.expect_reply_type(&simple_publish(version, 0b0010, id), PUBACK);
            publisher.expect_reply_type(&simple_publish(version, 0b0100, id), PUBREC);
            publisher.expect_reply_type(&acknowledgement(PUBREL, id), PUBCOMP);
        }
    }
}

fn will_is_added_to_offline_sessions() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let connect = persistent_connect(version, "offline");
        broker.subscribe_offline(&connect, "will", QoS::ExactlyOnce);
        let mut connect = clean_start_connect(version, "with-will");
        connect.will = Some(last_will("will", QoS::ExactlyOnce, b"bye"));
        broker.connect_and_abort(&connect);
        let mut subscriber = broker.connect(&persistent_connect(version, "offline"));
        let received = subscriber.expect_and_ack("will", b"bye");
        assert_eq!(received.as_publish().qos, QoS::ExactlyOnce);
    }
}
