//! What the cluster does for sinks. The tests play the part of the workers.

use std::collections::BTreeSet;

use quorate_model::ids::{StreamOffset, Timestamp};
use quorate_model::message_log::objects::{
    BulkAction, Failure, MessageFilter, ObjectOutcomes, Pending, Search, StreamPosition, StreamRead,
};
use quorate_model::object::StreamStart;

use super::*;
use crate::script::{cluster, run};
use crate::scripted::qos1;

pub(super) fn ack_ahead(id: ObjectId, acked: Vec<Offset>) -> ObjectRequest {
    ObjectRequest::CommitSinks(vec![ObjectOutcomes {
        id,
        acked,
        ..ObjectOutcomes::default()
    }])
}

#[test]
fn late_checkpoint_of_a_former_worker_changes_nothing() {
    run(cluster(1, 1), |sim| {
        let id = create(sim, "s", spec(ObjectKind::Sink, "s"));
        let queue = create(sim, "q", spec(ObjectKind::Queue, "s"));
        let mut publisher = sim.connect(2, "publisher");
        for _ in 0..3 {
            publisher.publish(&qos1("s/t", b""));
        }
        let first = read_sink(sim, id);
        let offsets: Vec<Offset> = first
            .batch
            .messages()
            .map(|message| message.offset)
            .collect();
        let reject = |id, offset: Offset| {
            let mut row = Pending::new(Timestamp::default(), 1, 0, Timestamp::NEVER);
            row.last_failure = Some(Failure::Sink("no".into()));
            let outcomes = ObjectOutcomes {
                id,
                cursor: offset.next(),
                unacked: vec![(offset, row)],
                acked: Vec::new(),
            };
            request(sim, ObjectRequest::CommitSinks(vec![outcomes]))
        };
        reject(id, offsets[1]).unwrap();
        reject(id, offsets[0]).unwrap();
        assert_eq!(reject(queue, offsets[1]), None);
        assert_eq!(stats(sim, id).dead_letters, 1);
        assert_eq!(read_sink(sim, id).batch.count(), 1);

        let wait = ObjectRequest::AwaitSinks(vec![(id, first.end)]);
        assert_eq!(
            request(sim, wait.clone()),
            Some(ObjectResponse::AwaitSinks(Vec::new()))
        );
        resolve_all(sim, id, PendingAction::RetryDeadLetters);
        assert_eq!(
            request(sim, wait),
            Some(ObjectResponse::AwaitSinks(vec![id]))
        );
        assert_eq!(list(sim, id, Selection::Retries).batch.count(), 1);
    });
}

/// A checkpoint that makes the message a dead letter, with a wrong time and size.
fn rejection(id: ObjectId, offset: Offset, reason: &str) -> ObjectRequest {
    let mut row = Pending::new(Timestamp::NEVER, u32::MAX, 0, Timestamp::NEVER);
    row.last_failure = Some(Failure::Sink(reason.into()));
    ObjectRequest::CommitSinks(vec![ObjectOutcomes {
        id,
        cursor: Offset::new(offset.get().saturating_add(1)),
        unacked: vec![(offset, row)],
        acked: Vec::new(),
    }])
}

#[test]
fn dead_letter_behind_a_waiting_message_can_be_listed_and_retried() {
    run(cluster(1, 1), |sim| {
        let id = create(sim, "s", spec(ObjectKind::Sink, "s"));
        let mut publisher = sim.connect(2, "publisher");
        for _ in 0..4 {
            publisher.publish(&qos1("s/t", b""));
        }
        let listed = |selection| -> Vec<Offset> {
            let batch = list(sim, id, selection).batch;
            batch.messages().map(|message| message.offset).collect()
        };
        let all = listed(Selection::Waiting);
        let mut row = Pending::new(Timestamp::default(), 1, 0, Timestamp::NEVER);
        row.failed_attempts = 1;
        row.last_failure = Some(Failure::Sink("no".into()));
        let checkpoint = ObjectRequest::CommitSinks(vec![ObjectOutcomes {
            id,
            cursor: all[0],
            unacked: vec![(all[2], row)],
            acked: vec![all[1]],
        }]);
        for _ in 0..2 {
            request(sim, checkpoint.clone()).unwrap();
            request(sim, ack_ahead(id, vec![all[2]])).unwrap();
            assert_eq!(listed(Selection::Waiting), [all[0], all[3]]);
            assert_eq!(listed(Selection::DeadLetters), [all[2]]);
            resolve_all(sim, id, PendingAction::RetryDeadLetters);
            assert_eq!(listed(Selection::Waiting), [all[0], all[2], all[3]]);
        }
        request(sim, ack_ahead(id, vec![all[2]])).unwrap();
        request(sim, checkpoint).unwrap();
        assert_eq!(stats(sim, id).held.messages, 2);
    });
}

