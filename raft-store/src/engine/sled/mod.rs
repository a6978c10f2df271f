//! The key-value storage [`Engine`] for the Raft log, backed by sled. Snapshot chunks go to plain
//! files in the same directory.
//!
//! sled alone does not guarantee durability, so this engine adds its own syncs, limits how much
//! sled buffers, and detects lost writes at startup. A *flush* only passes sled's buffers to the
//! kernel; a *sync* makes them durable. After the first write or sync error, all later writes and
//! syncs fail with the same error.
//!
//! sled stores its pages in a log of its own, unrelated to the Raft log, in a data file that is
//! divided into fixed-size *segments*. It frees a segment by *compacting* it, that is, by copying
//! its live pages elsewhere. It may overwrite the freed segment as soon as it has filled two more,
//! even if the copies are not yet durable. A power loss at that point could lose data that had
//! already been synced, so this engine syncs before sled gets that far.

mod digest;
mod files;
mod pause;
mod verify;
mod watchdog;

use std::mem::ManuallyDrop;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::{fmt, panic};

use parking_lot::Mutex;
use sled::Transactional;
use sled::transaction::{TransactionError, UnabortableTransactionError};

use crate::engine::batches::{self, MAX_BATCH_BYTES};
use crate::engine::sled::digest::SledDigest;
use crate::engine::sled::files::{SledDisk, open_error, sled_error};
use crate::engine::sled::pause::InUse;
use crate::engine::sled::watchdog::SledWatchdog;
use crate::engine::watermark::Watermark;
use crate::{ChunkFiles, Engine, FilePosition, KeyValue, ScrubStep, StoreError, Tree, Write};

/// sled's segment size, which is also the size of its I/O buffers. Pages larger than a quarter of
/// it go to blob files, which sled never syncs.
pub(crate) const SEGMENT_BYTES: usize = 4 << 20;

/// Forces a sync once sled has written this much since the last one.
///
/// The sync must come before sled has filled two segments and can overwrite a compacted one. Half a
/// segment is early enough, because the batch that crosses this limit adds less than another half.
const MAX_UNSYNCED_BYTES: i64 = SEGMENT_BYTES as i64 / 2;

/// Interval of sled's background flush thread, which must run because nothing else frees segments.
/// The thread compacts segments for half of the interval and then syncs. That time must be too
/// short to fill two segments, or sled could overwrite data whose copy is not yet durable.
const FLUSH_INTERVAL_MS: u64 = 100;

/// Size of sled's page cache. The newest log entries are cached separately.
const CACHE_BYTES: u64 = 64 << 20;

/// An [`Engine`] on sled, with the extra syncs that durability requires. See
/// `docs/design/storage.md`.
pub struct SledEngine {
    /// Leaked after an error, because sled writes and syncs when dropped and panics if that fails.
    db: ManuallyDrop<sled::Db>,
    trees: ManuallyDrop<[sled::Tree; Tree::ALL.len()]>,
    disk: SledDisk,
    chunk_files: ChunkFiles,
    /// Locked for the whole of each write and sync.
    integrity: Mutex<Integrity>,
    /// The value of `log_position` at the last sync. Anything that sled has written beyond it may
    /// not be durable.
    synced_position: AtomicI64,
    /// Estimated size of the batches given to sled since the last flush.
    unflushed_bytes: AtomicUsize,
    /// The first write or sync error.
    failure: OnceLock<StoreError>,
    watchdog: ManuallyDrop<SledWatchdog>,
}

/// State that lets the next startup detect lost writes.
struct Integrity {
    /// A hash of all keys and values, and the number of batches applied. It is stored inside the
    /// database, and reveals a lost write that later writes have survived.
    digest: SledDigest,
    /// The number of batches that have been synced. It is stored in a separate file, and reveals
    /// the loss of the newest batches.
    watermark: Watermark,
}

impl SledEngine {
    /// Whether `path` holds a database, intact or not. If not, [`Self::open`] creates one.
    pub fn exists(path: &Path) -> bool {
        files::exists(path)
    }

