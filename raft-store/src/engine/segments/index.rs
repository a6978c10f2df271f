//! The in-memory index of the segment engine. It maps each live key to the location of its newest
//! value in the segment files, and is rebuilt at startup.
//!
//! A log can have a key for every 4 KiB of the disk, so all but the newest keys are packed into
//! *pages*, where one takes 2 to 5 bytes.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use quorate_model::packed_rows::PackedRows;
use rkyv::{Archive, Deserialize, Serialize};

use crate::Tree;

/// A key of up to 15 bytes, packed into an integer that sorts like the original bytes. The key is
/// padded with zeroes, and the last byte holds its length.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(u128);

const MAX_KEY_BYTES: usize = 15;
const PAGE_KEYS: usize = 512;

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
    trees: [TreeIndex; Tree::ALL.len()],
}

/// The keys of one tree. Each is either in one page or in `loose`.
///
/// A page never changes: to replace or remove one of its keys, all of them are moved to `loose`.
/// Only the keys after the last page are packed, which suits a log. A purge soon removes the other
/// keys of its page, and those of a truncation are packed again. Those of a repair stay loose.
#[derive(Debug, Default)]
struct TreeIndex {
    /// By their last key. All keys of a page are greater than those of the previous one. Boxed,
    /// because half of the map's slots are unused.
    pages: BTreeMap<Key, Box<Page>>,
    loose: BTreeMap<Key, ValueLocation>,
    /// Less than `PAGE_KEYS`.
    puts_since_packing: usize,
}

/// `PAGE_KEYS` rows, in ascending order of their keys.
type Page = PackedRows<5>;
/// The two halves of a key, and the segment, offset and length of its value.
type Row = [u64; 5];

impl Index {
    /// Inserts `key`, and returns the location of the value that it replaces.
    pub(crate) fn put(
        &mut self,
        tree: Tree,
        key: Key,
        location: ValueLocation,
    ) -> Option<ValueLocation> {
        let index = &mut self.trees[tree.index()];
        index.unpack_page_with(key);
        let previous = index.loose.insert(key, location);
        index.puts_since_packing += 1;
        if index.puts_since_packing == PAGE_KEYS {
            index.puts_since_packing = 0;
            index.pack_newest();
        }
        previous
    }

    pub(crate) fn remove(&mut self, tree: Tree, key: Key) -> Option<ValueLocation> {
        let index = &mut self.trees[tree.index()];
        index.unpack_page_with(key);
        index.loose.remove(&key)
    }

    pub(crate) fn get(&self, tree: Tree, key: Key) -> Option<ValueLocation> {
        let index = &self.trees[tree.index()];
        if let Some(location) = index.loose.get(&key) {
            return Some(*location);
        }
        index.find_packed(key).map(|(_, location)| location)
    }

    /// Returns up to `limit` keys in `from..to`, in ascending order.
    pub(crate) fn keys(&self, tree: Tree, from: Key, to: Key, limit: usize) -> Vec<Key> {
        if from >= to {
            return Vec::new();
        }
        let index = &self.trees[tree.index()];
        let packed = index.packed_from(from).map(|(key, _)| key);
        let packed = packed.take_while(|key| *key < to).take(limit);
        let loose = index.loose.range(from..to).map(|(key, _)| *key);
        let mut keys: Vec<Key> = packed.chain(loose.take(limit)).collect();
        keys.sort();
        keys.truncate(limit);
        keys
    }

    pub(crate) fn last(&self, tree: Tree) -> Option<Key> {
        let index = &self.trees[tree.index()];
        let last_loose = index.loose.last_key_value().map(|(key, _)| *key);
        last_loose.max(index.last_packed())
    }

    /// Returns the keys of `tree` whose values are in `segment`, in ascending order. Scans the
    /// whole tree.
    pub(crate) fn in_segment(&self, tree: Tree, segment: u64) -> Vec<(Key, ValueLocation)> {
        let index = &self.trees[tree.index()];
        let loose = index.loose.iter().map(|(key, location)| (*key, *location));
        let entries = index.packed_from(Key(0)).chain(loose);
        let matching = entries.filter(|(_, location)| location.segment == segment);
        let mut matching: Vec<(Key, ValueLocation)> = matching.collect();
        matching.sort_by_key(|(key, _)| *key);
        matching
    }
}

impl TreeIndex {
    fn last_packed(&self) -> Option<Key> {
        self.pages.last_key_value().map(|(last, _)| *last)
    }

    /// The packed keys from `from` on, in ascending order.
    fn packed_from(&self, from: Key) -> impl Iterator<Item = (Key, ValueLocation)> {
        let pages = self.pages.range(from..);
        pages.flat_map(move |(_, page)| entries_from(page, from))
    }

    /// If `key` is packed, returns the last key of its page, and the location of its value.
    fn find_packed(&self, key: Key) -> Option<(Key, ValueLocation)> {
        let (last, page) = self.pages.range(key..).next()?;
        let (found, location) = entries_from(page, key).next()?;
        (found == key).then_some((*last, location))
    }

