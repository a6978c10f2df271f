use std::collections::BTreeMap;

use crate::Tree;
use crate::segments::key::Key;

/// Where a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueLocation {
    /// The number of the segment.
    pub(crate) segment: u64,
    pub(crate) at: u32,
    pub(crate) length: u32,
}

impl ValueLocation {
    pub(crate) fn new(segment: u64, at: usize, length: usize) -> Self {
        let [at, length] = [at, length].map(|bytes| match u32::try_from(bytes) {
            Ok(bytes) => bytes,
            Err(_) => panic!("a segment has no {bytes} bytes"),
        });
        Self {
            segment,
            at,
            length,
        }
    }
}

/// Finds the value of each key.
#[derive(Debug, Default)]
pub(crate) struct Index {
    trees: [BTreeMap<Key, ValueLocation>; 3],
}

impl Index {
    /// The place of the value that this one replaces.
    pub(crate) fn put(
        &mut self,
        tree: Tree,
        key: Key,
        place: ValueLocation,
    ) -> Option<ValueLocation> {
        self.tree_mut(tree).insert(key, place)
    }

    pub(crate) fn remove(&mut self, tree: Tree, key: Key) -> Option<ValueLocation> {
        self.tree_mut(tree).remove(&key)
    }

    pub(crate) fn get(&self, tree: Tree, key: Key) -> Option<ValueLocation> {
        self.tree(tree).get(&key).copied()
    }

    /// At most `limit` keys from `from` to `to` (exclusive), ascending.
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

    /// What is in that segment. Looks at all keys of the tree.
    pub(crate) fn in_segment(&self, tree: Tree, segment: u64) -> Vec<(Key, ValueLocation)> {
        let all = self.tree(tree).iter();
        let here = all.filter(|(_, place)| place.segment == segment);
        here.map(|(key, place)| (*key, *place)).collect()
    }

    fn tree(&self, tree: Tree) -> &BTreeMap<Key, ValueLocation> {
        &self.trees[tree.number()]
    }

    fn tree_mut(&mut self, tree: Tree) -> &mut BTreeMap<Key, ValueLocation> {
        &mut self.trees[tree.number()]
    }
}
