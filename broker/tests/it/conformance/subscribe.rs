//! Conformance tests for SUBSCRIBE: validation, subscription options, replacing a subscription and
//! the granted QoS.
//!
//! The body of a SUBACK is the packet ID, the MQTT 5 Property Length, and for each filter the
//! granted QoS or a failure code such as 0x80.

use std::thread;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::raw_packets::{SUBACK, join, subscribe};
use crate::support::{
    Client, EVERY_QOS, TestBroker, VERSIONS, message, persistent_connect, retained_message,
};

conformance! {
    subscribe_without_filter_closes_connection:
        v5 ["3.8.3-2"], v3 ["3.8.3-3", "4.8.0-1"];
    reserved_option_bits_close_connection: v5 ["3.8.3-5", "4.13.1-1"];
    no_local_suppresses_own_messages: v5 ["3.8.3-3"];
    no_local_on_shared_subscription_closes_connection: v5 ["3.8.3-4"];
    every_subscribe_gets_suback: v5 ["3.8.4-1"], v3 ["3.8.4-1"];
    same_filter_replaces_subscription: v5 ["3.8.4-3"];
    replacing_subscription_loses_no_messages: v5 ["3.8.4-4"];
    multiple_filters_act_as_separate_subscribes: v5 ["3.8.4-5", "3.8.4-6"], v3 ["3.8.4-4"];
    delivery_qos_is_capped_by_granted_qos: v5 ["3.8.4-7", "3.8.4-8"];
    suback_waits_for_commit: v5 ["3.8.4-1", "3.8.4-7"], v3 ["3.8.4-1"];
    granted_subscription_survives_earlier_failure: v5 ["3.8.4-7"], v3 ["3.8.4-4"];
    failed_subscription_is_reported_in_suback: v5 ["3.8.4-7"];
    unsupported_filters_are_refused: v3 ["3.8.3-2"];
    requested_qos_3_closes_connection: v5 ["4.13.1-1"], v3 ["4.8.0-1"];
}

fn subscribe_without_filter_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let bytes = subscribe(version, 1, &[], &[]);
        broker.expect_violation(version, &bytes, ReasonCode::ProtocolError);
        // A filter without its options byte is malformed.
        let mut bytes = subscribe(version, 1, &[], &[(b"t", 0)]);
        bytes.pop();
        // Shorten the Remaining Length to match.
        bytes[1] -= 1;
        broker.expect_violation(version, &bytes, ReasonCode::MalformedPacket);
    }
}

fn reserved_option_bits_close_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let first_reserved_bit = if version.is_v5() { 6 } else { 2 };
        for bit in first_reserved_bit..8 {
            let bytes = subscribe(version, 1, &[], &[(b"fine", 0), (b"t", 1 << bit)]);
            broker.expect_violation(version, &bytes, ReasonCode::MalformedPacket);
        }
    }
    // The defined option bits can be combined, but Retain Handling 3 is a protocol error.
    let mut client = broker.client(Version::V5, "client");
    client.send_bytes(&subscribe(Version::V5, 1, &[], &[(b"t", 0b0010_1110)]));
    assert_eq!(client.receive().body, [0, 1, 0, 2]);
    client.send_bytes(&subscribe(Version::V5, 1, &[], &[(b"t", 0b0011_0000)]));
    client.expect_disconnect(ReasonCode::ProtocolError);
}

fn no_local_suppresses_own_messages() {
    let broker = TestBroker::start();
    let mut no_local = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    no_local.no_local = true;
    let connect = persistent_connect(Version::V5, "client");
    let mut client = broker.connect(&connect);
    client.subscribe(&[("t", no_local), ("both/#", no_local)]);
    let mut other = broker.client(Version::V5, "other");
    for qos in EVERY_QOS {
        client.publish(&message("t", qos, b"own"));
        client.expect_nothing_pending();
        other.publish(&message("t", qos, b"from other"));
        client.expect_and_ack("t", b"from other");
    }
    // No Local applies to the client ID, so it also holds after a reconnect.
    client.close_without_disconnect();
    let mut client = broker.connect(&connect);
    client.publish(&message("t", QoS::AtLeastOnce, b"own"));
    client.expect_nothing_pending();
    // An overlapping subscription without No Local still receives the client's own messages.
    client.subscribe_to("both/x", QoS::AtMostOnce);
    client.publish(&message("both/x", QoS::AtMostOnce, b"own"));
    client.expect_message("both/x", b"own");
    client.expect_nothing_pending();
}

fn no_local_on_shared_subscription_closes_connection() {
    let broker = TestBroker::start();
    for filters in [
        &[(&b"$share/g/t"[..], 0b100)][..],
        &[(b"t", 0b100), (b"$share/g/t", 0b101)],
    ] {
        let bytes = subscribe(Version::V5, 1, &[], filters);
        broker.expect_violation(Version::V5, &bytes, ReasonCode::ProtocolError);
    }
}

