//! An engine for what is written once, read seldom and forgotten in order: a log of
//! segment files, whose blocks were written before they are needed, so that a sync is one
//! write and changes nothing else on the disk. See `docs/adr/0030`.
//!
//! ```text
//! write ── frame in memory ── sync: one write, straight to the disk ──> newest segment
//!                 └── index: key -> place ── get, range                     ...
//! no key of the log is left in it: what else is, is written anew, the file used again <── oldest
//! ```

mod file;
pub(crate) mod frame;
mod index;
pub(crate) mod key;
mod replay;
mod spares;
mod state;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use crate::segments::key::Key;
use crate::segments::state::State;
use crate::{Engine, Pair, StoreError, Tree, Write, disk};

/// Extension of the staging directory in which a set of engines is created.
const STAGING: &str = "unfinished";

/// What may be chosen about the files.
#[derive(Clone, Copy, Debug)]
pub struct SegmentOptions {
    /// A segment is twice as large as the one before, from the first of these sizes to the
    /// second.
    pub first_bytes: u32,
    pub largest_bytes: u32,
}

impl Default for SegmentOptions {
    fn default() -> Self {
        Self {
            first_bytes: 1 << 20,
            largest_bytes: 64 << 20,
        }
    }
}

/// An [`Engine`] on segment files.
pub struct SegmentEngine {
    directory: PathBuf,
    state: Mutex<State>,
    failure: OnceLock<StoreError>,
}

impl SegmentEngine {
    /// Opens what is in the directory, or begins with nothing.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        Self::open_with(directory, SegmentOptions::default())
    }

    pub fn open_with(directory: &Path, options: SegmentOptions) -> Result<Self, StoreError> {
        disk::create_durably(directory)?;
        // A killed process may have renamed a file and synced nothing.
        disk::sync_file(directory)?;
        Ok(Self {
            directory: directory.to_owned(),
            state: Mutex::new(replay::open(directory, options)?),
            failure: OnceLock::new(),
        })
    }

    /// Allows [`Self::open_several`] to create engines in `directory`, once.
    pub fn reserve_several(directory: &Path) -> Result<(), StoreError> {
        disk::create_durably(&directory.with_extension(STAGING))
    }

    /// Opens `count` engines below `directory`. The first call after [`Self::reserve_several`]
    /// creates all of them atomically; at any other time a missing engine is corruption.
    pub fn open_several(directory: &Path, count: u8) -> Result<Vec<Self>, StoreError> {
        let names = || (0..count).map(|number| number.to_string());
        let staging = directory.with_extension(STAGING);
        if directory.exists() {
            // A killed process may not have synced the rename below.
            disk::create_durably(directory)?;
        } else if staging.exists() {
            for name in names() {
                let path = staging.join(name);
                disk::remove_directory(&path)?;
                Self::open(&path)?;
            }
            disk::rename(&staging, directory)?;
        }
        let open = |name: String| {
            let path = directory.join(name);
            match path.is_dir() && !spares::segments(&path)?.is_empty() {
                true => Self::open(&path),
                false => Err(StoreError::corrupt(path.display(), "it is missing")),
            }
        };
        names().map(open).collect()
    }

    /// Nobody can say what the disk holds after an error, so nothing is written any more.
    fn change(
        &self,
        change: impl FnOnce(&mut State) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut state = self.lock();
        if let Some(error) = self.failure.get() {
            return Err(error.clone());
        }
        change(&mut state).map_err(|error| self.failure.get_or_init(|| error).clone())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic half-way would be a bug that ends the node; reads do no harm until then.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Read without the lock: writers go on meanwhile.
    fn values(&self, tree: Tree, keys: Vec<Key>) -> Result<Vec<Pair>, StoreError> {
        let values: Vec<_> = {
            let state = self.lock();
            let found = keys.into_iter().map(|key| (key, state.find(tree, key)));
            found.collect()
        };
        let values = values.into_iter();
        let values = values.filter_map(|(key, value)| Some((key, value?)));
        values
            .map(|(key, value)| Ok((key.to_bytes(), value.read()?)))
            .collect()
    }
}

impl Engine for SegmentEngine {
    fn write(&self, batch: Vec<Write>) -> Result<(), StoreError> {
        self.change(|state| state.write(&batch))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.change(State::sync)
    }

    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(key) = Key::new(key) else {
            return Ok(None);
        };
        let found = self.lock().find(tree, key);
        found.map(|value| value.read()).transpose()
    }

    fn range(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        let keys = self.lock().keys(tree, from, to, limit);
        self.values(tree, keys)
    }

    fn last(&self, tree: Tree) -> Result<Option<Pair>, StoreError> {
        let key = self.lock().last(tree);
        Ok(self.values(tree, key.into_iter().collect())?.pop())
    }

    fn keys(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        let keys = self.lock().keys(tree, from, to, limit);
        Ok(keys.into_iter().map(Key::to_bytes).collect())
    }
}

impl fmt::Debug for SegmentEngine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("SegmentEngine")
            .field("directory", &self.directory)
            .finish_non_exhaustive()
    }
}
