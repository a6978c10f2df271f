//! Tests of a broker under overload: temporary failures, floods of commands, memory pressure, lost
//! messages, and what it reports about its health.

use std::assert_matches;
use std::num::NonZeroU16;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_broker::{Condition, Health, MemoryUsage, Monitor};
use quorate_model::ids::NodeId;
use quorate_model::message_log::LogAlarm;
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_mqtt::packet::{Connect, Disconnect, Packet, Publish, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    TestBroker, encode_all, last_will, message, persistent_connect, retained_message, tenants,
    wait_until,
};

const SECOND: Duration = Duration::from_secs(1);

fn single_reactor() -> TestBroker {
    TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1))
}

fn health(broker: &TestBroker) -> &Health {
    &broker.broker().metrics().health
}

fn inflight_messages(broker: &TestBroker, client: &str) -> u64 {
    let clients = vec![tenants::client_id(client)];
    let admin = broker.broker().admin();
    let reports = admin.describe(clients, false);
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(reports)[0].load.inflight as u64
}

/// Reports that `percent` of 16 MiB is in use.
fn report_memory(monitor: &mut Monitor, percent: u64) {
    let limit = 16 << 20;
    let used = limit * percent / 100;
    monitor.tick(Duration::ZERO, Some(MemoryUsage { used, limit }));
}

