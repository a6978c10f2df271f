//! Tests of broker-wide operator settings: the retained message quota, bans, and the server
//! reference sent on shutdown.

use std::sync::atomic::Ordering;

use quorate_broker::ControlPlane;
use quorate_model::cluster::ban::{Ban, BanSubject};
use quorate_model::ids::Timestamp;
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::users::{broker_with_users, connect_as};
use crate::support::{TestBroker, VERSIONS, retained_message, tenants, to_packet_id};

fn retained_count(broker: &TestBroker) -> usize {
    let mut count = 0;
    broker
        .control_plane
        .view(&mut |view| count = view.retained_count());
    count
}

#[test]
fn retained_quota_limits_count_and_bytes() {
    // Each retained message counts as 512 bytes, so both quotas allow three.
    for (messages, bytes) in [(3, 10_000), (100, 1_536)] {
        let broker = TestBroker::with_retained_quota(messages, bytes);
        let mut watcher = broker.watcher("#");
        let mut client = broker.client(Version::V5, "client");
        let payload = [b'x'; 35];
        let retained = |topic, qos| retained_message(topic, qos, &payload);
        for topic in ["a", "b", "c"] {
            let reason = client.publish_for_reason(&retained(topic, QoS::AtLeastOnce));
            assert_eq!(reason, ReasonCode::Success);
        }
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let reason = client.publish_for_reason(&retained("d", qos));
            assert_eq!(reason, ReasonCode::QuotaExceeded);
        }
        // A QoS 0 message cannot be refused, so it is delivered but not retained.
        client.publish_and_ping(&retained("d", QoS::AtMostOnce));
        // MQTT 3 has no error ack, so the client is disconnected without one.
        for version in [Version::V3_1, Version::V3_1_1] {
            for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
                let mut v3_client = broker.client(version, "old");
                v3_client.send_publish(&retained("d", qos));
                v3_client.expect_closed();
            }
        }
        for topic in ["a", "b", "c", "d"] {
            watcher.expect_and_ack(topic, &payload);
        }
        watcher.expect_nothing_pending();
        assert_eq!(retained_count(&broker), 3);
        let metrics = broker.broker().metrics();
        assert_eq!(metrics.not_retained.load(Ordering::SeqCst), 7);
        // Replacing a message fits into the quota, and deleting one frees space for another.
        let reason = client.publish_for_reason(&retained("c", QoS::AtLeastOnce));
        assert_eq!(reason, ReasonCode::Success);
        client.publish(&retained_message("a", QoS::AtLeastOnce, b""));
        let reason = client.publish_for_reason(&retained("d", QoS::AtLeastOnce));
        assert_eq!(reason, ReasonCode::Success);
    }
}

/// The quota also holds for a burst whose messages are read before earlier ones have committed.
#[test]
fn retained_quota_holds_for_pipelined_publishes() {
    const MAX_RETAINED: usize = 100;
    let broker = TestBroker::with_retained_quota(MAX_RETAINED as u32, 1_000_000);
    let mut client = broker.client(Version::V5, "client");
    let topics: Vec<String> = (1..=300).map(|number| format!("t/{number}")).collect();
    for (topic, number) in topics.iter().zip(1..) {
        let mut publish = retained_message(topic, QoS::AtLeastOnce, b"x");
        publish.packet_id = Some(to_packet_id(number));
        client.send(&Packet::Publish(publish));
    }
    let mut accepted = 0;
    for _ in &topics {
        match client.receive().packet() {
            Packet::PubAck(ack) if ack.reason == ReasonCode::QuotaExceeded => {}
            Packet::PubAck(ack) => {
                assert!(!ack.reason.is_error(), "{ack:?}");
                accepted += 1;
            }
            other => panic!("expected a PUBACK, got {other:?}"),
        }
    }
    assert_eq!(accepted, MAX_RETAINED);
    assert_eq!(retained_count(&broker), MAX_RETAINED);
}

#[test]
fn shutdown_disconnect_carries_server_reference() {
    let mut broker =
        TestBroker::with_mqtt(|mqtt| mqtt.server_reference = Some("other.example".into()));
    let mut client = broker.client(Version::V5, "client");
    let mut v3_client = broker.client(Version::V3_1_1, "old");
    broker.drain();
    let received = client.receive();
    let disconnect = received.as_disconnect();
    assert_eq!(disconnect.reason, ReasonCode::ServerShuttingDown);
    assert_eq!(disconnect.server_reference, Some("other.example"));
    client.expect_closed();
    v3_client.expect_closed();
}

fn ban(broker: &TestBroker, subject: &BanSubject, until: Option<u64>) {
    let ban = Ban {
        reason: "a test".to_owned(),
        until: until.map(Timestamp::new),
    };
    let subject = subject.clone();
    let done = Box::new(|result: Result<_, _>| assert!(result.is_ok()));
    broker
        .control_plane
        .propose(vec![Command::Ban { subject, ban }], done);
}

/// Tries to connect. Panics if the client is refused for any reason other than a ban.
fn is_accepted(broker: &TestBroker, connect: &Connect<'_>) -> bool {
    let mut client = broker.open_socket(connect.version);
    let code = client.try_connect(connect);
    if code != 0 {
        // MQTT 3 has no Banned code (0x8a), so the broker sends Not authorized (5).
        assert_eq!(code, if connect.version.is_v5() { 0x8a } else { 5 });
        client.expect_closed();
    }
    code == 0
}

#[test]
fn banned_client_id_user_or_address_is_refused() {
    // Ban expiry times, in milliseconds since the Unix epoch. A ban without one is permanent.
    let past = 1_000;
    let far_future = u64::MAX / 2;
    let subjects = ["client:mallory", "user:alice", "address:127.0.0.1"].map(tenants::ban_subject);
    for version in VERSIONS {
        let alice = connect_as(version, "alice-client", "alice", "pencil");
        let bob = connect_as(version, "bob-client", "bob", "rubber");
        let mallory = connect_as(version, "mallory", "bob", "rubber");
        for subject in &subjects {
            // Whether `alice`, `bob` and `mallory` are accepted.
            let expected = match subject {
                BanSubject::Client(_) => [true, true, false],
                BanSubject::User(_) => [false, true, true],
                BanSubject::Address(_) | BanSubject::AddressIn(_) => [false, false, false],
            };
            let (broker, _users) = broker_with_users(true);
            let try_all = || [&alice, &bob, &mallory].map(|connect| is_accepted(&broker, connect));
            ban(&broker, subject, Some(past));
            assert_eq!(try_all(), [true; 3]);
            for until in [None, Some(far_future)] {
                ban(&broker, subject, until);
                assert_eq!(try_all(), expected, "{subject:?}");
            }
        }
    }
}
