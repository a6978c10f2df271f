//! The *backlog* of each publisher of a queue: its messages that are loaded, and those that the
//! scan has *deferred*. The latter take constant memory, however many they are.
//!
//! A publisher is *light* if its backlog, or that of its holder, is far smaller than the largest.
//! Under an even load, none is.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use quorate_model::ids::Offset;

use super::turns::LaneKey;

/// A backlog is light if another is this many times as large, and at least `MIN_HEAVY`.
const HEAVY_RATIO: u64 = 4;
const MIN_HEAVY: u64 = 16;

#[derive(Default)]
pub(super) struct Publishers {
    /// Each has loaded or deferred messages.
    by_key: BTreeMap<u64, Publisher>,
    /// The deferred publishers, by `Deferred::from`.
    by_offset: BTreeSet<(Offset, u64)>,
    /// No message before this offset is deferred, whatever `Deferred::from` says. Raising it moves
    /// all publishers at once.
    floor: Offset,
    /// The deferred publishers that may have room again. They take turns, from `next_key` on.
    marked: BTreeSet<u64>,
    next_key: u64,
    /// Those that have room, but can wait while enough other messages are ready.
    postponed: BTreeSet<u64>,
    /// The largest backlog since the latest `review`.
    largest: u64,
    /// As of the latest `review`.
    heavy_holders: BTreeSet<u64>,
}

struct Publisher {
    /// `None` while it has only had pending messages, whose rows lack it.
    holder: Option<u64>,
    loaded: usize,
    deferred: Option<Deferred>,
    /// Only `review` sets this again, because a message must not overtake its own publisher's.
    is_light: bool,
}

struct Deferred {
    /// None of the publisher's messages from this offset on has been loaded.
    from: Offset,
    last: Offset,
    /// An estimate, because a limit removes messages unnoticed.
    count: u64,
}

const fn is_light(backlog: u64, largest: u64) -> bool {
    largest >= MIN_HEAVY && backlog * HEAVY_RATIO <= largest
}

impl Publisher {
    fn backlog(&self) -> u64 {
        self.loaded as u64 + self.deferred.as_ref().map_or(0, |deferred| deferred.count)
    }

    fn may_be_light(&self, largest: u64, heavy_holders: &BTreeSet<u64>) -> bool {
        let is_light_holder =
            |holder| !heavy_holders.is_empty() && !heavy_holders.contains(&holder);
        is_light(self.backlog(), largest) || self.holder.is_some_and(is_light_holder)
    }
}

impl Publishers {
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = u64> {
        self.by_key.keys().copied()
    }

    pub(super) fn deferred_count(&self) -> usize {
        self.by_offset.len()
    }

    pub(super) fn loaded(&self, key: u64) -> usize {
        self.by_key.get(&key).map_or(0, |entry| entry.loaded)
    }

    /// `None` unless the publisher is light.
    pub(super) fn lane(&self, key: u64) -> Option<LaneKey> {
        let entry = self.by_key.get(&key).filter(|entry| entry.is_light)?;
        Some(LaneKey {
            holder: entry.holder.unwrap_or_default(),
            publisher: key,
        })
    }

    fn grow(&mut self, key: u64, holder: Option<u64>, change: impl FnOnce(&mut Publisher)) {
        let entry = self.by_key.entry(key).or_insert(Publisher {
            holder: None,
            loaded: 0,
            deferred: None,
            is_light: true,
        });
        if entry.holder.is_none() {
            entry.holder = holder;
            // Its earlier messages may be in another lane.
            entry.is_light &= entry.holder.is_none() || entry.loaded == 0;
        }
        change(entry);
        self.largest = self.largest.max(entry.backlog());
        entry.is_light = entry.is_light && entry.may_be_light(self.largest, &self.heavy_holders);
    }

    pub(super) fn on_loaded(&mut self, key: u64, holder: Option<u64>) {
        self.grow(key, holder, |entry| entry.loaded += 1);
    }

    /// Marks a deferred publisher that is left with fewer than `low_water` messages.
    pub(super) fn on_unloaded(&mut self, key: u64, low_water: usize) {
        let Some(entry) = self.by_key.get_mut(&key).filter(|entry| entry.loaded > 0) else {
            panic!("a message was not counted for its publisher");
        };
        entry.loaded -= 1;
        match entry.deferred {
            Some(_) if entry.loaded < low_water => _ = self.marked.insert(key),
            None if entry.loaded == 0 => _ = self.by_key.remove(&key),
            _ => {}
        }
    }