#[test]
fn qos_2_is_delivered_once_after_a_write_with_an_unknown_outcome() {
    for retain in [false, true] {
        let broker = TestBroker::start();
        broker.control_plane.enable_message_log();
        let connect = persistent_connect(Version::V5, "subscriber");
        let persistent = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
        let clean = broker.watcher("t");
        let connect = persistent_connect(Version::V5, "publisher");
        let mut publisher = broker.connect(&connect);
        if retain {
            broker.control_plane.set_unavailable(true);
        } else {
            broker.control_plane.log.lose_next_reply();
        }
        let mut publish = Publish {
            retain,
            ..message("t", QoS::ExactlyOnce, b"once")
        };
        publisher.send_publish(&publish);
        publisher.expect_disconnect(ReasonCode::ServerBusy);
        broker.control_plane.set_unavailable(false);
        publish.duplicate = true;
        let mut publisher = broker.connect(&connect);
        publisher.publish(&publish);
        // At QoS 2, it follows any duplicate through the log.
        publisher.publish(&message("t", QoS::ExactlyOnce, b"next"));
        for mut subscriber in [persistent, clean] {
            subscriber.expect_and_ack("t", b"once");
            subscriber.expect_and_ack("t", b"next");
        }
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn connect_overtakes_floods_of_subscriptions() {
    const FILTERS: usize = 10_000;
    let broker = TestBroker::with_config(|config| {
        config.broker.threads = NonZeroU16::new(1);
        // A slow machine must not make the subscriptions time out.
        config.timing.failover_timeout = Duration::from_mins(10);
    });
    let control_plane = &broker.control_plane;
    let mut flooders = [0, 1, 2, 3].map(|id| broker.client(Version::V5, &format!("flooder {id}")));
    control_plane.pause_commits();
    for (id, flooder) in flooders.iter_mut().enumerate() {
        let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
        let filters: Vec<String> = (0..FILTERS).map(|index| format!("{id}/{index}")).collect();
        let filters = filters.iter().map(|filter| (filter.as_str(), options));
        flooder.send_subscribe(1, &filters.collect::<Vec<_>>());
    }
    control_plane.wait_for_pending_proposals(2);
    let mut client = broker.send_connect(&Connect::new(Version::V5, "client"));
    let clients = &broker.broker().metrics().clients;
    wait_until(|| {
        if control_plane.pending_proposals() > 0 {
            control_plane.commit_next();
        }
        clients.load(Relaxed) > flooders.len()
    });
    client.expect_accepted();
    let routes = control_plane.route_count();
    assert!(
        routes < 2 * FILTERS,
        "the CONNECT waited for {routes} routes"
    );
    control_plane.resume_commits();
    for flooder in &mut flooders {
        let suback = flooder.receive();
        // The packet ID and the empty properties precede the reason codes.
        assert_eq!(suback.body[3..], [0; FILTERS]);
    }
    assert_eq!(control_plane.route_count(), 4 * FILTERS);
}

#[test]
fn large_subscription_changes_keep_their_order() {
    let broker = TestBroker::start();
    let mut client = broker.client(Version::V5, "client");
    let filters: Vec<String> = (0..1_000).map(|index| index.to_string()).collect();
    let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    let requests: Vec<_> = filters.iter().map(|filter| (*filter, options)).collect();
    client.send_subscribe(1, &requests);
    client.send_publish(&message("999", QoS::AtMostOnce, b"first"));
    client.send_unsubscribe(&filters);
    client.send_publish(&message("999", QoS::AtMostOnce, b"second"));
    assert_matches!(client.receive().packet(), Packet::SubAck(_));
    client.expect_message("999", b"first");
    assert_eq!(client.expect_unsuback(), [ReasonCode::Success; 1_000]);
    client.expect_nothing_pending();
    wait_until(|| broker.control_plane.route_count() == 0);
}

/// The burst causes more deliveries than one turn allows.
#[test]
fn burst_with_a_large_fan_out_is_delivered_in_order() {
    let broker = single_reactor();
    let mut subscribers: Vec<_> = (0..100)
        .map(|id| broker.subscriber(Version::V5, &id.to_string(), "t", QoS::AtMostOnce))
        .collect();
    let payloads: Vec<[u8; 2]> = (0..3_000_u16).map(u16::to_be_bytes).collect();
    let packets: Vec<_> = payloads
        .iter()
        .map(|payload| Packet::Publish(message("t", QoS::AtMostOnce, payload)))
        .collect();
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.send_bytes(&encode_all(Version::V5, &packets));
    publisher.disconnect();
    for payload in &payloads {
        subscribers[0].expect_message("t", payload);
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn takeover_handles_a_bounded_part_of_a_flood_and_still_finds_its_disconnect() {
    const FLOOD: usize = 6_000;
    let broker = TestBroker::with_config(|config| {
        config.broker.threads = NonZeroU16::new(1);
        // The default limit would add eight turns' work.
        config.slices.last_input_work = 10_000;
    });
    let mut observer = broker.subscriber(Version::V5, "observer", "t", QoS::AtMostOnce);
    let mut watcher = broker.subscriber(Version::V5, "watcher", "will", QoS::AtMostOnce);
    let mut members = broker.client(Version::V5, "members");
    let groups = Vec::from_iter((0..1_000).map(|number| format!("$share/{number}/t")));
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    members.subscribe(&Vec::from_iter(
        groups.iter().map(|group| (group.as_str(), options)),
    ));
    let mut flooder = broker.connect(&Connect {
        will: Some(last_will("will", QoS::AtMostOnce, b"gone")),
        ..Connect::new(Version::V5, "flooder")
    });
    let mut packets = vec![Packet::Publish(message("t", QoS::AtMostOnce, b"")); FLOOD];
    packets.push(Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
    flooder.send_bytes(&encode_all(Version::V5, &packets));

    // The CONNACK takes several full turns, which are slow in a debug build. The observer gets
    // messages in each of them, so no read has to wait for more than one.
    let mut successor = broker.send_connect(&Connect::new(Version::V5, "flooder"));
    successor.send_publish(&message("t", QoS::AtMostOnce, b"end"));
    let mut received = 0;
    while observer.receive().as_publish().payload.is_empty() {
        received += 1;
    }
    assert!(received < FLOOD, "{received}");
    successor.expect_accepted();
    successor.expect_nothing_pending();
    watcher.expect_nothing_pending();
}

#[test]
fn memory_pressure_sheds_the_largest_holder_which_loses_no_logged_message() {
    let broker = single_reactor();
    broker.control_plane.enable_message_log();
    let connect = persistent_connect(Version::V5, "slow");
    let mut slow = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    let payloads = [1, 2, 3].map(|byte| vec![byte; 400_000]);
    for payload in &payloads {
        publisher.publish(&message("t", QoS::AtLeastOnce, payload));
        slow.expect_message("t", payload);
    }
    let mut monitor = broker.broker().monitor();
    report_memory(&mut monitor, 75);
    slow.expect_disconnect(ReasonCode::QuotaExceeded);
    publisher.expect_nothing_pending();
    assert_eq!(health(&broker).shed_clients.load(Relaxed), 1);
    let mut slow = broker.connect(&connect);
    for payload in &payloads {
        assert!(slow.expect_and_ack("t", payload).as_publish().duplicate);
    }
    slow.expect_nothing_pending();
}

#[test]
fn memory_pressure_sheds_a_client_with_large_topic_aliases() {
    let broker = single_reactor();
    let mut hoarder = broker.client(Version::V5, "hoarder");
    let topic = "x".repeat(60_000);
    for alias in 1..=64 {
        hoarder.publish(&Publish {
            topic_alias: NonZeroU16::new(alias),
            ..message(&topic, QoS::AtLeastOnce, b"")
        });
    }
    let mut monitor = broker.broker().monitor();
    report_memory(&mut monitor, 75);
    wait_until(|| health(&broker).shed_clients.load(Relaxed) == 1);
}

#[test]
fn memory_pressure_frees_the_unacknowledged_messages_of_an_offline_session() {
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let broker = single_reactor();
        broker.control_plane.enable_message_log();
        let connect = persistent_connect(Version::V5, "offline");
        let mut subscriber = broker.subscriber_with(&connect, "t", qos);
        let mut publisher = broker.client(Version::V5, "publisher");
        let payloads = [1, 2, 3].map(|byte| vec![byte; 400_000]);
        let packet_ids = payloads.each_ref().map(|payload| {
            publisher.publish(&message("t", qos, payload));
            subscriber.expect_message("t", payload).publish_id()
        });
        subscriber.disconnect();
        broker.control_plane.wait_for_offline_session("offline");
        assert_eq!(inflight_messages(&broker, "offline"), 3);
        let mut monitor = broker.broker().monitor();
        report_memory(&mut monitor, 75);
        wait_until(|| inflight_messages(&broker, "offline") == 0);
        assert_eq!(health(&broker).shed_clients.load(Relaxed), 0);

        publisher.publish(&message("t", qos, b"later"));
        let mut subscriber = broker.connect(&connect);
        for (payload, packet_id) in payloads.iter().zip(packet_ids) {
            let resent = subscriber.expect_message("t", payload);
            assert!(resent.as_publish().duplicate);
            assert_eq!(resent.publish_id(), packet_id);
        }
        let later = subscriber.expect_message("t", b"later");
        assert!(!later.as_publish().duplicate);
    }
}

#[test]
fn retained_messages_of_a_shed_client_are_resent_as_duplicates() {
    let broker = single_reactor();
    broker.control_plane.enable_message_log();
    let topics = ["t/1", "t/2", "t/3"];
    let payload = vec![0; 400_000];
    let mut publisher = broker.client(Version::V5, "publisher");
    for topic in topics {
        publisher.publish(&retained_message(topic, QoS::AtLeastOnce, &payload));
    }
    let connect = persistent_connect(Version::V5, "slow");
    let mut slow = broker.subscriber_with(&connect, "t/+", QoS::AtLeastOnce);
    let unacknowledged = topics.map(|_| slow.receive());
    let mut monitor = broker.broker().monitor();
    report_memory(&mut monitor, 75);
    slow.expect_disconnect(ReasonCode::QuotaExceeded);
    let mut slow = broker.connect(&connect);
    for sent in &unacknowledged {
        let resent = slow.receive_and_ack();
        assert!(resent.as_publish().duplicate);
        assert_eq!(resent.as_publish().packet_id, sent.as_publish().packet_id);
    }
}

#[test]
fn rising_memory_pressure_refuses_clients_and_then_pauses_publishers() {
    let broker = single_reactor();
    let mut monitor = broker.broker().monitor();
    let mut watcher = broker.watcher("t");
    let mut publisher = broker.client(Version::V5, "publisher");
    report_memory(&mut monitor, 88);
    let mut reserve = Vec::new();
    for number in 0..16 {
        reserve.push(broker.client(Version::V5, &format!("clean {number}")));
    }
    broker.expect_refusal(&Connect::new(Version::V5, "new"), ReasonCode::ServerBusy);
    for number in 0..16 {
        reserve.push(broker.connect(&persistent_connect(Version::V5, &number.to_string())));
    }
    broker.expect_refusal(
        &persistent_connect(Version::V5, "new"),
        ReasonCode::ServerBusy,
    );
    reserve[0].expect_nothing_pending();
    report_memory(&mut monitor, 88);
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    assert_eq!(
        watcher.subscribe(&[("u", options)]),
        [ReasonCode::QuotaExceeded]
    );
    assert_matches!(
        health(&broker).conditions()[..],
        [Condition::LowMemory {
            has_room: false,
            ..
        }]
    );
    publisher.publish(&message("t", QoS::AtLeastOnce, b"flows"));
    watcher.expect_message("t", b"flows");

    report_memory(&mut monitor, 95);
    publisher.send_publish(&message("t", QoS::AtLeastOnce, b"waits"));
    // The first round trip may share its turn with the PUBLISH.
    watcher.expect_nothing_pending();
    watcher.expect_nothing_pending();

    report_memory(&mut monitor, 50);
    publisher.expect_puback(1);
    watcher.expect_message("t", b"waits");
    assert!(health(&broker).conditions().is_empty());
}

#[test]
fn critical_memory_pressure_lets_a_client_subscribe_and_clear_a_retained_message() {
    let broker = single_reactor();
    let mut monitor = broker.broker().monitor();
    let mut publisher = broker.client(Version::V5, "publisher");
    publisher.publish(&retained_message("t", QoS::AtLeastOnce, b"old"));
    report_memory(&mut monitor, 95);
    let mut cleaner = broker.watcher("t");
    cleaner.expect_message("t", b"old");
    cleaner.send_publish(&retained_message("t", QoS::AtMostOnce, b""));
    std::thread::scope(|scope| {
        let receiver = scope.spawn(|| drop(cleaner.expect_message("t", b"")));
        wait_until(|| {
            report_memory(&mut monitor, 95);
            receiver.is_finished()
        });
    });
}

#[test]
fn every_message_that_an_overflowing_subscriber_loses_is_counted() {
    let broker = single_reactor();
    let metrics = broker.broker().metrics();
    let _idle = broker.subscriber(Version::V5, "idle", "t", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    let mut published = 0;
    while metrics.clients.load(Relaxed) == 2 {
        publisher.publish(&message("t", QoS::AtLeastOnce, &[0; 10_000]));
        published += 1;
    }
    wait_until(|| metrics.dropped_queue_full.load(Relaxed) == published);
}

#[test]
fn stuck_reactor_is_reported_but_an_idle_one_is_not() {
    let broker = single_reactor();
    let mut monitor = broker.broker().monitor();
    let mut client = broker.client(Version::V5, "client");
    for _ in 0..10 {
        monitor.tick(SECOND, None);
        client.expect_nothing_pending();
    }
    assert!(health(&broker).conditions().is_empty());
    // The reactor blocks as soon as it reads the view.
    let guard = broker.control_plane.lock_state();
    client.send_publish(&retained_message("t", QoS::AtMostOnce, b"x"));
    wait_until(|| {
        monitor.tick(SECOND, None);
        matches!(
            health(&broker).conditions()[..],
            [Condition::StuckReactor { .. }]
        )
    });
    drop(guard);
    wait_until(|| {
        monitor.tick(SECOND, None);
        health(&broker).conditions().is_empty()
    });
}

#[test]
fn hung_reactor_costs_the_lease_only_if_another_node_serves() {
    let broker = single_reactor();
    let mut monitor = broker.broker().monitor();
    let peers = &broker.control_plane.peers;
    // Returns whether the node would let its lease expire while the reactor is blocked.
    let mut hang = || {
        // The reactor reads the view for each probe.
        let guard = broker.control_plane.lock_state();
        wait_until(|| {
            monitor.tick(SECOND, None);
            matches!(
                health(&broker).conditions()[..],
                [Condition::StuckReactor { seconds: 60.., .. }]
            )
        });
        let is_hung = peers.is_hung();
        drop(guard);
        wait_until(|| {
            monitor.tick(SECOND, None);
            health(&broker).conditions().is_empty()
        });
        assert!(!peers.is_hung());
        is_hung
    };
    assert!(!hang());
    broker.control_plane.add_remote_node();
    assert!(hang());
}

#[test]
fn stalled_delivery_and_a_full_log_are_reported() {
    let broker = single_reactor();
    broker.control_plane.enable_message_log();
    let mut monitor = broker.broker().monitor();
    // Unlike a core, the test's log never ends a long poll without messages.
    let connect = persistent_connect(Version::V5, "subscriber");
    let _subscriber = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
    let disk = LogAlarm::FullDisk(NodeId::new(1));
    broker.control_plane.commit(Command::RaiseAlarm(disk));
    wait_until(|| {
        monitor.tick(SECOND, None);
        matches!(
            health(&broker).conditions()[..],
            [Condition::StalledReads { .. }, Condition::LogFull]
        )
    });
}
