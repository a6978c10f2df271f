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

#[test]
fn suback_and_later_publishes_wait_for_a_lagging_node() {
    run(cluster(1, 2), |sim| {
        let mut responder = sim.subscribed(3, "responder", "request");
        let mut client = sim.connect(2, "client");
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            let response = format!("response/{}", qos as u8);
            let pause = sim.pause(3);
            client.send_subscribe(1, &[(&response, SubscriptionOptions::from_qos(qos))]);
            client.send_publish(&qos1("unsubscribed", b"x"));
            client.send_publish(&message("request", QoS::AtMostOnce, b"question"));
            sim.sleep(600);
            client.expect_nothing_pending();

            sim.heal(pause);
            responder.expect_message("request", b"question");
            responder.send_publish(&message(&response, QoS::AtMostOnce, b"answer"));
            client.expect_response(SUBACK, 1);
            client.expect_puback(1);
            client.expect_message(&response, b"answer");
            sim.sleep(1_000);
        }
    });
}

/// Machine 3 has lost its core, but still receives messages from machine 2. A SUBSCRIBE that waits
/// for it holds back only its own client.
#[test]
fn waiting_subscribe_delays_no_other_publisher() {
    run(cluster(1, 2), |sim| {
        let mut subscriber = sim.subscribed(3, "subscriber", "news");
        let mut publisher = sim.connect(2, "publisher");
        let mut waiting = sim.connect(2, "waiting");
        let partition = sim.inject(FaultKind::Partition(vec![(1, 3)]));
        send_subscribe(&mut waiting, "other");
        // Long enough for the commit, but not for machine 3 to be suspended.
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
    /// The default send quota at QoS 2.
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
