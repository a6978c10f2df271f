//! Compaction copies the old messages that sessions still need to the end of a shard's Raft log, so
//! that the entries around them can be purged. The messages keep their offsets.
//!
//! ```text
//! offsets:  trimmed |  run  | gap |  run  | run |  never compacted  |
//!                trim offset                 compacted_to        next offset
//! ```
//!
//! A *run* is a range of offsets whose remaining messages are in one `Compact` command.

use std::ops::Bound;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::{Offset, ShardIndex};
use crate::table::{Schema, Table};

/// Locates a `Compact` command in the shard's Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct RunSource {
    pub entry: ShardIndex,
    /// Counts the commands of all requests in the entry.
    pub command: u32,
}

/// A range of offsets whose remaining messages are stored in one `Compact` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Run {
    pub start: Offset,
    pub end: Offset,
    pub source: RunSource,
    /// The number of messages in the command, some of which may be outside the range.
    pub messages: u64,
}

/// Disjoint runs, keyed by their ends.
pub(crate) struct Runs;

impl Schema for Runs {
    const TAG: u8 = 33;
    type Key = Offset;
    type Value = Run;

    fn hash(end: &Offset, run: &Run, hasher: &mut RowHasher) {
        let entry = run.source.entry.get();
        let command = u64::from(run.source.command);
        for value in [run.start.get(), end.get(), entry, command, run.messages] {
            hasher.write_u64(value);
        }
    }

    fn row_bytes(_: &Offset, _: &Run) -> usize {
        48
    }
}

impl Table<Runs> {
    /// The runs that end after `offset`, in order.
    pub(super) fn after(&self, offset: Offset) -> impl Iterator<Item = Run> {
        let rows = self.range((Bound::Excluded(offset), Bound::Unbounded));
        rows.map(|(_, run)| *run)
    }

    /// Makes `from..to` a gap.
    pub(super) fn clear(&mut self, from: Offset, to: Offset) {
        let overlapping: Vec<Run> = self.after(from).take_while(|run| run.start < to).collect();
        for run in overlapping {
            self.remove(&run.end);
            if run.start < from {
                self.insert(from, Run { end: from, ..run });
            }
            if to < run.end {
                self.insert(run.end, Run { start: to, ..run });
            }
        }
    }
}
