//! Stores Raft snapshots in the engine and deletes the ones that are no longer needed.
//!
//! A snapshot is stored as a series of *chunks*, which hold the encoded state machine, and one
//! `SnapshotRecord`, which holds its Raft metadata, size and hash. A local *sequence number*
//! names the file or prefixes the keys of its chunks, so several snapshots can be on disk at once.
//!
//! To *commit* a snapshot is to make it the current one by writing its record; this is unrelated to
//! Raft commits. The record is written and synced last, so a crash never leaves an incomplete
//! snapshot current. Recovery deletes the chunks of all other snapshots.

pub(crate) mod builder;
pub(crate) mod file;
pub(crate) mod meter;

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_model::protocol::frame;

use crate::format::record::{self, SnapshotRecord};
use crate::format::types::SnapshotMeta;
use crate::format::{keys, parts};
use crate::snapshot::file::{ChunkHasher, ChunkLocation, Snapshot, SnapshotFile};
use crate::write::job::{Job, JobQueue, RangeDelete};
use crate::{ChunkFiles, Engine, Offload, StoreConfig, StoreError, StoreTypes, Tree, Write};

/// Tracks the current snapshot, if any, and creates new ones. Keeps the I/O worker running until it
/// is dropped.
pub struct SnapshotStore<C: StoreTypes> {
    engine: Arc<dyn Engine>,
    pub(crate) jobs: JobQueue<C>,
    /// A `SnapshotWriter` writes and syncs its chunks whenever they total this many bytes.
    sync_bytes: usize,
    offload: Offload,
    state: Mutex<State>,
    /// Serialises commits, so that an older snapshot never replaces a newer one.
    commit_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// Its last log ID never decreases, because the log may be purged up to it.
    current: Option<(SnapshotMeta, SnapshotFile)>,
    /// Snapshots whose commit has not succeeded. Their record may be on disk nevertheless, so their
    /// chunks must be kept.
    committing: Vec<SnapshotFile>,
    /// Every snapshot whose chunks have not been deleted, by sequence number.
    stored: Vec<(u64, Weak<ChunkLocation>)>,
    last_sequence: u64,
}

impl<C: StoreTypes> SnapshotStore<C> {
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        jobs: JobQueue<C>,
        config: &StoreConfig,
        current: Option<&SnapshotRecord>,
    ) -> Self {
        let store = Self {
            engine,
            jobs,
            sync_bytes: config.snapshot_sync_bytes,
            offload: config.offload,
            state: Mutex::default(),
            commit_lock: tokio::sync::Mutex::new(()),
        };
        if let Some(record) = current {
            let mut state = store.state.lock();
            let file = SnapshotFile {
                location: store.register(&mut state, record.sequence),
                chunk_count: record.chunk_count,
                total_bytes: record.total_bytes,
                digest: record.digest,
            };
            state.current = Some((record.meta(), file));
        }
        store
    }

    fn register(&self, state: &mut State, sequence: u64) -> Arc<ChunkLocation> {
        let location = Arc::new(ChunkLocation {
            engine: Arc::clone(&self.engine),
            sequence,
            health: self.jobs.health.clone(),
            offload: self.offload,
        });
        state.last_sequence = sequence;
        state.stored.push((sequence, Arc::downgrade(&location)));
        location
    }

    pub(crate) fn current(&self) -> Option<Snapshot> {
        let (meta, snapshot) = self.state.lock().current.clone()?;
        Some(Snapshot { meta, snapshot })
    }

    /// Starts writing a snapshot. It has no effect until it is installed.
    pub fn begin(&self) -> SnapshotWriter<C> {
        let mut state = self.state.lock();
        let sequence = state.last_sequence + 1;
        SnapshotWriter {
            jobs: self.jobs.clone(),
            sync_bytes: self.sync_bytes,
            location: self.register(&mut state, sequence),
            chunk_count: 0,
            total_bytes: 0,
            hasher: ChunkHasher::default(),
            pending: Vec::new(),
            pending_bytes: 0,
        }
    }

    /// Returns `file` if its chunks are in this store, and otherwise a copy that is.
    pub(crate) async fn import(&self, file: &SnapshotFile) -> Result<SnapshotFile, StoreError> {
        if self.state.lock().holds(file) {
            return Ok(file.clone());
        }
        let mut writer = self.begin();
        for index in 0..file.chunk_count() {
            let chunk = file.read_chunk(index).await?;
            writer.push(&chunk).await?;
        }
        writer.finish().await
    }

    /// Reports that a snapshot received from the leader could not be installed. This is fatal to
    /// the node: the I/O worker fails all waiting and future jobs.
    pub(crate) async fn abort(&self, error: &StoreError) {
        self.jobs.health.fail(error);
        let error = error.clone();
        // If the worker has exited, no jobs are waiting.
        let _ = self.jobs.send(Job::Abort { error }).await;
    }

    /// Makes `file` the current snapshot, unless a newer one was committed first, and deletes the
    /// unused snapshots. Returns the snapshot that is then current.
    pub(crate) async fn commit(
        &self,
        meta: &SnapshotMeta,
        file: SnapshotFile,
    ) -> Result<Snapshot, StoreError> {
        let _commit_guard = self.commit_lock.lock().await;
        let last_log_id = meta.last_log_id;
        let newer = self
            .current()
            .filter(|current| current.meta.last_log_id > last_log_id);
        if let Some(newer) = newer {
            drop(file);
            self.delete_unused().await?;
            return Ok(newer);
        }
        let record = SnapshotRecord::new(
            meta,
            file.location.sequence,
            file.chunk_count,
            file.total_bytes,
            file.digest,
        );
        let value = frame::encode(record::SNAPSHOT, &record);
        let writes = vec![Write::put(Tree::Meta, keys::SNAPSHOT, value)];
        let job = move |done| Job::CommitSnapshot {
            writes,
            last_log_id,
            done,
        };
        self.state.lock().committing.push(file.clone());
        self.jobs.send_and_wait(job).await?;
        self.state.lock().set_current(meta.clone(), file.clone());
        let health = &self.jobs.health;
        health.update_damage(|damage| std::mem::take(&mut damage.snapshot));
        self.delete_unused().await?;
        Ok(Snapshot {
            meta: meta.clone(),
            snapshot: file,
        })
    }

    /// Deletes the chunks that no `SnapshotFile` or `SnapshotWriter` refers to any longer. An error
    /// is fatal to the store.
    pub async fn delete_unused(&self) -> Result<(), StoreError> {
        let unused = self.state.lock().take_unused();
        for sequence in unused {
            let result = self.delete_chunks(sequence).await;
            result.inspect_err(|error| self.jobs.health.fail(error))?;
        }
        Ok(())
    }

    async fn delete_chunks(&self, sequence: u64) -> Result<(), StoreError> {
        if self.engine.chunk_files().is_some() {
            let engine = Arc::clone(&self.engine);
            let remove = move || with_files(engine.as_ref(), |files| files.remove(sequence));
            return self.offload.run(remove).await;
        }
        let range = RangeDelete {
            tree: Tree::Snapshot,
            from: keys::snapshot(sequence),
            to: keys::snapshot(sequence + 1),
        };
        self.jobs.send(Job::DeleteRange(range)).await
    }
}

