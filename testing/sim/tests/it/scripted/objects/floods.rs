//! Objects that one publisher overfills, and the requests that clean up after it.

use quorate_model::ids::Timestamp;
use quorate_model::message_log::objects::{
    BulkAction, Failure, MessageFilter, ObjectOutcomes, Pending, Search, message_size,
};
use quorate_model::object::{Overflow, Publisher};
use quorate_mqtt::packet::Publish;
use quorate_sim::engine::scenario::SnapshotPolicy;
use quorate_test_support::client::to_packet_id;

use super::*;
use crate::script::{cluster, run};
use crate::scripted::{publish_numbers, qos1, receive_pending};

/// Holds 19 large messages.
const MAX_BYTES: u64 = 20_000;
const LARGE: &[u8] = &[0; 1_000];

fn create_small(sim: &Script, kind: ObjectKind, overflow: Overflow) -> ObjectId {
    let small = ObjectSpec {
        max_bytes: MAX_BYTES,
        overflow,
        ..spec(kind, "o")
    };
    create(sim, "o", small)
}

/// A client that floods, another of the same user, and one of another user.
fn publishers(sim: &Script) -> [Client; 3] {
    [("fleet", "hog"), ("fleet", "sibling"), ("meter", "meter")]
        .map(|(user, id)| sim.connect_as(2, user, id))
}

/// The offsets of the stream `o` that have `topic`, as a new reader from `start` sees them.
fn replay(sim: &Script, start: &str, topic: &str) -> Vec<u64> {
    let mut reader = subscribed(sim, 2, "reader", &format!("$stream/o@{start}"));
    let mut offsets = Vec::new();
    loop {
        sim.sleep(200);
        let messages = receive_pending(&mut reader);
        if messages.is_empty() {
            return offsets;
        }
        for received in messages {
            if received.as_publish().topic == topic {
                offsets.push(property(&received, "stream-offset"));
            }
        }
    }
}

/// Plays a sink's worker, whose rule rejects the topics that start with `o/bad`, with the topic as
/// the reason. Returns how many other messages it has delivered.
fn work(sim: &Script, id: ObjectId) -> usize {
    let mut outcomes = ObjectOutcomes {
        id,
        ..ObjectOutcomes::default()
    };
    let mut delivered = 0;
    let read = read_sink(sim, id);
    assert!(!read.is_blocked);
    for message in read.batch.messages() {
        outcomes.cursor = message.offset.next();
        if message.topic.starts_with("o/bad") {
            let bytes = message_size(message.topic, message.body);
            let mut row = Pending::new(Timestamp::default(), bytes, 0, Timestamp::NEVER);
            row.last_failure = Some(Failure::Sink(message.topic.into()));
            outcomes.unacked.push((message.offset, row));
        } else {
            delivered += 1;
        }
    }
    request(sim, ObjectRequest::CommitSinks(vec![outcomes])).unwrap();
    delivered
}

fn search(object: ObjectId, selection: Selection, filter: MessageFilter) -> Box<Search> {
    let page = ListRequest {
        object,
        selection,
        from: Offset::default(),
        limit: 100,
    };
    Box::new(Search {
        page,
        end: Offset::MAX,
        filter,
    })
}

/// Empty arguments match every message.
fn filter(principal: &str, client_id: &str, reason: &str) -> MessageFilter {
    let wanted = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    MessageFilter {
        principal: wanted(principal),
        client_id: wanted(client_id),
        reason: wanted(reason),
        ..MessageFilter::default()
    }
}

fn count_found(sim: &Script, search: Box<Search>) -> usize {
    match request(sim, ObjectRequest::Find(search)) {
        Some(ObjectResponse::Find(listing)) => listing.batch.messages().count(),
        other => panic!("{other:?}"),
    }
}

fn resolve(sim: &Script, action: BulkAction, search: Box<Search>) -> u64 {
    match request(sim, ObjectRequest::Resolve(action, search)) {
        Some(ObjectResponse::Resolve(resolution)) => resolution.count,
        other => panic!("{other:?}"),
    }
}