    pub(super) fn defer(&mut self, key: u64, holder: u64, offset: Offset) {
        assert!(offset >= self.floor, "the scan is behind a refill");
        let mut is_first = false;
        self.grow(key, Some(holder), |entry| {
            is_first = entry.deferred.is_none();
            let deferred = entry.deferred.get_or_insert(Deferred {
                from: offset,
                last: offset,
                count: 0,
            });
            deferred.last = offset;
            deferred.count += 1;
        });
        if is_first {
            self.by_offset.insert((offset, key));
        }
    }

    fn deferred_mut(&mut self, key: u64) -> Option<&mut Deferred> {
        self.by_key.get_mut(&key)?.deferred.as_mut()
    }

    /// A deferred message has been loaded. The caller must later move the publisher past it.
    pub(super) fn on_refilled(&mut self, key: u64, offset: Offset) {
        if let Some(deferred) = self.deferred_mut(key) {
            deferred.count = deferred.count.saturating_sub(1);
            if offset >= deferred.last {
                self.end_deferral(key);
            }
        }
    }

    /// The queue's cursor must not pass this offset.
    pub(super) fn first_deferred(&self) -> Option<Offset> {
        let (from, _) = self.by_offset.first()?;
        Some(self.floor.max(*from))
    }

    pub(super) fn deferred_from(&self, key: u64) -> Option<Offset> {
        let deferred = self.by_key.get(&key)?.deferred.as_ref()?;
        Some(self.floor.max(deferred.from))
    }

    pub(super) fn deferred_in(&self, offsets: RangeInclusive<Offset>) -> Vec<u64> {
        let (mut start, end) = offsets.into_inner();
        if start <= self.floor {
            start = Offset::default();
        }
        let entries = self.by_offset.range((start, 0)..=(end, u64::MAX));
        entries.map(|(_, key)| *key).collect()
    }

    /// Records that none of the publisher's messages before `from` is deferred any more.
    pub(super) fn advance(&mut self, key: u64, from: Offset) {
        let Some(deferred) = self.deferred_mut(key) else {
            return;
        };
        if from > deferred.last {
            return self.end_deferral(key);
        }
        let previous = std::mem::replace(&mut deferred.from, from);
        assert!(previous <= from, "a deferred publisher has moved back");
        self.by_offset.remove(&(previous, key));
        self.by_offset.insert((from, key));
    }

    /// The same for all publishers.
    pub(super) fn advance_all(&mut self, from: Offset) {
        self.floor = self.floor.max(from);
    }

    fn end_deferral(&mut self, key: u64) {
        if let Some(entry) = self.by_key.get_mut(&key)
            && let Some(deferred) = entry.deferred.take()
        {
            self.by_offset.remove(&(deferred.from, key));
            self.marked.remove(&key);
            self.postponed.remove(&key);
            if entry.loaded == 0 {
                self.by_key.remove(&key);
            }
        }
    }

    /// Does nothing unless the publisher is deferred.
    pub(super) fn mark(&mut self, key: u64) {
        if self.deferred_from(key).is_some() {
            self.marked.insert(key);
        }
    }

    pub(super) fn postpone(&mut self, key: u64) {
        self.postponed.insert(key);
    }

    pub(super) fn has_marked(&self, includes_postponed: bool) -> bool {
        !self.marked.is_empty() || includes_postponed && !self.postponed.is_empty()
    }

    pub(super) fn take_marked(&mut self, includes_postponed: bool) -> Option<u64> {
        if includes_postponed {
            self.marked.append(&mut self.postponed);
        }
        let later = self.marked.range(self.next_key..).next();
        let key = *later.or(self.marked.first())?;
        self.marked.remove(&key);
        self.next_key = key.wrapping_add(1);
        Some(key)
    }

    /// Decides anew which publishers are light, and marks the deferred ones. The queue has
    /// `waiting` messages in all.
    pub(super) fn review(&mut self, waiting: u64) {
        for key in self.deferred_in(self.floor..=self.floor) {
            self.advance(key, self.floor);
        }
        self.postponed.clear();
        self.largest = 0;
        let mut holders: BTreeMap<u64, u64> = BTreeMap::new();
        for (key, entry) in &mut self.by_key {
            if let Some(deferred) = &mut entry.deferred {
                deferred.count = deferred.count.min(waiting);
                self.marked.insert(*key);
            }
            self.largest = self.largest.max(entry.backlog());
            *holders.entry(entry.holder.unwrap_or(*key)).or_default() += entry.backlog();
        }
        let largest_holder = holders.values().copied().max().unwrap_or(0);
        holders.retain(|_, backlog| {
            largest_holder >= MIN_HEAVY && !is_light(*backlog, largest_holder)
        });
        self.heavy_holders = holders.into_keys().collect();
        for entry in self.by_key.values_mut() {
            entry.is_light = entry.may_be_light(self.largest, &self.heavy_holders);
        }
    }
}
