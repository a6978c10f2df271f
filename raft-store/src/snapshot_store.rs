//! Stores Raft snapshots in the key-value engine and deletes the ones that have been replaced.
//! Reads go straight to the engine. Writes are sent as `Job`s to the store's *I/O worker*, which
//! performs all disk writes.
//!
//! A snapshot is stored as a series of *chunks*, which hold the encoded state machine, and one
//! `SnapshotRecord`, which holds its Raft metadata, size and hash. A local *sequence number*
//! prefixes the keys of its chunks, so several snapshots can be on disk at once. To *commit* a
//! snapshot is to make it the current one by writing its record; this is unrelated to Raft commits.
//!
//! The engine has separate keyspaces, called *trees*, for chunks and for metadata. `keys` builds
//! their keys, `frame` adds a checksummed header for one of the formats named in `record`, and
//! `parts` splits a large value across several keys.
//!
//! A snapshot's chunks are written first, under a new sequence number. The record that points to
//! them is written and synced last, so a crash never leaves an incomplete snapshot current.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use quorate_model::protocol::frame;
use tokio::sync::{mpsc, oneshot};

use crate::job::{Job, RangeDelete};
use crate::record::SnapshotRecord;
use crate::snapshot_file::ChunkHasher;
use crate::types::{Snapshot, SnapshotMeta};
use crate::{
    Engine, SnapshotFile, StoreError, StoreHealth, StoreTypes, Tree, Write, keys, parts, record,
};

/// Tracks the current snapshot, if any, and creates new ones.
pub(crate) struct SnapshotStore<C: StoreTypes> {
    engine: Arc<dyn Engine>,
    jobs: mpsc::Sender<Job<C>>,
    /// Holds the first error of the store, which is fatal to the node.
    health: StoreHealth,
    /// A `SnapshotWriter` buffers chunks until they total this many bytes, then writes and syncs
    /// them.
    sync_bytes: usize,
    state: Mutex<State>,
    /// Serialises commits, so that an older snapshot never replaces a newer one.
    commit_lock: tokio::sync::Mutex<()>,
}

struct State {
    current: Option<Arc<StoredSnapshot>>,
    next_sequence: u64,
    /// Replaced snapshots whose chunks have not been deleted, by sequence number. One that is still
    /// in use, for example in a transfer to another node, is deleted by a later commit.
    retired: Vec<(u64, Weak<StoredSnapshot>)>,
}

/// A complete snapshot on disk. Its chunks are not deleted while this value is alive.
pub(crate) struct StoredSnapshot {
    engine: Arc<dyn Engine>,
    record: SnapshotRecord,
}

impl StoredSnapshot {
    pub(crate) fn new(engine: Arc<dyn Engine>, record: SnapshotRecord) -> Self {
        Self { engine, record }
    }

    pub(crate) fn meta(&self) -> SnapshotMeta {
        self.record.meta()
    }

    /// The hash of all chunks.
    pub(crate) fn digest(&self) -> u128 {
        self.record.digest
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.record.total_bytes
    }

    pub(crate) fn chunk_count(&self) -> usize {
        self.record.chunk_count as usize
    }

    /// Reads the chunk at `index` from the engine and verifies its checksum.
    pub(crate) fn chunk(&self, index: usize) -> Result<Bytes, StoreError> {
        let count = self.record.chunk_count;
        let location = || {
            format!(
                "snapshot {}, chunk {index} of {count}",
                self.record.sequence
            )
        };
        let chunk_index = u32::try_from(index)
            .ok()
            .filter(|chunk_index| *chunk_index < count);
        let chunk_index =
            chunk_index.ok_or_else(|| StoreError::corrupt(location(), "there is no such chunk"))?;
        let prefix = keys::chunk(self.record.sequence, chunk_index);
        // A chunk is stored in several parts, under keys that share `prefix`.
        let encoded = parts::get(self.engine.as_ref(), Tree::Snapshot, &prefix)?;
        let encoded = encoded.ok_or_else(|| StoreError::corrupt(location(), "it is missing"))?;
        let body = frame::decode_raw(record::CHUNK, &encoded)
            .map_err(|error| StoreError::from_frame_error(location(), &error))?;
        Ok(Bytes::copy_from_slice(body))
    }
}