#[test]
fn flood_spares_the_history_of_others_at_its_offsets() {
    let mut plan = cluster(1, 1);
    plan.snapshots = SnapshotPolicy {
        min_log_bytes: 4_000,
        tail_entries: 0,
    };
    run(plan, |sim| {
        let stream = create_small(sim, ObjectKind::Stream, Overflow::DropOldest);
        let mut history = Vec::new();
        for round in 0..2 {
            let [mut hog, mut sibling, mut meter] = publishers(sim);
            for burst in 0..3 {
                let first = 32 * (3 * round + burst);
                history.extend([first, first + 1]);
                sibling.publish(&qos1("o/small", b""));
                meter.publish(&qos1("o/small", b""));
                for _ in 0..30 {
                    hog.publish(&qos1("o/flood", LARGE));
                }
            }
            let core = sim.machine(1).core_node().unwrap();
            sim.wait_until("the shard is compacted", || core.shards()[1].messages < 60);
            drop(core);
            assert_eq!(replay(sim, "earliest", "o/small"), history);
            sim.restart(&[1, 2]);
        }

        let stats = stats(sim, stream);
        assert!((MAX_BYTES / 2..=MAX_BYTES).contains(&stats.held.bytes));
        assert_eq!(stats.held.messages + stats.dropped, 192);
        // Offset 2 is among those removed.
        assert_eq!(replay(sim, "2", "o/small"), history[2..]);
        let flood = replay(sim, "earliest", "o/flood");
        let kept = stats.held.messages - history.len() as u64;
        assert_eq!(flood, Vec::from_iter(192 - kept..192));
    });
}

#[test]
fn even_load_drops_the_oldest_messages_and_leaves_no_gap() {
    run(cluster(1, 1), |sim| {
        let stream = create_small(sim, ObjectKind::Stream, Overflow::DropOldest);
        let mut publishers = ["a", "b", "c"].map(|user| sim.connect_as(2, user, user));
        for number in 0..60 {
            publishers[number % 3].publish(&qos1("o/t", LARGE));
        }
        let dropped = stats(sim, stream).dropped;
        assert!((41..=45).contains(&dropped), "{dropped}");
        assert_eq!(replay(sim, "earliest", "o/t"), Vec::from_iter(dropped..60));
    });
}

#[test]
fn full_queue_refuses_only_its_largest_holder_and_recovers() {
    run(cluster(1, 1), |sim| {
        let queue = create_small(sim, ObjectKind::Queue, Overflow::Refuse);
        let is_refused = |client: &mut Client, payload: &[u8]| {
            client.publish_for_reason(&qos1("o/t", payload)) == ReasonCode::QuotaExceeded
        };
        let [mut hog, mut sibling, mut meter] = publishers(sim);
        assert!(!is_refused(&mut sibling, b""));
        // The burst is on its way before any refusal, and can take twice the limit.
        for number in 1..=40 {
            hog.send_publish(&Publish {
                packet_id: Some(to_packet_id(number)),
                ..qos1("o/t", LARGE)
            });
        }
        for _ in 0..40 {
            hog.receive();
        }
        sim.sleep(SETTLE_MS);
        assert!(is_refused(&mut hog, b""));
        assert!(!is_refused(&mut sibling, b"") && !is_refused(&mut meter, b""));
        let mut largest = Vec::new();
        sim.wait_until("the largest holder is named", || {
            sim.node(2)
                .view(|view| largest.clone_from(&view.catalog().usage(queue).largest));
            !largest.is_empty()
        });
        let culprit = Publisher {
            principal: Some("fleet".into()),
            client_id: Some("hog".into()),
        };
        assert_eq!(largest[0].publisher, culprit);

        sim.restart(&[1, 2]);
        let [mut hog, mut sibling, mut meter] = publishers(sim);
        sim.sleep(SETTLE_MS);
        assert!(is_refused(&mut hog, b""));
        assert!(!is_refused(&mut sibling, b"") && !is_refused(&mut meter, b""));

        let before = stats(sim, queue);
        assert_eq!(before.dropped, 0);
        let mut worker = subscribed(sim, 2, "worker", "$queue/o");
        for _ in 0..before.appended {
            worker.receive_and_ack();
        }
        assert_eq!(stats(sim, queue).held.messages, 0);
        assert!(!is_refused(&mut hog, LARGE));
    });
}

