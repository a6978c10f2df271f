//! The requests that the Raft log and snapshot stores send to the I/O worker, which performs all
//! disk writes. A `Write` puts or removes one key in a `Tree`, a keyspace of the underlying
//! key-value engine.

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use crate::types::LogId;
use crate::{StoreError, StoreTypes, Tree, Write};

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
    /// Writes a vote or some snapshot chunks. `done` is signalled after the sync.
    WriteSynced {
        writes: Vec<Write>,
        done: oneshot::Sender<Result<(), StoreError>>,
    },
    /// Writes the record that makes a snapshot the current one, once its chunks are stored. `done`
    /// is signalled after the sync, and from then on the log may be purged up to `last_log_id`, the
    /// last entry that the snapshot covers.
    CommitSnapshot {
        writes: Vec<Write>,
        last_log_id: Option<LogId>,
        done: oneshot::Sender<Result<(), StoreError>>,
    },
    /// Removes the entries from index `since` onwards, newest first so that a crash leaves no gap.
    /// `done` is signalled after the sync.
    Truncate {
        since: u64,
        done: oneshot::Sender<Result<(), StoreError>>,
    },
    /// Records `up_to` as purged, then deletes the entries up to and including it in the
    /// background. The job is deferred until a durable snapshot covers those entries, because
    /// openraft requests the purge before the snapshot that it is installing has been stored.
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
