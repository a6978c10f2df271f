//! Checks that a broker with several reactors (event-loop threads, each with its own clients)
//! behaves like a single one, including when cluster commits are delayed or fail.
//!
//! The broker proposes a *claim* to become the owner of a client ID, and a *route* to receive the
//! messages that match a topic filter.

use std::assert_matches;
use std::collections::BTreeSet;
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use quorate_conf::{ByteSize, HumanDuration, SharedStrategy};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    Client, ReceivedPacket, SHORT_TIMEOUT, TestBroker, encode_all, last_will, message,
    numbered_message, persistent_connect, wait_until,
};

/// Enough clients for every reactor to own some.
const CLIENTS: usize = 24;

fn broker() -> TestBroker {
    TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(4))
}

/// Connects `CLIENTS` clients and subscribes them to `filters`.
fn connect_clients(broker: &TestBroker, filters: &[(&str, QoS)]) -> Vec<Client> {
    let connect = |number| {
        let mut client = broker.client(Version::V5, &format!("client {number}"));
        for (filter, qos) in filters {
            client.subscribe_to(filter, *qos);
        }
        client
    };
    (0..CLIENTS).map(connect).collect()
}

/// Returns all packets that arrive before the response to a new PINGREQ.
fn receive_pending(client: &mut Client) -> Vec<ReceivedPacket> {
    client.send(&Packet::PingReq);
    let received = std::iter::from_fn(|| {
        let received = client.receive();
        (received.packet() != Packet::PingResp).then_some(received)
    });
    received.collect()
}

#[test]
fn all_subscribers_receive_each_publishers_messages_in_order() {
    const MESSAGES: usize = 300;
    let broker = broker();
    // Overlapping filters must still yield one copy of each message.
    let filters = [("all/#", QoS::AtLeastOnce), ("all/+", QoS::AtMostOnce)];
    let mut subscribers = connect_clients(&broker, &filters);
    thread::scope(|scope| {
        for publisher in 0..4 {
            let mut client = broker.client(Version::V5, &format!("publisher {publisher}"));
            scope.spawn(move || {
                for number in 0..MESSAGES {
                    let payload = format!("{publisher} {number}");
                    let topic = format!("all/{publisher}");
                    client.publish(&message(&topic, QoS::AtLeastOnce, payload.as_bytes()));
                }
            });
        }
        for subscriber in &mut subscribers {
            scope.spawn(|| {
                let mut next_expected = [0; 4];
                for _ in 0..4 * MESSAGES {
                    let received = subscriber.receive();
                    let publish = received.as_publish();
                    let payload = str::from_utf8(publish.payload).unwrap();
                    let (publisher, number) = payload.split_once(' ').unwrap();
                    let publisher: usize = publisher.parse().unwrap();
                    assert_eq!(number.parse(), Ok(next_expected[publisher]));
                    next_expected[publisher] += 1;
                    subscriber.acknowledge(&publish);
                }
            });
        }
    });
    for subscriber in &mut subscribers {
        subscriber.expect_nothing_pending();
    }
}

#[test]
fn reconnecting_client_resumes_its_session() {
    let broker = broker();
    let client_ids: Vec<String> = (0..CLIENTS).map(|number| format!("c{number}")).collect();
    for client_id in &client_ids {
        let mut client = broker.connect(&persistent_connect(Version::V5, client_id));
        client.subscribe_to(&format!("to/{client_id}"), QoS::ExactlyOnce);
    }
    let mut publisher = broker.client(Version::V5, "publisher");
    for client_id in &client_ids {
        let topic = format!("to/{client_id}");
        publisher.publish(&message(&topic, QoS::ExactlyOnce, client_id.as_bytes()));
    }
    for client_id in &client_ids {
        let mut client = broker.expect_session(&persistent_connect(Version::V5, client_id), true);
        let received = client.receive_and_ack();
        assert_eq!(received.as_publish().payload, client_id.as_bytes());
    }
}

#[test]
fn client_with_assigned_id_resumes_its_session() {
    let broker = broker();
    for _ in 0..CLIENTS {
        let (client, connack) = broker.connect_with_connack(&persistent_connect(Version::V5, ""));
        drop(client);
        let id = connack.as_connack().capabilities.assigned_client_id;
        broker.expect_session(&persistent_connect(Version::V5, id.unwrap()), true);
    }
}

