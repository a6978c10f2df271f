//! A bounded map in which a flood from one source displaces its own entries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

/// Each entry is charged to a *source* `S`. At `CAPACITY`, the largest source loses its oldest
/// entry if it is over its `SHARE`. Otherwise the oldest of all goes, so that stale entries do not
/// confine each new source to a single one.
#[derive(Debug)]
pub struct FairMap<K, S, V, const CAPACITY: usize = 4_096, const SHARE: usize = 16> {
    entries: BTreeMap<K, Entry<S, V>>,
    /// The key of every entry, by its sequence number.
    by_age: BTreeMap<u64, K>,
    /// The sequence numbers of each source's entries. No set is empty.
    by_source: BTreeMap<S, BTreeSet<u64>>,
    /// The sources that are over their share, by their number of entries.
    over_share: BTreeSet<(usize, S)>,
    next_seq: u64,
}

#[derive(Debug)]
struct Entry<S, V> {
    seq: u64,
    source: S,
    value: V,
}

impl<K, S, V, const CAPACITY: usize, const SHARE: usize> Default
    for FairMap<K, S, V, CAPACITY, SHARE>
{
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            by_age: BTreeMap::new(),
            by_source: BTreeMap::new(),
            over_share: BTreeSet::new(),
            next_seq: 0,
        }
    }
}

impl<K: Ord + Clone, S: Ord + Clone, V, const CAPACITY: usize, const SHARE: usize>
    FairMap<K, S, V, CAPACITY, SHARE>
{
    pub fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|entry| &entry.value)
    }

    /// Does not change the entry's age.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.entries.get_mut(key).map(|entry| &mut entry.value)
    }

    pub fn range(&self, keys: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        let entries = self.entries.range(keys);
        entries.map(|(key, entry)| (key, &entry.value))
    }

    pub fn newest_first(&self) -> impl Iterator<Item = &V> {
        let keys = self.by_age.values().rev();
        keys.map(|key| &self.entries[key].value)
    }

    /// Makes this the newest entry. Returns the value that was evicted for it, if any.
    pub fn insert(&mut self, key: K, source: S, value: V) -> Option<V> {
        self.remove(&key);
        let seq = self.next_seq;
        self.next_seq += 1;
        self.update_source(&source, |seqs| seqs.insert(seq));
        self.by_age.insert(seq, key.clone());
        self.entries.insert(key, Entry { seq, source, value });
        assert_eq!(self.entries.len(), self.by_age.len());
        if self.entries.len() <= CAPACITY {
            return None;
        }
        let oldest = match self.over_share.last() {
            Some((_, largest)) => self.by_source[largest].first(),
            None => self.by_age.keys().next(),
        };
        let Some(oldest) = oldest else {
            panic!("a full map has no entry to evict");
        };
        let evicted = self.by_age[oldest].clone();
        self.remove(&evicted)
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let Entry { seq, source, value } = self.entries.remove(key)?;
        self.by_age.remove(&seq);
        self.update_source(&source, |seqs| seqs.remove(&seq));
        Some(value)
    }

    fn update_source(&mut self, source: &S, update: impl FnOnce(&mut BTreeSet<u64>) -> bool) {
        let seqs = self.by_source.entry(source.clone()).or_default();
        self.over_share.remove(&(seqs.len(), source.clone()));
        let has_changed = update(seqs);
        assert!(has_changed, "the index by source differs from the entries");
        if seqs.len() > SHARE {
            self.over_share.insert((seqs.len(), source.clone()));
        } else if seqs.is_empty() {
            self.by_source.remove(source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: usize = 4_096;
    const SHARE: usize = 16;

    /// Each entry has a source of its own.
    fn full_map() -> FairMap<usize, usize, usize> {
        let mut map = FairMap::default();
        for key in 0..CAPACITY {
            assert_eq!(map.insert(key, key, key), None);
        }
        map
    }

    #[test]
    fn flood_displaces_at_most_its_share_of_other_entries() {
        let mut map = full_map();
        for key in CAPACITY..3 * CAPACITY {
            map.insert(key, usize::MAX, key);
        }
        assert_eq!(map.range(..CAPACITY).count(), CAPACITY - SHARE);
        assert_eq!(map.range(CAPACITY..).count(), SHARE);
        assert_eq!(map.by_source.len(), CAPACITY - SHARE + 1);
    }

    #[test]
    fn replaced_entry_becomes_the_newest() {
        let mut map = full_map();
        assert_eq!(map.insert(0, 0, 7), None);
        assert_eq!(map.insert(CAPACITY, CAPACITY, 0), Some(1));
        assert_eq!(map.get(&0), Some(&7));
    }
}