fn every_subscribe_gets_suback() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        let property_bytes: &[u8] = if version.is_v5() { &[0] } else { &[] };
        // A new filter, the same filter again, and a filter that another client already has.
        for filter in ["a", "a", "b/#"] {
            client.send_bytes(&subscribe(version, 9, &[], &[(filter.as_bytes(), 1)]));
            client.expect_packet(SUBACK, &join(&[&[0, 9], property_bytes, &[1]]));
            broker.subscriber(version, "other", "b/#", QoS::AtLeastOnce);
        }
    }
}

fn same_filter_replaces_subscription() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        let mut publisher = broker.client(version, "publisher");
        for qos in [2, 0, 1, 2].map(|index| EVERY_QOS[index]) {
            client.subscribe_to("t/+", qos);
            publisher.publish(&message("t/x", QoS::ExactlyOnce, b"once"));
            let received = client.expect_and_ack("t/x", b"once");
            assert_eq!(received.as_publish().qos, qos);
            client.expect_nothing_pending();
        }
        // One UNSUBSCRIBE removes the subscription, however often it was replaced.
        client.unsubscribe(&["t/+"]);
        publisher.publish(&message("t/x", QoS::ExactlyOnce, b"none"));
        client.expect_nothing_pending();
    }
    // The other options and the Subscription Identifier (property 0x0b) are replaced too.
    let mut client = broker.client(Version::V5, "client");
    client.send_bytes(&subscribe(Version::V5, 1, &[0x0b, 7], &[(b"t", 0b0100)]));
    assert_eq!(client.receive().first_byte, SUBACK);
    client.publish(&message("t", QoS::AtMostOnce, b"own"));
    client.expect_nothing_pending();
    client.expect_reply_type(&subscribe(Version::V5, 1, &[], &[(b"t", 0)]), SUBACK);
    client.publish(&message("t", QoS::AtMostOnce, b"own"));
    let received = client.expect_message("t", b"own");
    assert!(received.as_publish().subscription_ids.is_empty());
}

/// Replaces the subscription repeatedly while a publisher streams messages to it.
fn replacing_subscription_loses_no_messages() {
    for version in VERSIONS {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            expect_no_loss_while_resubscribing(version, qos);
        }
    }
}

fn expect_no_loss_while_resubscribing(version: Version, qos: QoS) {
    const MESSAGE_COUNT: u16 = 500;
    const SUBSCRIBE_COUNT: u16 = 100;
    let broker = TestBroker::start();
    let mut client = broker.subscriber(version, "client", "t", qos);
    let mut publisher = broker.client(version, "publisher");
    let publisher_thread = thread::spawn(move || {
        for number in 0..MESSAGE_COUNT {
            publisher.publish(&message("t", qos, &number.to_be_bytes()));
        }
        publisher.expect_nothing_pending();
    });
    let resubscribe = subscribe(version, 1, &[], &[(b"t", qos as u8)]);
    let mut subscribes_sent = 0;
    let mut subacks_received = 0;
    let mut messages_received = 0_u16;
    while messages_received < MESSAGE_COUNT || subacks_received < SUBSCRIBE_COUNT {
        if subscribes_sent < SUBSCRIBE_COUNT {
            client.send_bytes(&resubscribe);
            subscribes_sent += 1;
        }
        let packet = client.receive();
        if packet.first_byte == SUBACK {
            subacks_received += 1;
            continue;
        }
        let publish = packet.as_publish();
        assert_eq!((publish.qos, publish.duplicate), (qos, false));
        assert_eq!(publish.payload, messages_received.to_be_bytes());
        client.acknowledge(&publish);
        messages_received += 1;
    }
    client.expect_nothing_pending();
    publisher_thread.join().unwrap();
}

fn multiple_filters_act_as_separate_subscribes() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&retained_message("c/1", QoS::AtLeastOnce, b"retained"));
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        // For a repeated filter, the last occurrence wins.
        let filters = [("a", 0), ("b/+", 1), ("c/#", 2), ("a", 2)];
        let requests =
            filters.map(|(filter, qos)| (filter, SubscriptionOptions::from_qos(EVERY_QOS[qos])));
        let granted = client.subscribe(&requests);
        let granted: Vec<u8> = granted.iter().map(|code| code.byte()).collect();
        assert_eq!(granted, [0, 1, 2, 2]);
        client.expect_and_ack("c/1", b"retained");
        client.expect_nothing_pending();
        for (topic, qos) in [("a", 2), ("b/x", 1), ("c/x", 2)] {
            publisher.publish(&message(topic, QoS::ExactlyOnce, b"x"));
            let received = client.expect_and_ack(topic, b"x");
            assert_eq!(received.as_publish().qos, EVERY_QOS[qos]);
        }
        client.expect_nothing_pending();
    }
}

fn delivery_qos_is_capped_by_granted_qos() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut client = broker.client(version, "client");
        let mut publisher = broker.client(version, "publisher");
        for requested in EVERY_QOS {
            let codes = client.subscribe(&[("t", SubscriptionOptions::from_qos(requested))]);
            let granted = EVERY_QOS[usize::from(codes[0].byte())];
            assert!(granted <= requested);
            for published in EVERY_QOS {
                publisher.publish(&message("t", published, b"x"));
                let received = client.expect_and_ack("t", b"x");
                assert_eq!(received.as_publish().qos, published.min(granted));
            }
        }
    }
}

