//! Smoke tests of the broker's basic features and limits over plain TCP.

use std::thread;
use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_mqtt::codec::encode;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{SHORT_TIMEOUT, TEST_TIMEOUT, TestBroker, VERSIONS, message};

const EVERY_QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

#[test]
fn messages_are_delivered_between_all_protocol_versions() {
    let broker = TestBroker::start();
    for (publisher_version, subscriber_version) in
        VERSIONS.into_iter().flat_map(|publisher_version| {
            VERSIONS.map(|subscriber_version| (publisher_version, subscriber_version))
        })
    {
        let mut subscriber = broker.client(subscriber_version, "subscriber");
        let mut publisher = broker.client(publisher_version, "publisher");
        for qos in EVERY_QOS {
            subscriber.subscribe_to("a/+", qos);
            publisher.publish(&message("a/b", qos, b"hello"));
            let received = subscriber.receive();
            let publish = received.as_publish();
            assert_eq!((publish.topic, publish.payload), ("a/b", &b"hello"[..]));
            assert_eq!(publish.qos, qos);
            assert!(!publish.retain);
            subscriber.acknowledge(&publish);
        }
    }
}

#[test]
fn large_message_arrives_intact() {
    let broker = TestBroker::start();
    let payload: Vec<u8> = (0..900_000).map(|index: u32| (index % 251) as u8).collect();
    let mut subscriber = broker.client(Version::V5, "subscriber");
    subscriber.subscribe_to("large", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V3_1_1, "publisher");
    publisher.publish(&message("large", QoS::AtLeastOnce, &payload));
    let received = subscriber.receive();
    assert!(received.as_publish().payload == payload);
    subscriber.acknowledge(&received.as_publish());
    subscriber.expect_nothing_pending();
}

#[test]
fn retained_messages_reach_later_subscribers() {
    let broker = TestBroker::start();
    let mut publisher = broker.client(Version::V5, "publisher");
    for topic in ["r/1", "r/2", "r/1/deep"] {
        let mut publish = message(topic, QoS::AtLeastOnce, topic.as_bytes());
        publish.retain = true;
        publisher.publish(&publish);
    }
    let mut subscriber = broker.client(Version::V3_1_1, "subscriber");
    subscriber.subscribe_to("r/+", QoS::AtMostOnce);
    for topic in ["r/1", "r/2"] {
        let received = subscriber.receive();
        assert_eq!(received.as_publish().topic, topic);
        assert!(received.as_publish().retain);
    }
    subscriber.expect_nothing_pending();
    // An empty retained message deletes the stored one, and is also delivered as a live message.
    let mut tombstone = message("r/1", QoS::AtLeastOnce, b"");
    tombstone.retain = true;
    publisher.publish(&tombstone);
    let received = subscriber.receive();
    assert!(!received.as_publish().retain);
    subscriber.subscribe_to("r/+", QoS::AtMostOnce);
    assert_eq!(subscriber.receive().as_publish().topic, "r/2");
    subscriber.expect_nothing_pending();
}

#[test]
fn offline_session_queues_qos_1_and_2_messages() {
    let broker = TestBroker::start();
    let mut connect = Connect::new(Version::V5, "subscriber");
    connect.session_expiry_s = Some(60);
    let mut subscriber = broker.connect(&connect);
    subscriber.subscribe_to("queued", QoS::ExactlyOnce);
    subscriber.send(&Packet::Disconnect(quorate_mqtt::packet::Disconnect::new(
        ReasonCode::Success,
    )));
    subscriber.expect_closed();
    let mut publisher = broker.client(Version::V5, "publisher");
    for qos in EVERY_QOS {
        publisher.publish(&message("queued", qos, &[qos as u8]));
    }
    connect.clean_start = false;
    let mut subscriber = broker.open_socket(Version::V5);
    let connack = subscriber.connect(&connect);
    assert_eq!(connack.body[0], 1, "Session Present should be set");
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let received = subscriber.receive();
        assert_eq!(received.as_publish().payload, [qos as u8]);
        subscriber.acknowledge(&received.as_publish());
    }
    subscriber.expect_nothing_pending();
}

