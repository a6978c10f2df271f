//! An index that finds all topic filters matching a topic, designed for a million filters.
//!
//! ```text
//! topic --> MatchCache --miss--> exact: hash table of the filters without wildcards
//!              |                        and of the deep ones with wildcards
//!              |                 trie:  the other filters with wildcards
//!              `--hit--> previous results, valid until the index changes
//! ```
//!
//! Most filters have no wildcards and are kept out of the trie, where they would cost several times
//! as much and slow down every match. Deep filters are kept out of it too, which bounds the nodes
//! that a filter occupies and that a match visits. They take one lookup per distinct
//! [shape](crate::topic::shape) instead.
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

pub(crate) use cache::CacheVersions;
pub use cache::MatchCache;
use exact::ExactTable;
use hashing::Hashing;
use trie::WildcardTrie;

use crate::topic::filter::{TopicFilter, check_pattern, pattern_is_wildcard};
use crate::topic::shape::{DeepPatterns, ShapeSet, is_deep_wildcard};

/// The approximate memory that the trie needs for a literal level that no other pattern shares.
const LITERAL_LEVEL_BYTES: usize = 96;
const PLUS_LEVEL_BYTES: usize = 24;

pub(crate) fn is_in_trie(pattern: &str) -> bool {
    pattern_is_wildcard(pattern) && !is_deep_wildcard(pattern)
}

/// The approximate memory of the trie nodes for `pattern`, if it shares none with other patterns.
pub(crate) fn trie_bytes(pattern: &str) -> usize {
    if !is_in_trie(pattern) {
        return 0;
    }
    let level_bytes = |level: &str| match level {
        "#" => 0,
        "+" => PLUS_LEVEL_BYTES,
        _ => LITERAL_LEVEL_BYTES,
    };
    pattern.split('/').map(level_bytes).sum()
}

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
    /// The wildcard patterns in `exact`.
    deep_patterns: DeepPatterns,
    /// Incremented on every change to a wildcard pattern, which makes all cached matches stale.
    /// `exact` has its own counters, selected by hash, so that other changes affect fewer topics.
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
            deep_patterns: DeepPatterns::default(),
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

    /// The shapes of the deep wildcard patterns, each of which can cost a match one lookup.
    pub const fn deep_shapes(&self) -> &ShapeSet {
        self.deep_patterns.shapes()
    }

    pub fn get(&self, pattern: &str) -> Option<&V> {
        if is_in_trie(pattern) {
            self.wildcards.get(pattern)
        } else {
            self.exact.get(self.hash(pattern), pattern)
        }
    }

    /// Returns the value of `pattern` mutably. This invalidates the cached matches that may include
    /// it, so use [`get`](Self::get) for reading.
    pub fn get_mut(&mut self, pattern: &str) -> Option<&mut V> {
        let value = if is_in_trie(pattern) {
            self.wildcards.get_mut(pattern)
        } else {
            self.exact.get_mut(self.hash(pattern), pattern)
        };
        if value.is_some() && pattern_is_wildcard(pattern) {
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
            if is_in_trie(pattern) {
                return self.wildcards.entry(pattern, default);
            }
            if self.get(pattern).is_none() {
                self.deep_patterns.add(pattern);
            }
        }
        self.exact
            .entry(self.hash(pattern), pattern, to_owned_pattern, default)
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
        let value = if is_in_trie(pattern) {
            self.wildcards.remove(pattern)
        } else {
            self.exact.remove(self.hash(pattern), pattern)
        }?;
        self.wildcard_generation += u64::from(pattern_is_wildcard(pattern));
        self.deep_patterns.remove(pattern);
        Some(value)
    }

    /// Calls `on_match` once for each pattern that matches `topic`. Does not allocate unless the
    /// topic follows dozens of trie branches at once, or may match a deep pattern.
    pub fn for_each_match(&self, topic: &str, mut on_match: impl FnMut(&V)) {
        if let Some(value) = self.exact.get(self.hash(topic), topic) {
            on_match(value);
        }
        self.deep_patterns.for_each_candidate(topic, |pattern| {
            if let Some(value) = self.exact.get(self.hash(pattern), pattern) {
                on_match(value);
            }
        });
        self.wildcards.for_each_match(topic, on_match);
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
