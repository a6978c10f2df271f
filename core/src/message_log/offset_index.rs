use std::collections::{BTreeSet, VecDeque};

use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::ShardApplied;

/// Which entry of the log holds which messages.
#[derive(Debug, Default)]
pub(super) struct OffsetIndex {
    /// Only those with messages, oldest first.
    entries: VecDeque<Leaf>,
    /// Messages in them that nobody gets.
    void: BTreeSet<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leaf {
    pub(super) revision: Revision,
    /// The number of its first message.
    pub(super) first: Offset,
}

impl OffsetIndex {
    /// `next` is the number after those of the entry.
    pub(super) fn add(&mut self, revision: Revision, applied: ShardApplied, next: Offset) {
        let first = applied.first;
        if first < next {
            self.entries.push_back(Leaf { revision, first });
            self.void.extend(applied.void);
        }
    }

    /// Nobody asks for what lies before that message any more.
    pub(super) fn forget_before(&mut self, message: Offset) {
        while let Some(second) = self.entries.get(1)
            && second.first <= message
        {
            self.entries.pop_front();
        }
        self.void = self.void.split_off(&message);
    }

    /// The entry with that message, or the first after it.
    pub(super) fn find(&self, message: Offset) -> Option<Leaf> {
        let after = self.entries.partition_point(|leaf| leaf.first <= message);
        self.entries.get(after.saturating_sub(1)).copied()
    }

    /// The first entry that has no message before that one, if there is one.
    pub(super) fn end_before(&self, message: Offset) -> Option<Revision> {
        let after = self.entries.partition_point(|leaf| leaf.first < message);
        self.entries.get(after).map(|leaf| leaf.revision)
    }

    /// The messages from that one on that nobody gets, in their order.
    pub(super) fn void_from(&self, message: Offset) -> Vec<Offset> {
        self.void.range(message..).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_entries_by_their_messages() {
        let mut journal = OffsetIndex::default();
        assert_eq!(journal.find(Offset::new(0)), None);
        // Entries 1 to 5 with as many messages each.
        let mut next = 0;
        for revision in 0..=5 {
            let applied = ShardApplied {
                outcomes: Vec::new(),
                first: Offset::new(next),
                void: vec![Offset::new(next)],
            };
            next += revision;
            journal.add(Revision::new(revision), applied, Offset::new(next));
        }
        let find = |journal: &OffsetIndex| {
            [0, 1, 2, 3, 9, 10, 14].map(|message| {
                let found = journal.find(Offset::new(message));
                found.map_or(0, |leaf| leaf.revision.get())
            })
        };
        assert_eq!(find(&journal), [1, 2, 2, 3, 4, 5, 5]);
        let end = |message| journal.end_before(Offset::new(message));
        let ends = [1, 2, 3, 10, 11].map(|message| end(message).map_or(0, Revision::get));
        assert_eq!(ends, [2, 3, 3, 5, 0]);
        journal.forget_before(Offset::new(4));
        assert_eq!(find(&journal), [3, 3, 3, 3, 4, 5, 5]);
        let void = journal.void_from(Offset::new(3));
        assert_eq!(void, [6, 10].map(Offset::new));
    }
}