#[test]
fn replicant_changes_only_its_own_sink_and_cannot_corrupt_that() {
    run(cluster(1, 2), |sim| {
        let id = create(sim, "s", spec(ObjectKind::Sink, "s"));
        create(sim, "q", spec(ObjectKind::Queue, "q"));
        // While the nodes are new, either may have had the sink before the other.
        sim.sleep(30_000);
        // This also opens each node's connection to the log, which a script's request cannot do.
        for (machine, topic) in [(2, "s/t"), (2, "s/t"), (3, "q/t"), (2, "s/t")] {
            sim.connect(machine, "publisher").publish(&qos1(topic, b""));
        }
        let held = stats(sim, id).held;
        let first = read_sink(sim, id).batch.messages().next().unwrap().offset;
        let is_accepted =
            |machine| request_from(sim, machine, rejection(id, first, "no")).is_some();
        let (own, other) = match [2, 3].map(is_accepted) {
            [true, false] => (2, 3),
            [false, true] => (3, 2),
            accepted => panic!("{accepted:?}"),
        };

        let pass_all = ObjectOutcomes {
            id,
            cursor: Offset::MAX,
            ..ObjectOutcomes::default()
        };
        // It is ignored, so that it cannot fail the cursors of the node's own sinks.
        request_from(sim, other, ObjectRequest::CommitSinks(vec![pass_all])).unwrap();
        let queued = first.next().next();
        let last = queued.next();
        assert_eq!(request_from(sim, other, ack_ahead(id, vec![last])), None);
        let search = Search {
            page: ListRequest {
                object: id,
                selection: Selection::DeadLetters,
                from: Offset::default(),
                limit: 100,
            },
            end: Offset::MAX,
            filter: MessageFilter::default(),
        };
        for forged in [
            rejection(id, queued, "the queue's message"),
            rejection(id, Offset::MAX, "no message"),
            rejection(id, last, &"x".repeat(1_000)),
            ObjectRequest::Resolve(BulkAction::Purge, Box::new(search)),
        ] {
            assert_eq!(request_from(sim, own, forged), None);
        }
        let stats = stats(sim, id);
        assert_eq!((stats.held, stats.dead_letters), (held, 1));

        // The same check guards the position of any connector.
        let may_save_position = |machine: u64| {
            let node = sim.node(machine);
            let save = Command::SaveSourcePosition {
                source: id,
                position: String::new(),
            };
            let call = async move { node.propose(vec![save]).await.is_ok() };
            sim.block_on(machine, call)
        };
        assert_eq!([own, other].map(may_save_position), [true, false]);
    });
}

/// A panic on the core fails the run.
#[test]
fn extreme_values_in_a_replicants_requests_change_nothing() {
    run(cluster(1, 1), |sim| {
        let sink = create(sim, "s", spec(ObjectKind::Sink, "s"));
        let stream = create(sim, "h", spec(ObjectKind::Stream, "s"));
        let mut publisher = sim.connect(2, "publisher");
        for _ in 0..3 {
            publisher.publish(&qos1("s/t", b""));
        }
        let before = [stats(sim, sink), stats(sim, stream)];
        let extremes = [0, 1, u64::MAX];
        for object in [sink, stream, ObjectId::DELAYED, ObjectId::new(u64::MAX)] {
            for (a, b) in extremes.into_iter().flat_map(|a| extremes.map(|b| (a, b))) {
                let position = StreamPosition {
                    offset: StreamOffset::new(a),
                    shard_offset: Offset::new(b),
                };
                let page = ListRequest {
                    object,
                    selection: Selection::Waiting,
                    from: Offset::new(a),
                    limit: b as u32,
                };
                let search = Box::new(Search {
                    page,
                    end: Offset::new(b),
                    filter: MessageFilter::default(),
                });
                for request in [
                    ObjectRequest::Seek(object, StreamStart::Offset(position.offset)),
                    ObjectRequest::Seek(object, StreamStart::Time(Timestamp::new(a))),
                    ObjectRequest::Read(StreamRead {
                        streams: vec![(object, position); 2],
                        topics: None,
                        max_messages: a as u32,
                        max_bytes: b as u32,
                        waits: false,
                    }),
                    ObjectRequest::List(page),
                    ObjectRequest::Find(search.clone()),
                    ObjectRequest::Resolve(BulkAction::Count, search),
                    ObjectRequest::ReadSink(object, Some(Offset::new(a))),
                    ObjectRequest::Removed(object, vec![Offset::MAX, Offset::new(100)]),
                    ObjectRequest::CommitSinks(vec![ObjectOutcomes {
                        id: object,
                        // The sink may acknowledge its own three messages.
                        acked: [a, b].map(|at| Offset::new(at.saturating_add(3))).to_vec(),
                        ..ObjectOutcomes::default()
                    }]),
                ] {
                    request_from(sim, 2, request);
                }
            }
        }
        assert_eq!([stats(sim, sink), stats(sim, stream)], before);
        assert_eq!(read_sink(sim, sink).batch.count(), 3);
    });
}

/// The disconnects are at every stage of their publication when the node dies.
#[test]
fn every_client_of_a_killed_node_gets_a_disconnected_event() {
    run(cluster(1, 2), |sim| {
        let id = create(sim, "presence", spec(ObjectKind::Sink, "$SYS/brokers"));
        let mut clients: Vec<Client> = (0..30)
            .map(|number| sim.connect(3, &format!("c{number}")))
            .collect();
        for client in clients.drain(..25) {
            drop(client);
            sim.sleep(1);
        }
        let _killed = sim.kill(&[3]);
        sim.wait_until("every client has both events", || {
            sim.sleep(500);
            let batch = read_sink(sim, id).batch;
            let topics: BTreeSet<&str> = batch.messages().map(|message| message.topic).collect();
            topics.len() == 60
        });
    });
}
