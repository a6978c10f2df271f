//! An in-memory key-value engine for the Raft store, with which tests simulate crashes, power loss
//! and disk errors.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::{Engine, KeyValue, StoreError, Tree, Write};

/// An in-memory engine for tests. It tracks written and synced data separately, so that a test can
/// discard unsynced writes, and it can inject errors.
#[derive(Default)]
pub struct MemoryEngine {
    state: Mutex<State>,
}

/// Values by keyspace (`Tree`) and key.
type Contents = BTreeMap<(Tree, Vec<u8>), Vec<u8>>;

#[derive(Default)]
struct State {
    /// The contents that reads see, including unsynced writes.
    current: Contents,
    /// The contents as of the last sync.
    synced: Contents,
    write_count: u64,
    sync_count: u64,
    /// The contents after each batch (`write` call) since `record_crash_states` was called.
    history: Option<Vec<Contents>>,
    /// The error with which every write and sync fails, once set.
    failure: Option<StoreError>,
}

impl MemoryEngine {
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the engine that a power loss would leave now: only the synced writes.
    pub fn after_power_loss(&self) -> Self {
        let synced = self.lock().synced.clone();
        Self::with_contents(synced)
    }

    /// Returns the engine that a process crash would leave now: all writes.
    pub fn after_crash(&self) -> Self {
        let contents = self.lock().current.clone();
        Self::with_contents(contents)
    }

    /// Starts recording the contents after each batch, for [`Self::crash_states`].
    pub fn record_crash_states(&self) {
        self.lock().history = Some(Vec::new());
    }

    /// Returns one engine per recorded batch, as a crash right after that batch would leave it.
    pub fn crash_states(&self) -> Vec<Self> {
        let history = self.lock().history.clone().unwrap_or_default();
        history.into_iter().map(Self::with_contents).collect()
    }

    /// Makes every later write and sync fail with `error`.
    pub fn fail_with(&self, error: StoreError) {
        self.lock().failure = Some(error);
    }

    /// Returns the numbers of successful `write` and `sync` calls, in that order.
    pub fn call_counts(&self) -> (u64, u64) {
        let state = self.lock();
        (state.write_count, state.sync_count)
    }

    fn with_contents(contents: Contents) -> Self {
        let state = State {
            synced: contents.clone(),
            current: contents,
            ..State::default()
        };
        Self {
            state: Mutex::new(state),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn check_failure(&self) -> Result<(), StoreError> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}

impl Engine for MemoryEngine {
    fn write(&self, batch: Vec<Write>) -> Result<(), StoreError> {
        let mut state = self.lock();
        state.check_failure()?;
        state.write_count += 1;
        for write in batch {
            match write {
                Write::Put { tree, key, value } => state.current.insert((tree, key), value),
                Write::Remove { tree, key } => state.current.remove(&(tree, key)),
            };
        }
        let State {
            current, history, ..
        } = &mut *state;
        if let Some(history) = history {
            history.push(current.clone());
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let mut state = self.lock();
        state.check_failure()?;
        state.sync_count += 1;
        state.synced = state.current.clone();
        Ok(())
    }

    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.lock().current.get(&(tree, key.to_vec())).cloned())
    }

    fn range(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<KeyValue>, StoreError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let from = Bound::Included((tree, from.to_vec()));
        let to = Bound::Excluded((tree, to.to_vec()));
        let state = self.lock();
        let pairs = state.current.range((from, to)).take(limit);
        Ok(pairs
            .map(|((_, key), value)| (key.clone(), value.clone()))
            .collect())
    }

    fn last(&self, tree: Tree) -> Result<Option<KeyValue>, StoreError> {
        let state = self.lock();
        let mut pairs = state
            .current
            .iter()
            .filter(|((pair_tree, _), _)| *pair_tree == tree);
        Ok(pairs
            .next_back()
            .map(|((_, key), value)| (key.clone(), value.clone())))
    }
}

impl fmt::Debug for MemoryEngine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pair_count = self.lock().current.len();
        formatter
            .debug_struct("MemoryEngine")
            .field("pairs", &pair_count)
            .finish()
    }
}
