//! The in-memory index of the segment engine, a key-value store that appends its writes to numbered
//! *segment* files. The index maps each key that has not been removed to the location of its newest
//! value in those files, and is rebuilt from them at startup.

use std::collections::BTreeMap;

use crate::Tree;
use crate::segments::key::Key;

/// The location of a value in the segment files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueLocation {
    /// The number of the segment.
    pub(crate) segment: u64,
    /// Byte offset from the start of the segment file.
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

impl ValueLocation {
    pub(crate) fn new(segment: u64, offset: usize, length: usize) -> Self {
        let [offset, length] = [offset, length].map(|bytes| match u32::try_from(bytes) {
            Ok(bytes) => bytes,
            Err(_) => panic!("segment offset or length {bytes} does not fit in a u32"),
        });
        Self {
            segment,
            offset,
            length,
        }
    }
}

/// One ordered map per *tree*: the store has separate keyspaces for its metadata, Raft log entries
/// and snapshot chunks.
#[derive(Debug, Default)]
pub(crate) struct Index {
    trees: [BTreeMap<Key, ValueLocation>; 3],
}

impl Index {
    /// Inserts `key`, and returns the location of the value that it replaces.
    pub(crate) fn put(
        &mut self,
        tree: Tree,
        key: Key,
        location: ValueLocation,
    ) -> Option<ValueLocation> {
        self.tree_mut(tree).insert(key, location)
    }

    pub(crate) fn remove(&mut self, tree: Tree, key: Key) -> Option<ValueLocation> {
        self.tree_mut(tree).remove(&key)
    }

    pub(crate) fn get(&self, tree: Tree, key: Key) -> Option<ValueLocation> {
        self.tree(tree).get(&key).copied()
    }

    /// Returns up to `limit` keys in `from..to`, in ascending order.
    pub(crate) fn keys(&self, tree: Tree, from: Key, to: Key, limit: usize) -> Vec<Key> {
        if from >= to {
            return Vec::new();
        }
        let keys = self.tree(tree).range(from..to).take(limit);
        keys.map(|(key, _)| *key).collect()
    }

    pub(crate) fn last(&self, tree: Tree) -> Option<Key> {
        self.tree(tree).last_key_value().map(|(key, _)| *key)
    }

    /// Returns the keys of `tree` whose values are in `segment`. Scans the whole tree.
    pub(crate) fn in_segment(&self, tree: Tree, segment: u64) -> Vec<(Key, ValueLocation)> {
        let entries = self.tree(tree).iter();
        let matching = entries.filter(|(_, location)| location.segment == segment);
        matching.map(|(key, location)| (*key, *location)).collect()
    }

    fn tree(&self, tree: Tree) -> &BTreeMap<Key, ValueLocation> {
        &self.trees[tree.index()]
    }

    fn tree_mut(&mut self, tree: Tree) -> &mut BTreeMap<Key, ValueLocation> {
        &mut self.trees[tree.index()]
    }
}
