//! What the cluster does for sinks. The tests play the part of the workers.

use std::collections::BTreeSet;

use quorate_model::ids::Timestamp;
use quorate_model::message_log::objects::{Failure, ObjectOutcomes, Pending, SinkBatch};

use super::*;
use crate::script::{cluster, run};
use crate::scripted::qos1;

fn request(sim: &Script, request: ObjectRequest) -> Option<ObjectResponse> {
    let node = sim.node(1);
    sim.block_on(1, node.message_log().request_objects(request))
        .ok()
}

fn read(sim: &Script, sink: ObjectId) -> SinkBatch {
    match request(sim, ObjectRequest::ReadSink(sink, None)) {
        Some(ObjectResponse::ReadSink(batch)) => batch,
        other => panic!("{other:?}"),
    }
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
        let first = read(sim, id);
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
        assert_eq!(read(sim, id).batch.count(), 1);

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
            let batch = read(sim, id).batch;
            let topics: BTreeSet<&str> = batch.messages().map(|message| message.topic).collect();
            topics.len() == 60
        });
    });
}
