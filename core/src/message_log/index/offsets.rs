//! Maps the message offsets of one shard to the Raft entries that contain them.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use quorate_model::ids::{Offset, ShardIndex};
use quorate_model::message_log::ShardApplied;
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Debug, Default)]
pub(crate) struct OffsetIndex {
    /// The Raft entries that contain messages, oldest first.
    entries: VecDeque<IndexEntry>,
    /// Offsets of messages that are stored in those entries but must not be delivered, because they
    /// are duplicates or were rejected.
    discarded: BTreeSet<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct IndexEntry {
    pub(crate) index: ShardIndex,
    pub(crate) first_offset: Offset,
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
            entries: self.entries.range(position..).copied().collect(),
            discarded: self.discarded_in(offset..Offset::MAX),
        }
    }

    pub(crate) fn restore(&mut self, record: OffsetsRecord) {
        self.entries.extend(record.entries);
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
        while let Some(second) = self.entries.get(1)
            && second.first_offset <= offset
        {
            self.entries.pop_front();
        }
        self.discarded = self.discarded.split_off(&offset);
    }

    /// Returns the entry that contains `offset`, or the nearest entry if `offset` is out of range.
    pub(crate) fn find(&self, offset: Offset) -> Option<IndexEntry> {
        let position = self
            .entries
            .partition_point(|entry| entry.first_offset <= offset);
        self.entries.get(position.saturating_sub(1)).copied()
    }

    /// Returns the first entry that starts at or after `offset`.
    pub(crate) fn first_entry_from(&self, offset: Offset) -> Option<IndexEntry> {
        let position = self
            .entries
            .partition_point(|entry| entry.first_offset < offset);
        self.entries.get(position).copied()
    }

    /// The offsets that the entry at `index` has appended, if any. `end` is the next offset.
    pub(crate) fn appended_by(&self, index: ShardIndex, end: Offset) -> Option<Range<Offset>> {
        let entries = &self.entries;
        let position = entries
            .binary_search_by_key(&index, |entry| entry.index)
            .ok()?;
        let next = entries.get(position + 1);
        Some(entries[position].first_offset..next.map_or(end, |next| next.first_offset))
    }

    /// Returns the discarded offsets in `range`, in ascending order.
    pub(crate) fn discarded_in(&self, range: Range<Offset>) -> Vec<Offset> {
        self.discarded.range(range).copied().collect()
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
}
