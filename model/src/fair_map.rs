//! A bounded map in which a flood from one source or tenant displaces its own entries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use crate::ids::TenantId;

/// A tenant's share is the capacity divided by this.
const TENANT_SHARES: usize = 8;

/// Each entry is charged to a tenant, and to a *source* `S` in it. At `CAPACITY`, the largest
/// source loses its oldest entry if it is over its `SHARE`, or else the largest tenant if it is
/// over its own. Otherwise the oldest of all goes, so that stale entries do not confine each new
/// source to a single one. That largest tenant's new entries cost no source of another tenant.
#[derive(Debug)]
pub struct FairMap<K, S, V, const CAPACITY: usize = 4_096, const SHARE: usize = 16> {
    entries: BTreeMap<K, Entry<S, V>>,
    /// The key of every entry, by its sequence number.
    by_age: BTreeMap<u64, K>,
    sources: Holders<(TenantId, S)>,
    tenants: Holders<TenantId>,
    next_seq: u64,
}

#[derive(Debug)]
struct Entry<S, V> {
    seq: u64,
    source: (TenantId, S),
    value: V,
}

/// The entries that are charged to each holder `H`.
#[derive(Debug)]
struct Holders<H> {
    share: usize,
    /// The sequence numbers of each holder's entries. No set is empty.
    seqs: BTreeMap<H, BTreeSet<u64>>,
    /// The holders that are over their share, by their number of entries.
    over_share: BTreeSet<(usize, H)>,
}

impl<H> Holders<H> {
    const fn new(share: usize) -> Self {
        Self {
            share,
            seqs: BTreeMap::new(),
            over_share: BTreeSet::new(),
        }
    }
}

impl<H: Ord + Clone> Holders<H> {
    /// Those that are over their share.
    fn largest_first(&self) -> impl Iterator<Item = &H> {
        self.over_share.iter().rev().map(|(_, holder)| holder)
    }

    fn oldest_of(&self, holder: &H) -> Option<u64> {
        self.seqs.get(holder)?.first().copied()
    }

    fn update(&mut self, holder: &H, update: impl FnOnce(&mut BTreeSet<u64>) -> bool) {
        let seqs = self.seqs.entry(holder.clone()).or_default();
        self.over_share.remove(&(seqs.len(), holder.clone()));
        let has_changed = update(seqs);
        assert!(has_changed, "the index by holder differs from the entries");
        if seqs.len() > self.share {
            self.over_share.insert((seqs.len(), holder.clone()));
        } else if seqs.is_empty() {
            self.seqs.remove(holder);
        }
    }
}

impl<K, S, V, const CAPACITY: usize, const SHARE: usize> Default
    for FairMap<K, S, V, CAPACITY, SHARE>
{
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            by_age: BTreeMap::new(),
            sources: Holders::new(SHARE),
            tenants: Holders::new(CAPACITY / TENANT_SHARES),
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

    /// Like [`Self::insert_in`], for the default tenant.
    pub fn insert(&mut self, key: K, source: S, value: V) -> Option<V> {
        self.insert_in(TenantId::DEFAULT, key, source, value)
    }

    /// Makes this the newest entry. Returns the value that was evicted for it, if any.
    pub fn insert_in(&mut self, tenant: TenantId, key: K, source: S, value: V) -> Option<V> {
        self.remove(&key);
        let seq = self.next_seq;
        self.next_seq += 1;
        let source = (tenant, source);
        self.sources.update(&source, |seqs| seqs.insert(seq));
        self.tenants.update(&tenant, |seqs| seqs.insert(seq));
        self.by_age.insert(seq, key.clone());
        self.entries.insert(key, Entry { seq, source, value });
        assert_eq!(self.entries.len(), self.by_age.len());
        if self.entries.len() <= CAPACITY {
            return None;
        }
        let Some(oldest) = self.next_to_evict(tenant) else {
            panic!("a full map has no entry to evict");
        };
        let evicted = self.by_age[&oldest].clone();
        self.remove(&evicted)
    }

    /// The sequence number of the entry that makes room for one of the tenant `inserting`.
    fn next_to_evict(&self, inserting: TenantId) -> Option<u64> {
        let largest_tenant = self.tenants.largest_first().next();
        let pays_itself = largest_tenant == Some(&inserting);
        let mut sources = self.sources.largest_first();
        let largest_source = sources.find(|(tenant, _)| !pays_itself || *tenant == inserting);
        match (largest_source, largest_tenant) {
            (Some(source), _) => self.sources.oldest_of(source),
            (None, Some(tenant)) => self.tenants.oldest_of(tenant),
            (None, None) => self.by_age.keys().next().copied(),
        }
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let Entry { seq, source, value } = self.entries.remove(key)?;
        self.by_age.remove(&seq);
        self.sources.update(&source, |seqs| seqs.remove(&seq));
        self.tenants.update(&source.0, |seqs| seqs.remove(&seq));
        Some(value)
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
        assert_eq!(map.sources.seqs.len(), CAPACITY - SHARE + 1);
    }

    #[test]
    fn tenant_with_many_sources_spares_the_large_source_of_another() {
        let mut map = FairMap::<usize, usize, ()>::default();
        for key in 0..100 {
            map.insert(key, 0, ());
        }
        for key in CAPACITY..3 * CAPACITY {
            map.insert_in(TenantId::new(1), key, key, ());
        }
        assert_eq!(map.range(..CAPACITY).count(), 100);
    }

    #[test]
    fn replaced_entry_becomes_the_newest() {
        let mut map = full_map();
        assert_eq!(map.insert(0, 0, 7), None);
        assert_eq!(map.insert(CAPACITY, CAPACITY, 0), Some(1));
        assert_eq!(map.get(&0), Some(&7));
    }
}
