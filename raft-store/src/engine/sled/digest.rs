//! A running digest of a sled database's contents, used at startup to detect lost writes.
//!
//! sled keeps its data in a log of its own, divided into *segments*. When it finds damage in an
//! older segment, it skips the rest of that segment and replays the later ones. The newest write
//! can therefore survive while an earlier one, such as a Raft vote, is silently lost.
//!
//! Each batch of writes is preceded by an *intent record*, which holds the digest before and after
//! the batch. A crash leaves a prefix of all writes, so intact contents match one of the two
//! digests. Updating the digest atomically with the batch would need a much slower sled
//! transaction.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::engine::disk;
use crate::engine::sled::files::open_error;
use crate::{StoreError, Tree, Write};

/// Key of the intent record in sled's default tree, which holds nothing else. The record is four
/// little-endian `u64`s: batch count and hash before the batch, then both after it.
const INTENT_KEY: &[u8] = b"intent";

/// How long the startup scan may go without reading a key before it is considered stalled.
const SCAN_STALL_TIMEOUT_SECS: u32 = 60;

/// Summarises the database after a number of batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SledDigest {
    batch_count: u64,
    /// XOR of the hashes of all key-value pairs. Applying a pair's hash again removes that pair.
    hash: u64,
}

impl SledDigest {
    /// Batches applied since the database was created. The hash cannot reveal that the newest
    /// batches were lost together with their intent records, so at startup the caller compares this
    /// count with one kept outside the database.
    pub(crate) fn batch_count(self) -> u64 {
        self.batch_count
    }

    /// Writes the intent record for `batch`, and advances this digest to its value after the batch.
    /// The caller must apply the batch next.
    pub(crate) fn prepare(
        &mut self,
        db: &sled::Db,
        trees: &[sled::Tree; Tree::ALL.len()],
        batch: &[Write],
    ) -> sled::Result<()> {
        let mut hash = self.hash;
        let mut seen_keys = BTreeSet::new();
        // Only the last write to each key takes effect.
        for write in batch.iter().rev() {
            let (Write::Put { tree, key, .. } | Write::Remove { tree, key }) = write;
            if !seen_keys.insert((tree, key)) {
                continue;
            }
            if let Some(old_value) = trees[tree.index()].get(key)? {
                hash ^= hash_pair(*tree, key, &old_value);
            }
            if let Write::Put { value, .. } = write {
                hash ^= hash_pair(*tree, key, value);
            }
        }
        let batch_count = self.batch_count + 1;
        let intent = [self.batch_count, self.hash, batch_count, hash].map(u64::to_le_bytes);
        db.insert(INTENT_KEY, intent.as_flattened())?;
        *self = Self { batch_count, hash };
        Ok(())
    }

    /// Reads the whole database and checks it against the last intent record.
    ///
    /// The scan runs on its own thread because sled may panic on a damaged page, and retries
    /// forever on a lost one. A stalled thread is left running, which is harmless because the
    /// returned error ends the process.
    pub(crate) fn recover(
        path: &Path,
        db: &sled::Db,
        trees: &[sled::Tree; Tree::ALL.len()],
    ) -> Result<Self, StoreError> {
        let progress = Arc::new(AtomicBool::new(false));
        // Nothing is sent on this channel. It disconnects when the scan thread exits.
        let (running, finished) = mpsc::sync_channel::<()>(0);
        let db = db.clone();
        let trees = trees.clone();
        let scan_progress = Arc::clone(&progress);
        let scanner = thread::Builder::new()
            .name("quorate-raft-scan".to_owned())
            .spawn(move || {
                let _running = running;
                Self::scan(&db, &trees, &scan_progress)
            })
            .map_err(|error| disk::io_error("verify", path, &error))?;
        let mut stalled_secs = 0;
        while finished.recv_timeout(Duration::from_secs(1)) == Err(mpsc::RecvTimeoutError::Timeout)
        {
            stalled_secs += 1;
            if progress.swap(false, Ordering::Relaxed) {
                stalled_secs = 0;
            } else if stalled_secs == SCAN_STALL_TIMEOUT_SECS {
                let cause = format!(
                    "no progress for {stalled_secs} s; if this repeats on a healthy disk, \
                     the file is corrupt"
                );
                return Err(StoreError::disk("verify", path.display(), cause));
            }
        }
        let corrupt = |detail: &str| StoreError::corrupt(path.display(), detail);
        scanner
            .join()
            .map_err(|_| corrupt("sled panicked while reading the file"))?
            .map_err(|error| open_error(path, &error))?
            .ok_or_else(|| corrupt("its contents do not match their digest"))
    }

    /// Hashes the contents and returns the digest in the intent record that they match, or `None`
    /// if they match neither. Sets `progress` after each key.
    fn scan(
        db: &sled::Db,
        trees: &[sled::Tree; Tree::ALL.len()],
        progress: &AtomicBool,
    ) -> sled::Result<Option<Self>> {
        let mut hash = 0;
        for tree in Tree::ALL {
            for pair in &trees[tree.index()] {
                let (key, value) = pair?;
                hash ^= hash_pair(tree, &key, &value);
                progress.store(true, Ordering::Relaxed);
            }
        }
        // Without an intent record, nothing has ever been written, so the trees must be empty.
        let Some(intent) = db.get(INTENT_KEY)? else {
            return Ok((hash == 0).then(Self::default));
        };
        let field = |offset: usize| Some(u64::from_le_bytes(*intent.get(offset..)?.first_chunk()?));
        let digest_if_matching = |offset: usize| {
            let batch_count = field(offset)?;
            (field(offset + 8)? == hash).then_some(Self { batch_count, hash })
        };
        // The digest after the batch is at byte 16 and the one before it at byte 0. A batch that
        // changes nothing matches both and counts as applied.
        Ok(digest_if_matching(16).or_else(|| digest_if_matching(0)))
    }
}

fn hash_pair(tree: Tree, key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64_with_seed(key, tree.index() as u64))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn recovery_accepts_prefix_of_batches_but_not_gap() {
        let directory = tempfile::tempdir().unwrap();
        let db = sled::open(directory.path()).unwrap();
        let trees = Tree::ALL.map(|tree| db.open_tree(tree.name()).unwrap());
        let meta = &trees[Tree::Meta.index()];
        let recover = || SledDigest::recover(directory.path(), &db, &trees);
        let put = |key: &str, value: &str| Write::put(Tree::Meta, key, value.into());
        let mut digest = SledDigest::default();
        for (key, value) in [("vote", "1"), ("vote", "2"), ("committed", "9")] {
            let before = digest;
            let batch = [put(key, "overwritten"), put(key, value)];
            digest.prepare(&db, &trees, &batch).unwrap();
            assert_eq!(recover(), Ok(before));
            meta.insert(key, value).unwrap();
            assert_eq!(recover(), Ok(digest));
        }

        digest.prepare(&db, &trees, &[put("vote", "2")]).unwrap();
        assert_eq!(recover(), Ok(digest), "a no-op counts as applied");

        // Simulate the loss of an older write while the later ones survive.
        meta.insert("vote", "1").unwrap();
        assert_matches!(recover(), Err(StoreError::Corrupt { .. }));
    }
}