impl fmt::Debug for StoredSnapshot {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("StoredSnapshot")
            .field(&self.record)
            .finish()
    }
}

impl<C: StoreTypes> SnapshotStore<C> {
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        jobs: mpsc::Sender<Job<C>>,
        health: StoreHealth,
        sync_bytes: usize,
        current: Option<Arc<StoredSnapshot>>,
    ) -> Self {
        let last_sequence = current
            .as_ref()
            .map_or(0, |snapshot| snapshot.record.sequence);
        let state = State {
            current,
            next_sequence: last_sequence + 1,
            retired: Vec::new(),
        };
        Self {
            engine,
            jobs,
            health,
            sync_bytes,
            state: Mutex::new(state),
            commit_lock: tokio::sync::Mutex::new(()),
        }
    }

    pub(crate) fn health(&self) -> &StoreHealth {
        &self.health
    }

    pub(crate) fn current(&self) -> Option<Snapshot> {
        let current = self.lock().current.clone();
        current.map(to_raft_snapshot)
    }

    /// Starts writing a snapshot. It has no effect until it is committed.
    pub(crate) fn begin(&self) -> SnapshotWriter<'_, C> {
        let mut state = self.lock();
        let sequence = state.next_sequence;
        state.next_sequence += 1;
        SnapshotWriter {
            store: self,
            sequence,
            chunk_count: 0,
            total_bytes: 0,
            hasher: ChunkHasher::default(),
            pending: Vec::new(),
            pending_bytes: 0,
        }
    }

    /// Reports that a snapshot received from the leader could not be installed. This is fatal to
    /// the node: the I/O worker fails all waiting and future jobs.
    pub(crate) async fn abort(&self, error: &StoreError) {
        self.health.fail(error);
        let error = error.clone();
        // If the worker has exited, no jobs are waiting.
        let _ = self.jobs.send(Job::Abort { error }).await;
    }

    /// Makes `record` the current snapshot and deletes replaced ones that are no longer in use. If
    /// a newer snapshot was committed first, discards `record` instead. Returns the current
    /// snapshot.
    async fn commit(&self, record: SnapshotRecord) -> Result<Arc<StoredSnapshot>, StoreError> {
        let _commit_guard = self.commit_lock.lock().await;
        let current = self.lock().current.clone();
        if let Some(current) = current
            && current.meta().last_log_id > record.meta().last_log_id
        {
            self.delete_chunks(record.sequence).await?;
            return Ok(current);
        }
        let (done, synced) = oneshot::channel();
        let put = Write::Put {
            tree: Tree::Meta,
            key: keys::SNAPSHOT.to_vec(),
            value: frame::encode(record::SNAPSHOT, &record),
        };
        // `last_log_id` tells the worker how far it may purge the log once the record is durable.
        let job = Job::CommitSnapshot {
            writes: vec![put],
            last_log_id: record.meta().last_log_id,
            done,
        };
        self.send_and_wait(job, synced).await?;
        let snapshot = Arc::new(StoredSnapshot::new(Arc::clone(&self.engine), record));
        let unused = self.lock().set_current(Arc::clone(&snapshot));
        for sequence in unused {
            self.delete_chunks(sequence).await?;
        }
        Ok(snapshot)
    }

    /// Sends `job` to the I/O worker and waits for its result on `done`. If the worker has exited,
    /// returns the store's first error, or `Stopped` if there was none.
    async fn send_and_wait(
        &self,
        job: Job<C>,
        done: oneshot::Receiver<Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        let stop_error = || self.health.error().unwrap_or(StoreError::Stopped);
        self.jobs.send(job).await.map_err(|_| stop_error())?;
        done.await.unwrap_or_else(|_| Err(stop_error()))
    }

    /// Asks the I/O worker to delete the chunks of one snapshot in the background.
    async fn delete_chunks(&self, sequence: u64) -> Result<(), StoreError> {
        let range = RangeDelete {
            tree: Tree::Snapshot,
            from: keys::snapshot(sequence),
            to: keys::snapshot(sequence + 1),
        };
        let result = self.jobs.send(Job::DeleteRange(range)).await;
        result.map_err(|_| self.health.error().unwrap_or(StoreError::Stopped))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Makes `snapshot` current. Returns the sequence numbers of replaced snapshots that are no
    /// longer referenced, whose chunks the caller must delete.
    fn set_current(&mut self, snapshot: Arc<StoredSnapshot>) -> Vec<u64> {
        if let Some(old) = self.current.replace(snapshot) {
            self.retired
                .push((old.record.sequence, Arc::downgrade(&old)));
        }
        let (in_use, unused) = std::mem::take(&mut self.retired)
            .into_iter()
            .partition(|(_, snapshot)| snapshot.strong_count() > 0);
        self.retired = in_use;
        unused.into_iter().map(|(sequence, _)| sequence).collect()
    }
}

