//! New subscriptions and retained messages while a node is unresponsive or a session moves.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Acknowledgement, Packet, Publish, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_sim::engine::fault::FaultKind;
use quorate_test_support::client::{Client, message};

use super::{PUBREL, SUBACK, UNAFFECTED_MS, qos1};
use crate::script::{cluster, run};

fn send_subscribe(client: &mut Client, filter: &str) {
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    client.send_subscribe(1, &[(filter, options)]);
}

fn retained(publish: Publish<'_>) -> Publish<'_> {
    Publish {
        retain: true,
        ..publish
    }
}

/// The client's publishes, including a retained one, overtake its SUBACK.
#[test]
fn suback_waits_for_a_paused_node_but_publishes_do_not() {
    run(cluster(1, 2), |sim| {
        let mut responder = sim.connect(3, "responder");
        responder.subscribe_to("request", QoS::AtMostOnce);
        let mut client = sim.connect(2, "client");
        let pause = sim.pause(3);
        send_subscribe(&mut client, "response");
        client.send_publish(&message("request", QoS::AtMostOnce, b"question"));
        client.publish(&retained(qos1("state", b"new")));
        client.expect_nothing_pending();

        sim.heal(pause);
        responder.expect_message("request", b"question");
        client.expect_response(SUBACK, 1);
        responder.publish(&qos1("response", b"answer"));
        client.expect_and_ack("response", b"answer");
        responder.subscribe_to("state", QoS::AtMostOnce);
        responder.expect_message("state", b"new");
    });
}

/// Machine 3 has lost its core, but still receives messages from machine 2. It must defer those of
/// a client whose subscription it has not applied, and only those.
#[test]
fn waiting_subscribe_delays_no_other_publisher() {
    run(cluster(1, 2), |sim| {
        let mut subscriber = sim.subscribed(3, "subscriber", "news");
        let mut publisher = sim.connect(2, "publisher");
        let mut waiting = sim.connect(2, "waiting");
        let partition = sim.inject(FaultKind::Partition(vec![(1, 3)]));
        send_subscribe(&mut waiting, "other");
        // By now, the publishes of the waiting client could overtake its SUBACK.
        sim.sleep(500);
        sim.within(UNAFFECTED_MS, || {
            publisher.publish(&qos1("news", b"prompt"));
            subscriber.expect_and_ack("news", b"prompt");
        });
        waiting.expect_nothing_pending();
        sim.heal(partition);
        waiting.expect_response(SUBACK, 1);
    });
}

/// In turn, each core stops feeding its replicants, which then get a batch that they must defer.
#[test]
fn deferred_batch_makes_a_replicant_leave_its_failed_core_at_once() {
    run(cluster(3, 3), |sim| {
        let mut subscribers = [5, 6].map(|node| sim.subscribed(node, &format!("s{node}"), "news"));
        let mut publisher = sim.connect(4, "publisher");
        let mut pipelining = sim.connect(4, "pipelining");
        for core in 1..=3 {
            let partition = sim.inject(FaultKind::Partition(vec![(core, 5), (core, 6)]));
            send_subscribe(&mut pipelining, &format!("response/{core}"));
            pipelining.send_publish(&message("news", QoS::AtMostOnce, b"request"));
            sim.sleep(300);
            sim.within(UNAFFECTED_MS, || {
                publisher.publish(&qos1("news", b"prompt"));
            });
            pipelining.expect_response(SUBACK, 1);
            for subscriber in &mut subscribers {
                subscriber.receive();
                subscriber.receive();
            }
            sim.heal(partition);
            sim.sleep(1_100);
        }
    });
}

/// Once a node that serves clients is up, every SUBACK in the cluster waits for it.
#[test]
fn restarted_core_catches_up_before_it_is_marked_up() {
    let mut plan = cluster(3, 0);
    plan.cores_serve = true;
    run(plan, |sim| {
        let leader = sim.leader();
        let node = leader % 3 + 1;
        let stop = sim.inject(FaultKind::Stop { node });
        sim.wait_until("it is down", || !sim.member_seen_by(leader, node).is_up);
        let mut writer = sim.connect(leader, "writer");
        for _ in 0..50 {
            writer.publish(&retained(qos1("state", &[0; 10_000])));
        }
        let missed = sim.applied(leader);
        sim.inject(FaultKind::SlowDisk { node, max_ms: 100 });
        sim.heal(stop);
        assert!(sim.applied(node) < missed);
        sim.wait_until("it is up", || sim.member_seen_by(leader, node).is_up);
        assert!(sim.applied(node) >= missed);
    });
}

#[test]
fn retained_messages_are_resent_on_another_node() {
    const RETAINED: usize = 50;
    /// The default `mqtt.max_inflight`.
    const INFLIGHT: usize = 32;
    run(cluster(1, 2), |sim| {
        let mut publisher = sim.connect(3, "publisher");
        for number in 0..RETAINED {
            let topic = format!("many/{number}");
            publisher.publish(&retained(message(&topic, QoS::ExactlyOnce, b"retained")));
        }
        for (id, is_crash) in [("moved", false), ("failed-over", true)] {
            let mut client = sim.connect_persistent(2, id);
            client.subscribe_to("many/+", QoS::ExactlyOnce);
            let mut sent: Vec<_> = (0..INFLIGHT).map(|_| client.receive()).collect();
            let packet_id = sent[0].as_publish().packet_id.unwrap();
            let ack = Acknowledgement::new(packet_id, ReasonCode::Success);
            client.send(&Packet::PubRec(ack.clone()));
            // A message whose PUBREL waits for a checkpoint makes room for the next one.
            sent.push(client.receive());
            client.expect_response(PUBREL, packet_id.get());
            if is_crash {
                sim.restart(&[2]);
            }

            let mut client = sim.connect_persistent(3, id);
            client.expect_response(PUBREL, packet_id.get());
            client.send(&Packet::PubComp(ack));
            let mut topics = BTreeSet::from([sent[0].as_publish().topic.to_owned()]);
            for index in 1..RETAINED {
                let received = client.receive_and_ack();
                let publish = received.as_publish();
                if let Some(original) = sent.get(index).map(|sent| sent.as_publish()) {
                    assert_eq!(publish.topic, original.topic);
                    assert_eq!(publish.packet_id, original.packet_id);
                    assert!(publish.duplicate && publish.retain);
                }
                assert!(topics.insert(publish.topic.to_owned()), "{publish:?}");
            }
            client.expect_nothing_pending();
        }
    });
}