#[test]
fn second_connection_takes_over_the_first() {
    let broker = broker();
    for number in 0..CLIENTS {
        let client_id = format!("c{number}");
        let mut first = broker.client(Version::V5, &client_id);
        let _second = broker.client(Version::V5, &client_id);
        first.expect_disconnect(ReasonCode::SessionTakenOver);
    }
}

#[test]
fn shared_group_across_reactors_gets_each_message_once() {
    let broker = broker();
    let mut members = connect_clients(&broker, &[("$share/group/jobs/#", QoS::AtLeastOnce)]);
    let mut publisher = broker.client(Version::V5, "publisher");
    // Half of the members disconnect midway. Their unacknowledged messages go to the others.
    let publish = |publisher: &mut Client, numbers: std::ops::Range<u32>| {
        for number in numbers {
            let payload = number.to_string();
            publisher.publish(&message("jobs/x", QoS::AtLeastOnce, payload.as_bytes()));
        }
    };
    publish(&mut publisher, 0..240);
    members.truncate(CLIENTS / 2);
    publish(&mut publisher, 240..480);
    let mut delivered = BTreeSet::new();
    while delivered.len() < 480 {
        for member in &mut members {
            for received in receive_pending(member) {
                let payload = str::from_utf8(received.as_publish().payload).unwrap();
                assert!(
                    delivered.insert(payload.parse::<u32>().unwrap()),
                    "message {payload} was delivered twice"
                );
                member.acknowledge(&received.as_publish());
            }
        }
    }
    for member in &mut members {
        member.expect_nothing_pending();
    }
}

/// After clients on all reactors subscribe and unsubscribe concurrently, the cluster has a route
/// for the filter exactly if a subscriber remains.
#[test]
fn route_exists_exactly_while_it_has_subscribers() {
    let broker = broker();
    let mut clients = connect_clients(&broker, &[]);
    thread::scope(|scope| {
        for (number, client) in clients.iter_mut().enumerate() {
            scope.spawn(move || {
                for round in 0..40 {
                    client.subscribe_to("wanted", QoS::AtMostOnce);
                    // Only client 0 keeps its subscription after the last round.
                    if round < 39 || number > 0 {
                        client.unsubscribe(&["wanted"]);
                    }
                }
            });
        }
    });
    assert_eq!(broker.control_plane.route_count(), 1);
    // The SUBACK for "other" follows the commit that removes "wanted", so one route remains.
    clients[0].unsubscribe(&["wanted"]);
    clients[0].subscribe_to("other", QoS::AtMostOnce);
    assert_eq!(broker.control_plane.route_count(), 1);
    clients[0].unsubscribe(&["other"]);
    wait_until(|| broker.control_plane.route_count() == 0);
}

/// A client that subscribes after another client's route proposal has failed, but before that
/// client's reactor has handled the failure, must get a route from a new proposal.
#[test]
fn failed_route_proposal_is_not_shared_with_later_subscribers() {
    let broker = broker();
    let control_plane = &broker.control_plane;
    let mut refused = broker.client(Version::V5, "refused");
    let mut others = connect_clients(&broker, &[]);
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    control_plane.pause_commits();
    // Queue two route proposals, then commit the first and keep the cluster state locked. The
    // reactor of `refused` blocks on that lock while handling the result, so it cannot yet handle
    // the failure of the second.
    for (id, filter) in [(1, "granted"), (2, "t")] {
        refused.send_subscribe(id, &[(filter, options)]);
        control_plane.wait_for_pending_proposals(id.into());
    }
    let state_guard = control_plane.commit_next_and_lock();
    control_plane.fail_next();
    for other in &mut others {
        other.send_subscribe(1, &[("t", options)]);
    }
    control_plane.wait_for_pending_proposals(1);
    drop(state_guard);
    // The first SUBACK grants QoS 0 and the second reports a failure.
    for reason_code in [0, 0x80] {
        assert_eq!(refused.receive().body.last(), Some(&reason_code));
    }
    thread::scope(|scope| {
        let suback_reader = scope.spawn(|| {
            for other in &mut others {
                assert_eq!(other.receive().body.last(), Some(&0));
            }
        });
        while !suback_reader.is_finished() {
            match control_plane.pending_proposals() {
                0 => thread::sleep(Duration::from_millis(1)),
                _ => control_plane.commit_next(),
            }
        }
    });
    assert_eq!(control_plane.route_count(), 2);
}

