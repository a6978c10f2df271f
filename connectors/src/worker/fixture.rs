//! An in-memory node for the tests of a sink's worker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Offset, Revision, StreamOffset, Timestamp};
use quorate_model::message_log::objects::{
    Listing, NumberedBatch, ObjectOutcomes, ObjectRequest, ObjectResponse, ObjectTables, Pending,
    SinkBatch,
};
use quorate_model::message_log::{
    Addressees, Author, FetchedMessage, LoggedFor, MessageBatchWriter, Record,
};
use quorate_model::object::ConnectorState;
use quorate_model::retained::QoS;
use quorate_model::stable_hash::{AddressHash, ClientHash};
use quorate_model::state::view::ClusterView;
use quorate_mqtt::message::Attribution;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::host::Host;
use crate::contract::Attempt;
use crate::local_broker::LocalBroker;

const BATCH_MESSAGES: usize = 500;
const BATCH_BYTES: usize = 1 << 20;

/// The messages of one sink.
#[derive(Default)]
pub(super) struct Shard {
    /// The publishers and payloads after the cursor.
    pub(super) held: BTreeMap<Offset, (u64, &'static str)>,
    /// By publisher. All others share one address.
    pub(super) addresses: BTreeMap<u64, AddressHash>,
    /// The rows and payloads of the pending messages other than dead letters.
    pub(super) retries: BTreeMap<Offset, (Pending, &'static str)>,
    pub(super) dead_letters: BTreeSet<Offset>,
    /// What checkpoints have passed, other than dead letters.
    pub(super) acked: BTreeMap<Offset, (u64, &'static str)>,
    end: Offset,
    pub(super) checkpoints: usize,
    pub(super) reads: usize,
    pub(super) messages_read: usize,
    pub(super) has_retries: bool,
    /// By another partition of the sink.
    pub(super) delivered_elsewhere: u64,
}

impl Shard {
    pub(super) fn append(&mut self, publisher: u64, payload: &'static str) -> Offset {
        let offset = self.end;
        self.held.insert(offset, (publisher, payload));
        self.end = offset.next();
        offset
    }

    pub(super) fn append_pending(&mut self, row: Pending, payload: &'static str) -> Offset {
        let offset = self.end;
        self.retries.insert(offset, (row, payload));
        self.end = offset.next();
        offset
    }

    fn commit(&mut self, checkpoint: ObjectOutcomes) {
        let rows = 1 + checkpoint.acked.len() + checkpoint.unacked.len();
        assert!(rows <= ObjectTables::ROWS_PER_COMMAND);
        for (offset, row) in checkpoint.unacked {
            assert!(row.is_dead_letter());
            self.dead_letters
                .extend(self.held.remove(&offset).map(|_| offset));
        }
        let passed: Vec<Offset> = self
            .held
            .range(..checkpoint.cursor)
            .map(|(at, _)| *at)
            .collect();
        for offset in passed.iter().chain(&checkpoint.acked) {
            self.acked.extend(self.held.remove_entry(offset));
        }
        self.retries
            .retain(|offset, _| !checkpoint.acked.contains(offset));
        self.checkpoints += 1;
    }

    fn write(&self, batch: &mut MessageBatchWriter, offset: Offset, publisher: u64, payload: &str) {
        let record = Record {
            qos: QoS::AtLeastOnce,
            retain: false,
            publisher: Some(ClientHash(publisher)),
            expires: None,
            author: Author::default(),
            delay: None,
            properties: &[],
            payload: payload.as_bytes(),
        };
        batch.add(&FetchedMessage {
            offset,
            view_revision: Revision::default(),
            time: Timestamp::default(),
            topic: "t",
            filters: LoggedFor::default(),
            addressees: Addressees::default(),
            body: &record.to_bytes_with(self.addresses.get(&publisher).copied()),
        });
    }

    fn list_retries(&self) -> Listing {
        let mut batch = MessageBatchWriter::default();
        let mut pending = Vec::new();
        for (offset, (row, payload)) in &self.retries {
            self.write(&mut batch, *offset, row.key, payload);
            pending.push(Some(row.clone()));
        }
        Listing {
            batch: batch.finish(self.end),
            pending,
            next: None,
        }
    }

    fn read(&mut self, from: Offset) -> SinkBatch {
        let mut batch = MessageBatchWriter::default();
        let mut next = from;
        let mut bytes = 0;
        for (offset, (publisher, payload)) in self.held.range(from..).take(BATCH_MESSAGES) {
            self.write(&mut batch, *offset, *publisher, payload);
            next = offset.next();
            bytes += payload.len();
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        self.reads += 1;
        self.messages_read += batch.count();
        SinkBatch {
            batch: batch.finish(next),
            has_more: self.held.range(next..).next().is_some(),
            has_retries: self.has_retries || !self.retries.is_empty(),
            ..SinkBatch::default()
        }
    }

    fn serve(&mut self, request: ObjectRequest) -> ObjectResponse {
        match request {
            ObjectRequest::ReadSink(_, from) => {
                ObjectResponse::ReadSink(self.read(from.unwrap_or_default()))
            }
            ObjectRequest::ReadNumberedSink(_, _, from) => {
                let read = self.read(from.unwrap_or_default());
                let offsets = read.batch.messages().map(|message| message.offset.get());
                let numbers = offsets.map(StreamOffset::new).collect();
                ObjectResponse::ReadNumberedSink(Box::new(NumberedBatch { read, numbers }))
            }
            ObjectRequest::AwaitSinks(ends) => {
                ObjectResponse::AwaitSinks(ends.iter().map(|(id, _)| *id).collect())
            }
            ObjectRequest::List(_) => ObjectResponse::List(self.list_retries()),
            ObjectRequest::Removed(_, mut offsets) => {
                offsets.retain(|offset| !self.held.contains_key(offset));
                offsets.retain(|offset| !self.retries.contains_key(offset));
                ObjectResponse::Removed(offsets)
            }
            ObjectRequest::CommitSinks(checkpoints) => {
                for checkpoint in checkpoints {
                    self.commit(checkpoint);
                }
                ObjectResponse::CommitSinks
            }
            other => unreachable!("{other:?} is not expected"),
        }
    }
}

#[derive(Default)]
pub(super) struct MemoryHost {
    pub(super) view: Mutex<Option<ClusterView>>,
    pub(super) shard: Mutex<Shard>,
}

impl Host for MemoryHost {
    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }

    fn random(&self) -> u64 {
        0
    }

    fn view(&self, read: &mut dyn FnMut(&ClusterView)) {
        if let Some(view) = &*self.view.lock() {
            read(view);
        }
    }

    fn node_name(&self) -> &str {
        "node"
    }

    fn has_lease(&self) -> bool {
        true
    }

    fn cluster_time(&self) -> Timestamp {
        Timestamp::default()
    }

    fn deliveries(&self, sink: ObjectId) -> BoxFuture<'_, BTreeMap<ObjectId, u64>> {
        let delivered = self.shard.lock().delivered_elsewhere;
        Box::pin(async move { BTreeMap::from([(sink.partition(1), delivered)]) })
    }

    fn request_objects(&self, request: ObjectRequest) -> Attempt<'_, ObjectResponse> {
        let response = self.shard.lock().serve(request);
        Box::pin(async move {
            sleep(Duration::from_millis(2)).await;
            Ok(response)
        })
    }

    fn load_state(&self, _: ObjectId, _: u32) -> Attempt<'_, ConnectorState> {
        unreachable!("only the supervisor loads the state")
    }

    fn save_position(&self, _: ObjectId, _: String) -> Attempt<'_, ()> {
        unreachable!("these tests have no source")
    }
}

impl LocalBroker for MemoryHost {
    fn publish<'a>(
        &'a self,
        _: &'a str,
        _: &'a [Publication<'a>],
        _: &'a [Attribution],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>> {
        unreachable!("these tests have no source")
    }
}