    /// Ensures that `key` is in no page.
    fn unpack_page_with(&mut self, key: Key) {
        if let Some((last, _)) = self.find_packed(key)
            && let Some(page) = self.pages.remove(&last)
        {
            self.loose.extend(page.rows_from(0).map(from_row));
        }
    }

    /// Packs the loose keys after the last page, as far as they fill pages.
    fn pack_newest(&mut self) {
        loop {
            let start = self.last_packed().map_or(Bound::Unbounded, Bound::Excluded);
            let newest = self.loose.range::<Key, _>((start, Bound::Unbounded));
            let rows = newest.map(|(key, location)| to_row(*key, *location));
            let rows: Vec<Row> = rows.take(PAGE_KEYS).collect();
            if rows.len() < PAGE_KEYS {
                return;
            }
            for row in &rows {
                let (key, _) = from_row(*row);
                self.loose.remove(&key);
            }
            let (last, _) = from_row(rows[PAGE_KEYS - 1]);
            self.pages.insert(last, Box::new(Page::new(&rows)));
        }
    }
}

fn entries_from(page: &Page, from: Key) -> impl Iterator<Item = (Key, ValueLocation)> {
    let start = page.partition_point(|row| from_row(row).0 < from);
    page.rows_from(start).map(from_row)
}

fn to_row(key: Key, location: ValueLocation) -> Row {
    [
        (key.0 >> u64::BITS) as u64,
        key.0 as u64,
        location.segment,
        u64::from(location.offset),
        u64::from(location.length),
    ]
}

fn from_row(row: Row) -> (Key, ValueLocation) {
    let [high, low, segment, offset, length] = row;
    let key = Key((u128::from(high) << u64::BITS) | u128::from(low));
    let location = ValueLocation {
        segment,
        offset: offset as u32,
        length: length as u32,
    };
    (key, location)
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

    /// Applies each change to an index and to a plain map, and compares the two.
    #[derive(Default)]
    struct CheckedIndex {
        index: Index,
        expected: BTreeMap<Key, ValueLocation>,
        puts: usize,
    }

    fn log_key(entry: u64, part: u8) -> Key {
        Key::new(&[&entry.to_be_bytes()[..], &[0, part]].concat()).unwrap()
    }

    impl CheckedIndex {
        /// Every seventh entry has three parts, which are written last to first.
        fn put(&mut self, entries: Range<u64>) {
            for entry in entries {
                let parts: u8 = if entry.is_multiple_of(7) { 3 } else { 1 };
                for part in (0..parts).rev() {
                    self.puts += 1;
                    let segment = (self.puts / 700) as u64;
                    let offset = self.puts % 700 * 4_096;
                    let location = ValueLocation::new(segment, offset, self.puts * 37 % 4_000);
                    let key = log_key(entry, part);
                    let previous = self.index.put(Tree::Log, key, location);
                    assert_eq!(previous, self.expected.insert(key, location));
                }
            }
            self.compare();
        }

        fn remove(&mut self, entries: impl Iterator<Item = u64>) {
            for entry in entries {
                for part in 0..3 {
                    let key = log_key(entry, part);
                    let previous = self.index.remove(Tree::Log, key);
                    assert_eq!(previous, self.expected.remove(&key));
                }
            }
            self.compare();
        }

        fn compare(&self) {
            let last = self.expected.keys().next_back().copied();
            assert_eq!(self.index.last(Tree::Log), last);
            let mut in_segment = Vec::new();
            for (key, location) in &self.expected {
                assert_eq!(self.index.get(Tree::Log, *key), Some(*location));
                if location.segment == 1 {
                    in_segment.push((*key, *location));
                }
            }
            assert_eq!(self.index.in_segment(Tree::Log, 1), in_segment);
            for entry in (0..3_000).step_by(333) {
                let from = log_key(entry, 1);
                let to = log_key(entry + 600, 0);
                let location = self.expected.get(&from).copied();
                assert_eq!(self.index.get(Tree::Log, from), location);
                for limit in [0, 1, 450, usize::MAX] {
                    let keys = self.expected.range(from..to).map(|(key, _)| *key);
                    let keys: Vec<Key> = keys.take(limit).collect();
                    assert_eq!(self.index.keys(Tree::Log, from, to, limit), keys);
                }
            }
        }

        fn loose_keys(&self) -> usize {
            self.index.trees[Tree::Log.index()].loose.len()
        }
    }

    #[test]
    fn packed_index_agrees_with_a_plain_map() {
        let mut log = CheckedIndex::default();
        log.put(0..2_000);
        assert!(log.loose_keys() < 2 * PAGE_KEYS);
        // A truncation.
        log.remove((1_300..2_000).rev());
        log.put(1_300..3_000);
        assert!(log.loose_keys() < 2 * PAGE_KEYS);
        // Repairs.
        log.put(900..901);
        log.remove(1_750..1_751);
        log.put(1_750..1_751);
        // Purges.
        log.remove(0..500);
        log.put(3_000..3_500);
        log.remove(500..3_500);
        assert_eq!(log.index.last(Tree::Log), None);
    }
}
