//! QoS 2 retransmissions that reach a node which would refuse a new message.

use quorate_mqtt::packet::Publish;
use quorate_test_support::client::{message, to_packet_id};

use super::*;
use crate::script::{cluster, run};
use crate::scripted::{PUBCOMP, PUBREL};

/// Fills the queue.
const LARGE: &[u8] = &[0; 1_000];
const PACKET_ID: u8 = 7;

fn retransmission(packet_id: u8, payload: &[u8]) -> Publish<'_> {
    Publish {
        packet_id: Some(to_packet_id(packet_id.into())),
        duplicate: true,
        ..message("q/a", QoS::ExactlyOnce, payload)
    }
}

/// Fills a new queue with one message, whose publisher leaves machine 2 without sending a PUBREL.
fn fill_queue(sim: &Script, retain: bool) -> ObjectId {
    let small = ObjectSpec {
        max_bytes: LARGE.len() as u64,
        ..spec(ObjectKind::Queue, "q")
    };
    let queue = create(sim, "q", small);
    let first = Publish {
        duplicate: false,
        retain,
        ..retransmission(PACKET_ID, LARGE)
    };
    let mut publisher = sim.connect_persistent(2, "publisher");
    assert_eq!(publisher.publish_for_reason(&first), ReasonCode::Success);
    sim.sleep(SETTLE_MS);
    queue
}

fn drain_queue(sim: &Script) -> Client {
    let mut worker = subscribed(sim, 2, "worker", "$queue/q");
    worker.expect_and_ack("q/a", LARGE);
    sim.sleep(2 * SETTLE_MS);
    worker
}

#[track_caller]
fn retransmit_successfully(sim: &Script, machine: u64) -> Client {
    let mut publisher = sim.connect_persistent(machine, "publisher");
    let reason = publisher.publish_for_reason(&retransmission(PACKET_ID, LARGE));
    assert_eq!(reason, ReasonCode::Success);
    publisher
}

#[test]
fn full_queue_refuses_only_the_retransmissions_that_it_has_not_stored() {
    run(cluster(1, 2), |sim| {
        let mut subscriber = sim.subscribed(2, "subscriber", "q/a");
        let queue = fill_queue(sim, false);
        subscriber.expect_and_ack("q/a", LARGE);
        retransmit_successfully(sim, 3);

        let mut publisher = retransmit_successfully(sim, 2);
        let reason = publisher.publish_for_reason(&retransmission(PACKET_ID + 1, b"lost"));
        assert_eq!(reason, ReasonCode::QuotaExceeded);
        publisher.send_bytes(&[PUBREL, 2, 0, PACKET_ID]);
        publisher.expect_response(PUBCOMP, PACKET_ID.into());

        // Both packet IDs are free again.
        let mut worker = drain_queue(sim);
        for packet_id in [PACKET_ID, PACKET_ID + 1] {
            publisher.publish(&retransmission(packet_id, b"new"));
            worker.expect_and_ack("q/a", b"new");
            subscriber.expect_and_ack("q/a", b"new");
        }
        assert_eq!(stats(sim, queue).appended, 3);
    });
}

#[test]
fn full_queue_does_not_refuse_a_retained_retransmission_that_it_has_stored() {
    run(cluster(1, 2), |sim| {
        let queue = fill_queue(sim, true);
        let retained = Publish {
            retain: true,
            ..retransmission(PACKET_ID, LARGE)
        };
        let mut publisher = sim.connect_persistent(3, "publisher");
        assert_eq!(publisher.publish_for_reason(&retained), ReasonCode::Success);
        assert_eq!(stats(sim, queue).appended, 1);
    });
}

#[test]
fn retransmission_with_one_of_its_two_copies_is_refused_and_frees_its_packet_id() {
    run(cluster(1, 2), |sim| {
        fill_queue(sim, false);
        // The session shard has no copy for this subscriber, as if that append had been lost.
        let _subscriber = sim.subscribed(2, "subscriber", "q/a");
        let mut publisher = sim.connect_persistent(3, "publisher");
        let reason = publisher.publish_for_reason(&retransmission(PACKET_ID, LARGE));
        assert_eq!(reason, ReasonCode::QuotaExceeded);

        let mut worker = drain_queue(sim);
        publisher.publish(&retransmission(PACKET_ID, b"new"));
        worker.expect_and_ack("q/a", b"new");
    });
}
