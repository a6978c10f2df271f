//! The part of the topic filter index that holds the filters that a hash lookup finds: filters
//! without wildcards, and deep ones. A *pattern* is the text of such a filter.

use std::sync::Arc;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry as TableEntry;

use super::hashing::Hashing;
use super::is_in_trie;
use super::sharded::{SHARD_COUNT, shard_index, shrink_if_sparse};
use crate::topic::filter::check_pattern;

/// A hash table that is split into shards like [`ShardedTable`](super::sharded::ShardedTable), so
/// that a resize rehashes only a fraction of the entries. Each shard has a change counter, its
/// *generation*, by which callers that cache the matches of a topic detect that they are stale.
pub(super) struct ExactTable<V> {
    hashing: Hashing,
    shards: Box<[Shard<V>]>,
}

struct Shard<V> {
    entries: HashTable<Entry<V>>,
    /// Incremented on every change to this shard, which invalidates only the cached matches of
    /// topics that hash to it.
    generation: u64,
}

struct Entry<V> {
    /// May share its allocation with the subscriber's `TopicFilter`.
    pattern: Arc<str>,
    value: V,
}

impl<V> ExactTable<V> {
    pub(super) fn new(hashing: Hashing) -> Self {
        Self {
            hashing,
            shards: (0..SHARD_COUNT).map(|_| Shard::new()).collect(),
        }
    }

    /// The change counter of the shard for `hash`. A cached match is stale once it differs.
    pub(super) fn generation(&self, hash: u64) -> u64 {
        self.shards[shard_index(hash)].generation
    }

    /// In this and the following methods, `hash` must be the hash of `pattern`.
    pub(super) fn get(&self, hash: u64, pattern: &str) -> Option<&V> {
        let entries = &self.shards[shard_index(hash)].entries;
        let found = entries.find(hash, |entry| &*entry.pattern == pattern);
        found.map(|entry| &entry.value)
    }

    pub(super) fn get_mut(&mut self, hash: u64, pattern: &str) -> Option<&mut V> {
        let shard = &mut self.shards[shard_index(hash)];
        let found = shard
            .entries
            .find_mut(hash, |entry| &*entry.pattern == pattern);
        // The caller may modify the value, so this counts as a change.
        if found.is_some() {
            shard.generation += 1;
        }
        found.map(|entry| &mut entry.value)
    }

    /// Returns the value of `pattern`. If it is absent, inserts `default()` under the key
    /// `make_key()`.
    pub(super) fn entry(
        &mut self,
        hash: u64,
        pattern: &str,
        make_key: impl FnOnce() -> Arc<str>,
        default: impl FnOnce() -> V,
    ) -> &mut V {
        let shard = &mut self.shards[shard_index(hash)];
        shard.generation += 1;
        let hashing = &self.hashing;
        let slot = shard.entries.entry(
            hash,
            |entry| &*entry.pattern == pattern,
            |entry| hashing.text(&entry.pattern),
        );
        let occupied = match slot {
            TableEntry::Occupied(occupied) => occupied,
            TableEntry::Vacant(vacant) => vacant.insert(Entry {
                pattern: make_key(),
                value: default(),
            }),
        };
        &mut occupied.into_mut().value
    }

    pub(super) fn remove(&mut self, hash: u64, pattern: &str) -> Option<V> {
        let shard = &mut self.shards[shard_index(hash)];
        let found = shard
            .entries
            .find_entry(hash, |entry| &*entry.pattern == pattern);
        let (entry, _) = found.ok()?.remove();
        shard.generation += 1;
        let hashing = &self.hashing;
        shrink_if_sparse(&mut shard.entries, |entry| hashing.text(&entry.pattern));
        Some(entry.value)
    }

    pub(super) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.entries.len()).sum()
    }

    /// Panics unless every entry is a valid pattern that belongs here and that a lookup can find.
    pub(super) fn validate(&self) {
        for (index, shard) in self.shards.iter().enumerate() {
            for entry in &shard.entries {
                let pattern = &*entry.pattern;
                assert_eq!(check_pattern(pattern), Ok(()), "{pattern:?}");
                assert!(!is_in_trie(pattern), "{pattern:?}");
                let hash = self.hashing.text(pattern);
                assert_eq!(shard_index(hash), index, "{pattern:?}");
                assert!(
                    self.get(hash, pattern).is_some(),
                    "lookup of {pattern:?} failed"
                );
            }
        }
    }
}

impl<V> Shard<V> {
    const fn new() -> Self {
        Self {
            entries: HashTable::new(),
            generation: 0,
        }
    }
}
