//! Conformance tests for UNSUBSCRIBE: new deliveries stop, while deliveries already in flight
//! complete.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{UNSUBACK, join, subscribe, unsubscribe};
use crate::support::{TestBroker, VERSIONS, message, persistent_connect, retained_message};

conformance! {
    unsubscribe_without_filter_closes_connection:
        v5 ["3.10.3-2"], v3 ["3.10.3-2", "4.8.0-1"];
    unsubscribe_requires_exact_filter: v5 ["3.10.4-1", "4.7.3-4"], v3 ["3.10.4-1", "4.7.3-4"];
    no_new_messages_after_unsubscribe: v5 ["3.10.4-1"], v3 ["3.10.4-1", "3.10.4-2"];
    unsubscribe_stops_pending_retained_messages: v3 ["3.10.4-2"];
    in_flight_messages_complete_after_unsubscribe: v3 ["3.10.4-3"];
    every_unsubscribe_gets_unsuback:
        v5 ["3.10.4-4", "3.10.4-5"], v3 ["3.10.4-4", "3.10.4-5"];
    multiple_filters_act_as_separate_unsubscribes: v5 ["3.10.4-6"], v3 ["3.10.4-6"];
    unsubscribe_does_not_affect_other_clients: v5 ["3.10.4-1"], v3 ["3.10.4-1"];
}

fn unsubscribe_without_filter_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let bytes = unsubscribe(version, 1, &[]);
        broker.expect_violation(version, &bytes, ReasonCode::ProtocolError);
    }
}

fn unsubscribe_requires_exact_filter() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "a/+", QoS::AtMostOnce);
        let mut publisher = broker.client(version, "publisher");
        for other_filter in ["a/b", "a/#", "#", "A/+", "a/+/", "/a/+", "+/+", "a/+/#"] {
            let codes = client.unsubscribe(&[other_filter]);
            let is_unknown = |code: ReasonCode| code == ReasonCode::NoSubscriptionExisted;
            assert!(codes.into_iter().all(is_unknown));
            publisher.publish(&message("a/b", QoS::AtLeastOnce, b"x"));
            client.expect_message("a/b", b"x");
        }
        client.unsubscribe(&["a/+"]);
        publisher.publish(&message("a/b", QoS::AtLeastOnce, b"x"));
        client.expect_nothing_pending();
        // Precomposed and decomposed forms of an accented character are different filters.
        client.subscribe_to("caf\u{e9}", QoS::AtMostOnce);
        client.unsubscribe(&["cafe\u{301}"]);
        publisher.publish(&message("caf\u{e9}", QoS::AtLeastOnce, b"x"));
        client.expect_message("caf\u{e9}", b"x");
    }
}

fn no_new_messages_after_unsubscribe() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = persistent_connect(version, "client");
        let mut client = broker.connect(&connect);
        for filter in ["t", "t/#", "+"] {
            client.subscribe_to(filter, QoS::AtLeastOnce);
        }
        client.unsubscribe(&["t", "t/#"]);
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t", QoS::AtLeastOnce, b"still matches"));
        client.expect_and_ack("t", b"still matches");
        publisher.publish(&message("t/x", QoS::AtLeastOnce, b"no match"));
        client.unsubscribe(&["+"]);
        publisher.publish(&message("t", QoS::AtLeastOnce, b"no match"));
        client.expect_nothing_pending();
        // Nothing is queued for the session while it is offline either.
        client.disconnect();
        publisher.publish(&message("t", QoS::AtLeastOnce, b"no match"));
        broker.connect(&connect).expect_nothing_pending();
        broker.discard_session(version, "client");
    }
}

