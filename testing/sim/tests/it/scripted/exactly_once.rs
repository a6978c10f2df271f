//! Clients move between nodes in the middle of a QoS 2 exchange. Even subscribers with clean
//! sessions, which have no cursor in the message log, must get each message exactly once.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, LastWill, Publish, PublishProperties};
use quorate_mqtt::version::Version;
use quorate_sim::engine::fault::FaultKind;
use quorate_test_support::client::{Client, message, to_packet_id};

use super::{PUBCOMP, PUBREC, PUBREL};
use crate::script::{Script, cluster, run};

const TOPIC: &str = "once";
const PACKET_ID: u8 = 7;

/// Sends the same content with the same packet ID each time, so that only the progress of the
/// exchange distinguishes a new message from a retransmission.
fn publish(publisher: &mut Client, duplicate: bool) {
    publisher.send_publish(&Publish {
        duplicate,
        packet_id: Some(to_packet_id(PACKET_ID.into())),
        ..message(TOPIC, QoS::ExactlyOnce, b"same")
    });
    publisher.expect_response(PUBREC, PACKET_ID.into());
}

fn release(publisher: &mut Client) {
    publisher.send_bytes(&[PUBREL, 2, 0, PACKET_ID]);
    publisher.expect_response(PUBCOMP, PACKET_ID.into());
}

/// Connects an ordinary subscriber and the only member of a group to machine 2.
fn subscribe(sim: &Script) -> [Client; 2] {
    [
        sim.subscribed(2, "plain", TOPIC),
        sim.subscribed(2, "member", "$share/group/once"),
    ]
}

/// Checks that each subscriber has received exactly `count` messages since the last call.
fn expect_count(subscribers: &mut [Client], publisher: &mut Client, count: usize) {
    publisher.publish(&message(TOPIC, QoS::ExactlyOnce, b"end"));
    for subscriber in subscribers {
        for _ in 0..count {
            subscriber.expect_and_ack(TOPIC, b"same");
        }
        subscriber.expect_and_ack(TOPIC, b"end");
    }
}

/// The publisher's node crashes, and the publisher retransmits to the restarted node. After a
/// second crash, it retransmits to the subscribers' own node.
#[test]
fn qos_2_retransmission_reaches_clean_sessions_once() {
    run(cluster(1, 2), |sim| {
        let mut subscribers = subscribe(sim);
        let mut publisher = sim.connect_persistent(3, "publisher");
        for next_node in [3, 2] {
            publish(&mut publisher, false);
            sim.restart(&[3]);
            publisher = sim.connect_persistent(next_node, "publisher");
            publish(&mut publisher, true);
            release(&mut publisher);
            expect_count(&mut subscribers, &mut publisher, 1);
        }
    });
}

/// Another client writes between the two transmissions. Once the packet ID has been released, even
/// through a third node, the same packet is a new message.
#[test]
fn retransmitted_qos_2_message_is_retained_once() {
    run(cluster(1, 2), |sim| {
        let retained = |payload| Publish {
            retain: true,
            ..message(TOPIC, QoS::ExactlyOnce, payload)
        };
        let transmit = |publisher: &mut Client, payload, duplicate| {
            publisher.send_publish(&Publish {
                duplicate,
                packet_id: Some(to_packet_id(PACKET_ID.into())),
                ..retained(payload)
            });
            publisher.expect_response(PUBREC, PACKET_ID.into());
        };
        let expect_retained = |payload: &[u8]| {
            let mut reader = sim.subscribed(2, "reader", TOPIC);
            reader.expect_and_ack(TOPIC, payload);
            reader.disconnect();
        };
        let mut other = sim.connect(2, "other");
        for payload in [&b""[..], b"first"] {
            let mut publisher = sim.connect_persistent(3, "publisher");
            transmit(&mut publisher, payload, false);
            sim.restart(&[3]);
            other.publish(&retained(b"second"));
            publisher = sim.connect_persistent(2, "publisher");
            transmit(&mut publisher, payload, true);
            expect_retained(b"second");
            publisher = sim.connect_persistent(3, "publisher");
            release(&mut publisher);
        }
        let mut publisher = sim.connect_persistent(2, "publisher");
        for _ in 0..2 {
            transmit(&mut publisher, b"first", true);
            release(&mut publisher);
            expect_retained(b"first");
            other.publish(&retained(b"second"));
        }
        // An ID that was left behind does not hide a first transmission.
        transmit(&mut publisher, b"first", false);
        sim.restart(&[2]);
        transmit(&mut sim.connect_persistent(3, "publisher"), b"third", false);
        expect_retained(b"third");
    });
}

