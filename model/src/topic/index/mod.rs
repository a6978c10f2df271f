//! An index that finds all topic filters matching a topic, designed for a million filters.
//!
//! ```text
//! topic --> MatchCache --miss--> exact: hash table of the filters without wildcards
//!              |                 trie:  the filters with wildcards
//!              `--hit--> previous results, valid until the index changes
//! ```
//!
//! Most filters have no wildcards and are kept out of the trie, where they would cost several times
//! as much and slow down every match.
//!
//! `cache`, `exact` and `trie` are the three parts above. The other submodules are their building
//! blocks: string interning (`segments`), hash tables (`hashing`, `sharded`) and node storage
//! (`slab`).

mod cache;
mod exact;
mod hashing;
mod segments;
mod sharded;
mod slab;
#[cfg(test)]
mod tests;
mod trie;

use std::sync::Arc;
use std::{fmt, mem};

pub use cache::MatchCache;
use exact::ExactTable;
use hashing::Hashing;
use trie::WildcardTrie;

use crate::topic::filter::{TopicFilter, check_pattern, pattern_is_wildcard};

/// A map from filter patterns to values that can find all patterns matching a topic.
///
/// A pattern is a topic filter without its `$share/group/` prefix, as returned by
/// [`TopicFilter::pattern`](crate::topic::filter::TopicFilter::pattern).
/// Inserting anything else is a bug and panics, but lookups accept any string. No result depends on
/// the hash seed.
pub struct FilterIndex<V> {
    hashing: Hashing,
    exact: ExactTable<V>,
    wildcards: WildcardTrie<V>,
    /// Incremented on every change to `wildcards`, which makes all cached matches stale. `exact`
    /// has its own counters, selected by hash, so that a change there affects fewer topics.
    wildcard_generation: u64,
    /// Compared by address, so that a cache can tell this index from any other.
    identity: Arc<()>,
}

impl<V> FilterIndex<V> {
    /// Creates an empty index. The seed should be secret if clients can choose the filters.
    pub fn new(hash_seed: u64) -> Self {
        Self::with_hashing(Hashing::new(hash_seed))
    }

    fn with_hashing(hashing: Hashing) -> Self {
        Self {
            exact: ExactTable::new(hashing.clone()),
            wildcards: WildcardTrie::new(hashing.clone()),
            hashing,
            wildcard_generation: 0,
            identity: Arc::new(()),
        }
    }

    /// The number of patterns in the index.
    pub fn len(&self) -> usize {
        self.exact.len() + self.wildcards.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, pattern: &str) -> Option<&V> {
        if pattern_is_wildcard(pattern) {
            self.wildcards.get(pattern)
        } else {
            self.exact.get(self.hash(pattern), pattern)
        }
    }

    /// Returns the value of `pattern` mutably. This invalidates the cached matches that may include
    /// it, so use [`get`](Self::get) for reading.
    pub fn get_mut(&mut self, pattern: &str) -> Option<&mut V> {
        if !pattern_is_wildcard(pattern) {
            return self.exact.get_mut(self.hash(pattern), pattern);
        }
        let value = self.wildcards.get_mut(pattern);
        if value.is_some() {
            self.wildcard_generation += 1;
        }
        value
    }

    /// Returns the value of `pattern`, first inserting `default()` if it is absent.
    ///
    /// # Panics
    /// If `pattern` is not a valid pattern.
    pub fn get_or_insert_with(&mut self, pattern: &str, default: impl FnOnce() -> V) -> &mut V {
        let checked = check_pattern(pattern);
        assert_eq!(checked, Ok(()), "{pattern:?} is not a filter pattern");
        self.entry(pattern, || pattern.into(), default)
    }

    /// Like `get_or_insert_with` for the filter's pattern, but reuses the filter's allocation where
    /// possible.
    pub fn get_or_insert_filter_with(
        &mut self,
        filter: &TopicFilter,
        default: impl FnOnce() -> V,
    ) -> &mut V {
        self.entry(filter.pattern(), || filter.owned_pattern(), default)
    }

    fn entry(
        &mut self,
        pattern: &str,
        to_owned_pattern: impl FnOnce() -> Arc<str>,
        default: impl FnOnce() -> V,
    ) -> &mut V {
        if pattern_is_wildcard(pattern) {
            self.wildcard_generation += 1;
            self.wildcards.entry(pattern, default)
        } else {
            self.exact
                .entry(self.hash(pattern), pattern, to_owned_pattern, default)
        }
    }

    /// Sets the value of `pattern` and returns the previous one.
    ///
    /// # Panics
    /// If `pattern` is not a valid pattern.
    pub fn insert(&mut self, pattern: &str, value: V) -> Option<V> {
        if let Some(slot) = self.get_mut(pattern) {
            return Some(mem::replace(slot, value));
        }
        self.get_or_insert_with(pattern, || value);
        None
    }

    /// Removes `pattern` and frees any trie nodes that no other pattern uses.
    pub fn remove(&mut self, pattern: &str) -> Option<V> {
        if !pattern_is_wildcard(pattern) {
            return self.exact.remove(self.hash(pattern), pattern);
        }
        let value = self.wildcards.remove(pattern);
        if value.is_some() {
            self.wildcard_generation += 1;
        }
        value
    }

    /// Calls `on_match` once for each pattern that matches `topic`. Does not allocate unless the
    /// topic follows dozens of trie branches at once.
    pub fn for_each_match(&self, topic: &str, mut on_match: impl FnMut(&V)) {
        if let Some(value) = self.exact.get(self.hash(topic), topic) {
            on_match(value);
        }
        self.wildcards.for_each_match(topic, on_match);
    }

    /// Makes all cached matches stale.
    pub(crate) const fn invalidate_caches(&mut self) {
        self.wildcard_generation += 1;
    }

    /// Asserts all internal invariants, in time proportional to the size of the index.
    pub fn validate(&self) {
        self.exact.validate();
        self.wildcards.validate();
    }

    fn hash(&self, text: &str) -> u64 {
        self.hashing.text(text)
    }

    /// A version that increases with every change that could affect the matches of a topic with
    /// this hash.
    fn version(&self, hash: u64) -> u64 {
        // Neither counter ever decreases, so the sum is unchanged only if both are.
        self.wildcard_generation + self.exact.generation(hash)
    }
}

/// Omits the contents, whose order would depend on the hash seed.
impl<V> fmt::Debug for FilterIndex<V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("FilterIndex")
            .field("exact", &self.exact.len())
            .field("wildcards", &self.wildcards.len())
            .finish_non_exhaustive()
    }
}