#[test]
fn connect_times_out_while_commits_are_paused() {
    let broker = TestBroker::with_config(|config| {
        config.listeners[0].common.first_packet_timeout = HumanDuration::new(SHORT_TIMEOUT);
    });
    broker.control_plane.pause_commits();
    let connect = Connect::new(Version::V5, "early");
    broker.expect_refusal(&connect, ReasonCode::ServerUnavailable);
    broker.control_plane.resume_commits();
    broker.client(Version::V5, "early").expect_nothing_pending();
}

/// A claim is lost if the cluster rejects it because the client ID has a newer owner. The client
/// may have moved to another node, so the claim is retried only if the client is still connected or
/// has left packets to process.
#[test]
fn lost_claim_is_not_retried_for_a_closed_connection() {
    enum AfterConnect {
        Close,
        DisconnectAndClose,
        PublishAndClose,
        StayConnected,
    }
    for (action, expected_retries) in [
        (AfterConnect::Close, 0),
        (AfterConnect::DisconnectAndClose, 0),
        (AfterConnect::PublishAndClose, 1),
        (AfterConnect::StayConnected, 1),
    ] {
        // With one reactor, the close is seen before the result of the claim.
        let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(1));
        let control_plane = &broker.control_plane;
        control_plane.pause_commits();
        let mut client = broker.send_connect(&persistent_connect(Version::V5, "client"));
        control_plane.wait_for_pending_proposals(1);
        match action {
            AfterConnect::Close | AfterConnect::StayConnected => {}
            AfterConnect::DisconnectAndClose => client.send_disconnect(),
            AfterConnect::PublishAndClose => {
                client.send_publish(&message("t", QoS::AtMostOnce, b"quick"));
            }
        }
        // In every case but `StayConnected`, this drops `client` and so closes its socket.
        let _open_connection = matches!(action, AfterConnect::StayConnected).then_some(client);
        // Once `other` has its CONNACK, the broker has also handled the earlier rejection.
        let mut other = broker.send_connect(&persistent_connect(Version::V5, "other"));
        control_plane.wait_for_pending_proposals(2);
        control_plane.reject_next_claim();
        control_plane.commit_next();
        assert_matches!(other.receive().packet(), Packet::ConnAck(_));
        assert_eq!(control_plane.pending_proposals(), expected_retries);
    }
}

/// While commits are paused, backpressure stops reads from a client with too many pending
/// subscriptions. Its keep-alive must not expire meanwhile.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn backpressure_suspends_keep_alive() {
    const PACKETS: u16 = 60;
    let broker = TestBroker::with_config(|config| {
        config.mqtt.max_subscriptions = u32::MAX;
        config.mqtt.max_subscription_bytes = ByteSize::new(u64::MAX);
    });
    // These clients propose nothing, so the broker must keep serving them.
    let mut others = [(); 2].map(|()| broker.client(Version::V5, ""));
    let mut subscriber = broker.open_socket(Version::V5);
    subscriber.connect(&Connect {
        keep_alive_s: 2,
        ..Connect::new(Version::V5, "subscriber")
    });
    broker.control_plane.pause_commits();
    for packet_id in 1..=PACKETS {
        let filters: Vec<String> = (0..1_000)
            .map(|index| format!("{packet_id}/{index}"))
            .collect();
        let filters = filters.iter().map(|filter| filter.as_str());
        let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
        let filters: Vec<_> = filters.map(|filter| (filter, options)).collect();
        subscriber.send_subscribe(packet_id, &filters);
    }
    // More than twice the keep-alive timeout, which is 3 s.
    thread::sleep(Duration::from_millis(6_500));
    for other in &mut others {
        other.expect_nothing_pending();
    }
    broker.control_plane.resume_commits();
    for _ in 0..PACKETS {
        assert_matches!(subscriber.receive().packet(), Packet::SubAck(_));
    }
}

