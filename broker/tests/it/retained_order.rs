//! Tests of races between publishing a retained message and subscribing to its topic.
//!
//! Both take effect when they commit to the cluster state, whereas live delivery to subscribers
//! does not wait.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_broker::ControlPlane;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::{Client, TestBroker, retained_message, to_packet_id};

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
