//! Stores Raft snapshots in the engine and deletes the ones that have been replaced.
//!
//! A snapshot is stored as a series of *chunks*, which hold the encoded state machine, and one
//! `SnapshotRecord`, which holds its Raft metadata, size and hash. A local *sequence number*
//! prefixes the keys of its chunks, so several snapshots can be on disk at once. To *commit* a
//! snapshot is to make it the current one by writing its record; this is unrelated to Raft commits.
//! The record is written and synced last, so a crash never leaves an incomplete snapshot current.

pub(crate) mod builder;
pub(crate) mod file;
pub(crate) mod meter;

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_model::protocol::frame;

use crate::format::record::{self, SnapshotRecord};
use crate::format::types::SnapshotMeta;
use crate::format::{keys, parts};
use crate::snapshot::file::{ChunkHasher, Snapshot, StoredSnapshot};
use crate::write::job::{Job, JobQueue, RangeDelete};
use crate::{Engine, StoreError, StoreTypes, Tree, Write};

/// Tracks the current snapshot, if any, and creates new ones.
pub(crate) struct SnapshotStore<C: StoreTypes> {
    engine: Arc<dyn Engine>,
    pub(crate) jobs: JobQueue<C>,
    /// A `SnapshotWriter` writes and syncs its chunks whenever they total this many bytes.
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

impl<C: StoreTypes> SnapshotStore<C> {
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        jobs: JobQueue<C>,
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
            sync_bytes,
            state: Mutex::new(state),
            commit_lock: tokio::sync::Mutex::new(()),
        }
    }

    pub(crate) fn current(&self) -> Option<Snapshot> {
        let current = self.state.lock().current.clone();
        current.map(StoredSnapshot::into_raft_snapshot)
    }

    /// Starts writing a snapshot. It has no effect until it is committed.
    pub(crate) fn begin(&self) -> SnapshotWriter<'_, C> {
        let mut state = self.state.lock();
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
        self.jobs.health.fail(error);
        let error = error.clone();
        // If the worker has exited, no jobs are waiting.
        let _ = self.jobs.send(Job::Abort { error }).await;
    }

    /// Makes `record` the current snapshot and deletes replaced ones that are no longer in use. If
    /// a newer snapshot was committed first, discards `record` instead. Returns the current
    /// snapshot.
    async fn commit(&self, record: SnapshotRecord) -> Result<Arc<StoredSnapshot>, StoreError> {
        let _commit_guard = self.commit_lock.lock().await;
        let current = self.state.lock().current.clone();
        if let Some(current) = current
            && current.record.meta().last_log_id > record.meta().last_log_id
        {
            self.delete_chunks(record.sequence).await?;
            return Ok(current);
        }
        let value = frame::encode(record::SNAPSHOT, &record);
        let writes = vec![Write::put(Tree::Meta, keys::SNAPSHOT, value)];
        let last_log_id = record.meta().last_log_id;
        let job = move |done| Job::CommitSnapshot {
            writes,
            last_log_id,
            done,
        };
        self.jobs.send_and_wait(job).await?;
        let engine = Arc::clone(&self.engine);
        let snapshot = Arc::new(StoredSnapshot {
            engine,
            health: self.jobs.health.clone(),
            record,
        });
        let unused = self.state.lock().set_current(Arc::clone(&snapshot));
        for sequence in unused {
            self.delete_chunks(sequence).await?;
        }
        Ok(snapshot)
    }

    /// Asks the I/O worker to delete the chunks of one snapshot in the background.
    async fn delete_chunks(&self, sequence: u64) -> Result<(), StoreError> {
        let range = RangeDelete {
            tree: Tree::Snapshot,
            from: keys::snapshot(sequence),
            to: keys::snapshot(sequence + 1),
        };
        self.jobs.send(Job::DeleteRange(range)).await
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

    /// Makes the pushed chunks the current snapshot, unless a newer one was committed first.
    /// Returns whichever snapshot is then current.
    pub(crate) async fn commit(
        mut self,
        meta: &SnapshotMeta,
    ) -> Result<Arc<StoredSnapshot>, StoreError> {
        // The chunks must be durable before the record that points to them is written.
        self.write_pending().await?;
        let digest = self.hasher.digest();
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
        let job = |done| Job::WriteSynced { writes, done };
        self.store.jobs.send_and_wait(job).await
    }
}

/// Identifies a snapshot in error messages, by the term and index of its last entry.
pub(crate) fn snapshot_name(meta: &SnapshotMeta) -> String {
    let last = meta.last_log_id.map(|id| (id.leader_id.term, id.index));
    let (term, index) = last.unwrap_or_default();
    format!("{term}-{index}")
}
