//! A per-reader cache of the filters that recent topics matched in a `FilterIndex`.

use std::sync::Arc;

use super::FilterIndex;
use super::hashing::Hashing;
use super::sharded::{SHARD_COUNT, shard_index};
use crate::topic::filter::pattern_is_wildcard;

/// Longer topics are not cached.
const MAX_TOPIC_BYTES: usize = 256;
/// Topics with more results are not cached.
const MAX_RESULTS: usize = 64;

/// A bounded, direct-mapped cache of match results, owned by one reader of a [`FilterIndex`].
///
/// `R` is whatever the reader derives from the matching values: clones of them or, preferably, a
/// merged set. Each entry records the index's version and is recomputed when that changes. The
/// index therefore knows nothing about its caches, and many threads can read it, each with a cache
/// of its own.
///
/// Each topic maps to one slot and evicts its previous occupant. Memory is bounded at 256 topic
/// bytes and 64 results per slot.
pub struct MatchCache<R> {
    /// Identifies the index that the cached results came from. Compared by pointer.
    index_identity: Option<Arc<()>>,
    slots: Box<[Slot<R>]>,
    /// Holds the most recent result that could not be cached.
    uncached: Vec<R>,
}

struct Slot<R> {
    /// The index's hash of `topic`.
    hash: u64,
    /// The index's version for this hash when `results` was computed. It increases with every
    /// change that could affect them.
    version: u64,
    /// Empty if the slot is vacant.
    topic: String,
    results: Vec<R>,
}

impl<R> MatchCache<R> {
    /// Creates a cache with `capacity` slots, rounded up to a power of two.
    pub fn new(capacity: usize) -> Self {
        let slot_count = capacity.max(1).next_power_of_two();
        Self {
            index_identity: None,
            slots: (0..slot_count).map(|_| Slot::empty()).collect(),
            uncached: Vec::new(),
        }
    }

    /// Returns the cached results for `topic`, or calls `compute` if there are none or a change to
    /// `index` may have affected them. `compute` receives an empty vector and must depend only on
    /// the index and the topic.
    pub fn get_or_compute<V>(
        &mut self,
        index: &FilterIndex<V>,
        topic: &str,
        compute: impl FnOnce(&mut Vec<R>),
    ) -> &[R] {
        self.attach(&index.identity);
        let stamp = || {
            let hash = index.hash(topic);
            (hash, index.version(hash))
        };
        self.lookup(topic, stamp, compute)
    }

    /// `stamp` returns the topic's hash and its current version.
    fn lookup(
        &mut self,
        topic: &str,
        stamp: impl FnOnce() -> (u64, u64),
        compute: impl FnOnce(&mut Vec<R>),
    ) -> &[R] {
        // An empty topic cannot be cached, because it marks a vacant slot.
        if topic.is_empty() || topic.len() > MAX_TOPIC_BYTES {
            self.uncached.clear();
            compute(&mut self.uncached);
            return &self.uncached;
        }
        let (hash, version) = stamp();
        let slot_index = hash as usize & (self.slots.len() - 1);
        let slot = &mut self.slots[slot_index];
        if slot.hash != hash || slot.version != version || slot.topic != topic {
            // The slot stays vacant during `compute`, so a partial result can never be returned.
            slot.topic.clear();
            slot.results.clear();
            compute(&mut slot.results);
            if slot.results.len() > MAX_RESULTS {
                self.uncached = std::mem::take(&mut slot.results);
                return &self.uncached;
            }
            slot.topic.push_str(topic);
            slot.hash = hash;
            slot.version = version;
        }
        &slot.results
    }

    /// Clears the cache if the index is not the one last used: the versions of different indexes are
    /// unrelated.
    fn attach(&mut self, identity: &Arc<()>) {
        let current = self.index_identity.as_ref();
        if current.is_some_and(|current| Arc::ptr_eq(current, identity)) {
            return;
        }
        self.index_identity = Some(Arc::clone(identity));
        self.slots.iter_mut().for_each(|slot| *slot = Slot::empty());
    }
}

impl<V: Clone> MatchCache<V> {
    /// Clones of all values that match `topic`.
    pub fn matches(&mut self, index: &FilterIndex<V>, topic: &str) -> &[V] {
        self.get_or_compute(index, topic, |results| {
            index.for_each_match(topic, |value| results.push(value.clone()));
        })
    }
}

/// Lets a [`MatchCache`] serve a table of patterns that is not a [`FilterIndex`].
#[derive(Debug)]
pub(crate) struct CacheVersions {
    identity: Arc<()>,
    hashing: Hashing,
    /// Counts the changes that may affect any topic.
    all: u64,
    /// Counts the changes to patterns without wildcards, by their hash.
    exact: Box<[u64; SHARD_COUNT]>,
}

impl CacheVersions {
    pub(crate) fn new(hash_seed: u64) -> Self {
        Self {
            identity: Arc::new(()),
            hashing: Hashing::new(hash_seed),
            all: 0,
            exact: Box::new([0; SHARD_COUNT]),
        }
    }

    /// Makes the cached results stale for the topics that match `pattern`, and some others.
    pub(crate) fn invalidate(&mut self, pattern: &str) {
        if pattern_is_wildcard(pattern) {
            self.invalidate_all();
        } else {
            self.exact[shard_index(self.hashing.text(pattern))] += 1;
        }
    }

    pub(crate) const fn invalidate_all(&mut self) {
        self.all += 1;
    }

    /// See [`MatchCache::get_or_compute`].
    pub(crate) fn get_or_compute<'cache, R>(
        &self,
        cache: &'cache mut MatchCache<R>,
        topic: &str,
        compute: impl FnOnce(&mut Vec<R>),
    ) -> &'cache [R] {
        cache.attach(&self.identity);
        let stamp = || {
            let hash = self.hashing.text(topic);
            (hash, self.all + self.exact[shard_index(hash)])
        };
        cache.lookup(topic, stamp, compute)
    }
}

impl<R> Slot<R> {
    const fn empty() -> Self {
        Self {
            hash: 0,
            version: 0,
            topic: String::new(),
            results: Vec::new(),
        }
    }
}

impl<R> std::fmt::Debug for MatchCache<R> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("MatchCache")
            .field("slots", &self.slots.len())
            .finish_non_exhaustive()
    }
}
