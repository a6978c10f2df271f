//! The requests of a node's sinks to the object shards. However many sinks a shard has, they share one
//! waiting request, and one periodic commit of their cursors.

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quorate_model::cluster::shard_map::MAX_OBJECT_SHARDS;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::ids::{ObjectId, Offset, StreamOffset};
use quorate_model::message_log::objects::{
    ListRequest, Listing, NumberedBatch, ObjectOutcomes, ObjectRequest, ObjectResponse, Selection,
    SinkBatch,
};
use quorate_model::object::Object;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use super::host::Host;
use crate::contract::Unavailable;

/// Up to three times this much is delivered again when a node fails.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long the shared request may go on without a sink that has begun to wait. This bounds how
/// often it is replaced.
const JOIN_DELAY: Duration = Duration::from_millis(10);

pub(super) struct SinkLog {
    host: Arc<dyn Host>,
    /// By `ObjectShard`.
    shards: [SharedRequests; MAX_OBJECT_SHARDS as usize],
    /// Each worker holds a clone, which counts them.
    windows: Arc<()>,
}

#[derive(Default)]
struct SharedRequests {
    waiting: Mutex<BTreeMap<ObjectId, Waiter>>,
    waiter_added: Notify,
    /// Before each, all messages are delivered, skipped, or committed as pending. It comes with the
    /// number of rewinds that its worker knows of.
    uncommitted_cursors: Mutex<BTreeMap<ObjectId, (u32, Offset)>>,
    cursor_added: Notify,
}

/// One worker's part of the memory for what the node's sinks have read.
pub(super) struct WindowShare(Arc<()>);

impl WindowShare {
    const NODE_BYTES: usize = 64 << 20;
    const MIN_BYTES: usize = 1 << 20;
    const MAX_BYTES: usize = 16 << 20;

    pub(super) fn bytes(&self) -> usize {
        let workers = (Arc::strong_count(&self.0) - 1).max(1);
        (Self::NODE_BYTES / workers).clamp(Self::MIN_BYTES, Self::MAX_BYTES)
    }
}

struct Waiter {
    end: StreamOffset,
    /// Dropping it wakes the worker.
    wake: oneshot::Sender<!>,
}

impl SinkLog {
    pub(super) fn new(host: Arc<dyn Host>) -> Self {
        Self {
            host,
            shards: Default::default(),
            windows: Arc::default(),
        }
    }

    pub(super) async fn read(
        &self,
        sink: &Object,
        from: Option<Offset>,
    ) -> Result<SinkBatch, Unavailable> {
        let request = match rewinds(sink) {
            0 => ObjectRequest::ReadSink(sink.id, from),
            rewinds => ObjectRequest::ReadRewoundSink(rewinds, sink.id, from),
        };
        match self.host.request_objects(request).await? {
            ObjectResponse::ReadSink(batch) => Ok(batch),
            _ => Err(unexpected_response()),
        }
    }

    /// Needs cluster version 4.
    pub(super) async fn read_numbered(
        &self,
        sink: &Object,
        from: Option<Offset>,
    ) -> Result<NumberedBatch, Unavailable> {
        let request = ObjectRequest::ReadNumberedSink(rewinds(sink), sink.id, from);
        match self.host.request_objects(request).await? {
            ObjectResponse::ReadNumberedSink(batch) => Ok(*batch),
            _ => Err(unexpected_response()),
        }
    }

    pub(super) async fn read_retries(&self, sink: ObjectId) -> Result<Listing, Unavailable> {
        let request = ObjectRequest::List(ListRequest {
            object: sink,
            selection: Selection::Retries,
            from: Offset::default(),
            limit: SinkBatch::MAX_MESSAGES,
        });
        match self.host.request_objects(request).await? {
            ObjectResponse::List(listing) => Ok(listing),
            _ => Err(unexpected_response()),
        }
    }

    /// Those of the messages that the sink no longer holds. Needs cluster version 4.
    pub(super) async fn find_removed(
        &self,
        sink: ObjectId,
        offsets: Vec<Offset>,
    ) -> Result<Vec<Offset>, Unavailable> {
        let request = ObjectRequest::Removed(sink, offsets);
        match self.host.request_objects(request).await? {
            ObjectResponse::Removed(offsets) => Ok(offsets),
            _ => Err(unexpected_response()),
        }
    }

    pub(super) fn share_windows(&self) -> WindowShare {
        WindowShare(Arc::clone(&self.windows))
    }

