//! Simulated disk: an in-memory storage engine that distinguishes written from synced data and
//! outlives the node's processes.
//!
//! - Killing a process loses nothing, because its writes are in the page cache.
//! - A power loss keeps the synced data and a random prefix of the unsynced batches. Batches are
//!   atomic.
//! - A failed sync is not repaired by a later one. Its batches stay readable until the process
//!   ends, and the next process sees the disk as after a power loss.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Mutex;

use quorate_checkers::rng::Rng;
use quorate_raft_store::{Engine, StoreError, Tree, Write};

use crate::engine::runtime::lock;

/// Values by tree (keyspace) and key.
type Rows = BTreeMap<(Tree, Vec<u8>), Vec<u8>>;

pub struct SimDisk {
    name: String,
    state: Mutex<DiskState>,
}

#[derive(Default)]
struct DiskState {
    /// The contents visible to reads.
    current: Rows,
    /// The contents guaranteed to survive a power loss.
    durable: Rows,
    /// Written and not yet synced, oldest first.
    pending: Vec<Vec<Write>>,
    /// Batches whose sync failed. No later sync makes them durable.
    failed_batches: Vec<Vec<Write>>,
    /// Every sync fails while this is set.
    failing: bool,
    /// The values that `damage` has produced.
    damaged: Rows,
}

impl SimDisk {
    pub fn new(name: String) -> Self {
        Self {
            name,
            state: Mutex::new(DiskState::default()),
        }
    }

    /// Simulates a power loss. Returns `(surviving, total)` counts of the unsynced batches.
    pub fn lose_power(&self, rng: &mut Rng) -> (usize, usize) {
        let mut state = lock(&self.state);
        let mut unsynced = std::mem::take(&mut state.failed_batches);
        unsynced.append(&mut state.pending);
        let survived = rng.below(unsynced.len() as u64 + 1) as usize;
        for batch in &unsynced[..survived] {
            apply_batch(&mut state.durable, batch);
        }
        state.current = state.durable.clone();
        (survived, unsynced.len())
    }

    pub fn has_failed_batches(&self) -> bool {
        !lock(&self.state).failed_batches.is_empty()
    }

    /// Returns the Raft log rows after `index`. Their keys start with the big-endian entry index.
    pub fn log_after(&self, index: u64) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let state = lock(&self.state);
        let from = (Tree::Log, (index + 1).to_be_bytes().to_vec());
        let rows = state.current.range(from..);
        let rows = rows.take_while(|((tree, _), _)| *tree == Tree::Log);
        rows.map(|((_, key), value)| (key.clone(), value.clone()))
            .collect()
    }

    /// The rows of `tree` that are synced, and have not changed since.
    pub fn durable(&self, tree: Tree) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let state = lock(&self.state);
        let rows = state
            .durable
            .iter()
            .filter(|(key, value)| key.0 == tree && state.current.get(*key) == Some(*value));
        rows.map(|((_, key), value)| (key.clone(), value.clone()))
            .collect()
    }

    /// Inverts one byte of a row from [`Self::durable`].
    pub fn damage(&self, tree: Tree, key: &[u8], position: usize) {
        let state = &mut *lock(&self.state);
        let key = (tree, key.to_vec());
        let mut value = state.durable[&key].clone();
        value[position] ^= 0xff;
        for rows in [&mut state.durable, &mut state.current, &mut state.damaged] {
            rows.insert(key.clone(), value.clone());
        }
    }

    pub fn has_damaged_entries(&self) -> bool {
        let state = lock(&self.state);
        let mut damaged = state.damaged.iter();
        damaged.any(|(key, value)| key.0 == Tree::Log && state.current.get(key) == Some(value))
    }

    pub fn set_failing(&self, failing: bool) {
        lock(&self.state).failing = failing;
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("SimDisk").field(&self.name).finish()
    }
}