/// The former owner is cut off with the append until the shard has forgotten the ended session. The
/// append waits behind its retain command, so the node's next incarnation sends it.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn late_append_for_a_forgotten_session_is_not_stored_again() {
    run(cluster(1, 2), |sim| {
        let mut subscribers = subscribe(sim);
        let mut publisher = sim.connect_persistent(3, "publisher");
        let partition = sim.inject(FaultKind::Partition(vec![(3, 1), (3, 2)]));
        publisher.send_publish(&Publish {
            retain: true,
            packet_id: Some(to_packet_id(PACKET_ID.into())),
            ..message(TOPIC, QoS::ExactlyOnce, b"same")
        });
        let mut moved = sim.connect_persistent(2, "publisher");
        publish(&mut moved, true);
        release(&mut moved);
        let _clean_start = sim.connect(2, "publisher");
        sim.sleep(70_000);
        sim.heal(partition);
        sim.wait_healthy();
        // Its messages follow the late append in its node's writes to the same shard.
        let mut successor = sim.connect_persistent(3, "publisher");
        expect_count(&mut subscribers, &mut successor, 1);
    });
}

/// Two nodes crash in a row, and the client completes another exchange in between.
#[test]
fn qos_2_message_reaches_a_clean_session_once_after_two_failures() {
    run(cluster(1, 3), |sim| {
        let mut subscriber = sim.subscribed(2, "plain", TOPIC);
        let mut publisher = sim.connect_persistent(3, "publisher");
        publish(&mut publisher, false);
        sim.restart(&[3]);
        publisher = sim.connect_persistent(4, "publisher");
        publisher.publish(&message("other", QoS::ExactlyOnce, b""));
        sim.restart(&[4]);
        publisher = sim.connect_persistent(3, "publisher");
        publish(&mut publisher, true);
        release(&mut publisher);
        expect_count(std::slice::from_mut(&mut subscriber), &mut publisher, 1);
    });
}

/// The subscriber's node is cut off from the log, but not from the node that forwards "online".
#[test]
fn addressed_will_precedes_the_next_connection_on_a_node_whose_tail_lags() {
    run(cluster(1, 2), |sim| {
        let mut subscriber = sim.subscribed(2, "plain", TOPIC);
        let connect = Connect {
            clean_start: false,
            session_expiry_s: Some(600),
            will: Some(LastWill {
                topic: TOPIC,
                payload: b"offline",
                qos: QoS::ExactlyOnce,
                retain: false,
                delay_s: 0,
                properties: PublishProperties::default(),
            }),
            ..Connect::new(Version::V5, "device")
        };
        // After the longer lag, the will has been removed without the node's ack.
        for lag_ms in [200, 2_000] {
            let _first = sim.connect_with(3, &connect);
            let partition = sim.inject(FaultKind::Partition(vec![(1, 2)]));
            let mut second = sim.connect_persistent(3, "device");
            second.send_publish(&message(TOPIC, QoS::AtLeastOnce, b"online"));
            sim.sleep(lag_ms);
            sim.heal(partition);
            subscriber.expect_and_ack(TOPIC, b"offline");
            subscriber.expect_and_ack(TOPIC, b"online");
        }
    });
}

/// No cursor holds the message back, so only the grace period does.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn addressed_message_waits_for_a_paused_node_and_is_trimmed_later() {
    run(cluster(1, 2), |sim| {
        let mut subscriber = sim.subscribed(2, "plain", TOPIC);
        let mut publisher = sim.connect_persistent(3, "publisher");
        let pause = sim.pause(2);
        publisher.publish(&message(TOPIC, QoS::ExactlyOnce, b"same"));
        sim.sleep(3_000);
        sim.heal(pause);
        subscriber.expect_and_ack(TOPIC, b"same");
        let core = sim.machine(1).core_node().unwrap();
        let is_trimmed = || core.shards()[0].offsets.is_empty();
        sim.sleep(50_000);
        assert!(!is_trimmed());
        sim.wait_until("the message is trimmed", is_trimmed);
    });
}

