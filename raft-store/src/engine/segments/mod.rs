//! A log-structured engine for data that is written once, rarely read, and deleted oldest first.
//! Each shard of the message log has one. See `docs/design/storage.md`.
//!
//! Writes are buffered in a *frame*, which a sync appends to the newest *segment* file. Segments
//! are filled with zeroes in advance, so the append is one direct-I/O write that changes no file
//! system metadata. Once all Raft log entries and snapshot points in the oldest segment have been
//! removed, the values that it still holds, such as the vote, are copied to the newest segment and
//! its file is reused or deleted.
//!
//! Startup verifies only the newest segment, and reads verify nothing, so every value must carry
//! its own checksum. Reclamation copies values unchanged, which keeps any damage detectable.
//!
//! - `state`: the write path and segment reclamation.
//! - `values`: the read path.
//! - `frame`, `file`: the on-disk format and block-aligned file I/O.
//! - `readers`: the few files that are open for reading.
//! - `index`: the in-memory map from keys to value locations.
//! - `index_file`: the keys of each full segment, saved for the next startup.
//! - `open_index`: the same for the newest segment, in case one of its frames is damaged.
//! - `replay`: rebuilding the index at startup.
//! - `salvage`: the keys of a damaged frame.
//! - `verify`: scrubbing what startup depends on.
//! - `spares`: preallocating and recycling segment files.

mod file;
pub(crate) mod frame;
pub(crate) mod index;
pub(crate) mod index_file;
mod open_index;
mod readers;
mod replay;
mod salvage;
mod spares;
mod state;
mod values;
mod verify;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};

use crate::engine::disk;
use crate::engine::segments::index::Key;
use crate::engine::segments::state::State;
use crate::{Engine, FilePosition, KeyValue, ScrubStep, StoreError, Tree, Write};

/// Extension of an engine's directory while it is being created or deleted, so that one rename
/// makes either take effect.
const STAGING_EXTENSION: &str = "unfinished";

/// Sizes of the segment files.
#[derive(Clone, Copy, Debug)]
pub struct SegmentOptions {
    /// Size of the first segment. Later ones grow with the length of the log.
    pub initial_segment_bytes: u32,
    /// Size at which segments stop growing.
    pub max_segment_bytes: u32,
}

impl Default for SegmentOptions {
    fn default() -> Self {
        Self {
            initial_segment_bytes: 1 << 20,
            max_segment_bytes: 64 << 20,
        }
    }
}

/// An [`Engine`] on segment files.
pub struct SegmentEngine {
    directory: PathBuf,
    state: Mutex<State>,
    /// The first write or sync error, which all later writes and syncs return.
    failure: OnceLock<StoreError>,
}

impl SegmentEngine {
    /// Opens the engine in `directory`, or creates an empty one.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        Self::open_with(directory, SegmentOptions::default())
    }

    pub fn open_with(directory: &Path, options: SegmentOptions) -> Result<Self, StoreError> {
        disk::create_dir_durably(directory)?;
        // A killed process may have renamed a file without syncing the directory.
        disk::sync_file(directory)?;
        Ok(Self {
            directory: directory.to_owned(),
            state: Mutex::new(replay::open(directory, options)?),
            failure: OnceLock::new(),
        })
    }

    /// Opens the engine in `directory`. If there is none, creates it atomically if `may_create` is
    /// set, and otherwise returns `None`. A directory without segments is corruption.
    pub fn open_existing(directory: &Path, may_create: bool) -> Result<Option<Self>, StoreError> {
        let staging = directory.with_extension(STAGING_EXTENSION);
        // Discard what an interrupted creation or deletion has left behind.
        disk::remove_directory(&staging)?;
        if !directory.exists() {
            if !may_create {
                return Ok(None);
            }
            Self::open(&staging)?;
            disk::rename(&staging, directory)?;
        }
        if spares::list_segments(directory)?.is_empty() {
            return Err(StoreError::corrupt(
                directory.display(),
                "its segments are missing",
            ));
        }
        Self::open(directory).map(Some)
    }

    /// Deletes the engine in `directory`, which must be closed, if there is one.
    pub fn delete(directory: &Path) -> Result<(), StoreError> {
        let staging = directory.with_extension(STAGING_EXTENSION);
        disk::remove_directory(&staging)?;
        if directory.exists() {
            disk::rename(directory, &staging)?;
        }
        disk::remove_directory(&staging)
    }

    /// Runs a write or sync, unless an earlier one failed and left the disk in an unknown state.
    fn mutate(
        &self,
        operation: impl FnOnce(&mut State) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        if let Some(error) = self.failure.get() {
            return Err(error.clone());
        }
        let result = operation(&mut state);
        let result = result.map_err(|error| self.failure.get_or_init(|| error).clone());
        // Hand the lock to the waiting readers, which consecutive writes would otherwise starve.
        MutexGuard::unlock_fair(state);
        result
    }

    /// Reads the values of `keys`, omitting any key that was removed in the meantime. The reads
    /// happen outside the lock, so that writers are not blocked.
    fn read_values(&self, tree: Tree, keys: Vec<Key>) -> Result<Vec<KeyValue>, StoreError> {
        let state = self.state.lock();
        let locate = |key: Key| Some((key, state.locate(tree, key)?));
        let (keys, located): (Vec<_>, Vec<_>) = keys.into_iter().filter_map(locate).unzip();
        drop(state);
        let values = values::read_all(located)?;
        Ok(keys.into_iter().map(Key::to_bytes).zip(values).collect())
    }
}

impl Engine for SegmentEngine {
    /// Each part takes a key in the index, which is in memory.
    fn part_bytes(&self) -> usize {
        256 << 10
    }

    fn write(&self, batch: Vec<Write>) -> Result<(), StoreError> {
        self.mutate(|state| state.write(&batch))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.mutate(State::sync)
    }

    fn close(&self) -> Result<(), StoreError> {
        self.mutate(State::save_open_index)
    }

    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        // A key that is too long for this engine cannot have been stored.
        let Some(key) = Key::new(key) else {
            return Ok(None);
        };
        let located = self.state.lock().locate(tree, key);
        located.map(|value| value.read()).transpose()
    }

    fn range(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<KeyValue>, StoreError> {
        let keys = self.state.lock().keys(tree, from, to, limit);
        self.read_values(tree, keys)
    }

    fn last(&self, tree: Tree) -> Result<Option<KeyValue>, StoreError> {
        let key = self.state.lock().last(tree);
        Ok(self.read_values(tree, key.into_iter().collect())?.pop())
    }

    fn reload(&self, tree: Tree, from: &[u8], to: &[u8]) {
        let state = self.state.lock();
        let keys = state.keys(tree, from, to, usize::MAX).into_iter();
        let located = keys.filter_map(|key| state.locate(tree, key)).collect();
        drop(state);
        values::reload(located);
    }

    fn verify_files(&self, from: FilePosition) -> Result<ScrubStep<FilePosition>, StoreError> {
        verify::step(self, from)
    }

    fn keys(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        let keys = self.state.lock().keys(tree, from, to, limit);
        Ok(keys.into_iter().map(Key::to_bytes).collect())
    }
}

impl fmt::Debug for SegmentEngine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "SegmentEngine({})", self.directory.display())
    }
}