/// The subscriber's reactor has far more work than the others, which must wait for it.
#[test]
fn fan_in_to_one_subscriber_delivers_every_message() {
    const MESSAGES: u16 = 400;
    let broker = TestBroker::with_config(|config| {
        config.broker.threads = NonZeroU16::new(4);
        // Unlimited queues, so the subscriber is not disconnected for being slow.
        config.mqtt.max_queue_bytes = ByteSize::new(u64::MAX);
        config.mqtt.max_queue_messages = u32::MAX;
    });
    let payload = vec![7; 20_000];
    let mut subscriber = broker.subscriber(Version::V5, "subscriber", "flood/#", QoS::AtLeastOnce);
    let mut publishers: Vec<_> = (0..8)
        .map(|number| broker.client(Version::V5, &format!("publisher {number}")))
        .collect();
    thread::scope(|scope| {
        for publisher in &mut publishers {
            scope.spawn(|| {
                for batch in 0..MESSAGES / 20 {
                    for number in 0..20 {
                        let id = 1 + batch * 20 + number;
                        let publish = numbered_message(id, "flood/x", QoS::AtLeastOnce, &payload);
                        publisher.send_publish(&publish);
                    }
                    for _ in 0..20 {
                        assert_matches!(publisher.receive().packet(), Packet::PubAck(_));
                    }
                }
            });
        }
        for _ in 0..8 * MESSAGES {
            let received = subscriber.receive_and_ack();
            assert_eq!(received.as_publish().payload.len(), payload.len());
        }
    });
}

/// A message that does not fit into the chosen member's queue goes to another member.
#[test]
fn shared_message_skips_member_with_full_queue() {
    const MESSAGES: usize = 40;
    let broker = TestBroker::with_config(|config| {
        config.broker.threads = NonZeroU16::new(4);
        // Keep choosing the same member for as long as it stays connected.
        config.mqtt.shared_subscription_strategy = SharedStrategy::Sticky;
        config.mqtt.max_inflight = Some(NonZeroU16::MIN);
        config.mqtt.max_queue_messages = 2;
    });
    // No member acknowledges anything.
    let mut members = connect_clients(&broker, &[("$share/g/t", QoS::AtLeastOnce)]);
    let mut publisher = broker.client(Version::V5, "publisher");
    for _ in 0..MESSAGES {
        publisher.publish(&message("t", QoS::AtLeastOnce, b"x"));
    }
    let counts = members
        .iter_mut()
        .map(|member| receive_pending(member).len());
    let receivers = counts.filter(|count| *count > 0).count();
    // Each member holds one message in flight and two in its queue.
    assert!(
        receivers >= MESSAGES / 3,
        "only {receivers} members received messages"
    );
}

#[test]
fn backlog_of_a_departed_member_does_not_overflow_the_survivor() {
    // Each of the two members then has three quarters of a full queue.
    const MESSAGES: usize = 220;
    let broker = broker();
    let [departing, mut survivor] = ["departing", "survivor"]
        .map(|id| broker.subscriber(Version::V5, id, "$share/g/t", QoS::AtLeastOnce));
    let mut publisher = broker.client(Version::V5, "publisher");
    for _ in 0..MESSAGES {
        publisher.publish(&message("t", QoS::AtLeastOnce, &[0; 10_000]));
    }
    departing.close_without_disconnect();
    wait_until(|| broker.connection_count() == 2);
    for _ in 0..MESSAGES {
        survivor.receive_and_ack();
    }
}

#[test]
fn group_that_loses_a_message_has_all_members_disconnected() {
    let broker = TestBroker::with_config(|config| {
        config.broker.threads = NonZeroU16::new(4);
        config.mqtt.max_inflight = Some(NonZeroU16::MIN);
        config.mqtt.max_queue_messages = 1;
    });
    let members = ["a", "b", "c"]
        .map(|id| broker.subscriber(Version::V5, id, "$share/g/t", QoS::AtLeastOnce));
    let mut publisher = broker.client(Version::V5, "publisher");
    // Each member holds one message in flight and four in its queue, including its reserve.
    for _ in 0..3 * 5 + 1 {
        publisher.publish_for_reason(&message("t", QoS::AtLeastOnce, b"x"));
    }
    for mut member in members {
        member.expect_message("t", b"x");
        member.expect_disconnect(ReasonCode::QuotaExceeded);
    }
}