/// The subscriber's node crashes right after it has sent a message, which then expires. The client
/// holds its packet ID, and would discard the next message that has it.
#[test]
fn qos_2_message_that_expires_after_a_crash_is_released() {
    run(cluster(1, 2), |sim| {
        let mut subscriber = sim.connect_persistent(2, "subscriber");
        subscriber.subscribe_to(TOPIC, QoS::ExactlyOnce);
        let mut expiring = message(TOPIC, QoS::ExactlyOnce, b"expiring");
        expiring.packet_id = Some(to_packet_id(PACKET_ID.into()));
        expiring.properties.expiry_s = Some(1);
        let mut publisher = sim.connect(3, "publisher");
        publisher.send_publish(&expiring);
        let packet_id = subscriber.expect_message(TOPIC, b"expiring").publish_id();
        sim.restart(&[2]);
        // Time for the log to drop the message.
        sim.sleep(10_000);
        let mut subscriber = sim.connect_persistent(3, "subscriber");
        subscriber.expect_response(PUBREL, packet_id);
    });
}

/// The client reuses the packet ID for an equal message, whose first transmission reaches no node.
#[test]
fn qos_2_packet_id_can_be_reused_after_moving() {
    run(cluster(1, 3), |sim| {
        let mut subscribers = subscribe(sim);
        // The nodes that get the first message's PUBLISH and PUBREL, and the second message.
        for nodes in [[3, 3, 4], [3, 4, 3], [3, 4, 4], [2, 3, 4], [3, 3, 3]] {
            let connect = |step: usize| sim.connect_persistent(nodes[step], "publisher");
            let mut publisher = connect(0);
            publish(&mut publisher, false);
            if nodes[1] != nodes[0] {
                publisher = connect(1);
            }
            release(&mut publisher);
            publisher = connect(2);
            publish(&mut publisher, true);
            release(&mut publisher);
            expect_count(&mut subscribers, &mut publisher, 2);
        }
    });
}

/// A client that has lost its own state abandons a packet ID without a PUBREL. Its next PUBLISH
/// with that ID is a duplicate, whatever its DUP flag (MQTT-4.3.3-10). The one after that is new.
#[test]
fn qos_2_packet_id_can_be_reused_after_a_client_restart() {
    run(cluster(1, 3), |sim| {
        let mut subscribers = subscribe(sim);
        let mut publisher = sim.connect_persistent(3, "publisher");
        publish(&mut publisher, false);
        sim.kill(&[3]);
        for duplicate in [false, true] {
            publisher = sim.connect_persistent(4, "publisher");
            publish(&mut publisher, duplicate);
            release(&mut publisher);
        }
        expect_count(&mut subscribers, &mut publisher, 2);
    });
}

/// A client changes its subscription before it confirms a QoS 2 message, and moves to another node.
/// Unless the exchange completes, it would discard the next message with that packet ID.
#[test]
fn qos_2_exchange_completes_after_its_subscription_changes() {
    run(cluster(1, 2), |sim| {
        let mut publisher = sim.connect(3, "publisher");
        let mut change_and_move = |name: &str, change: fn(&mut Client, &str)| {
            let mut subscriber = sim.connect_persistent(2, name);
            subscriber.subscribe_to(name, QoS::ExactlyOnce);
            publisher.publish(&message(name, QoS::ExactlyOnce, b"payload"));
            let packet_id = subscriber.expect_message(name, b"payload").publish_id();
            change(&mut subscriber, name);
            drop(subscriber);
            (sim.connect_persistent(3, name), packet_id)
        };

        let (mut subscriber, packet_id) = change_and_move("unsubscribed", |client, filter| {
            client.unsubscribe(&[filter]);
        });
        subscriber.expect_response(PUBREL, packet_id);

        let (mut subscriber, packet_id) = change_and_move("downgraded", |client, filter| {
            client.subscribe_to(filter, QoS::AtLeastOnce);
        });
        let resent = subscriber.expect_and_ack("downgraded", b"payload");
        assert_eq!(resent.as_publish().qos, QoS::ExactlyOnce);
        assert_eq!(resent.publish_id(), packet_id);
    });
}
