//! The in-memory index of the segment engine. It maps each live key to the location of its newest
//! value in the segment files, and is rebuilt at startup.

use std::collections::BTreeMap;
use std::ops::Range;

use rkyv::{Archive, Deserialize, Serialize};

use crate::Tree;

/// A key of up to 15 bytes, packed into an integer that sorts like the original bytes. The key is
/// padded with zeroes, and the last byte holds its length.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(u128);

const MAX_KEY_BYTES: usize = 15;

impl Key {
    /// Returns `None` if `bytes` is longer than `MAX_KEY_BYTES`.
    pub(crate) fn new(bytes: &[u8]) -> Option<Self> {
        (bytes.len() <= MAX_KEY_BYTES).then(|| Self::range_bound(bytes))
    }

    /// Converts bytes of any length into a range bound that sorts correctly among valid keys.
    /// Input of more than 15 bytes is truncated. The last byte holds its original length, so the
    /// bound still sorts after the key that consists of those first 15 bytes.
    pub(crate) fn range_bound(bytes: &[u8]) -> Self {
        let mut key = [0; MAX_KEY_BYTES + 1];
        let length = bytes.len().min(MAX_KEY_BYTES);
        key[..length].copy_from_slice(&bytes[..length]);
        key[MAX_KEY_BYTES] = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
        Self(u128::from_be_bytes(key))
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let key = self.0.to_be_bytes();
        key[..usize::from(key[MAX_KEY_BYTES])].to_vec()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueLocation {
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

    /// The bytes of the segment file that hold the value.
    pub(crate) fn range(self) -> Range<usize> {
        let start = self.offset as usize;
        start..start + self.length as usize
    }
}

#[derive(Debug, Default)]
pub(crate) struct Index {
    trees: [BTreeMap<Key, ValueLocation>; Tree::ALL.len()],
}

impl Index {
    /// Inserts `key`, and returns the location of the value that it replaces.
    pub(crate) fn put(
        &mut self,
        tree: Tree,
        key: Key,
        location: ValueLocation,
    ) -> Option<ValueLocation> {
        self.trees[tree.index()].insert(key, location)
    }

    pub(crate) fn remove(&mut self, tree: Tree, key: Key) -> Option<ValueLocation> {
        self.trees[tree.index()].remove(&key)
    }

    pub(crate) fn get(&self, tree: Tree, key: Key) -> Option<ValueLocation> {
        self.trees[tree.index()].get(&key).copied()
    }

    /// Returns up to `limit` keys in `from..to`, in ascending order.
    pub(crate) fn keys(&self, tree: Tree, from: Key, to: Key, limit: usize) -> Vec<Key> {
        if from >= to {
            return Vec::new();
        }
        let keys = self.trees[tree.index()].range(from..to).take(limit);
        keys.map(|(key, _)| *key).collect()
    }

    pub(crate) fn last(&self, tree: Tree) -> Option<Key> {
        self.trees[tree.index()]
            .last_key_value()
            .map(|(key, _)| *key)
    }

    /// Returns the keys of `tree` whose values are in `segment`. Scans the whole tree.
    pub(crate) fn in_segment(&self, tree: Tree, segment: u64) -> Vec<(Key, ValueLocation)> {
        let entries = self.trees[tree.index()].iter();
        let matching = entries.filter(|(_, location)| location.segment == segment);
        matching.map(|(key, location)| (*key, *location)).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn key_order_matches_byte_order(
            bound_bytes in prop::collection::vec(0..3_u8, 0..20),
            key_bytes in prop::collection::vec(0..3_u8, 0..=MAX_KEY_BYTES),
        ) {
            let key = Key::new(&key_bytes).unwrap();
            prop_assert_eq!(&key.to_bytes(), &key_bytes);
            if bound_bytes.len() <= MAX_KEY_BYTES || bound_bytes[..MAX_KEY_BYTES] != key_bytes[..] {
                prop_assert_eq!(Key::range_bound(&bound_bytes).cmp(&key), bound_bytes.cmp(&key_bytes));
            } else {
                prop_assert!(Key::range_bound(&bound_bytes) > key);
            }
            prop_assert_eq!(Key::new(&bound_bytes).is_some(), bound_bytes.len() <= MAX_KEY_BYTES);
        }
    }
}
