//! Tests of replays: bulk deliveries that the broker spreads over time. These are the retained
//! messages after a SUBSCRIBE, and the retransmissions after a reconnect.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use quorate_broker::{Broker, ControlPlane, Peers};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Acknowledgement, Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    Client, TestBroker, message, open_client, persistent_connect, retained_message, tenants,
};

fn broker_with_window_of_32() -> TestBroker {
    TestBroker::with_config(|config| config.listeners[0].common.max_inflight = 32.try_into().ok())
}

fn publish_many_retained(broker: &TestBroker, count: usize) {
    let mut publisher = broker.client(Version::V5, "publisher");
    for number in 0..count {
        let topic = format!("many/{number}");
        publisher.publish(&retained_message(&topic, QoS::AtLeastOnce, b"retained"));
    }
}

/// Receives and acknowledges exactly `count` messages, and returns their topics.
fn receive_topics(client: &mut Client, count: usize) -> Vec<String> {
    let mut topics = Vec::new();
    while topics.len() < count {
        let received = client.receive();
        if let Packet::Publish(publish) = received.packet() {
            client.acknowledge(&publish);
            topics.push(publish.topic.to_owned());
        }
    }
    client.expect_nothing_pending();
    topics
}

/// The retained message scan has a work budget per event-loop iteration. Filters that match nothing
/// use it up first, so the scan must resume later to reach the filter that matches.
#[test]
fn incremental_scan_delivers_all_retained_messages() {
    const RETAINED: usize = 600;
    let broker = TestBroker::start();
    publish_many_retained(&broker, RETAINED);
    let mut client = broker.client(Version::V5, "client");
    // These three-level filters match none of the two-level topics.
    let filters: Vec<String> = (0..15).map(|number| format!("+/+/{number}")).collect();
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    let filters = filters.iter().map(String::as_str).chain(["many/+"]);
    let filters: Vec<_> = filters.map(|filter| (filter, options)).collect();
    client.subscribe(&filters);
    let mut topics = receive_topics(&mut client, RETAINED);
    topics.sort_unstable();
    topics.dedup();
    assert_eq!(topics.len(), RETAINED);
}

