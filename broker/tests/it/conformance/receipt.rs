//! Conformance tests for message receipt: once the broker accepts a message, it adds it to every
//! session with a matching subscription.
//!
//! `conformance!` registers each test with the normative statements that it checks (`v5` is MQTT
//! 5.0, `v3` is MQTT 3.1.1). The last argument of `persistent_connect` is Clean Start.
//!
//! `publish` encodes a raw PUBLISH from the version, flags, topic, packet ID, properties and
//! payload.

use quorate_model::retained::QoS;
use quorate_mqtt::version::Version;

use super::connect::persistent_connect;
use super::raw_packets::{PUBREL, acknowledgement, publish};
use crate::support::{TestBroker, VERSIONS, message};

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
            let mut client = broker.connect(&persistent_connect(version, id, false));
            client.subscribe_to(filter, QoS::ExactlyOnce);
            client.disconnect();
        }
        let mut non_matching = broker.connect(&persistent_connect(version, "other", false));
        non_matching.subscribe_to("t", QoS::ExactlyOnce);
        let mut online = broker.client(version, "online");
        online.subscribe_to("t/x", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t/x", QoS::AtLeastOnce, b"1"));
        publisher.publish(&message("t/x", QoS::ExactlyOnce, b"2"));
        online.expect_and_ack("t/x", b"1");
        online.expect_and_ack("t/x", b"2");
        for id in &offline_ids {
            let mut client = broker.connect(&persistent_connect(version, id, false));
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
        let mut unresponsive = broker.client(version, "silent");
        unresponsive.subscribe_to("t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        // Publish more messages than the subscriber's in-flight window holds. The flags 0b0010 and
        // 0b0100 are QoS 1 and QoS 2; 0x40, 0x50 and 0x70 are PUBACK, PUBREC and PUBCOMP.
        for id in 1..100 {
            publisher.send_bytes(&publish(version, 0b0010, "t", Some(id), &[], b"x"));
            assert_eq!(publisher.receive().first_byte, 0x40);
            publisher.send_bytes(&publish(version, 0b0100, "t", Some(id), &[], b"x"));
            assert_eq!(publisher.receive().first_byte, 0x50);
            publisher.send_bytes(&acknowledgement(PUBREL, id));
            assert_eq!(publisher.receive().first_byte, 0x70);
        }
    }
}

fn will_is_added_to_offline_sessions() {
    for version in VERSIONS {
        let broker = TestBroker::start();
        let mut subscriber = broker.connect(&persistent_connect(version, "offline", false));
        subscriber.subscribe_to("will", QoS::ExactlyOnce);
        subscriber.disconnect();
        let mut connect = persistent_connect(version, "with-will", true);
        connect.will = Some(quorate_mqtt::packet::LastWill {
            topic: "will",
            payload: b"bye",
            qos: QoS::ExactlyOnce,
            retain: false,
            delay_s: 0,
            properties: Default::default(),
        });
        broker.connect(&connect).close_without_disconnect();
        let mut subscriber = broker.connect(&persistent_connect(version, "offline", false));
        let received = subscriber.expect_and_ack("will", b"bye");
        assert_eq!(received.as_publish().qos, QoS::ExactlyOnce);
    }
}
