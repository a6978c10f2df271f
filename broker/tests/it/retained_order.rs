//! Tests of races between publishing a retained message and subscribing to its topic.
//!
//! Both take effect when they commit to the cluster state, whereas live delivery to subscribers
//! does not wait.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_broker::ControlPlane;
use quorate_model::retained::{Message, QoS, RetainedOwner};
use quorate_model::state::command::Command;
use quorate_mqtt::packet::{Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{
    Client, TestBroker, persistent_connect, retained_message, tenants, to_packet_id, wait_until,
};

/// Sends a SUBSCRIBE with packet ID 1, without waiting for the SUBACK.
fn send_subscribe(client: &mut Client, filter: &str) {
    let options = SubscriptionOptions::from_qos(QoS::AtMostOnce);
    client.send_subscribe(1, &[(filter, options)]);
}

/// Returns the payloads of all messages that arrive before the response to a new PINGREQ.
fn pending_payloads(client: &mut Client) -> Vec<Vec<u8>> {
    client.send(&Packet::PingReq);
    let mut payloads = Vec::new();
    loop {
        let received = client.receive();
        match received.packet() {
            Packet::Publish(publish) => payloads.push(publish.payload.to_vec()),
            Packet::PingResp => return payloads,
            _ => {}
        }
    }
}

/// The subscriber receives the newer message live, while the older one is still the retained
/// message when the subscription commits. The older one must not be sent afterwards.
#[test]
fn stale_retained_message_is_not_sent_after_newer_live_one() {
    // The newer message either replaces the old one or, if it is empty, deletes it.
    for newer in [&b"new"[..], b""] {
        let broker = TestBroker::start();
        let mut publisher = broker.client(Version::V5, "publisher");
        let mut subscriber = broker.client(Version::V5, "subscriber");
        let mut late_subscriber = broker.client(Version::V5, "later");
        publisher.publish_and_ping(&retained_message("t", QoS::AtMostOnce, b"old"));
        broker.control_plane.pause_commits();
        send_subscribe(&mut subscriber, "t");
        broker.control_plane.wait_for_pending_proposals(1);
        publisher.publish(&retained_message("t", QoS::AtMostOnce, newer));
        broker.control_plane.wait_for_pending_proposals(2);
        assert_eq!(pending_payloads(&mut subscriber), [newer]);
        // Commit the subscription. No message may follow the SUBACK (`[b""; 0]` is an empty list).
        broker.control_plane.commit_next();
        while !matches!(subscriber.receive().packet(), Packet::SubAck(_)) {}
        assert_eq!(pending_payloads(&mut subscriber), [b""; 0]);
        // Commit the newer retained message.
        broker.control_plane.commit_next();
        assert_eq!(pending_payloads(&mut subscriber), [b""; 0]);
        // A later subscriber gets the current retained message, if any. It needs no commit, because
        // the cluster already knows that this node has a subscriber for `t`.
        send_subscribe(&mut late_subscriber, "t");
        let expected: &[&[u8]] = if newer.is_empty() { &[] } else { &[newer] };
        assert_eq!(pending_payloads(&mut late_subscriber), expected);
    }
}

/// Retains `payload` on `t`, or clears it, as a client of another node would.
fn foreign_write(payload: &[u8]) -> Command {
    let topic = tenants::topic("t");
    if payload.is_empty() {
        return Command::ClearRetained {
            topic,
            publisher: None,
        };
    }
    Command::Retain {
        topic,
        message: Message {
            qos: QoS::AtLeastOnce,
            payload: payload.to_vec(),
            properties: Vec::new(),
            expires: None,
        },
        owner: RetainedOwner::default(),
        publisher: None,
    }
}

/// The QoS 0 copy overtakes the earlier QoS 1 one, which comes from the log after its commit.
#[test]
fn persistent_subscriber_ends_with_the_retained_value_although_it_came_first() {
    for last in [&b"last"[..], b""] {
        let broker = TestBroker::start();
        broker.control_plane.enable_message_log();
        let connect = persistent_connect(Version::V5, "subscriber");
        let mut subscriber = broker.subscriber_with(&connect, "t", QoS::AtLeastOnce);
        let mut publisher = broker.client(Version::V5, "publisher");
        broker.control_plane.pause_commits();
        publisher.send_publish(&retained_message("t", QoS::AtLeastOnce, b"first"));
        publisher.send_publish(&retained_message("t", QoS::AtMostOnce, last));
        subscriber.expect_message("t", last);
        broker.control_plane.resume_commits();
        subscriber.expect_and_ack("t", b"first");
        assert!(subscriber.expect_message("t", last).as_publish().retain);
    }
}

/// While the commit is slow, the view holds the value that the subscriber has had before.
#[test]
fn slow_commit_does_not_set_a_subscriber_back() {
    let broker = TestBroker::start();
    broker.control_plane.commit(foreign_write(b"old"));
    let mut subscriber = broker.subscriber(Version::V5, "subscriber", "t", QoS::AtMostOnce);
    subscriber.expect_message("t", b"old");
    let mut publisher = broker.client(Version::V5, "publisher");
    broker.control_plane.pause_commits();
    publisher.publish_and_ping(&retained_message("t", QoS::AtMostOnce, b"new"));
    subscriber.expect_message("t", b"new");
    // The second proposal is the barrier of the reactor's query.
    broker.control_plane.wait_for_pending_proposals(2);
    subscriber.expect_nothing_pending();
    broker.control_plane.resume_commits();
    publisher.publish(&retained_message("t", QoS::AtLeastOnce, b"newest"));
    subscriber.expect_message("t", b"newest");
}

/// An update lingers only in a busy group, so the race is repeated until it has made the group busy.
#[test]
fn lingering_update_commits_by_itself_and_spares_a_later_value_of_another_writer() {
    let broker = TestBroker::start();
    let control_plane = &broker.control_plane;
    let mut device = broker.client(Version::V5, "device");
    let topic = tenants::topic("t");
    let is_retained = |payload: &[u8]| {
        control_plane
            .read(|state| state.view().retained(&topic).unwrap().message.payload == payload)
    };
    wait_until(|| {
        device.publish(&retained_message("t", QoS::AtLeastOnce, b"first"));
        (0..20).for_each(|_| control_plane.commit(Command::Barrier));
        control_plane.pause_commits();
        device.publish_and_ping(&retained_message("t", QoS::AtMostOnce, b"update"));
        control_plane.wait_for_pending_proposals(1);
        control_plane.commit_now(foreign_write(b"answer"));
        control_plane.resume_commits();
        is_retained(b"answer")
    });
    // The device's own deletion, like any uncommitted change of writer, voids no later value.
    device.publish(&retained_message("t", QoS::AtLeastOnce, b"first"));
    control_plane.pause_commits();
    for payload in [&b""[..], b"again"] {
        device.publish_and_ping(&retained_message("t", QoS::AtMostOnce, payload));
    }
    control_plane.resume_commits();
    device.publish(&retained_message("other", QoS::AtLeastOnce, b"follows"));
    assert!(is_retained(b"again"));
    for payload in [b"1", b"2", b"3"] {
        device.publish_and_ping(&retained_message("t", QoS::AtMostOnce, payload));
    }
    let mut subscriber = broker.subscriber(Version::V5, "subscriber", "t", QoS::AtMostOnce);
    assert!(subscriber.expect_message("t", b"3").as_publish().retain);
}

/// Pauses commits. A publisher then retains three messages, of which the first is proposed, and a
/// bystander retains one on `other`. Returns these two clients.
fn queue_retained_messages(broker: &TestBroker) -> [Client; 2] {
    let mut publisher = broker.client(Version::V5, "publisher");
    let mut bystander = broker.client(Version::V5, "bystander");
    let retain = |client: &mut Client, packet_id: u16, topic: &str| {
        let mut publish = retained_message(topic, QoS::AtLeastOnce, topic.as_bytes());
        publish.packet_id = Some(to_packet_id(packet_id));
        client.send_publish(&publish);
        client.expect_nothing_pending();
    };
    broker.control_plane.pause_commits();
    retain(&mut publisher, 1, "first");
    broker.control_plane.wait_for_pending_proposals(1);
    retain(&mut publisher, 2, "second");
    retain(&mut publisher, 3, "third");
    retain(&mut bystander, 1, "other");
    [publisher, bystander]
}

#[test]
fn retained_message_that_fails_during_shutdown_holds_up_no_other_client() {
    let mut broker = TestBroker::start();
    let control_plane = Arc::clone(&broker.control_plane);
    drop(queue_retained_messages(&broker));
    let drain_thread = thread::spawn(move || broker.drain());
    // Lets the reactors exit. The outcome must be the same if they have not.
    thread::sleep(Duration::from_millis(300));
    control_plane.fail_next();
    control_plane.resume_commits();
    drain_thread.join().unwrap();
    control_plane.view(&mut |view| assert_eq!(view.retained_count(), 1));
}

#[test]
fn retained_message_does_not_overtake_an_earlier_one_that_failed() {
    let broker = TestBroker::start();
    let [mut publisher, mut bystander] = queue_retained_messages(&broker);
    broker.control_plane.fail_next();
    publisher.expect_disconnect(ReasonCode::ServerBusy);
    broker.control_plane.resume_commits();
    bystander.expect_puback(1);
    bystander.subscribe_to("#", QoS::AtMostOnce);
    assert_eq!(pending_payloads(&mut bystander), [b"other"]);
}

/// A client that subscribes during the publish must get the message either live or as retained.
#[test]
fn retained_message_reaches_concurrent_subscribers() {
    let broker = TestBroker::with_config(|config| config.broker.threads = NonZeroU16::new(4));
    let mut publisher = broker.client(Version::V5, "publisher");
    let mut subscribers: Vec<_> = (0..4)
        .map(|number| broker.client(Version::V5, &format!("subscriber {number}")))
        .collect();
    for round in 0..200 {
        let topic = format!("t/{round}");
        thread::scope(|scope| {
            let topic = &topic;
            for subscriber in &mut subscribers {
                scope.spawn(move || {
                    send_subscribe(subscriber, topic);
                    loop {
                        let received = subscriber.receive();
                        match received.packet() {
                            Packet::Publish(publish) if publish.topic == topic => break,
                            // An earlier round's message may arrive twice: live, then as retained.
                            Packet::Publish(_) | Packet::SubAck(_) => {}
                            other => panic!("unexpected packet: {other:?}"),
                        }
                    }
                });
            }
            publisher.publish(&retained_message(topic, QoS::AtMostOnce, b"x"));
        });
    }
}