/// While the client's in-flight window is full, repeating a SUBSCRIBE queues no further replays.
#[test]
fn repeated_subscribe_queues_one_retained_replay() {
    let broker = broker_with_window_of_32();
    let retained = retained_message("retained", QoS::AtLeastOnce, b"retained");
    broker.publish(Version::V5, &retained);
    let mut client = broker.subscriber(Version::V3_1_1, "client", "t", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    // One more than the in-flight window.
    for _ in 0..33 {
        publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
    }
    let mut unacknowledged = Vec::new();
    while unacknowledged.len() < 32 {
        let received = client.receive();
        assert_eq!(received.as_publish().topic, "t");
        unacknowledged.push(received);
    }
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    for _ in 0..10 {
        client.subscribe(&[("retained", options); 10]);
    }
    for received in &unacknowledged {
        client.acknowledge(&received.as_publish());
    }
    // The 33rd message, then the retained message only once.
    assert_eq!(receive_topics(&mut client, 2), ["t", "retained"]);
}

/// A client that resumes a persistent session does not subscribe again, so the interrupted replay
/// must continue by itself.
#[test]
fn retained_replay_resumes_after_reconnect() {
    const RETAINED: usize = 100;
    for version in [Version::V3_1_1, Version::V5] {
        let broker = broker_with_window_of_32();
        publish_many_retained(&broker, RETAINED);
        let mut client = broker.connect(&persistent_connect(version, "client"));
        client.subscribe_to("many/+", QoS::AtLeastOnce);
        let unacked_topic = client.receive().as_publish().topic.to_owned();
        client.close_without_disconnect();

        let mut client = broker.connect(&persistent_connect(version, "client"));
        let mut topics = receive_topics(&mut client, RETAINED);
        assert!(topics.contains(&unacked_topic), "not resent");
        topics.sort_unstable();
        topics.dedup();
        assert_eq!(topics.len(), RETAINED);
    }
}

/// A second broker has no copy of the session, so it resumes from the checkpoint.
#[test]
fn retained_replay_resumes_from_the_checkpoint() {
    const RETAINED: usize = 100;
    let broker = broker_with_window_of_32();
    broker.control_plane.enable_message_log();
    publish_many_retained(&broker, RETAINED);
    let connect = persistent_connect(Version::V5, "client");
    let mut client = broker.subscriber_with(&connect, "many/+", QoS::AtLeastOnce);
    let unacknowledged: Vec<_> = (0..32).map(|_| client.receive()).collect();
    client.close_without_disconnect();
    broker.control_plane.wait_for_offline_session("client");
    move_session(broker, &connect, |client| {
        let mut topics = Vec::new();
        for _ in 0..RETAINED {
            let received = client.receive_and_ack();
            let publish = received.as_publish();
            topics.push(publish.topic.to_owned());
            let mut sent = unacknowledged.iter().map(|sent| sent.as_publish());
            match sent.find(|sent| sent.topic == publish.topic) {
                Some(sent) => assert!(publish.duplicate && publish.packet_id == sent.packet_id),
                None => assert!(!publish.duplicate),
            }
        }
        client.expect_nothing_pending();
        topics.sort_unstable();
        topics.dedup();
        assert_eq!(topics.len(), RETAINED);
    });
}

/// Stops `broker`, and runs `check` on the client's connection to another one.
fn move_session(mut broker: TestBroker, connect: &Connect<'_>, check: impl FnOnce(&mut Client)) {
    broker.drain();
    let mut config = TestBroker::default_config();
    tenants::move_listeners(&mut config);
    let control_plane = &broker.control_plane;
    let peers = Peers::default();
    let second = Broker::start_with_peers(config, control_plane.clone(), peers.clone()).unwrap();
    control_plane.view(&mut |view| peers.access_changed(view));
    let mut client = open_client(second.addresses()[0], Version::V5);
    client.connect(connect);
    check(&mut client);
    drop(client);
    second.drain().unwrap();
}

#[test]
fn replays_of_many_filters_resume_on_another_node() {
    const FILTERS: usize = 600;
    let broker = TestBroker::start();
    broker.control_plane.enable_message_log();
    publish_many_retained(&broker, FILTERS);
    let connect = persistent_connect(Version::V5, "client");
    let mut client = broker.connect(&connect);
    let mut topics: Vec<_> = (0..FILTERS).map(|index| format!("many/{index}")).collect();
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    let filters: Vec<_> = topics.iter().map(|topic| (&**topic, options)).collect();
    client.subscribe(&filters);
    client.close_without_disconnect();
    broker.control_plane.wait_for_offline_session("client");
    topics.sort_unstable();
    move_session(broker, &connect, |client| {
        let mut received = receive_topics(client, FILTERS);
        received.sort_unstable();
        assert_eq!(received, topics);
    });
}

/// The client of a rolled back session may hold any packet ID, until it has answered a PUBREL.
#[test]
fn rolled_back_replay_releases_its_packet_ids_also_after_a_failover() {
    // More than one window.
    const RETAINED: usize = 100;
    let broker = TestBroker::start();
    broker.control_plane.enable_message_log();
    broker.control_plane.grant_as_rolled_back_and_failed_over();
    let mut publisher = broker.client(Version::V5, "publisher");
    for number in 0..RETAINED {
        let topic = format!("many/{number}");
        publisher.publish(&retained_message(&topic, QoS::ExactlyOnce, b"retained"));
    }
    publisher.disconnect();
    let connect = persistent_connect(Version::V5, "client");
    let mut client = broker.subscriber_with(&connect, "many/+", QoS::ExactlyOnce);
    let unanswered = client.receive();
    assert!(matches!(unanswered.packet(), Packet::PubRel(_)));
    client.close_without_disconnect();
    broker.control_plane.wait_for_offline_session("client");
    move_session(broker, &connect, |client| {
        let mut released = Vec::new();
        let mut topics = Vec::new();
        while topics.len() < RETAINED {
            let received = client.receive();
            match received.packet() {
                Packet::PubRel(pubrel) => {
                    released.push(pubrel.packet_id);
                    client.send(&Packet::PubComp(pubrel));
                }
                Packet::Publish(publish) => {
                    let packet_id = publish.packet_id.unwrap();
                    assert!(
                        released.contains(&packet_id),
                        "{packet_id:?} is not released"
                    );
                    topics.push(publish.topic.to_owned());
                    let pubrec = Acknowledgement::new(packet_id, ReasonCode::Success);
                    client.send(&Packet::PubRec(pubrec));
                }
                other => panic!("unexpected {other:?}"),
            }
        }
        topics.sort_unstable();
        topics.dedup();
        assert_eq!(topics.len(), RETAINED);
    });
}

/// An empty successor clears the retained message.
#[test]
fn replaced_retained_message_is_resent_on_another_node() {
    for successor in [&b"successor"[..], b""] {
        let broker = TestBroker::start();
        broker.control_plane.enable_message_log();
        let retained = |payload| retained_message("t", QoS::AtLeastOnce, payload);
        broker.publish(Version::V5, &retained(b"first"));
        let connect = persistent_connect(Version::V5, "client");
        let mut client = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
        let packet_id = client.expect_message("t", b"first").publish_id();
        client.close_without_disconnect();
        broker.control_plane.wait_for_offline_session("client");
        broker.publish(Version::V5, &retained(successor));
        move_session(broker, &connect, |client| {
            let resent = client.expect_and_ack("t", b"first");
            assert!(resent.as_publish().duplicate && resent.as_publish().retain);
            assert_eq!(resent.publish_id(), packet_id);
            client.expect_and_ack("t", successor);
            client.expect_nothing_pending();
        });
    }
}

/// An offline session misses QoS 0 messages, and the scan has passed the topics of its window.
#[test]
fn interrupted_replay_sends_the_qos_0_successors_of_unsent_messages() {
    const RETAINED: usize = 10;
    for is_moved in [false, true] {
        let broker = TestBroker::start();
        broker.control_plane.enable_message_log();
        publish_many_retained(&broker, RETAINED);
        let mut connect = persistent_connect(Version::V5, "client");
        connect.receive_maximum = NonZeroU16::new(1);
        let mut client = broker.subscriber_with(&connect, "many/+", QoS::AtLeastOnce);
        client.receive();
        client.close_without_disconnect();
        broker.control_plane.wait_for_offline_session("client");
        let mut publisher = broker.client(Version::V5, "publisher");
        for number in 0..RETAINED {
            let topic = format!("many/{number}");
            publisher.publish(&retained_message(&topic, QoS::AtMostOnce, b"successor"));
        }
        // Its PUBACK follows the commits of the others.
        publisher.publish(&retained_message("other", QoS::AtLeastOnce, b"x"));
        publisher.disconnect();
        let check = |client: &mut Client| {
            let mut topics = BTreeSet::new();
            while topics.len() < RETAINED {
                topics.insert(client.receive_and_ack().as_publish().topic.to_owned());
            }
        };
        if is_moved {
            move_session(broker, &connect, check);
        } else {
            check(&mut broker.connect(&connect));
        }
    }
}

/// The publisher replaces each job that the worker takes, so the worker's queue is never empty.
#[test]
fn busy_subscriber_gets_retained_messages() {
    // More than one batch.
    const RETAINED: usize = 40;
    const MAX_JOBS: usize = 1_000;
    let broker = TestBroker::start();
    broker.control_plane.enable_message_log();
    publish_many_retained(&broker, RETAINED);
    let mut publisher = broker.client(Version::V5, "publisher");
    for (id, is_persistent, qos) in [
        ("a", false, QoS::AtMostOnce),
        ("b", false, QoS::AtLeastOnce),
        ("c", true, QoS::AtLeastOnce),
    ] {
        let mut connect = if is_persistent {
            persistent_connect(Version::V5, id)
        } else {
            Connect::new(Version::V5, id)
        };
        connect.receive_maximum = NonZeroU16::new(1);
        let mut worker = broker.subscriber_with(&connect, id, QoS::AtLeastOnce);
        let job = message(id, QoS::AtLeastOnce, b"job");
        for _ in 0..5 {
            publisher.publish(&job);
        }
        let first = worker.expect_message(id, b"job");
        worker.subscribe_to("many/+", qos);
        worker.acknowledge(&first.as_publish());
        let mut topics = BTreeSet::new();
        let mut jobs = 0;
        while topics.len() < RETAINED {
            let received = worker.receive();
            let publish = received.as_publish();
            if publish.retain {
                assert!(topics.insert(publish.topic.to_owned()), "sent twice");
            } else {
                jobs += 1;
                assert!(jobs < MAX_JOBS, "{id} has {} messages", topics.len());
                publisher.publish(&job);
            }
            worker.acknowledge(&publish);
        }
    }
}

/// The retransmissions are more than the broker writes at once. It must send the rest without
/// waiting for acks.
#[test]
fn large_retransmissions_do_not_wait_for_acks() {
    const MESSAGES: usize = 32;
    let payload = vec![7; 30_000];
    let broker = TestBroker::start();
    let mut client = broker.connect(&persistent_connect(Version::V5, "client"));
    client.subscribe_to("t", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    for _ in 0..MESSAGES {
        publisher.publish(&message("t", QoS::AtLeastOnce, &payload));
        client.expect_message("t", &payload);
    }
    client.close_without_disconnect();
    let mut client = broker.connect(&persistent_connect(Version::V5, "client"));
    for _ in 0..MESSAGES {
        let received = client.expect_message("t", &payload);
        assert!(received.as_publish().duplicate);
    }
    client.expect_nothing_pending();
}
