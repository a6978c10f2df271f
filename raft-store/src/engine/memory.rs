//! An in-memory key-value engine for the Raft store, with which tests simulate crashes, power loss
//! and disk errors.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use parking_lot::Mutex;

use crate::{Engine, KeyValue, StoreError, Tree, Write};

/// Tracks written and synced data separately, so that a test can discard unsynced writes.
#[derive(Default)]
pub struct MemoryEngine {
    state: Mutex<State>,
}

type Contents = BTreeMap<(Tree, Vec<u8>), Vec<u8>>;

#[derive(Default)]
struct State {
    /// The contents that reads see, including unsynced writes.
    current: Contents,
    /// The contents as of the last sync.
    synced: Contents,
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
        Self::with_contents(self.state.lock().synced.clone())
    }

    /// Returns the engine that a process crash would leave now: all writes.
    pub fn after_crash(&self) -> Self {
        Self::with_contents(self.state.lock().current.clone())
    }

    /// Starts recording the contents after each batch, for [`Self::crash_states`].
    pub fn record_crash_states(&self) {
        self.state.lock().history = Some(Vec::new());
    }

    /// Returns one engine per recorded batch, as a crash right after that batch would leave it.
    pub fn crash_states(&self) -> Vec<Self> {
        let history = self.state.lock().history.clone().unwrap_or_default();
        history.into_iter().map(Self::with_contents).collect()
    }

    /// Makes every later write and sync fail with `error`.
    pub fn fail_with(&self, error: StoreError) {
        self.state.lock().failure = Some(error);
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
}

impl State {
    fn check_failure(&self) -> Result<(), StoreError> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}

impl Engine for MemoryEngine {
    fn write(&self, batch: Vec<Write>) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.check_failure()?;
        for write in batch {
            match write {
                Write::Put { tree, key, value } => state.current.insert((tree, key), value),
                Write::Remove { tree, key } => state.current.remove(&(tree, key)),
            };
        }
        let state = &mut *state;
        if let Some(history) = &mut state.history {
            history.push(state.current.clone());
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.check_failure()?;
        state.synced = state.current.clone();
        Ok(())
    }

    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let state = self.state.lock();
        Ok(state.current.get(&(tree, key.to_vec())).cloned())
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
        let state = self.state.lock();
        let pairs = state.current.range((from, to)).take(limit);
        Ok(pairs
            .map(|((_, key), value)| (key.clone(), value.clone()))
            .collect())
    }

    fn last(&self, tree: Tree) -> Result<Option<KeyValue>, StoreError> {
        let state = self.state.lock();
        let mut pairs = state.current.iter();
        let last = pairs.rfind(|((pair_tree, _), _)| *pair_tree == tree);
        Ok(last.map(|((_, key), value)| (key.clone(), value.clone())))
    }
}

impl fmt::Debug for MemoryEngine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pair_count = self.state.lock().current.len();
        write!(formatter, "MemoryEngine({pair_count} pairs)")
    }
}