/// A subscription that the cluster cannot commit must fail, because other nodes would not forward
/// messages for it.
fn failed_subscription_is_reported_in_suback() {
    let broker = TestBroker::start();
    for version in [Version::V3_1_1, Version::V5] {
        let mut client = broker.client(version, "client");
        let mut publisher = broker.client(version, "publisher");
        broker.control_plane.set_unavailable(true);
        let codes = client.subscribe(&[("t", SubscriptionOptions::from_qos(QoS::AtLeastOnce))]);
        assert_eq!(codes, [ReasonCode::UnspecifiedError]);
        publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
        client.expect_nothing_pending();
        broker.control_plane.set_unavailable(false);
        client.subscribe_to("t", QoS::AtLeastOnce);
        publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
        client.expect_and_ack("t", b"x");
    }
}

/// No SUBACK is sent before the cluster has committed the subscription, even if an earlier
/// SUBSCRIBE has already requested the same filter.
fn suback_waits_for_commit() {
    for version in [Version::V3_1_1, Version::V5] {
        let broker = TestBroker::start();
        let mut first = broker.client(version, "first");
        let mut second = broker.client(version, "second");
        broker.control_plane.pause_commits();
        // The PINGREQ round trip also shows that the broker has read the SUBSCRIBE.
        let subscribe_without_suback = |client: &mut Client, id| {
            client.send_bytes(&subscribe(version, id, &[], &[(b"t", 1)]));
            client.expect_nothing_pending();
        };
        subscribe_without_suback(&mut first, 1);
        subscribe_without_suback(&mut first, 2);
        subscribe_without_suback(&mut second, 1);
        // Each SUBSCRIBE proposes its own change to the cluster state. Commit them one by one.
        for _ in 0..3 {
            broker.control_plane.wait_for_pending_proposals(1);
            broker.control_plane.commit_next();
        }
        let subacks = [first.receive(), first.receive(), second.receive()];
        // The second byte of the body is the low byte of the packet ID.
        let subacks = subacks.map(|suback| (suback.first_byte, suback.body[1]));
        assert_eq!(subacks, [(0x90, 1), (0x90, 2), (0x90, 1)]);
    }
}

/// Of two pending SUBSCRIBEs for one filter, the first fails and the second succeeds. The failure
/// must not remove the granted subscription.
fn granted_subscription_survives_earlier_failure() {
    for version in [Version::V3_1_1, Version::V5] {
        let broker = TestBroker::start();
        let mut client = broker.client(version, "client");
        broker.control_plane.pause_commits();
        for id in [1, 2] {
            client.send_bytes(&subscribe(version, id, &[], &[(b"t", 1)]));
            client.expect_nothing_pending();
        }
        broker.control_plane.fail_next();
        assert_eq!(client.receive().body.last(), Some(&0x80));
        broker.control_plane.commit_next();
        assert_eq!(client.receive().body.last(), Some(&1));
        // Commits are still paused, and a CONNECT needs one to register its client ID.
        let mut publisher = broker.send_connect(&Connect::new(version, "publisher"));
        broker.control_plane.wait_for_pending_proposals(1);
        broker.control_plane.commit_next();
        publisher.receive();
        publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
        client.expect_and_ack("t", b"x");
    }
}

fn unsupported_filters_are_refused() {
    let granted = ReasonCode::Success;
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    let filters = ["a", "a/+", "#", "$share/g/a", "$share/g/#"].map(|filter| (filter, options));
    for (allow_wildcards, allow_shared) in [(false, true), (true, false), (false, false)] {
        let broker = TestBroker::with_mqtt(|mqtt| {
            mqtt.wildcard_subscription = allow_wildcards;
            mqtt.shared_subscription = allow_shared;
        });
        for version in [Version::V3_1_1, Version::V5] {
            let mut client = broker.client(version, "client");
            let failure_code = |code| {
                if version.is_v5() {
                    code
                } else {
                    ReasonCode::UnspecifiedError
                }
            };
            let wildcard = if allow_wildcards {
                granted
            } else {
                failure_code(ReasonCode::WildcardSubscriptionsNotSupported)
            };
            let shared_failure = failure_code(ReasonCode::SharedSubscriptionsNotSupported);
            let (shared, shared_wildcard) = if allow_shared {
                (granted, wildcard)
            } else {
                (shared_failure, shared_failure)
            };
            let expected = [granted, wildcard, wildcard, shared, shared_wildcard];
            assert_eq!(client.subscribe(&filters), expected);
            broker.publish(version, &message("b", QoS::AtLeastOnce, b"x"));
            if allow_wildcards {
                client.expect_message("b", b"x");
            }
            client.expect_nothing_pending();
        }
    }
}

fn requested_qos_3_closes_connection() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let bytes = subscribe(version, 1, &[], &[(b"fine", 0), (b"t", 3)]);
        broker.expect_violation(version, &bytes, ReasonCode::ProtocolError);
    }
}
