//! Smoke tests of the broker's basic features and limits over plain TCP.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use quorate_broker::ServingLease;
use quorate_conf::{ByteSize, HumanDuration};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    EVERY_QOS, SHORT_TIMEOUT, TestBroker, VERSIONS, clean_start_connect, encode_packet, last_will,
    message, persistent_connect, wait_until,
};

#[test]
fn messages_are_delivered_between_all_protocol_versions() {
    let broker = TestBroker::start();
    let pairs = VERSIONS.map(|from| VERSIONS.map(|to| (from, to)));
    for (publisher_version, subscriber_version) in pairs.concat() {
        let mut subscriber = broker.client(subscriber_version, "subscriber");
        let mut publisher = broker.client(publisher_version, "publisher");
        for qos in EVERY_QOS {
            subscriber.subscribe_to("a/+", qos);
            publisher.publish(&message("a/b", qos, b"hello"));
            let received = subscriber.expect_and_ack("a/b", b"hello");
            assert_eq!(received.as_publish().qos, qos);
            assert!(!received.as_publish().retain);
        }
    }
}

#[test]
fn large_message_arrives_intact() {
    let broker = TestBroker::start();
    let payload: Vec<u8> = (0..900_000).map(|index: u32| (index % 251) as u8).collect();
    let mut subscriber = broker.subscriber(Version::V5, "subscriber", "large", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V3_1_1, "publisher");
    publisher.publish(&message("large", QoS::AtLeastOnce, &payload));
    let received = subscriber.receive_and_ack();
    assert!(received.as_publish().payload == payload);
    subscriber.expect_nothing_pending();
}

#[test]
fn offline_session_queues_qos_1_and_2_messages() {
    let broker = TestBroker::start();
    let connect = clean_start_connect(Version::V5, "subscriber");
    broker.subscribe_offline(&connect, "queued", QoS::ExactlyOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    for qos in EVERY_QOS {
        publisher.publish(&message("queued", qos, &[qos as u8]));
    }
    let mut subscriber =
        broker.expect_session(&persistent_connect(Version::V5, "subscriber"), true);
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        subscriber.expect_and_ack("queued", &[qos as u8]);
    }
    subscriber.expect_nothing_pending();
}

#[test]
fn max_sessions_limits_persistent_sessions() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.max_sessions = Some(2));
    for id in ["one", "two"] {
        let connect = clean_start_connect(Version::V5, id);
        broker.connect(&connect).disconnect();
    }
    let third = clean_start_connect(Version::V5, "three");
    broker.expect_refusal(&third, ReasonCode::QuotaExceeded);
    let third = persistent_connect(Version::V3_1_1, "three");
    let code = broker.open_socket(Version::V3_1_1).try_connect(&third);
    // MQTT 3 has no Quota exceeded code; 3 is Server unavailable.
    assert_eq!(code, 3);
    // A clean session does not count towards the limit.
    broker.client(Version::V3_1_1, "three").disconnect();
    let resumed = broker.expect_session(&persistent_connect(Version::V5, "two"), true);
    resumed.disconnect();
    // A clean start discards this session and frees its slot.
    broker.discard_session(Version::V5, "two");
    wait_until(|| broker.open_socket(Version::V3_1_1).try_connect(&third) == 0);
}

#[test]
fn shared_group_distributes_messages_evenly() {
    let broker = TestBroker::start();
    let filter = "$share/g/work/#";
    let mut members =
        ["a", "b", "c"].map(|id| broker.subscriber(Version::V5, id, filter, QoS::AtLeastOnce));
    let mut publisher = broker.client(Version::V5, "publisher");
    for number in 0..9_u8 {
        publisher.publish(&message("work/now", QoS::AtLeastOnce, &[number]));
    }
    for member in &mut members {
        for _ in 0..3 {
            member.receive_and_ack();
        }
        member.expect_nothing_pending();
    }
}