#[test]
fn max_sessions_limits_persistent_sessions() {
    let broker = TestBroker::with_config(|config| config.max_sessions = 2);
    let mut connect = Connect::new(Version::V5, "one");
    connect.session_expiry_s = Some(60);
    broker.connect(&connect).disconnect();
    connect.client_id = "two";
    broker.connect(&connect).disconnect();
    let mut third = Connect::new(Version::V5, "three");
    third.session_expiry_s = Some(60);
    let code = broker.open_socket(Version::V5).try_connect(&third);
    assert_eq!(code, ReasonCode::QuotaExceeded as u8);
    let mut third = Connect::new(Version::V3_1_1, "three");
    third.clean_start = false;
    let code = broker.open_socket(Version::V3_1_1).try_connect(&third);
    // MQTT 3 has no Quota exceeded code; 3 is Server unavailable.
    assert_eq!(code, 3);
    // A clean session does not count towards the limit.
    broker.client(Version::V3_1_1, "three").disconnect();

    connect.clean_start = false;
    let mut resumed = broker.open_socket(Version::V5);
    assert_eq!(
        resumed.connect(&connect).body[0],
        1,
        "Session Present should be set"
    );
    resumed.disconnect();
    // A clean start discards this session and frees its slot.
    broker.client(Version::V5, "two").disconnect();
    let deadline = Instant::now() + TEST_TIMEOUT;
    // `try_connect` returns the CONNACK's code, which is 0 once the client is accepted.
    while broker.open_socket(Version::V3_1_1).try_connect(&third) != 0 {
        assert!(Instant::now() < deadline, "session slot was not freed");
    }
}

#[test]
fn later_connection_takes_over_client_id() {
    let broker = TestBroker::start();
    for version in VERSIONS {
        let mut first = broker.client(version, "same");
        let mut second = broker.client(version, "same");
        first.expect_disconnect(ReasonCode::SessionTakenOver);
        second.expect_nothing_pending();
    }
}

#[test]
fn shared_group_distributes_messages_evenly() {
    let broker = TestBroker::start();
    let mut members: Vec<_> = ["a", "b", "c"]
        .map(|id| {
            let mut member = broker.client(Version::V5, id);
            member.subscribe_to("$share/g/work/#", QoS::AtLeastOnce);
            member
        })
        .into();
    let mut publisher = broker.client(Version::V5, "publisher");
    for number in 0..9_u8 {
        publisher.publish(&message("work/now", QoS::AtLeastOnce, &[number]));
    }
    for member in &mut members {
        for _ in 0..3 {
            let received = member.receive();
            member.acknowledge(&received.as_publish());
        }
        member.expect_nothing_pending();
    }
}

#[test]
fn unacked_shared_message_goes_to_another_member() {
    let broker = TestBroker::start();
    let mut first = broker.client(Version::V5, "first");
    first.subscribe_to("$share/g/work", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&message("work", QoS::AtLeastOnce, b"1"));
    assert_eq!(first.receive().as_publish().payload, b"1");
    let mut second = broker.client(Version::V5, "second");
    second.subscribe_to("$share/g/work", QoS::AtLeastOnce);
    drop(first);
    assert_eq!(second.receive().as_publish().payload, b"1");
}

#[test]
fn will_is_published_only_without_disconnect() {
    let broker = TestBroker::start();
    let mut watcher = broker.client(Version::V5, "watcher");
    watcher.subscribe_to("gone", QoS::AtLeastOnce);
    for version in VERSIONS {
        let mut connect = Connect::new(version, "with-will");
        connect.will = Some(quorate_mqtt::packet::LastWill {
            topic: "gone",
            payload: b"bye",
            qos: QoS::AtLeastOnce,
            retain: false,
            delay_s: 0,
            properties: Default::default(),
        });
        let abrupt_client = broker.connect(&connect);
        drop(abrupt_client);
        let received = watcher.receive();
        assert_eq!(received.as_publish().payload, b"bye");
        watcher.acknowledge(&received.as_publish());
        let mut graceful_client = broker.connect(&connect);
        graceful_client.send(&Packet::Disconnect(quorate_mqtt::packet::Disconnect::new(
            ReasonCode::Success,
        )));
        graceful_client.expect_closed();
        watcher.expect_nothing_pending();
    }
}

#[test]
fn subscriber_that_does_not_read_is_disconnected() {
    let broker = TestBroker::with_limits(Limits {
        max_queue_bytes: 64 * 1024,
        ..Limits::default()
    });
    let mut idle = broker.client(Version::V5, "idle");
    idle.subscribe_to("flood", QoS::AtLeastOnce);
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
    assert!(
        received < 300,
        "received {received} packets before the disconnect"
    );
}