impl State {
    fn holds(&self, file: &SnapshotFile) -> bool {
        let location = Arc::downgrade(&file.location);
        self.stored.iter().any(|(_, own)| own.ptr_eq(&location))
    }

    fn set_current(&mut self, meta: SnapshotMeta, file: SnapshotFile) {
        if let Some((current, _)) = &self.current {
            assert!(
                current.last_log_id <= meta.last_log_id,
                "an older snapshot replaced a newer one"
            );
        }
        self.current = Some((meta, file));
        self.committing.clear();
    }

    /// Forgets the snapshots that are no longer referenced, and returns their sequence numbers.
    fn take_unused(&mut self) -> Vec<u64> {
        let unused = self
            .stored
            .extract_if(.., |(_, location)| location.strong_count() == 0);
        unused.map(|(sequence, _)| sequence).collect()
    }
}

/// Writes the chunks of one snapshot, syncing after every `sync_bytes`. An error is fatal to the
/// store. If a call is cancelled, the writer must be dropped.
pub struct SnapshotWriter<C: StoreTypes> {
    jobs: JobQueue<C>,
    sync_bytes: usize,
    location: Arc<ChunkLocation>,
    chunk_count: u32,
    /// Total size of the chunks pushed so far, without their headers.
    total_bytes: u64,
    hasher: ChunkHasher,
    /// The newest chunks, encoded, which have not been written yet.
    pending: Vec<Vec<u8>>,
    pending_bytes: usize,
}

impl<C: StoreTypes> SnapshotWriter<C> {
    pub async fn push(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        self.pending.push(frame::encode_raw(record::CHUNK, chunk));
        self.pending_bytes += chunk.len();
        self.hasher.update(chunk);
        self.chunk_count += 1;
        self.total_bytes += chunk.len() as u64;
        if self.pending_bytes >= self.sync_bytes {
            self.flush().await?;
        }
        Ok(())
    }

    /// Makes all chunks durable.
    pub async fn finish(mut self) -> Result<SnapshotFile, StoreError> {
        self.flush().await?;
        Ok(SnapshotFile {
            location: self.location,
            chunk_count: self.chunk_count,
            total_bytes: self.total_bytes,
            digest: self.hasher.digest(),
        })
    }

    async fn flush(&mut self) -> Result<(), StoreError> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.pending_bytes = 0;
        let chunks = std::mem::take(&mut self.pending);
        let result = self.write_synced(chunks).await;
        result.inspect_err(|error| self.jobs.health.fail(error))
    }

    async fn write_synced(&self, chunks: Vec<Vec<u8>>) -> Result<(), StoreError> {
        let sequence = self.location.sequence;
        if self.location.engine.chunk_files().is_some() {
            // The clone keeps the file from being deleted while it is written.
            let location = Arc::clone(&self.location);
            let append = move || {
                let engine = location.engine.as_ref();
                with_files(engine, |files| files.append(sequence, &chunks))
            };
            return self.location.offload.run(append).await;
        }
        let mut writes = Vec::new();
        let first_index = self.chunk_count - chunks.len() as u32;
        for (index, chunk) in (first_index..).zip(chunks) {
            let prefix = keys::chunk(sequence, index);
            parts::put(&mut writes, Tree::Snapshot, &prefix, &chunk)?;
        }
        let job = |done| Job::WriteSynced { writes, done };
        self.jobs.send_and_wait(job).await
    }
}

/// Runs `operation` if `engine` has chunk files.
fn with_files(
    engine: &dyn Engine,
    operation: impl FnOnce(&ChunkFiles) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    engine.chunk_files().map_or(Ok(()), operation)
}

/// Identifies a snapshot in error messages, by the term and index of its last entry.
pub(crate) fn snapshot_name(meta: &SnapshotMeta) -> String {
    let last = meta.last_log_id.map(|id| (id.leader_id.term, id.index));
    let (term, index) = last.unwrap_or_default();
    format!("{term}-{index}")
}
