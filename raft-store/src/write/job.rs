//! The requests to the I/O worker, and the queue that carries them.

use std::sync::Arc;

use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};

use crate::format::points::Point;
use crate::format::types::LogId;
use crate::{StoreError, StoreHealth, StoreTypes, Tree, Write};

/// Receives the result of a job after the sync.
pub(crate) type Done = oneshot::Sender<Result<(), StoreError>>;

/// A request to the I/O worker. Jobs run in order unless a variant says otherwise.
pub(crate) enum Job<C: StoreTypes> {
    /// Appends the log entries `first_index..=last_index`, which `writes` holds in encoded form.
    /// `callback` is called after the sync.
    Append {
        writes: Vec<Write>,
        first_index: u64,
        last_index: u64,
        callback: IOFlushed<C>,
    },
    /// Writes a snapshot point, after the append of its entry. Nothing waits for a sync: the
    /// entries of a lost point are applied again.
    WritePoint(Arc<Point>),
    /// Writes a vote or some snapshot chunks.
    WriteSynced { writes: Vec<Write>, done: Done },
    /// Writes the record that makes a snapshot the current one, once its chunks are stored. After
    /// the sync, the log may be purged up to `last_log_id`.
    CommitSnapshot {
        writes: Vec<Write>,
        last_log_id: Option<LogId>,
        done: Done,
    },
    /// Removes the entries from index `since` onwards, newest first so that a crash leaves no gap.
    Truncate { since: u64, done: Done },
    /// Records `up_to` as purged, then deletes the entries and snapshot points up to and including
    /// it in the background. The job is deferred until a durable snapshot covers those entries,
    /// because openraft requests the purge before the snapshot that it is installing has been
    /// stored.
    Purge { up_to: LogId },
    /// Deletes a range of keys, such as the chunks of an obsolete snapshot, incrementally in the
    /// background.
    DeleteRange(RangeDelete),
    /// Fails all deferred and future jobs after a snapshot could not be installed. The node is
    /// about to stop.
    Abort { error: StoreError },
}

/// A range of keys to remove, in ascending order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RangeDelete {
    pub(crate) tree: Tree,
    pub(crate) from: Vec<u8>,
    /// Exclusive.
    pub(crate) to: Vec<u8>,
}

/// The sending end of the I/O worker's queue.
#[derive(Clone)]
pub(crate) struct JobQueue<C: StoreTypes> {
    pub(crate) sender: mpsc::Sender<Job<C>>,
    pub(crate) health: StoreHealth,
}

impl<C: StoreTypes> JobQueue<C> {
    pub(crate) async fn send(&self, job: Job<C>) -> Result<(), StoreError> {
        self.sender.send(job).await.map_err(|_| self.stop_error())
    }

    /// Queues a job and waits until the worker has synced it.
    pub(crate) async fn send_and_wait(
        &self,
        job: impl FnOnce(Done) -> Job<C>,
    ) -> Result<(), StoreError> {
        let (done, synced) = oneshot::channel();
        self.send(job(done)).await?;
        synced.await.unwrap_or_else(|_| Err(self.stop_error()))
    }

    /// Why the worker is gone.
    fn stop_error(&self) -> StoreError {
        self.health.error().unwrap_or(StoreError::Stopped)
    }
}
