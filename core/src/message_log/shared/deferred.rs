//! The publishers of a queue whose later messages the scan passes over, because too many of their
//! earlier ones wait. Each costs one offset, however many messages it has.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use quorate_model::ids::Offset;

#[derive(Default)]
pub(super) struct Deferred {
    /// None of the publisher's messages from this offset on has been loaded.
    by_key: BTreeMap<u64, Offset>,
    by_offset: BTreeSet<(Offset, u64)>,
    /// The publishers that may have room again. They take turns, from `next_key` on.
    marked: BTreeSet<u64>,
    next_key: u64,
}

/// A second scan from where one publisher was deferred. It also serves the others that it passes.
pub(super) struct Refill {
    pub(super) key: u64,
    pub(super) start: Offset,
    /// The publishers that have had no room for a message.
    pub(super) refused: BTreeSet<u64>,
}

impl Deferred {
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// The queue's cursor must not pass this offset.
    pub(super) fn first(&self) -> Option<Offset> {
        self.by_offset.first().map(|(offset, _)| *offset)
    }

    pub(super) fn get(&self, key: u64) -> Option<Offset> {
        self.by_key.get(&key).copied()
    }

    pub(super) fn keys_in(&self, offsets: RangeInclusive<Offset>) -> Vec<u64> {
        let range = (*offsets.start(), 0)..=(*offsets.end(), u64::MAX);
        self.by_offset.range(range).map(|(_, key)| *key).collect()
    }

    pub(super) fn set(&mut self, key: u64, from: Offset) {
        if let Some(previous) = self.by_key.insert(key, from) {
            assert!(previous <= from, "a deferred publisher has moved back");
            self.by_offset.remove(&(previous, key));
        }
        self.by_offset.insert((from, key));
    }

    pub(super) fn remove(&mut self, key: u64) {
        if let Some(from) = self.by_key.remove(&key) {
            self.by_offset.remove(&(from, key));
            self.marked.remove(&key);
        }
    }

    /// Does nothing unless the publisher is deferred.
    pub(super) fn mark(&mut self, key: u64) {
        if self.by_key.contains_key(&key) {
            self.marked.insert(key);
        }
    }

    pub(super) fn mark_all(&mut self) {
        self.marked.extend(self.by_key.keys());
    }

    pub(super) fn has_marked(&self) -> bool {
        !self.marked.is_empty()
    }

    pub(super) fn take_marked(&mut self) -> Option<Refill> {
        let later = self.marked.range(self.next_key..).next();
        let key = *later.or(self.marked.first())?;
        self.marked.remove(&key);
        self.next_key = key.wrapping_add(1);
        Some(Refill {
            key,
            start: self.get(key)?,
            refused: BTreeSet::new(),
        })
    }
}
