//! What a message costs its publisher, and how far a burst can exceed a limit.

use std::num::NonZeroU16;

use quorate_model::message_log::Record;
use quorate_model::object::Holding;
use quorate_mqtt::packet::{Packet, Publish};
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;
use quorate_test_support::client::to_packet_id;

use super::*;
use crate::script::{cluster, run};
use crate::scripted::qos1;

const LIMIT: u64 = 1 << 20;
const TOPIC_BYTES: usize = 20_000;
/// Four times the limit.
const BURST: u16 = 200;
/// A sixteenth of the limit, and one message with its metadata.
const MAX_EXCESS: u64 = LIMIT / 16 + TOPIC_BYTES as u64 + 100;

/// Repeats a long topic by its alias, so that the whole burst arrives in one read. Asserts that its
/// end is refused, and that another client's message to `prefix` neither waits nor is refused.
fn flood(sim: &Script, prefix: &str) {
    let mut flooder = sim.connect(2, "flooder");
    let mut bystander = sim.connect(2, "bystander");
    let topic = format!("{prefix}{}", "x".repeat(TOPIC_BYTES));
    for number in 1..=BURST {
        flooder.send_publish(&Publish {
            packet_id: Some(to_packet_id(number)),
            topic_alias: Some(NonZeroU16::MIN),
            ..qos1(if number == 1 { &topic } else { "" }, b"")
        });
    }
    let short_topic = format!("{prefix}a");
    let mut last_reason = ReasonCode::Success;
    for number in 1..=BURST {
        let received = flooder.receive();
        let Packet::PubAck(ack) = received.packet() else {
            panic!("{received:?}");
        };
        last_reason = ack.reason;
        if number % 20 == 0 {
            sim.within(200, || bystander.publish(&qos1(&short_topic, b"")));
        }
    }
    assert_eq!(last_reason, ReasonCode::QuotaExceeded);
}

#[test]
fn burst_exceeds_a_queue_by_at_most_a_sixteenth_and_one_message() {
    run(cluster(1, 1), |sim| {
        let small = ObjectSpec {
            max_bytes: LIMIT,
            ..spec(ObjectKind::Queue, "q")
        };
        let queue = create(sim, "q", small);
        flood(sim, "q/");
        let held = stats(sim, queue).held.bytes;
        assert!(held <= LIMIT + MAX_EXCESS, "{held}");
    });
}

#[test]
fn burst_under_many_client_ids_does_not_escape_the_window() {
    run(cluster(1, 1), |sim| {
        let small = ObjectSpec {
            max_bytes: LIMIT,
            ..spec(ObjectKind::Queue, "q")
        };
        let queue = create(sim, "q", small);
        let connect = |number| sim.connect(2, &format!("flooder{number}"));
        let mut flooders: Vec<Client> = (0..100).map(connect).collect();
        // Each is too small to make its connection a heavy publisher.
        let payload = vec![0; 25_000];
        for flooder in &mut flooders {
            flooder.send_publish(&Publish {
                packet_id: Some(to_packet_id(1)),
                ..qos1("q/a", &payload)
            });
        }
        for flooder in &mut flooders {
            let _puback = flooder.receive();
        }
        let held = stats(sim, queue).held.bytes;
        assert!((LIMIT..=LIMIT + LIMIT / 4).contains(&held), "{held}");
    });
}

#[test]
fn delayed_burst_stays_close_to_its_share_and_gets_no_other_principal_refused() {
    let plan = FullClusterPlan {
        max_delayed_bytes: Some(LIMIT),
        ..cluster(1, 1)
    };
    run(plan, |sim| {
        sim.sleep(SETTLE_MS);
        flood(sim, "$delayed/600/");
        let held = stats(sim, ObjectId::DELAYED).held.bytes;
        assert!(held <= LIMIT / 4 * 3 + MAX_EXCESS, "{held}");
        sim.sleep(SETTLE_MS);
        let mut largest: Vec<Holding> = Vec::new();
        sim.node(1)
            .view(|view| largest.clone_from(&view.catalog().usage(ObjectId::DELAYED).largest));
        assert_eq!(largest[0].publisher.client_id.as_deref(), Some("flooder"));
    });
}

#[test]
fn captured_event_counts_against_the_client_that_it_is_about() {
    run(cluster(1, 1), |sim| {
        let events = TopicFilter::new("$SYS/brokers/+/clients/#").unwrap();
        let queue = create(sim, "q", ObjectSpec::new(ObjectKind::Queue, vec![events]));
        let _device = sim.connect(2, "device");
        sim.sleep(SETTLE_MS);
        let listing = list(sim, queue, Selection::Waiting);
        let event = listing.batch.messages().next().unwrap();
        let author = Record::decode(event.body).unwrap().author;
        assert_eq!(author.client_id, Some("device"));
    });
}
