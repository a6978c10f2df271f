//! Finds an object's messages in the index of the object shard.
//!
//! No message stores its ordinal. The shard keeps all of an object's messages from its cursor on,
//! so counting from there yields the same number on every replica. Whole blocks are counted from
//! their totals in memory, and only the postings of the first and the last are read.

use quorate_model::ids::{ObjectId, Offset, Revision, Timestamp};
use quorate_model::message_log::BacklogSize;
use quorate_model::message_log::objects::{
    Amount, ObjectCheckpoint, ObjectCommand, ObjectCursor, ObjectOutcomes, ObjectTables, Progress,
};
use quorate_model::state::ReadPosition;

use crate::message_log::Shard;
use crate::message_log::index::{Coverage, IndexError, IndexSnapshot, Subscriptions};

/// The most blocks whose postings one call of `offsets_from` loads.
const MAX_BLOCKS: usize = 16;

/// The objects and the index at the same entry. Its methods may wait for the disk.
pub(super) struct ObjectSnapshot {
    pub(super) tables: ObjectTables,
    index: IndexSnapshot,
    time: Timestamp,
}

/// Where a seek stops: before the first message that has reached the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SeekTarget {
    Offset(Offset),
    Ordinal(u64),
    /// The size of all earlier messages.
    Bytes(u64),
    Time(Timestamp),
}

impl SeekTarget {
    fn is_reached(self, cursor: ObjectCursor) -> bool {
        match self {
            Self::Offset(offset) => cursor.offset >= offset,
            Self::Ordinal(ordinal) => cursor.passed.messages >= ordinal,
            Self::Bytes(bytes) => cursor.passed.bytes >= bytes,
            Self::Time(time) => cursor.time >= time,
        }
    }
}

impl ObjectSnapshot {
    pub(super) fn of(shard: &Shard) -> Result<Self, IndexError> {
        let (state, index) = shard.state_and_index()?;
        Ok(Self {
            tables: state.objects().clone(),
            index,
            time: state.time(),
        })
    }

    pub(super) fn progress(&self, id: ObjectId) -> Progress {
        self.tables.progress(id).cloned().unwrap_or_default()
    }

    /// The place after the object's last message.
    pub(super) const fn end(&self, progress: &Progress) -> ObjectCursor {
        ObjectCursor {
            offset: self.index.end(),
            passed: progress.appended,
            time: self.time,
        }
    }

    /// Searches from the object's cursor on.
    pub(super) fn seek(
        &self,
        id: ObjectId,
        target: SeekTarget,
    ) -> Result<ObjectCursor, IndexError> {
        let progress = self.progress(id);
        if progress.after_cursor().messages == 0 {
            return Ok(self.end(&progress));
        }
        let start = progress.cursor.offset;
        let subscription = subscription(id, start);
        let mut passed = progress.cursor.passed;
        for extent in self.index.extents_after(start) {
            let matches = extent.matches(&subscription);
            if matches.is_empty() {
                continue;
            }
            let lists = || matches.iter().map(|found| found.list);
            let is_whole =
                lists().all(|list| extent.coverage_from(list, start) == Coverage::Everything);
            let after_extent = ObjectCursor {
                offset: extent.offsets.end,
                passed: passed + amount(lists().map(|list| list.totals.size()).sum()),
                time: extent.block.bounds.max_time,
            };
            if is_whole && !target.is_reached(after_extent) {
                passed = after_extent.passed;
                continue;
            }
            let postings = self.index.postings(extent)?;
            for posting in extent.unconsumed(&postings, &matches) {
                let before_message = ObjectCursor {
                    offset: posting.offset,
                    passed,
                    time: posting.time,
                };
                if target.is_reached(before_message) {
                    return Ok(before_message);
                }
                passed = passed + amount(posting.size());
            }
        }
        Ok(self.end(&progress))
    }

    /// The commands that commit `outcomes`.
    pub(super) fn checkpoints(
        &self,
        outcomes: &[ObjectOutcomes],
    ) -> Result<Vec<(ObjectId, ObjectCommand)>, IndexError> {
        let mut commands = Vec::new();
        for object in outcomes {
            let checkpoint = ObjectCheckpoint {
                cursor: self.seek(object.id, SeekTarget::Offset(object.cursor))?,
                unacked: object.unacked.clone(),
                acked: object.acked.clone(),
            };
            commands.push((object.id, ObjectCommand::Checkpoint(checkpoint)));
        }
        Ok(commands)
    }

    pub(super) fn has_message_from(&self, id: ObjectId, from: Offset) -> Result<bool, IndexError> {
        let first = self.offsets_from(id, from, Amount::one(1))?;
        Ok(!first.is_empty())
    }

    /// The offsets of the object's next messages: at least one if there is any, and no more once
    /// `limit` is reached. `from` must not be before the object's cursor.
    pub(super) fn offsets_from(
        &self,
        id: ObjectId,
        from: Offset,
        limit: Amount,
    ) -> Result<Vec<Offset>, IndexError> {
        let subscription = subscription(id, from);
        let mut offsets = Vec::new();
        let mut found = Amount::default();
        let mut blocks = 0;
        for extent in self.index.extents_after(from) {
            let matches = extent.matches(&subscription);
            if matches.is_empty() {
                continue;
            }
            let postings = self.index.postings(extent)?;
            for posting in extent.unconsumed(&postings, &matches) {
                offsets.push(posting.offset);
                found = found + amount(posting.size());
                if found.messages >= limit.messages || found.bytes >= limit.bytes {
                    return Ok(offsets);
                }
            }
            blocks += 1;
            if blocks >= MAX_BLOCKS && !offsets.is_empty() {
                break;
            }
        }
        Ok(offsets)
    }
}

fn subscription(id: ObjectId, next: Offset) -> Subscriptions {
    let since = Revision::default();
    Subscriptions::from_iter([(id.key(), ReadPosition::new(next, since))])
}

const fn amount(size: BacklogSize) -> Amount {
    Amount {
        messages: size.messages,
        bytes: size.bytes,
    }
}