#[test]
fn oversized_message_for_a_full_member_disconnects_no_other() {
    const LARGE: &[u8] = &[7; 2_000];
    let broker = TestBroker::with_config(|config| {
        config.broker.threads = NonZeroU16::new(1);
        config.mqtt.max_inflight = Some(NonZeroU16::MIN);
        config.mqtt.max_queue_messages = 1;
    });
    let mut connect = Connect::new(Version::V5, "small");
    connect.maximum_packet_size = NonZeroU32::new(1_000);
    let mut small = broker.subscriber_with(&connect, "$share/g/t", QoS::AtLeastOnce);
    let mut full = broker.subscriber(Version::V5, "full", "$share/g/t", QoS::AtLeastOnce);
    let mut publisher = broker.client(Version::V5, "publisher");
    // A member holds one message in flight and four in its queue, including its reserve.
    for _ in 0..5 + 1 {
        publisher.publish_for_reason(&message("t", QoS::AtLeastOnce, LARGE));
    }
    let dropped = &broker.broker().metrics().dropped_queue_full;
    wait_until(|| dropped.load(Ordering::Relaxed) > 0);
    full.expect_message("t", LARGE);
    full.expect_disconnect(ReasonCode::QuotaExceeded);

    publisher.publish_for_reason(&message("t", QoS::AtLeastOnce, b"x"));
    small.expect_and_ack("t", b"x");
    small.expect_nothing_pending();
    assert_eq!(dropped.load(Ordering::Relaxed), 1);
}

/// Packets pipelined behind CONNECT exhaust the rate limit. Reading must resume after the
/// connection has migrated to the reactor that owns its client ID.
#[test]
fn rate_limited_client_resumes_after_migration() {
    let broker = TestBroker::with_config(|config| {
        config.broker.threads = NonZeroU16::new(4);
        config.listeners[0].common.max_messages_rate = NonZeroU32::new(2);
    });
    // Most of these connections are accepted by a reactor other than their owner.
    let clients = (0..CLIENTS).map(|number| {
        let client_id = format!("client {number}");
        let mut packets = vec![Packet::Connect(Connect::new(Version::V3_1_1, &client_id))];
        packets.resize(5, Packet::Publish(message("t", QoS::AtLeastOnce, b"x")));
        broker.open_and_send(Version::V3_1_1, &encode_all(Version::V3_1_1, &packets))
    });
    let mut clients: Vec<_> = clients.collect();
    for client in &mut clients {
        assert_matches!(client.receive().packet(), Packet::ConnAck(_));
        for _ in 0..4 {
            assert_matches!(client.receive().packet(), Packet::PubAck(_));
        }
    }
}

/// The stopped node can no longer publish the wills, so the cluster must keep them.
#[test]
fn shutdown_leaves_wills_to_the_cluster() {
    let mut broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(4));
    let ids: Vec<String> = (0..CLIENTS).map(|number| number.to_string()).collect();
    let clients = ids.iter().map(|id| {
        let will = LastWill {
            retain: true,
            ..last_will("will", QoS::AtMostOnce, b"gone")
        };
        broker.connect(&Connect {
            will: Some(will),
            ..Connect::new(Version::V3_1_1, id)
        })
    });
    let mut clients: Vec<Client> = clients.collect();
    clients.pop().unwrap().disconnect();
    let control_plane = Arc::clone(&broker.control_plane);
    broker.drain();
    // The cluster offers the restarted node every will but that of the client that disconnected.
    assert_eq!(control_plane.restart_and_count_wills(), CLIENTS - 1);
}

/// Each connection claims the client ID before the previous connection's claim has committed.
#[test]
fn last_of_three_racing_connections_wins() {
    let broker = TestBroker::start();
    let connect = Connect::new(Version::V5, "client");
    broker.control_plane.pause_commits();
    let mut first = broker.send_connect(&connect);
    broker.control_plane.wait_for_pending_proposals(1);
    let mut second = broker.send_connect(&connect);
    broker.control_plane.wait_for_pending_proposals(2);
    broker.control_plane.commit_next();
    assert_matches!(first.receive().packet(), Packet::ConnAck(_));
    let mut third = broker.send_connect(&connect);
    broker.control_plane.wait_for_pending_proposals(2);
    // The second connection's claim is rejected, because the client ID has gained an owner since
    // the claim was made. The retry is queued behind the third connection's claim.
    broker.control_plane.commit_next();
    broker.control_plane.wait_for_pending_proposals(2);
    broker.control_plane.commit_next();
    assert_matches!(third.receive().packet(), Packet::ConnAck(_));
    first.expect_disconnect(ReasonCode::SessionTakenOver);
    broker.control_plane.commit_next();
    second.expect_closed();
    third.expect_nothing_pending();
}