    /// Opens or creates the database in the directory `path`.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let _in_use = InUse::start();
        files::prepare(path)?;
        let watermark = Watermark::open(path)?;
        let config = sled::Config::new()
            .path(path)
            .segment_size(SEGMENT_BYTES)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(Some(FLUSH_INTERVAL_MS));
        // sled can panic on corrupt files.
        let opened = panic::catch_unwind(AssertUnwindSafe(|| open_trees(&config)));
        let data_path = path.join("db");
        let (db, trees) = opened
            .map_err(|_| {
                StoreError::corrupt(data_path.display(), "sled panicked while reading the file")
            })?
            .map_err(|error| open_error(&data_path, &error))?;
        let digest = SledDigest::recover(&data_path, &db, &trees)?;
        watermark.check(&data_path, digest.batch_count())?;
        let disk = SledDisk::open(path)?;
        // After a process crash, recovered data may exist only in the kernel's cache. Make it
        // durable before Raft relies on it.
        db.flush()
            .map_err(|error| sled_error("write", &data_path, &error))?;
        disk.sync()?;
        files::finish_creation(path)?;
        let position = log_position(&db);
        let watchdog = SledWatchdog::start(db.clone()).map_err(|error| {
            StoreError::disk("start the watchdog for", data_path.display(), error)
        })?;
        Ok(Self {
            db: ManuallyDrop::new(db),
            trees: ManuallyDrop::new(trees),
            disk,
            chunk_files: ChunkFiles::new(path),
            integrity: Mutex::new(Integrity { digest, watermark }),
            synced_position: AtomicI64::new(position),
            unflushed_bytes: AtomicUsize::new(0),
            failure: OnceLock::new(),
            watchdog: ManuallyDrop::new(watchdog),
        })
    }

    /// The number of blob files, in which sled stores large values. Normally zero.
    pub fn blob_count(&self) -> Result<usize, StoreError> {
        self.disk.blob_count()
    }

    fn tree(&self, tree: Tree) -> &sled::Tree {
        &self.trees[tree.index()]
    }

    /// Runs a write or sync, unless an earlier one failed: sled does not recover from an I/O error
    /// within the same process.
    fn mutate(
        &self,
        operation: impl FnOnce(&mut Integrity) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _in_use = InUse::start();
        let mut integrity = self.integrity.lock();
        if let Some(error) = self.failure.get() {
            return Err(error.clone());
        }
        operation(&mut integrity).map_err(|error| self.failure.get_or_init(|| error).clone())
    }

    /// Applies `batch` atomically, in the cheapest way available: as a single write, as a sled
    /// batch if it touches one tree, or else as a transaction.
    fn write_batch(&self, mut batch: Vec<Write>) -> sled::Result<()> {
        if batch.len() == 1
            && let Some(write) = batch.pop()
        {
            return self.write_one(write);
        }
        let mut batches = [const { None }; Tree::ALL.len()];
        for write in batch {
            let slot = &mut batches[write.tree().index()];
            let tree_batch = slot.get_or_insert_with(sled::Batch::default);
            match write {
                Write::Put { key, value, .. } => tree_batch.insert(key, value),
                Write::Remove { key, .. } => tree_batch.remove(key),
            }
        }
        let touched = self.trees.iter().zip(batches);
        let touched = touched.filter_map(|(tree, batch)| Some((tree.clone(), batch?)));
        let (trees, mut batches): (Vec<_>, Vec<_>) = touched.unzip();
        match trees.as_slice() {
            [] => Ok(()),
            [tree] => tree.apply_batch(batches.remove(0)),
            trees => apply_in_transaction(trees, &batches),
        }
    }

    /// Applies a single write, which is atomic without a batch. A sled batch would double the cost,
    /// because the record that marks its start takes a separate I/O buffer.
    fn write_one(&self, write: Write) -> sled::Result<()> {
        let tree = self.tree(write.tree());
        match write {
            Write::Put { key, value, .. } => tree.insert(key, value)?,
            Write::Remove { key, .. } => tree.remove(key)?,
        };
        Ok(())
    }

    /// Flushes once a full batch's worth of data (`MAX_BATCH_BYTES`) has accumulated, because sled
    /// can deadlock if its write queue grows long. Syncs once `MAX_UNSYNCED_BYTES` is exceeded.
    fn flush_or_sync_if_due(&self, written_bytes: usize) -> Result<(), StoreError> {
        let before = self
            .unflushed_bytes
            .fetch_add(written_bytes, Ordering::Relaxed);
        if before + written_bytes >= MAX_BATCH_BYTES {
            self.flush()?;
        }
        let unsynced = log_position(&self.db) - self.synced_position.load(Ordering::Relaxed);
        if unsynced > MAX_UNSYNCED_BYTES {
            self.sync_now()?;
        }
        Ok(())
    }

    /// Passes sled's buffered writes to the kernel.
    fn flush(&self) -> Result<(), StoreError> {
        self.unflushed_bytes.store(0, Ordering::Relaxed);
        let result = self.db.flush();
        result.map_err(|error| sled_error("write", &self.disk.data_path, &error))?;
        Ok(())
    }

    fn sync_now(&self) -> Result<(), StoreError> {
        // sled keeps writing in the background, so read its position before the sync: only data up
        // to that position is certain to be covered.
        self.flush()?;
        let position = log_position(&self.db);
        self.disk.sync()?;
        self.synced_position.store(position, Ordering::Relaxed);
        Ok(())
    }

    fn map_read_error<T>(&self, result: sled::Result<T>) -> Result<T, StoreError> {
        result.map_err(|error| sled_error("read", &self.disk.data_path, &error))
    }
}