/// Writes the chunks of one snapshot, syncing after every `sync_bytes`. If it is dropped without a
/// commit, the chunks already written remain until recovery deletes them at the next startup.
pub(crate) struct SnapshotWriter<'store, C: StoreTypes> {
    store: &'store SnapshotStore<C>,
    sequence: u64,
    chunk_count: u32,
    /// Total size of the chunks pushed so far, without their headers.
    total_bytes: u64,
    hasher: ChunkHasher,
    /// Chunk writes that have not been sent to the I/O worker yet.
    pending: Vec<Write>,
    /// Size of the values in `pending`.
    pending_bytes: usize,
}

impl<C: StoreTypes> SnapshotWriter<'_, C> {
    pub(crate) async fn push(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        let encoded = frame::encode_raw(record::CHUNK, chunk);
        let prefix = keys::chunk(self.sequence, self.chunk_count);
        parts::put(&mut self.pending, Tree::Snapshot, &prefix, &encoded)?;
        self.hasher.update(chunk);
        self.chunk_count += 1;
        self.total_bytes += chunk.len() as u64;
        self.pending_bytes += encoded.len();
        if self.pending_bytes >= self.store.sync_bytes {
            self.write_pending().await?;
        }
        Ok(())
    }

    /// The hash of the chunks pushed so far.
    pub(crate) fn digest(&self) -> u128 {
        self.hasher.digest()
    }

    /// Makes the pushed chunks the current snapshot, unless a newer one was committed first.
    /// Returns whichever snapshot is then current.
    pub(crate) async fn commit(
        mut self,
        meta: &SnapshotMeta,
    ) -> Result<Arc<StoredSnapshot>, StoreError> {
        // The chunks must be durable before the record that points to them is written.
        self.write_pending().await?;
        let digest = self.digest();
        let record = SnapshotRecord::new(
            meta,
            self.sequence,
            self.chunk_count,
            self.total_bytes,
            digest,
        );
        self.store.commit(record).await
    }

    /// Sends the buffered writes to the I/O worker and waits until they are synced.
    async fn write_pending(&mut self) -> Result<(), StoreError> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.pending_bytes = 0;
        let writes = std::mem::take(&mut self.pending);
        let (done, synced) = oneshot::channel();
        self.store
            .send_and_wait(Job::WriteSynced { writes, done }, synced)
            .await
    }
}

/// Wraps `stored` for openraft. Its chunks stay on disk and are read on demand.
pub(crate) fn to_raft_snapshot(stored: Arc<StoredSnapshot>) -> Snapshot {
    Snapshot {
        meta: stored.meta(),
        snapshot: SnapshotFile::stored(stored),
    }
}

/// Identifies a snapshot in error messages, by the term and index of its last entry.
pub(crate) fn snapshot_name(meta: &SnapshotMeta) -> String {
    let last = meta.last_log_id.map(|id| (id.leader_id.term, id.index));
    let (term, index) = last.unwrap_or_default();
    format!("{term}-{index}")
}