/// A client cannot send PINGREQ in the middle of a packet, so partial packets count as activity.
#[test]
fn slowly_sent_packet_keeps_connection_alive() {
    let broker = TestBroker::start();
    let mut subscriber = broker.client(Version::V5, "subscriber");
    subscriber.subscribe_to("t", QoS::AtLeastOnce);
    let mut connect = Connect::new(Version::V5, "slow");
    connect.keep_alive_s = 2;
    let mut slow = broker.connect(&connect);
    let payload = [b'x'; 5_000];
    let mut bytes = Vec::new();
    let publish = message("t", QoS::AtLeastOnce, &payload);
    encode(Version::V5, &Packet::Publish(publish), &mut bytes);
    // Sending takes over 6 seconds, well beyond the keep-alive timeout of 3 seconds.
    for chunk in bytes.chunks(bytes.len() / 16 + 1) {
        thread::sleep(Duration::from_millis(400));
        slow.send_bytes(chunk);
    }
    assert!(matches!(slow.receive().packet(), Packet::PubAck(_)));
    subscriber.expect_and_ack("t", &payload);
}

#[test]
fn max_subscription_bytes_is_enforced() {
    let broker = TestBroker::with_limits(Limits {
        max_subscription_bytes: 10,
        ..Limits::default()
    });
    let mut client = broker.client(Version::V5, "client");
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    // The limit is on the total length of a client's filters. Repeating a filter adds nothing.
    let codes = client.subscribe(&["12345", "67890", "1", "12345"].map(|filter| (filter, options)));
    let (granted, refused) = (ReasonCode::Success, ReasonCode::QuotaExceeded);
    assert_eq!(codes, [granted, granted, refused, granted]);
    client.unsubscribe(&["67890"]);
    let codes = client.subscribe(&[("1", options)]);
    assert_eq!(codes, [granted]);
}

/// The names of shared subscription groups are included in messages forwarded between nodes, so a
/// client's shared filters are limited to 64 KiB in total. That limit does not apply to plain
/// filters.
#[test]
fn shared_subscriptions_have_their_own_size_limit() {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    let [a, b] = ["a", "b"].map(|letter| letter.repeat(40_000));
    let filters = [format!("$share/{a}/t"), format!("$share/{b}/t"), a];
    let codes = client.subscribe(&filters.each_ref().map(|filter| (filter.as_str(), options)));
    let (granted, refused) = (ReasonCode::Success, ReasonCode::QuotaExceeded);
    assert_eq!(codes, [granted, refused, granted]);
}

#[test]
fn suback_gives_a_reason_for_each_rejected_filter() {
    let broker = TestBroker::with_limits(Limits {
        max_subscriptions: 1,
        max_topic_levels: 3,
        wildcard_subscriptions: false,
        shared_subscriptions: false,
        ..Limits::default()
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
    let mut publish = message("a/b/c/d", QoS::AtLeastOnce, b"too deep");
    client.send(&Packet::Publish(publish.clone()));
    match client.receive().packet() {
        Packet::PubAck(ack) => assert_eq!(ack.reason, ReasonCode::TopicNameInvalid),
        other => panic!("expected a PUBACK, got {other:?}"),
    }
    publish.qos = QoS::AtMostOnce;
    publish.packet_id = None;
    client.send(&Packet::Publish(publish));
    client.expect_disconnect(ReasonCode::TopicNameInvalid);
}

/// The wait for a client to close is limited by `drain_timeout`, not by `first_packet_timeout`.
#[test]
fn drain_waits_for_client_to_read_disconnect() {
    let broker = TestBroker::with_config(|config| {
        config.listeners[0].first_packet_timeout = SHORT_TIMEOUT;
        config.drain_timeout = Duration::from_secs(60);
    });
    let mut client = broker.client(Version::V5, "client");
    // Dropping the broker drains it: it disconnects its clients and waits for them to close.
    let drain_thread = thread::spawn(move || drop(broker));
    match client.receive().packet() {
        Packet::Disconnect(disconnect) => {
            assert_eq!(disconnect.reason, ReasonCode::ServerShuttingDown);
        }
        other => panic!("expected a DISCONNECT, got {other:?}"),
    }
    thread::sleep(SHORT_TIMEOUT + Duration::from_secs(1));
    assert!(
        !drain_thread.is_finished(),
        "broker did not wait for the client to close"
    );
    drop(client);
    drain_thread.join().unwrap();
}