    /// Waits until the sink has grown beyond `end`, or has retries. May return early.
    pub(super) async fn wait(&self, sink: ObjectId, end: StreamOffset) {
        let (wake, woken) = oneshot::channel();
        let shared = self.shard_of(sink);
        shared.waiting.lock().insert(sink, Waiter { end, wake });
        shared.waiter_added.notify_one();
        let _ = woken.await;
    }

    /// Has the cursor committed soon.
    pub(super) fn advance(&self, sink: &Object, cursor: Offset) {
        let shared = self.shard_of(sink.id);
        shared
            .uncommitted_cursors
            .lock()
            .insert(sink.id, (rewinds(sink), cursor));
        shared.cursor_added.notify_one();
    }

    /// Any shard serves a sink that has been deleted.
    fn shard_of(&self, sink: ObjectId) -> &SharedRequests {
        let mut shard = None;
        self.host
            .view(&mut |view| shard = view.catalog().shard_of(sink));
        &self.shards[usize::from(shard.unwrap_or_default().0)]
    }

    /// Sends the shared requests.
    pub(super) async fn run(&self) -> ! {
        let mut tasks = FuturesUnordered::new();
        for shared in &self.shards {
            tasks.push(self.commit_cursors(shared).boxed());
            tasks.push(self.wake_waiters(shared).boxed());
        }
        match tasks.next().await {
            Some(never) => never,
            None => unreachable!("there is at least one shard"),
        }
    }

    /// Retries until the outcomes are committed.
    pub(super) async fn commit(&self, rewinds: u32, outcomes: ObjectOutcomes) {
        let request = commit_request(vec![(rewinds, outcomes)]);
        while let Err(error) = self.host.request_objects(request.clone()).await {
            tracing::debug!(
                error = error.reason,
                "failed to checkpoint sinks; will retry"
            );
            sleep(RETRY_DELAY).await;
        }
    }

    async fn commit_cursors(&self, shared: &SharedRequests) -> ! {
        loop {
            shared.cursor_added.notified().await;
            sleep(CHECKPOINT_INTERVAL).await;
            let cursors = std::mem::take(&mut *shared.uncommitted_cursors.lock());
            let outcomes = cursors
                .iter()
                .map(|(id, (rewinds, cursor))| (*rewinds, cursor_only(*id, *cursor)));
            let request = commit_request(outcomes.collect());
            if !cursors.is_empty() && self.host.request_objects(request).await.is_err() {
                self.restore_cursors(shared, cursors);
            }
        }
    }

    /// Leaves out the sinks that no longer exist, because they would fail the next request too.
    fn restore_cursors(
        &self,
        shared: &SharedRequests,
        mut cursors: BTreeMap<ObjectId, (u32, Offset)>,
    ) {
        self.host
            .view(&mut |view| cursors.retain(|id, _| view.catalog().contains(*id)));
        let mut uncommitted = shared.uncommitted_cursors.lock();
        for (id, cursor) in cursors {
            uncommitted.entry(id).or_insert(cursor);
        }
        shared.cursor_added.notify_one();
    }

    async fn wake_waiters(&self, shared: &SharedRequests) -> ! {
        loop {
            let ends = shared.awaited_ends();
            if ends.is_empty() {
                shared.waiter_added.notified().await;
                continue;
            }
            let outdated = async {
                shared.waiter_added.notified().await;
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
            let mut waiting = shared.waiting.lock();
            for sink in ready {
                waiting.remove(&sink);
            }
        }
    }
}

impl SharedRequests {
    fn awaited_ends(&self) -> Vec<(ObjectId, StreamOffset)> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, waiter| !waiter.wake.is_closed());
        waiting
            .iter()
            .map(|(id, waiter)| (*id, waiter.end))
            .collect()
    }
}

/// The fencing token of a worker that runs with these settings.
pub(super) fn rewinds(sink: &Object) -> u32 {
    sink.spec.input().map_or(0, |input| input.rewinds)
}

/// Needs cluster version 4 only if a sink has been rewound.
fn commit_request(outcomes: Vec<(u32, ObjectOutcomes)>) -> ObjectRequest {
    if outcomes.iter().any(|(rewinds, _)| *rewinds > 0) {
        return ObjectRequest::CommitRewoundSinks(outcomes);
    }
    ObjectRequest::CommitSinks(outcomes.into_iter().map(|(_, sink)| sink).collect())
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
