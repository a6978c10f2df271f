//! Maps the message offsets of one shard to the Raft entries that contain them.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use quorate_model::ids::{Offset, ShardIndex};
use quorate_model::message_log::ShardApplied;
use quorate_model::packed_rows::PackedRows;
use rkyv::{Archive, Deserialize, Serialize};

const PAGE_ENTRIES: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct OffsetIndex {
    /// The Raft entries that contain messages, oldest first.
    entries: EntryList,
    /// Offsets of messages that are stored in those entries but must not be delivered, because they
    /// are duplicates or were rejected.
    discarded: BTreeSet<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct IndexEntry {
    pub(crate) index: ShardIndex,
    pub(crate) first_offset: Offset,
}

/// A queue of entries whose indexes and offsets ascend. A log can have one for every 4 KiB of the
/// disk, so all but the newest are packed, into one or two bytes each.
#[derive(Debug, Default)]
struct EntryList {
    /// `PAGE_ENTRIES` entries each.
    pages: VecDeque<PackedRows<2>>,
    /// The entries after the pages. Fewer than `PAGE_ENTRIES`.
    newest: Vec<[u64; 2]>,
    /// How many of the oldest stored entries have left the queue. Fewer than `PAGE_ENTRIES`.
    dropped: usize,
}

/// The part of the index that was added between two snapshot points.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(crate) struct OffsetsRecord {
    entries: Vec<IndexEntry>,
    discarded: Vec<Offset>,
}

impl OffsetIndex {
    /// The part of the index from `offset` on, at which an entry must start.
    pub(crate) fn record_from(&self, offset: Offset) -> OffsetsRecord {
        let position = self
            .entries
            .partition_point(|entry| entry.first_offset < offset);
        OffsetsRecord {
            entries: self.entries.iter_from(position).collect(),
            discarded: self.discarded_in(offset..Offset::MAX),
        }
    }

    pub(crate) fn restore(&mut self, record: OffsetsRecord) {
        for entry in record.entries {
            self.entries.push_back(entry);
        }
        self.discarded.extend(record.discarded);
    }

    /// Indexes an applied entry, unless it has no messages. `applied` is the result of applying
    /// the entry, and `next_offset` is the offset after its last message.
    pub(crate) fn add(&mut self, index: ShardIndex, applied: ShardApplied, next_offset: Offset) {
        let first_offset = applied.first_offset;
        if first_offset < next_offset {
            self.entries.push_back(IndexEntry {
                index,
                first_offset,
            });
            self.discarded.extend(applied.discarded);
        }
    }

    /// Drops the entries that lie entirely before `offset`, except that the newest entry is always
    /// kept.
    pub(crate) fn trim_before(&mut self, offset: Offset) {
        let started = self
            .entries
            .partition_point(|entry| entry.first_offset <= offset);
        self.entries.drop_oldest(started.saturating_sub(1));
        self.discarded = self.discarded.split_off(&offset);
    }

    /// Returns the entry that contains `offset`, or the nearest entry if `offset` is out of range.
    pub(crate) fn find(&self, offset: Offset) -> Option<IndexEntry> {
        let position = self
            .entries
            .partition_point(|entry| entry.first_offset <= offset);
        self.entries.get(position.saturating_sub(1))
    }

    /// Returns the first entry that starts at or after `offset`.
    pub(crate) fn first_entry_from(&self, offset: Offset) -> Option<IndexEntry> {
        let position = self
            .entries
            .partition_point(|entry| entry.first_offset < offset);
        self.entries.get(position)
    }

    /// The offsets that the entry at `index` has appended, if any. `end` is the next offset.
    pub(crate) fn appended_by(&self, index: ShardIndex, end: Offset) -> Option<Range<Offset>> {
        let entries = &self.entries;
        let position = entries.partition_point(|entry| entry.index < index);
        let entry = entries.get(position).filter(|entry| entry.index == index)?;
        let next = entries.get(position + 1);
        Some(entry.first_offset..next.map_or(end, |next| next.first_offset))
    }

    /// Returns the discarded offsets in `range`, in ascending order.
    pub(crate) fn discarded_in(&self, range: Range<Offset>) -> Vec<Offset> {
        self.discarded.range(range).copied().collect()
    }
}

impl IndexEntry {
    fn from_row(row: [u64; 2]) -> Self {
        let [index, first_offset] = row;
        Self {
            index: ShardIndex::new(index),
            first_offset: Offset::new(first_offset),
        }
    }
}

impl EntryList {
    fn push_back(&mut self, entry: IndexEntry) {
        let row = [entry.index.get(), entry.first_offset.get()];
        self.newest.push(row);
        if self.newest.len() == PAGE_ENTRIES {
            self.pages.push_back(PackedRows::new(&self.newest));
            self.newest.clear();
        }
    }