#[test]
fn unacked_shared_message_goes_to_another_member() {
    let broker = TestBroker::start();
    let mut first = broker.subscriber(Version::V5, "first", "$share/g/work", QoS::AtLeastOnce);
    broker.publish(Version::V5, &message("work", QoS::AtLeastOnce, b"1"));
    assert_eq!(first.receive().as_publish().payload, b"1");
    let mut second = broker.subscriber(Version::V5, "second", "$share/g/work", QoS::AtLeastOnce);
    drop(first);
    assert_eq!(second.receive().as_publish().payload, b"1");
}

#[test]
fn subscriber_that_does_not_read_is_disconnected() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.max_queue_bytes = ByteSize::new(64 * 1024));
    let mut idle = broker.subscriber(Version::V5, "idle", "flood", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    let payload = vec![7; 100_000];
    // More than both socket buffers, the broker's output buffer and the session queue can hold.
    for _ in 0..300 {
        publisher.publish(&message("flood", QoS::AtLeastOnce, &payload));
    }
    publisher.expect_nothing_pending();
    let mut received = 0;
    while let Some(packet) = idle.try_receive() {
        received += 1;
        if let Packet::Disconnect(disconnect) = packet.packet() {
            assert_eq!(disconnect.reason, ReasonCode::QuotaExceeded);
        }
    }
    assert!(received < 300, "received {received} packets");
}

/// A client cannot send PINGREQ in the middle of a packet, so partial packets count as activity.
#[test]
fn slowly_sent_packet_keeps_connection_alive() {
    let broker = TestBroker::start();
    let mut subscriber = broker.subscriber(Version::V5, "subscriber", "t", QoS::AtLeastOnce);
    let mut connect = Connect::new(Version::V5, "slow");
    connect.keep_alive_s = 2;
    let mut slow = broker.connect(&connect);
    let payload = [b'x'; 5_000];
    let publish = message("t", QoS::AtLeastOnce, &payload);
    let bytes = encode_packet(Version::V5, &Packet::Publish(publish));
    // Sending takes over 6 seconds, well beyond the keep-alive timeout of 3 seconds.
    for chunk in bytes.chunks(bytes.len() / 16 + 1) {
        thread::sleep(Duration::from_millis(400));
        slow.send_bytes(chunk);
    }
    assert_matches!(slow.receive().packet(), Packet::PubAck(_));
    subscriber.expect_and_ack("t", &payload);
}

#[test]
fn max_subscription_bytes_is_enforced() {
    let broker = TestBroker::with_mqtt(|mqtt| mqtt.max_subscription_bytes = ByteSize::new(10));
    let mut client = broker.client(Version::V5, "client");
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    // The limit is on the total length of a client's filters. Repeating a filter adds nothing.
    let codes = client.subscribe(&["12345", "67890", "1", "12345"].map(|filter| (filter, options)));
    let granted = ReasonCode::Success;
    let refused = ReasonCode::QuotaExceeded;
    assert_eq!(codes, [granted, granted, refused, granted]);
    client.unsubscribe(&["67890"]);
    let codes = client.subscribe(&[("1", options)]);
    assert_eq!(codes, [granted]);
}