fn open_trees(config: &sled::Config) -> sled::Result<(sled::Db, [sled::Tree; Tree::ALL.len()])> {
    let db = config.open()?;
    let open = |tree: Tree| db.open_tree(tree.name());
    let trees = [
        open(Tree::Meta)?,
        open(Tree::Log)?,
        open(Tree::Snapshot)?,
        open(Tree::Points)?,
    ];
    Ok((db, trees))
}

/// Applies one batch per tree, atomically across all trees.
fn apply_in_transaction(trees: &[sled::Tree], tree_batches: &[sled::Batch]) -> sled::Result<()> {
    let result = trees.transaction(|trees| {
        for (tree, batch) in trees.iter().zip(tree_batches) {
            tree.apply_batch(batch)?;
        }
        Ok::<_, sled::transaction::ConflictableTransactionError<UnabortableTransactionError>>(())
    });
    match result {
        Ok(()) => Ok(()),
        Err(TransactionError::Storage(error)) => Err(error),
        Err(TransactionError::Abort(error)) => Err(sled::Error::ReportableBug(format!(
            "a batch was aborted: {error}"
        ))),
    }
}

/// How far sled has written its log, in bytes since the database was created.
fn log_position(db: &sled::Db) -> i64 {
    db.context.pagecache.log.stable_offset()
}

