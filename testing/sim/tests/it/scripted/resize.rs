//! The session shards are replaced while sessions and groups have backlogs, and in the middle of
//! QoS 2 exchanges.

use quorate_model::cluster::shard_map::ResizeStep;
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_mqtt::packet::Publish;
use quorate_test_support::client::{Client, message, to_packet_id};

use super::{PUBCOMP, PUBREC, PUBREL, qos1};
use crate::script::{Script, cluster, run};

pub(super) fn resize(sim: &Script, shards: u8) {
    let core = sim.machine(1).core_node().unwrap().core().unwrap();
    let command = Command::ResizeLog(Box::new(ResizeStep::Prepare { shards }));
    let proposer = core.clone();
    sim.block_on(1, async move { proposer.propose(command).await.unwrap() });
    sim.wait_until("the resize has ended", || {
        let phase = core.read_stale(|state| state.view().shard_map().unwrap().phase());
        phase.value.is_none()
    });
}

/// The first generation's backlog takes many reads, and each later one's takes one. The consumers
/// are offline for longer than a group waits for a member that hangs.
#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn backlogs_are_delivered_in_order_across_generations() {
    run(cluster(1, 2), |sim| {
        let consumers = [("session", "t"), ("member", "$share/group/t")];
        for (id, filter) in consumers {
            let mut consumer = sim.connect_persistent(2, id);
            consumer.subscribe_to(filter, QoS::AtLeastOnce);
            consumer.disconnect();
        }
        let mut publisher = sim.connect_persistent(3, "publisher");
        let payload = |number: u8| vec![number; 30_000];
        let mut numbers = 0..;
        for (count, shards) in [(120, 3), (5, 1), (5, 1)] {
            for number in numbers.by_ref().take(count) {
                publisher.publish(&qos1("t", &payload(number)));
            }
            resize(sim, shards);
        }
        sim.restart(&[1]);
        sim.sleep(20_000);
        for (id, _) in consumers {
            let mut consumer = sim.connect_persistent(2, id);
            for number in 0..numbers.start {
                consumer.expect_and_ack("t", &payload(number));
            }
        }
    });
}

/// The publisher's node crashes before the PUBREL, and the log is resized twice before it returns.
#[test]
fn qos_2_retransmission_is_recognized_by_a_closed_shard() {
    run(cluster(1, 2), |sim| {
        let transmit = |publisher: &mut Client, packet_id: u16, payload, duplicate| {
            publisher.send_publish(&Publish {
                duplicate,
                packet_id: Some(to_packet_id(packet_id)),
                ..message("t", QoS::ExactlyOnce, payload)
            });
            publisher.expect_response(PUBREC, packet_id);
        };
        let release = |publisher: &mut Client, packet_id: u8| {
            publisher.send_bytes(&[PUBREL, 2, 0, packet_id]);
            publisher.expect_response(PUBCOMP, packet_id.into());
        };
        let mut subscriber = sim.connect_persistent(2, "subscriber");
        subscriber.subscribe_to("t", QoS::ExactlyOnce);
        let mut publisher = sim.connect_persistent(3, "publisher");
        transmit(&mut publisher, 1, b"retransmitted", false);
        transmit(&mut publisher, 2, b"released", false);
        sim.restart(&[3]);
        resize(sim, 3);
        resize(sim, 2);
        let mut publisher = sim.connect_persistent(2, "publisher");
        transmit(&mut publisher, 1, b"retransmitted", true);
        // The first transmissions of the following messages were lost. Two reuse a released ID.
        transmit(&mut publisher, 3, b"new", true);
        for packet_id in [1, 2] {
            release(&mut publisher, packet_id);
            transmit(&mut publisher, packet_id.into(), b"reused", true);
        }
        transmit(&mut publisher, 4, b"end", false);
        let expected = [
            "retransmitted",
            "released",
            "new",
            "reused",
            "reused",
            "end",
        ];
        for payload in expected {
            subscriber.expect_and_ack("t", payload.as_bytes());
        }
    });
}

#[test]
fn dup_flag_on_every_message_costs_a_closed_shard_one_lookup() {
    run(cluster(1, 2), |sim| {
        let mut publisher = sim.connect_persistent(3, "publisher");
        resize(sim, 2);
        sim.sleep(2_000);
        let core = sim.machine(1).core_node().unwrap();
        let entries = || core.shards()[0].raft.applied.unwrap();
        let before = entries();
        for _ in 0..50 {
            publisher.publish(&Publish {
                duplicate: true,
                ..message("t", QoS::ExactlyOnce, b"x")
            });
        }
        // The shard may also be trimmed meanwhile.
        let written = entries() - before;
        assert!(written < 5, "{written} entries");
    });
}

/// Both have messages of the old shard that they have not acknowledged when the new ones begin.
#[test]
fn connected_clients_follow_a_resize() {
    run(cluster(3, 2), |sim| {
        let mut subscriber = sim.connect_persistent(4, "subscriber");
        subscriber.subscribe_to("t", QoS::ExactlyOnce);
        let mut member = sim.subscribed(4, "member", "$share/group/t");
        let mut publisher = sim.connect_persistent(5, "publisher");
        for shards in [4, 2] {
            publisher.publish(&message("t", QoS::ExactlyOnce, b"before"));
            resize(sim, shards);
            publisher.publish(&message("t", QoS::ExactlyOnce, b"after"));
            for consumer in [&mut subscriber, &mut member] {
                consumer.expect_and_ack("t", b"before");
                consumer.expect_and_ack("t", b"after");
            }
        }
    });
}
