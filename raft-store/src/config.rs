//! Configuration of the Raft store: cache and queue limits, and where blocking work runs.

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::StoreError;

/// Settings of one store. The caller has already validated them.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Maximum number of recent log entries cached in memory, so that replication to up-to-date
    /// followers never reads the disk. When entries are small, the cache reaches this limit before
    /// `cache_bytes`.
    pub cache_entries: usize,
    /// Maximum total size of the cached entries. This limit is reached first under load, when one
    /// entry holds thousands of requests.
    pub cache_bytes: usize,
    /// Maximum size of the entries in one AppendEntries request. A single entry may exceed it.
    pub replication_read_bytes: usize,
    /// Capacity of the I/O worker's job queue. Senders wait while it is full.
    pub queue_capacity: usize,
    /// Snapshot chunks are written and synced about this many bytes at a time, so that a log write
    /// never waits for a whole snapshot.
    pub snapshot_sync_bytes: usize,
    /// Where snapshots are encoded, read and restored, and where uncached log entries are read.
    pub offload: Offload,
    pub on_damage: DamagePolicy,
}

/// What a store does about a damaged log entry or snapshot point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamagePolicy {
    /// The whole store fails.
    Fail,
    /// The record is marked, and only its reads fail. The store's owner must repair it.
    Mark,
}

/// Where to run work that would block an async runtime thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offload {
    /// On tokio's blocking thread pool. Used in production.
    Blocking,
    /// In the calling task. Used by the simulator, where a second thread would break determinism.
    Inline,
}

impl Offload {
    /// Runs `work`. On the thread pool, it completes even if the future is dropped.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        match self {
            Self::Inline => work(),
            Self::Blocking => {
                let result = tokio::task::spawn_blocking(work).await;
                result.map_err(|error| StoreError::Task {
                    detail: error.to_string(),
                })?
            }
        }
    }

    /// Runs `work` on the calling thread, for callers that cannot await. With `Blocking` on a
    /// multi-threaded runtime, the thread's other tasks move to another worker first.
    pub fn block_in_place<T>(self, work: impl FnOnce() -> T) -> T {
        let is_multi_thread = Handle::try_current()
            .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
        if self == Self::Blocking && is_multi_thread {
            tokio::task::block_in_place(work)
        } else {
            work()
        }
    }
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            cache_entries: 256,
            cache_bytes: 32 << 20,
            replication_read_bytes: 4 << 20,
            queue_capacity: 1024,
            snapshot_sync_bytes: 1 << 20,
            offload: Offload::Blocking,
            on_damage: DamagePolicy::Fail,
        }
    }
}
