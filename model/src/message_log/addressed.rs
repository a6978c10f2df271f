//! Where a shard has addressed messages, for each of their addressees. A node that falls behind
//! thus learns of a loss only if it may have lost a message of its own.

use std::ops::Range;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{NodeId, Offset};
use crate::table::{Schema, Table};

/// Has a row for each member of the cluster that has ever been an addressee.
pub(crate) struct Addressed;

/// Invariant: `removed_end <= start <= end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct AddressedOffsets {
    /// None of the node's messages from this offset on has been trimmed or compacted.
    removed_end: Offset,
    /// `start..end` covers the node's remaining messages, and is empty if there are none.
    start: Offset,
    end: Offset,
}

impl Schema for Addressed {
    const TAG: u8 = 75;
    type Key = NodeId;
    type Value = AddressedOffsets;

    fn hash(node: &NodeId, offsets: &AddressedOffsets, hasher: &mut RowHasher) {
        hasher.write_u64(node.get());
        hasher.write_u64(offsets.removed_end.get());
        hasher.write_u64(offsets.start.get());
        hasher.write_u64(offsets.end.get());
    }

    fn row_bytes(_: &NodeId, _: &AddressedOffsets) -> usize {
        32
    }
}

impl Table<Addressed> {
    pub(super) fn record_append(&mut self, node: NodeId, offset: Offset) {
        let mut offsets = self.get(&node).copied().unwrap_or_default();
        if offsets.start == offsets.end {
            offsets.start = offset;
        }
        offsets.end = offset.next();
        self.insert(node, offsets);
    }

    pub(super) fn record_removal(&mut self, before: Offset) {
        let mut changed = Vec::new();
        for (node, offsets) in self.iter() {
            let removed_end = before.min(offsets.end);
            if removed_end > offsets.start {
                let remaining = AddressedOffsets {
                    removed_end,
                    start: removed_end,
                    end: offsets.end,
                };
                changed.push((*node, remaining));
            }
        }
        self.extend(changed);
    }

    /// Covers the remaining messages of all nodes.
    pub(super) fn remaining(&self) -> Range<Offset> {
        self.iter()
            .map(|(_, offsets)| offsets.start..offsets.end)
            .filter(|range| !range.is_empty())
            .reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))
            .unwrap_or_default()
    }

    pub(super) fn may_have_removed(&self, node: NodeId, from: Offset) -> bool {
        self.get(&node)
            .is_some_and(|offsets| from < offsets.removed_end)
    }
}