/// Retained messages that are not yet in flight are dropped with the subscription.
fn unsubscribe_stops_pending_retained_messages() {
    const RETAINED_COUNT: usize = 200;
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.max_inflight = 32.try_into().ok());
    let mut publisher = broker.client(Version::V5, "publisher");
    for number in 0..RETAINED_COUNT {
        let topic = format!("r/{number}");
        publisher.publish(&retained_message(&topic, QoS::AtLeastOnce, b"x"));
    }
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        // Pipeline both packets, so that the UNSUBSCRIBE is handled before the subscription is
        // committed to the cluster state. No retained message may then be sent.
        client.send_bytes(&join(&[
            &subscribe(version, 1, &[], &[(b"r/#", 0)]),
            &unsubscribe(version, 2, &[b"r/#"]),
        ]));
        let mut first_bytes = [client.receive().first_byte, client.receive().first_byte];
        first_bytes.sort_unstable();
        // SUBACK and UNSUBACK.
        assert_eq!(first_bytes, [0x90, 0xb0]);
        client.expect_nothing_pending();
        // Unsubscribe while most retained messages are waiting for space in the in-flight window.
        client.subscribe_to("r/#", QoS::AtLeastOnce);
        client.send_bytes(&unsubscribe(version, 2, &[b"r/#"]));
        let mut in_flight = Vec::new();
        loop {
            let packet = client.receive();
            match packet.packet() {
                Packet::Publish(_) => in_flight.push(packet),
                Packet::UnsubAck(_) => break,
                other => panic!("expected an UNSUBACK, got {other:?}"),
            }
        }
        // Acknowledge messages until a ping round trip brings no more.
        let mut received_count = 0;
        while !in_flight.is_empty() {
            received_count += in_flight.len();
            for packet in in_flight.drain(..) {
                client.acknowledge(&packet.as_publish());
            }
            client.send(&Packet::PingReq);
            while let packet = client.receive()
                && packet.packet() != Packet::PingResp
            {
                in_flight.push(packet);
            }
        }
        assert!(
            received_count < RETAINED_COUNT / 2,
            "received {received_count} retained messages despite unsubscribing"
        );
    }
}

fn in_flight_messages_complete_after_unsubscribe() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let connect = persistent_connect(version, "client");
        let mut client = broker.subscriber_with(&connect, "t", QoS::ExactlyOnce);
        let mut publisher = broker.client(version, "publisher");
        publisher.publish(&message("t", QoS::AtLeastOnce, b"one"));
        publisher.publish(&message("t", QoS::ExactlyOnce, b"two"));
        let qos1_message = client.expect_message("t", b"one");
        let qos2_message = client.expect_message("t", b"two");
        client.unsubscribe(&["t"]);
        client.acknowledge(&qos2_message.as_publish());
        client.expect_nothing_pending();
        // The unacknowledged QoS 1 message is still resent after a reconnect.
        client.close_without_disconnect();
        let mut client = broker.connect(&connect);
        let resent = client.expect_message("t", b"one");
        assert_eq!(resent.publish_id(), qos1_message.publish_id());
        client.acknowledge(&resent.as_publish());
        client.expect_nothing_pending();
        client.close_without_disconnect();
        broker.connect(&connect).expect_nothing_pending();
        broker.discard_session(version, "client");
    }
}

fn every_unsubscribe_gets_unsuback() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.subscriber(version, "client", "t", QoS::AtMostOnce);
        // An existing subscription, one already removed, and one that never existed.
        for (filter, id) in [(&b"t"[..], 5_u16), (b"t", 6), (b"never/#", 0xffff)] {
            client.send_bytes(&unsubscribe(version, id, &[filter]));
            client.expect_response(UNSUBACK, id);
            client.expect_nothing_pending();
        }
    }
}

fn multiple_filters_act_as_separate_unsubscribes() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        let filters = ["a", "b/+", "c/#", "d"];
        let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
        client.subscribe(&filters.map(|filter| (filter, options)));
        // One UNSUBACK covers all filters, including a repeated and an unknown one.
        let codes = client.unsubscribe(&["a", "c/#", "a", "x", "b/+"]);
        if version.is_v5() {
            let codes: Vec<u8> = codes.iter().map(|code| code.byte()).collect();
            // 0x11 is No Subscription Existed.
            assert_eq!(codes, [0, 0, 0x11, 0x11, 0]);
        }
        let mut publisher = broker.client(version, "publisher");
        for topic in ["a", "b/x", "c/x/y", "d"] {
            publisher.publish(&message(topic, QoS::AtLeastOnce, b"x"));
        }
        client.expect_message("d", b"x");
        client.expect_nothing_pending();
    }
}

fn unsubscribe_does_not_affect_other_clients() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut remaining = broker.client(version, "remaining");
        let mut unsubscriber = broker.client(version, "unsubscriber");
        let mut group_member = broker.client(version, "group-member");
        remaining.subscribe_to("t", QoS::AtMostOnce);
        unsubscriber.subscribe_to("t", QoS::AtMostOnce);
        group_member.subscribe_to("$share/g/t", QoS::AtMostOnce);
        unsubscriber.unsubscribe(&["t"]);
        unsubscriber.unsubscribe(&["$share/g/t"]);
        broker.publish(version, &message("t", QoS::AtLeastOnce, b"x"));
        remaining.expect_message("t", b"x");
        group_member.expect_message("t", b"x");
        unsubscriber.expect_nothing_pending();
    }
}