#[test]
fn suback_gives_a_reason_for_each_rejected_filter() {
    let broker = TestBroker::with_mqtt(|mqtt| {
        mqtt.max_subscriptions = 1;
        mqtt.max_topic_levels = 3;
        mqtt.wildcard_subscription = false;
        mqtt.shared_subscription = false;
    });
    let mut client = broker.client(Version::V5, "client");
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    let filters = ["a", "a/#", "$share/g/a", "a/b/c/d", "b", "a"];
    let codes = client.subscribe(&filters.map(|filter| (filter, options)));
    assert_eq!(
        codes,
        [
            ReasonCode::GrantedQoS1,
            ReasonCode::WildcardSubscriptionsNotSupported,
            ReasonCode::SharedSubscriptionsNotSupported,
            ReasonCode::TopicFilterInvalid,
            ReasonCode::QuotaExceeded,
            ReasonCode::GrantedQoS1,
        ]
    );
    let too_deep = |qos| message("a/b/c/d", qos, b"too deep");
    client.send_publish(&too_deep(QoS::AtLeastOnce));
    match client.receive().packet() {
        Packet::PubAck(ack) => assert_eq!(ack.reason, ReasonCode::TopicNameInvalid),
        other => panic!("expected a PUBACK, got {other:?}"),
    }
    client.send_publish(&too_deep(QoS::AtMostOnce));
    client.expect_disconnect(ReasonCode::TopicNameInvalid);
}

/// The wait for a client to close is limited by `drain_timeout`, not by `first_packet_timeout`.
#[test]
fn drain_waits_for_client_to_read_disconnect() {
    let broker = TestBroker::with_config(|config| {
        config.listeners[0].common.first_packet_timeout = HumanDuration::new(SHORT_TIMEOUT);
        config.mqtt.drain_timeout = HumanDuration::new(Duration::from_secs(60));
    });
    let mut client = broker.client(Version::V5, "client");
    let metrics = Arc::clone(broker.broker().metrics());
    let reactors = metrics.reactors.load(Ordering::Relaxed);
    // Dropping the broker drains it: it disconnects its clients and waits for them to close.
    let drain_thread = thread::spawn(move || drop(broker));
    let reason = client.receive().as_disconnect().reason;
    assert_eq!(reason, ReasonCode::ServerShuttingDown);
    thread::sleep(SHORT_TIMEOUT + Duration::from_secs(1));
    assert!(
        !drain_thread.is_finished(),
        "broker did not wait for the client to close"
    );
    // A reactor that had exited could not return the messages that its groups are still assigned.
    assert_eq!(metrics.reactors.load(Ordering::Relaxed), reactors);
    drop(client);
    drain_thread.join().unwrap();
}

#[test]
fn drain_stops_waiting_for_commits_once_the_lease_has_expired() {
    let broker = TestBroker::with_mqtt(|mqtt| {
        mqtt.drain_timeout = HumanDuration::new(Duration::from_secs(3_600));
    });
    let clients = ["a", "b", "c"].map(|id| broker.client(Version::V3_1_1, id));
    let control_plane = &broker.control_plane;
    control_plane.pause_commits();
    // The releases of two client IDs are in flight, so the third stays queued.
    for (index, client) in clients.into_iter().enumerate() {
        drop(client);
        control_plane.wait_for_pending_proposals((index + 1).min(2));
    }
    control_plane.peers.set_lease(ServingLease::Expired);
    let drain_thread = thread::spawn(move || {
        let mut broker = broker;
        broker.drain();
    });
    wait_until(|| drain_thread.is_finished());
    drain_thread.join().unwrap();
}

#[test]
fn misused_reserved_prefixes_are_refused() {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "from-elsewhere");
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    for topic in [
        "$queue/t",
        "$stream/t",
        "$delayed/t",
        "$object/1",
        "$exclusive/t",
    ] {
        let shared = format!("$share/g/{topic}");
        let reasons = client.subscribe(&[(topic, options), (&shared, options)]);
        assert_eq!(reasons, [ReasonCode::TopicFilterInvalid; 2]);
        let reason = client.publish_for_reason(&message(topic, QoS::AtLeastOnce, b"x"));
        assert_eq!(reason, ReasonCode::TopicNameInvalid);
        let with_will = Connect {
            will: Some(last_will(topic, QoS::AtMostOnce, b"x")),
            ..Connect::new(Version::V5, "with-will")
        };
        broker.expect_refusal(&with_will, ReasonCode::TopicNameInvalid);
    }
    client.subscribe_to("$queued/t", QoS::AtLeastOnce);
}
