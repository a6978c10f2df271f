//! Freezes what a core stores with a snapshot point: the summary, with its index blocks, and their
//! postings. They are compared uncompressed.

use std::sync::Arc;

use quorate_faults::golden::GoldenFile;
use quorate_model::ids::{
    Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence, SessionId, Timestamp,
};
use quorate_model::message_log::{
    Addressees, Author, Compaction, FetchedMessage, LoggedFor, MessageBatchWriter, MessageWriter,
    PublishId, Record, ShardCommand, StoredMessage, UnreleasedId,
};
use quorate_model::protocol::{compression, wire};
use quorate_model::retained::QoS;
use quorate_model::state::command::{Batch, Request};
use quorate_raft_store::Machine;

use crate::message_log::machine::ShardMachine;
use crate::raft::propose::batch_cache::BatchCache;

fn time(index: u64) -> Timestamp {
    Timestamp::new(1_790_000_000_000 + index)
}

fn apply(machine: &mut ShardMachine, index: u64, command: ShardCommand) {
    let request = Request {
        origin: Origin {
            node: NodeId::new(1),
            incarnation: Incarnation::new(2),
        },
        sequence: Sequence::new(index),
        commands: vec![command],
    };
    let batch = Batch {
        time: time(index),
        requests: vec![request],
    };
    machine.apply(index, &wire::encode_batch(&batch)).unwrap();
}

fn body(expires: Timestamp) -> Vec<u8> {
    let record = Record {
        qos: QoS::AtLeastOnce,
        retain: false,
        publisher: None,
        expires: Some(expires),
        author: Author::default(),
        delay: None,
        properties: &[],
        payload: b"payload",
    };
    record.to_bytes()
}

#[test]
fn snapshot_point_v4() {
    let mut machine = ShardMachine::new(Arc::new(BatchCache::new(1)), u64::MAX, 1 << 20);
    machine.skip(0);

    let id = PublishId {
        unreleased: UnreleasedId {
            session: SessionId::new(7),
            packet_id: 8,
        },
        epoch: Epoch::new(Revision::new(3)),
    };
    let mut kept = MessageBatchWriter::default();
    for index in 1..=2 {
        let body = body(time(60_000 * index));
        let stored = StoredMessage {
            id: None,
            topic: "plant/7/temperature",
            filters: LoggedFor::new("plant/#\0"),
            addressees: Addressees::default(),
            body: &body,
        };
        let view_revision = Revision::new(16 + index);
        let mut messages = MessageWriter::default();
        messages.add(&stored);
        messages.add(&stored);
        // The second entry repeats the ID, so its message is discarded.
        messages.add(&StoredMessage {
            id: Some(id),
            filters: LoggedFor::new("plant/#\0plant/+/temperature\0"),
            ..stored
        });
        if index == 1 {
            kept.add(&FetchedMessage::new(
                Offset::new(0),
                view_revision,
                time(index),
                stored,
            ));
        }
        let append = ShardCommand::Append {
            view_revision,
            messages: messages.into_bytes(),
        };
        apply(&mut machine, index, append);
    }
    let compaction = Compaction {
        from: Offset::new(0),
        kept: kept.finish(Offset::new(1)),
    };
    apply(&mut machine, 3, ShardCommand::Compact(Box::new(compaction)));

    let point = machine.take_final_point(3).unwrap();
    assert_eq!(point.attachments.len(), 2, "the appended block and the run");
    let mut file = GoldenFile::default();
    let summary = compression::decompress(&point.summary, 1 << 20).unwrap();
    file.push("the summary", &summary);
    for attachment in &point.attachments {
        let postings = compression::decompress(attachment, 1 << 20).unwrap();
        file.push("the postings of a block", &postings);
    }
    file.assert_matches(env!("CARGO_MANIFEST_DIR"), "snapshot-point.v4.bin");
}
