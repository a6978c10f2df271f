//! The requests of a node's sinks to the object shard. However many sinks there are, they share one
//! waiting request, and one periodic commit of their cursors.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Offset, StreamOffset};
use quorate_model::message_log::MessageBatch;
use quorate_model::message_log::objects::{
    ListRequest, ObjectOutcomes, ObjectRequest, ObjectResponse, Selection, SinkBatch,
};
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use super::host::Host;
use crate::contract::Unavailable;

/// About this much is delivered again when a node fails.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long the shared request may go on without a sink that has begun to wait. This bounds how
/// often it is replaced.
const JOIN_DELAY: Duration = Duration::from_millis(10);

pub(super) struct SinkLog {
    host: Arc<dyn Host>,
    waiting: Mutex<BTreeMap<ObjectId, Waiter>>,
    waiter_added: Notify,
    /// Before each, all messages are delivered, skipped, or committed as pending.
    uncommitted_cursors: Mutex<BTreeMap<ObjectId, Offset>>,
    cursor_added: Notify,
}

struct Waiter {
    end: StreamOffset,
    /// Dropping it wakes the worker.
    wake: oneshot::Sender<Infallible>,
}

impl SinkLog {
    pub(super) fn new(host: Arc<dyn Host>) -> Self {
        Self {
            host,
            waiting: Mutex::default(),
            waiter_added: Notify::new(),
            uncommitted_cursors: Mutex::default(),
            cursor_added: Notify::new(),
        }
    }

    pub(super) async fn read(
        &self,
        sink: ObjectId,
        from: Option<Offset>,
    ) -> Result<SinkBatch, Unavailable> {
        match self
            .host
            .request_objects(ObjectRequest::ReadSink(sink, from))
            .await?
        {
            ObjectResponse::ReadSink(batch) => Ok(batch),
            _ => Err(unexpected_response()),
        }
    }

    pub(super) async fn read_retries(&self, sink: ObjectId) -> Result<MessageBatch, Unavailable> {
        let request = ObjectRequest::List(ListRequest {
            object: sink,
            selection: Selection::Retries,
            from: Offset::default(),
            limit: SinkBatch::MAX_MESSAGES,
        });
        match self.host.request_objects(request).await? {
            ObjectResponse::List(listing) => Ok(listing.batch),
            _ => Err(unexpected_response()),
        }
    }

    /// Frees messages after the sink's cursor. Needs cluster version 4.
    pub(super) async fn skip(
        &self,
        sink: ObjectId,
        offsets: Vec<Offset>,
    ) -> Result<(), Unavailable> {
        let request = ObjectRequest::Skip(sink, offsets);
        self.host.request_objects(request).await.map(drop)
    }

    /// Waits until the sink has grown beyond `end`, or has retries. May return early.
    pub(super) async fn wait(&self, sink: ObjectId, end: StreamOffset) {
        let (wake, woken) = oneshot::channel();
        self.waiting.lock().insert(sink, Waiter { end, wake });
        self.waiter_added.notify_one();
        let _ = woken.await;
    }

    /// Has the cursor committed soon.
    pub(super) fn advance(&self, sink: ObjectId, cursor: Offset) {
        self.uncommitted_cursors.lock().insert(sink, cursor);
        self.cursor_added.notify_one();
    }

    /// Retries until the outcomes are committed.
    pub(super) async fn commit(&self, outcomes: Vec<ObjectOutcomes>) {
        let request = ObjectRequest::CommitSinks(outcomes);
        while let Err(error) = self.host.request_objects(request.clone()).await {
            tracing::debug!(
                error = error.reason,
                "failed to checkpoint sinks; will retry"
            );
            sleep(RETRY_DELAY).await;
        }
    }

    pub(super) async fn commit_cursors(&self) -> Infallible {
        loop {
            self.cursor_added.notified().await;
            sleep(CHECKPOINT_INTERVAL).await;
            let cursors = std::mem::take(&mut *self.uncommitted_cursors.lock());
            let outcomes = cursors.iter().map(|(id, cursor)| cursor_only(*id, *cursor));
            let request = ObjectRequest::CommitSinks(outcomes.collect());
            if !cursors.is_empty() && self.host.request_objects(request).await.is_err() {
                self.restore_cursors(cursors);
            }
        }
    }

    /// Leaves out the sinks that no longer exist, because they would fail the next request too.
    fn restore_cursors(&self, mut cursors: BTreeMap<ObjectId, Offset>) {
        self.host
            .view(&mut |view| cursors.retain(|id, _| view.catalog().contains(*id)));
        let mut uncommitted = self.uncommitted_cursors.lock();
        for (id, cursor) in cursors {
            uncommitted.entry(id).or_insert(cursor);
        }
        self.cursor_added.notify_one();
    }

    pub(super) async fn wake_waiters(&self) -> Infallible {
        loop {
            let ends = self.awaited_ends();
            if ends.is_empty() {
                self.waiter_added.notified().await;
                continue;
            }
            let outdated = async {
                self.waiter_added.notified().await;
                sleep(JOIN_DELAY).await;
            };
            let response = tokio::select! {
                response = self.host.request_objects(ObjectRequest::AwaitSinks(ends)) => response,
                () = outdated => continue,
            };
            let Ok(ObjectResponse::AwaitSinks(ready)) = response else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let mut waiting = self.waiting.lock();
            for sink in ready {
                waiting.remove(&sink);
            }
        }
    }

    fn awaited_ends(&self) -> Vec<(ObjectId, StreamOffset)> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, waiter| !waiter.wake.is_closed());
        waiting
            .iter()
            .map(|(id, waiter)| (*id, waiter.end))
            .collect()
    }
}

pub(super) fn cursor_only(id: ObjectId, cursor: Offset) -> ObjectOutcomes {
    ObjectOutcomes {
        id,
        cursor,
        ..ObjectOutcomes::default()
    }
}

fn unexpected_response() -> Unavailable {
    Unavailable::new("the message log sent an unexpected response")
}