    /// The queue must have at least `count` entries.
    fn drop_oldest(&mut self, count: usize) {
        self.dropped += count;
        while self.dropped >= PAGE_ENTRIES && self.pages.pop_front().is_some() {
            self.dropped -= PAGE_ENTRIES;
        }
    }

    fn get(&self, position: usize) -> Option<IndexEntry> {
        let stored = self.dropped + position;
        let row = match self.pages.get(stored / PAGE_ENTRIES) {
            Some(page) => page.get(stored % PAGE_ENTRIES)?,
            None => *self.newest.get(stored - self.pages.len() * PAGE_ENTRIES)?,
        };
        Some(IndexEntry::from_row(row))
    }

    fn iter_from(&self, position: usize) -> impl Iterator<Item = IndexEntry> {
        (position..).map_while(move |position| self.get(position))
    }

    /// Like [`slice::partition_point`].
    fn partition_point(&self, is_before: impl Fn(IndexEntry) -> bool) -> usize {
        let is_row_before = |row: [u64; 2]| is_before(IndexEntry::from_row(row));
        let whole_pages = self
            .pages
            .partition_point(|page| page.get(PAGE_ENTRIES - 1).is_some_and(is_row_before));
        let rest = match self.pages.get(whole_pages) {
            Some(page) => page.partition_point(is_row_before),
            None => self.newest.partition_point(|row| is_row_before(*row)),
        };
        // The point can lie among the dropped entries.
        (whole_pages * PAGE_ENTRIES + rest).saturating_sub(self.dropped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_entries_by_their_messages() {
        let mut index = OffsetIndex::default();
        assert_eq!(index.find(Offset::new(0)), None);
        // Entry N contains N messages, of which the first is discarded.
        let mut next_offset = 0;
        for entry in 0..=5 {
            let applied = ShardApplied {
                outcomes: Vec::new(),
                first_offset: Offset::new(next_offset),
                discarded: vec![Offset::new(next_offset)],
            };
            next_offset += entry;
            index.add(ShardIndex::new(entry), applied, Offset::new(next_offset));
        }
        let find = |index: &OffsetIndex| {
            [0, 1, 2, 3, 9, 10, 14].map(|offset| {
                let entry = index.find(Offset::new(offset));
                entry.map_or(0, |entry| entry.index.get())
            })
        };
        // Entries 1 to 5 start at offsets 0, 1, 3, 6 and 10. A result of 0 stands for `None`.
        assert_eq!(find(&index), [1, 2, 2, 3, 4, 5, 5]);
        // A read of the messages before an offset can end at the first entry from that offset.
        let end = |offset| index.first_entry_from(Offset::new(offset));
        let ends = [1, 2, 3, 10, 11].map(|offset| end(offset).map_or(0, |entry| entry.index.get()));
        assert_eq!(ends, [2, 3, 3, 5, 0]);
        index.trim_before(Offset::new(4));
        assert_eq!(find(&index), [3, 3, 3, 3, 4, 5, 5]);
        let discarded = index.discarded_in(Offset::new(3)..Offset::MAX);
        assert_eq!(discarded, [6, 10].map(Offset::new));
    }

    #[test]
    fn packed_entries_are_found_after_trims_and_a_restore() {
        // Every other entry has messages: four or three, in turn.
        let entry = |number: u64| IndexEntry {
            index: ShardIndex::new(2 * number),
            first_offset: Offset::new(7 * number / 2 + number % 2),
        };
        let mut index = OffsetIndex::default();
        let mut added = 0;
        // The entries that remain after each step.
        for kept in [0..100, 99..1_024, 511..1_030, 512..1_700, 1_699..1_700] {
            for number in added..kept.end {
                let applied = ShardApplied {
                    outcomes: Vec::new(),
                    first_offset: entry(number).first_offset,
                    discarded: Vec::new(),
                };
                index.add(entry(number).index, applied, entry(number + 1).first_offset);
            }
            added = kept.end;
            index.trim_before(entry(kept.start).first_offset.next());
            let mut restored = OffsetIndex::default();
            restored.restore(index.record_from(Offset::new(0)));
            let end = entry(kept.end).first_offset;
            for number in 0..kept.end {
                let own = entry(number);
                let nearest = Some(entry(number.max(kept.start)));
                assert_eq!(index.find(own.first_offset.next()), nearest);
                assert_eq!(restored.find(own.first_offset), nearest);
                assert_eq!(index.first_entry_from(own.first_offset), nearest);
                let offsets = own.first_offset..entry(number + 1).first_offset;
                let appended = kept.contains(&number).then_some(offsets);
                assert_eq!(index.appended_by(own.index, end), appended);
                assert_eq!(index.appended_by(own.index.next(), end), None);
            }
            assert_eq!(index.first_entry_from(end), None);
        }
        assert!(index.entries.pages.is_empty());
    }
}
