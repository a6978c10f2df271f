//! An in-memory node for the tests of the workers.

use std::collections::{BTreeMap, VecDeque};
use std::future::ready;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Offset, Revision, Timestamp};
use quorate_model::message_log::objects::{ObjectRequest, ObjectResponse, SinkBatch};
use quorate_model::message_log::{
    Addressees, Author, FetchedMessage, LoggedFor, MessageBatchWriter, Record,
};
use quorate_model::object::ConnectorState;
use quorate_model::retained::QoS;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::packet::Publication;
use quorate_mqtt::reason::ReasonCode;
use tokio::task::JoinHandle;

use super::host::Host;
use crate::contract::Attempt;

pub(super) const BATCH_MESSAGES: usize = 100;

/// The messages of one sink.
#[derive(Default)]
pub(super) struct Shard {
    /// The payloads after the cursor.
    pub(super) held: BTreeMap<Offset, &'static str>,
    end: Offset,
    pub(super) dead_letters: usize,
    pub(super) checkpoints: usize,
    pub(super) messages_read: usize,
}

impl Shard {
    pub(super) fn append(&mut self, payload: &'static str, count: usize) {
        for _ in 0..count {
            self.held.insert(self.end, payload);
            self.end = self.end.next();
        }
    }

    fn read(&mut self, from: Offset) -> SinkBatch {
        let mut batch = MessageBatchWriter::default();
        let mut next = from;
        for (offset, payload) in self.held.range(from..).take(BATCH_MESSAGES) {
            let record = Record {
                qos: QoS::AtLeastOnce,
                retain: false,
                publisher: None,
                expires: None,
                author: Author::default(),
                delay: None,
                properties: &[],
                payload: payload.as_bytes(),
            };
            batch.add(&FetchedMessage {
                offset: *offset,
                view_revision: Revision::default(),
                time: Timestamp::default(),
                topic: "t",
                filters: LoggedFor::default(),
                addressees: Addressees::default(),
                body: &record.to_bytes(),
            });
            next = offset.next();
        }
        self.messages_read += batch.count();
        SinkBatch {
            batch: batch.finish(next),
            has_more: self.held.range(next..).next().is_some(),
            ..SinkBatch::default()
        }
    }

    fn serve(&mut self, request: ObjectRequest) -> ObjectResponse {
        match request {
            ObjectRequest::ReadSink(_, from) => {
                ObjectResponse::ReadSink(self.read(from.unwrap_or_default()))
            }
            ObjectRequest::Skip(_, offsets) => {
                self.held.retain(|offset, _| !offsets.contains(offset));
                ObjectResponse::Skip
            }
            ObjectRequest::CommitSinks(outcomes) => {
                for sink in outcomes {
                    self.held = self.held.split_off(&sink.cursor);
                    assert!(sink.unacked.iter().all(|(_, row)| row.is_dead_letter()));
                    self.dead_letters += sink.unacked.len();
                    self.checkpoints += 1;
                }
                ObjectResponse::CommitSinks
            }
            other => unreachable!("{other:?} is not expected"),
        }
    }
}

#[derive(Default)]
pub(super) struct MemoryHost {
    pub(super) view: Option<ClusterView>,
    pub(super) shard: Mutex<Shard>,
    /// The responses to the first attempts to publish to `b`.
    pub(super) refusals: Mutex<VecDeque<ReasonCode>>,
    pub(super) published: Mutex<Vec<String>>,
    pub(super) position: Mutex<String>,
}

impl Host for MemoryHost {
    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }

    fn random(&self) -> u64 {
        0
    }

    fn view(&self, read: &mut dyn FnMut(&ClusterView)) {
        if let Some(view) = &self.view {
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

    fn request_objects(&self, request: ObjectRequest) -> Attempt<'_, ObjectResponse> {
        Box::pin(ready(Ok(self.shard.lock().serve(request))))
    }

    fn load_state(&self, _: ObjectId, _: u32) -> Attempt<'_, ConnectorState> {
        unreachable!("only the supervisor loads the state")
    }

    fn save_position(&self, _: ObjectId, position: String) -> Attempt<'_, ()> {
        *self.position.lock() = position;
        Box::pin(ready(Ok(())))
    }

    fn publish<'a>(
        &'a self,
        _: &'a str,
        messages: &'a [Publication<'a>],
    ) -> BoxFuture<'a, Result<(), (usize, ReasonCode)>> {
        for (index, message) in messages.iter().enumerate() {
            if message.topic == "b"
                && let Some(reason) = self.refusals.lock().pop_front()
            {
                return Box::pin(ready(Err((index, reason))));
            }
            self.published.lock().push(message.topic.to_owned());
        }
        Box::pin(ready(Ok(())))
    }
}