impl Engine for SimDisk {
    fn write(&self, batch: Vec<Write>) -> Result<(), StoreError> {
        let mut state = lock(&self.state);
        apply_batch(&mut state.current, &batch);
        state.pending.push(batch);
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let mut state = lock(&self.state);
        if state.failing {
            let unsynced = std::mem::take(&mut state.pending);
            state.failed_batches.extend(unsynced);
            return Err(StoreError::disk("sync", &self.name, "input/output error"));
        }
        // The batches of an earlier failed sync can now never become durable.
        state.failed_batches.clear();
        for batch in std::mem::take(&mut state.pending) {
            apply_batch(&mut state.durable, &batch);
        }
        Ok(())
    }

    fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let state = lock(&self.state);
        Ok(state.current.get(&(tree, key.to_vec())).cloned())
    }

    fn range(
        &self,
        tree: Tree,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StoreError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let state = lock(&self.state);
        Ok(state
            .current
            .range((tree, from.to_vec())..(tree, to.to_vec()))
            .take(limit)
            .map(|((_, key), value)| (key.clone(), value.clone()))
            .collect())
    }

    fn last(&self, tree: Tree) -> Result<Option<(Vec<u8>, Vec<u8>)>, StoreError> {
        let state = lock(&self.state);
        let from = Bound::Included((tree, Vec::new()));
        let next_tree = Tree::ALL.into_iter().find(|other| *other > tree);
        let to = next_tree.map_or(Bound::Unbounded, |next| Bound::Excluded((next, Vec::new())));
        let last = state.current.range((from, to)).next_back();
        Ok(last.map(|((_, key), value)| (key.clone(), value.clone())))
    }
}

fn apply_batch(rows: &mut Rows, batch: &[Write]) {
    for write in batch {
        match write {
            Write::Put { tree, key, value } => {
                rows.insert((*tree, key.clone()), value.clone());
            }
            Write::Remove { tree, key } => {
                rows.remove(&(*tree, key.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    fn put_batch(key: u8) -> Vec<Write> {
        let value = vec![key];
        [Tree::Log, Tree::Meta]
            .map(|tree| Write::Put {
                tree,
                key: vec![key],
                value: value.clone(),
            })
            .into()
    }

    fn log_keys(disk: &SimDisk) -> Vec<u8> {
        let rows = disk.range(Tree::Log, &[0], &[255], 100).unwrap();
        rows.into_iter().map(|(key, _)| key[0]).collect()
    }

    #[test]
    fn power_loss_keeps_synced_data_and_prefix_of_unsynced() {
        let mut outcomes = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let disk = SimDisk::new("disk".to_owned());
            disk.write(put_batch(1)).unwrap();
            disk.sync().unwrap();
            disk.write(put_batch(2)).unwrap();
            disk.write(put_batch(3)).unwrap();
            assert_eq!(log_keys(&disk), [1, 2, 3]);
            disk.lose_power(&mut Rng::new(seed));
            outcomes.insert(log_keys(&disk));
            let last = disk.last(Tree::Meta).unwrap().unwrap().0;
            assert_eq!(
                last,
                [*log_keys(&disk).last().unwrap()],
                "batches must be atomic"
            );
        }
        assert_eq!(outcomes, [vec![1], vec![1, 2], vec![1, 2, 3]].into());
    }

    #[test]
    fn failed_sync_makes_nothing_durable() {
        let disk = SimDisk::new("disk".to_owned());
        disk.write(put_batch(1)).unwrap();
        disk.set_failing(true);
        assert!(disk.sync().unwrap_err().to_string().contains("sync disk"));
        assert!(disk.has_failed_batches());
        assert!(lock(&disk.state).durable.is_empty());
    }

    #[test]
    fn later_sync_does_not_repair_failed_sync() {
        let disk = SimDisk::new("disk".to_owned());
        disk.write(put_batch(1)).unwrap();
        disk.set_failing(true);
        disk.sync().unwrap_err();
        disk.set_failing(false);
        disk.write(put_batch(2)).unwrap();
        disk.sync().unwrap();
        assert_eq!(log_keys(&disk), [1, 2]);
        disk.lose_power(&mut Rng::new(1));
        assert_eq!(log_keys(&disk), [2]);
    }
}