impl Engine for SledEngine {
    fn write(&self, batch: Vec<Write>) -> Result<(), StoreError> {
        let cost = batch.iter().map(batches::write_cost).sum();
        self.mutate(|integrity| {
            let prepared = integrity.digest.prepare(&self.db, &self.trees, &batch);
            let result = prepared.and_then(|()| self.write_batch(batch));
            result.map_err(|error| sled_error("write", &self.disk.data_path, &error))?;
            self.flush_or_sync_if_due(cost)
        })
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.mutate(|integrity| {
            self.sync_now()?;
            integrity.watermark.advance(integrity.digest.batch_count())
        })
    }

    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let _in_use = InUse::start();
        let value = self.map_read_error(self.tree(tree).get(key))?;
        Ok(value.map(|value| value.to_vec()))
    }

    fn range(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<KeyValue>, StoreError> {
        let _in_use = InUse::start();
        let pairs = self.tree(tree).range(from..to).take(limit);
        pairs
            .map(|pair| {
                let (key, value) = self.map_read_error(pair)?;
                Ok((key.to_vec(), value.to_vec()))
            })
            .collect()
    }

    fn last(&self, tree: Tree) -> Result<Option<KeyValue>, StoreError> {
        let _in_use = InUse::start();
        let last = self.map_read_error(self.tree(tree).last())?;
        Ok(last.map(|(key, value)| (key.to_vec(), value.to_vec())))
    }

    fn keys(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        let _in_use = InUse::start();
        let pairs = self.tree(tree).range(from..to).take(limit);
        pairs
            .map(|pair| Ok(self.map_read_error(pair)?.0.to_vec()))
            .collect()
    }

    fn verify_files(&self, from: FilePosition) -> Result<ScrubStep<FilePosition>, StoreError> {
        let _in_use = InUse::start();
        if from == FilePosition::default() {
            self.mutate(|Integrity { watermark, .. }| watermark.advance(watermark.writes()))?;
        }
        verify::step(&self.db, &self.disk.data_path, from)
    }

    fn chunk_files(&self) -> Option<&ChunkFiles> {
        Some(&self.chunk_files)
    }
}

impl Drop for SledEngine {
    fn drop(&mut self) {
        // After an error, leak the database: sled syncs when dropped, and panics if that fails.
        let has_failed = self.failure.get().is_some() || self.watchdog.has_seen_error();
        if has_failed {
            return;
        }
        // The last handle to the database waits for the flush thread, which must not be paused.
        let _in_use = InUse::start();
        // SAFETY: these fields are dropped only here and are not used afterwards. The watchdog is
        // dropped first, because it also holds a handle to the database.
        unsafe {
            ManuallyDrop::drop(&mut self.watchdog);
            ManuallyDrop::drop(&mut self.db);
            ManuallyDrop::drop(&mut self.trees);
        }
    }
}

impl fmt::Debug for SledEngine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "SledEngine({})", self.disk.data_path.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{keys, parts};

    /// Measures how much sled writes between two flushes while values of various sizes are inserted
    /// and then removed in either direction.
    #[test]
    fn bytes_written_between_flushes_are_bounded() {
        // sled reuses a segment after filling two more, and up to `MAX_UNSYNCED_BYTES` may already
        // be unsynced.
        let limit = 2 * SEGMENT_BYTES as i64 - MAX_UNSYNCED_BYTES;
        let sizes = [100, 5_000, 20_000, 1_000_000, 5_000_000];
        let cases = sizes.map(|size| [(size, false), (size, true)]);
        for (size, backwards) in cases.into_iter().flatten() {
            let directory = tempfile::tempdir().unwrap();
            let engine = SledEngine::open(directory.path()).unwrap();
            let mut last_flush_position = log_position(&engine.db);
            let mut max_flush_bytes = 0;
            let mut write = |writes: Vec<Write>| {
                for batch in batches::split(writes) {
                    engine.write(batch).unwrap();
                    // A count of zero means that this write triggered a flush.
                    if engine.unflushed_bytes.load(Ordering::Relaxed) == 0 {
                        let position = log_position(&engine.db);
                        max_flush_bytes = max_flush_bytes.max(position - last_flush_position);
                        last_flush_position = position;
                    }
                }
            };
            let tree = Tree::Log;
            let mut writes = Vec::new();
            for index in 0..(20_000_000 / size).min(5_000) {
                let prefix = keys::log(index as u64);
                parts::put(&mut writes, tree, &prefix, &vec![7; size]).unwrap();
            }
            write(writes);
            let mut keys = engine
                .keys(tree, &[], keys::UPPER_BOUND, usize::MAX)
                .unwrap();
            if backwards {
                keys.reverse();
            }
            let removals = keys.into_iter().map(|key| Write::Remove { tree, key });
            write(removals.collect());

            assert!(
                max_flush_bytes < limit,
                "values of {size} bytes: {max_flush_bytes} bytes between flushes"
            );
        }
    }
}