#[test]
fn dead_letters_beyond_their_budget_cost_only_their_largest_holder() {
    run(cluster(1, 1), |sim| {
        let sink = create_small(sim, ObjectKind::Sink, Overflow::Refuse);
        let [mut hog, mut sibling, mut meter] = publishers(sim);
        sibling.publish(&qos1("o/bad/small", b""));
        meter.publish(&qos1("o/bad/small", b""));
        for _ in 0..5 {
            for _ in 0..10 {
                hog.publish(&qos1("o/bad/large", LARGE));
            }
            meter.publish(&qos1("o/good", b""));
            assert_eq!(work(sim, sink), 1);
            sim.sleep(SETTLE_MS);
        }
        let stats = stats(sim, sink);
        assert!(stats.held.bytes <= MAX_BYTES, "{stats:?}");
        assert_eq!(stats.dead_letters + stats.dropped, 52);
        let small = search(sink, Selection::DeadLetters, filter("", "", "small"));
        assert_eq!(count_found(sim, small), 2);
    });
}

#[test]
fn messages_are_found_retried_and_purged_by_publisher_and_reason() {
    run(cluster(1, 1), |sim| {
        let sink = create(sim, "o", spec(ObjectKind::Sink, "o"));
        let stream = create(sim, "o", spec(ObjectKind::Stream, "o"));
        let mut publishers = publishers(sim);
        for topic in ["o/bad/json", "o/bad/column"] {
            for publisher in &mut publishers {
                publisher.publish(&qos1(topic, b""));
            }
        }
        work(sim, sink);
        let dead = |principal, client_id, reason| {
            let filter = filter(principal, client_id, reason);
            search(sink, Selection::DeadLetters, filter)
        };
        assert_eq!(count_found(sim, dead("fleet", "", "")), 4);
        assert_eq!(count_found(sim, dead("", "", "json")), 3);
        assert_eq!(count_found(sim, dead("fleet", "hog", "json")), 1);
        assert_eq!(resolve(sim, BulkAction::Count, dead("", "hog", "")), 2);
        assert_eq!(resolve(sim, BulkAction::Purge, dead("", "hog", "")), 2);
        assert_eq!(resolve(sim, BulkAction::Retry, dead("", "", "column")), 2);
        assert_eq!(stats(sim, sink).dead_letters, 2);
        assert_eq!(list(sim, sink, Selection::Retries).batch.count(), 2);

        let of_sibling = search(stream, Selection::Waiting, filter("", "sibling", ""));
        assert_eq!(resolve(sim, BulkAction::Purge, of_sibling), 2);
        assert_eq!(replay(sim, "earliest", "o/bad/column"), [3, 5]);
    });
}

#[test]
fn skipping_frees_a_sink_behind_a_message_that_waits() {
    run(cluster(1, 1), |sim| {
        let sink = create(sim, "o", spec(ObjectKind::Sink, "o"));
        publish_numbers(&mut sim.connect(2, "publisher"), "o/t", 10);
        let offsets = || -> Vec<Offset> {
            let batch = read_sink(sim, sink).batch;
            batch.messages().map(|message| message.offset).collect()
        };
        let mut excluded = offsets();
        let wanted = [excluded.remove(0), excluded.remove(4)];
        for _ in 0..2 {
            request(sim, sinks::ack_ahead(sink, excluded.clone())).unwrap();
            let stats = stats(sim, sink);
            assert_eq!((stats.held.messages, stats.dropped), (2, 0));
        }
        assert_eq!(offsets(), wanted);
        assert_eq!(work(sim, sink), 2);
        assert_eq!(stats(sim, sink).held.bytes, 0);
    });
}
