//! Finds an object's messages in the index of the object shard.
//!
//! No message stores its ordinal. The shard keeps all of an object's messages from its cursor on,
//! apart from gaps, which say how many they stand for. Counting from there thus yields the same
//! number on every replica. Whole blocks are counted from their totals in memory, and only the
//! postings of the first and the last are read.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Range;

use quorate_model::ids::{ObjectId, Offset, Revision, Timestamp};
use quorate_model::message_log::objects::{
    Amount, Eviction, Gap, ObjectCheckpoint, ObjectCommand, ObjectCursor, ObjectOutcomes,
    ObjectTables, Pending, Place, Progress, Selection,
};
use quorate_model::message_log::{BacklogSize, FetchedMessage};
use quorate_model::state::ReadPosition;

use crate::message_log::Shard;
use crate::message_log::index::{Coverage, IndexError, IndexSnapshot, Posting, Subscriptions};

/// The most messages that one call of `visit_page` visits, and what it may read for them.
const PAGE: Amount = Amount {
    messages: 8_192,
    bytes: 2 << 20,
};
const PAGE_SCANNED_BYTES: usize = 8 << 20;
/// The most blocks whose postings one call of `held_from` loads.
const MAX_BLOCKS: usize = 16;
/// An eviction visits all messages from its first to its last, so two that are more offsets apart
/// than this do not share one.
const MAX_RUN_DISTANCE: u64 = 16_384;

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

/// The places before and after a message that an object holds after its cursor.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldMessage {
    pub(super) before: Place,
    pub(super) after: Place,
}

/// Counts an object's messages while its postings are visited in order. The postings of the
/// messages in a gap exist only until a compaction.
struct Walk<I: Iterator<Item = Gap>> {
    gaps: Peekable<I>,
    passed: Amount,
}

impl<I: Iterator<Item = Gap>> Walk<I> {
    /// How much of `offsets` is outside gaps.
    fn enter(&mut self, offsets: Range<Offset>) -> Coverage {
        while let Some(gap) = self.gaps.next_if(|gap| gap.end.offset <= offsets.start) {
            self.passed = gap.end.passed;
        }
        match self.gaps.peek() {
            Some(gap) if gap.start.offset <= offsets.start && gap.end.offset >= offsets.end => {
                Coverage::Nothing
            }
            Some(gap) if gap.start.offset < offsets.end => Coverage::NeedsPostings,
            _ => Coverage::Everything,
        }
    }

    /// `None` if the message is in a gap.
    fn pass(&mut self, posting: &Posting) -> Option<HeldMessage> {
        let offsets = posting.offset..posting.offset.next();
        if self.enter(offsets.clone()) == Coverage::Nothing {
            return None;
        }
        let before = Place {
            offset: offsets.start,
            passed: self.passed,
        };
        self.passed = self.passed + amount(posting.size());
        let after = Place {
            offset: offsets.end,
            passed: self.passed,
        };
        Some(HeldMessage { before, after })
    }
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
        let last_gap = self.last_gap_before(id, target);
        let from = last_gap.map_or(progress.cursor.place(), |gap| gap.end);
        let start = from.offset;
        let subscription = subscription(self.tables.logged_for(id), start);
        let mut walk = self.walk(id, from);
        for extent in self.index.extents_after(start) {
            let candidates = self.index.lists_for(extent, &subscription)?;
            let matches = extent.matches(&candidates, &subscription);
            let held = walk.enter(extent.offsets.clone());
            if matches.is_empty() || held == Coverage::Nothing {
                continue;
            }
            let lists = || matches.iter().map(|found| found.list);
            let is_whole =
                lists().all(|list| extent.coverage_from(list, start) == Coverage::Everything);
            let after_extent = ObjectCursor {
                offset: extent.offsets.end,
                passed: walk.passed + amount(lists().map(|list| list.totals.size()).sum()),
                time: extent.block.bounds.max_time,
            };
            if is_whole && held == Coverage::Everything && !target.is_reached(after_extent) {
                walk.passed = after_extent.passed;
                continue;
            }
            let postings = self.index.postings(extent)?;
            for posting in extent.unconsumed(&postings, &matches) {
                let Some(message) = walk.pass(&posting) else {
                    continue;
                };
                let before_message = ObjectCursor {
                    offset: posting.offset,
                    passed: message.before.passed,
                    time: posting.time,
                };
                if target.is_reached(before_message) {
                    return Ok(before_message);
                }
            }
        }
        Ok(self.end(&progress))
    }

    /// The last gap before which no message has reached `target`, as far as is known without
    /// postings.
    fn last_gap_before(&self, id: ObjectId, target: SeekTarget) -> Option<Gap> {
        let last_where = |is_before: &dyn Fn(Amount) -> bool| {
            // Bisects the offsets, because there can be millions of gaps.
            let mut low = 0;
            let mut high = self.index.end().get();
            let mut found = None;
            while low < high {
                let middle = low + (high - low) / 2;
                let gap = self.tables.last_gap_up_to(id, Offset::new(middle));
                if gap.is_none_or(|gap| is_before(gap.start.passed)) {
                    found = gap;
                    low = middle + 1;
                } else {
                    high = middle;
                }
            }
            found
        };
        match target {
            SeekTarget::Offset(offset) => self.tables.last_gap_up_to(id, offset),
            SeekTarget::Ordinal(ordinal) => last_where(&|passed| passed.messages <= ordinal),
            SeekTarget::Bytes(bytes) => last_where(&|passed| passed.bytes <= bytes),
            SeekTarget::Time(time) => {
                let extents = self.index.extents();
                let earlier = extents.take_while(|extent| extent.block.bounds.max_time < time);
                self.tables.last_gap_up_to(id, earlier.last()?.offsets.end)
            }
        }
    }

    fn walk(&self, id: ObjectId, from: Place) -> Walk<impl Iterator<Item = Gap>> {
        Walk {
            gaps: self.tables.gaps_after(id, from.offset).peekable(),
            passed: from.passed,
        }
    }

    /// What removes the messages at `offsets`, which must ascend. Others than the object's are
    /// ignored.
    pub(super) fn eviction(
        &self,
        id: ObjectId,
        offsets: &[Offset],
    ) -> Result<Eviction, IndexError> {
        let cursor = self.progress(id).cursor;
        let is_pending =
            |at: &Offset| *at < cursor.offset || self.tables.pending(id, *at).is_some();
        let (pending, later): (Vec<_>, Vec<_>) = offsets.iter().copied().partition(is_pending);
        let mut eviction = Eviction {
            pending,
            cursor,
            rewinds: self.tables.rewinds(id),
            ..Eviction::default()
        };
        let Some((first, last)) = later.first().zip(later.last()) else {
            return Ok(eviction);
        };
        let mut from = self.seek(id, SeekTarget::Offset(*first))?.place();
        let mut is_in_gap = false;
        while from.offset <= *last {
            let held = self.held_from(id, from, PAGE)?;
            if held.is_empty() {
                break;
            }
            for HeldMessage { before, after } in held {
                let is_removed = later.binary_search(&before.offset).is_ok();
                match eviction.gaps.last_mut() {
                    Some(gap) if is_removed && is_in_gap => gap.end = after,
                    _ if is_removed => eviction.gaps.push(Gap {
                        start: before,
                        end: after,
                    }),
                    _ => {}
                }
                is_in_gap = is_removed;
                from = after;
            }
        }
        // `apply` would also move the cursor past this gap, but cannot tell the next message's time.
        if let Some(gap) = eviction.gaps.first()
            && gap.start.passed == cursor.passed
        {
            eviction.cursor = self.seek(id, SeekTarget::Offset(gap.end.offset))?;
        }
        Ok(eviction)
    }

    /// The commands that commit what has been `settled` beyond the object's cursor, in ascending
    /// order. Those of the messages that have a row in `dead_letters` stay.
    pub(super) fn settlements(
        &self,
        id: ObjectId,
        settled: &[Offset],
        dead_letters: &BTreeMap<Offset, Pending>,
    ) -> Result<Vec<(ObjectId, ObjectCommand)>, IndexError> {
        let mut commands = Vec::new();
        let runs = settled.chunk_by(|one, next| next.get() - one.get() <= MAX_RUN_DISTANCE);
        for run in runs.flat_map(|run| run.chunks(ObjectTables::ROWS_PER_COMMAND)) {
            let mut eviction = self.eviction(id, run)?;
            // An earlier command may have made a failed message pending meanwhile.
            eviction
                .pending
                .retain(|offset| !dead_letters.contains_key(offset));
            for (offset, row) in dead_letters.range(run[0]..=run[run.len() - 1]) {
                eviction.dead_letters.push((*offset, row.clone()));
            }
            commands.push((id, ObjectCommand::Evict(Box::new(eviction))));
        }
        Ok(commands)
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
            let command = match self.tables.rewinds(object.id) {
                0 => ObjectCommand::Checkpoint(checkpoint),
                rewinds => ObjectCommand::RewoundCheckpoint(rewinds, Box::new(checkpoint)),
            };
            commands.push((object.id, command));
        }
        Ok(commands)
    }

    pub(super) fn has_message_from(&self, id: ObjectId, from: Offset) -> Result<bool, IndexError> {
        let first = self.offsets_from(id, from, Amount::one(1))?;
        Ok(!first.is_empty())
    }

    /// The offsets of the messages from [`Self::held_from`].
    pub(super) fn offsets_from(
        &self,
        id: ObjectId,
        offset: Offset,
        limit: Amount,
    ) -> Result<Vec<Offset>, IndexError> {
        let passed = Amount::default();
        let held = self.held_from(id, Place { offset, passed }, limit)?;
        Ok(held.iter().map(|message| message.before.offset).collect())
    }

    /// The object's next messages: at least one if there is any, and no more once `limit` is
    /// reached. `from` must not be before the object's cursor.
    pub(super) fn held_from(
        &self,
        id: ObjectId,
        from: Place,
        limit: Amount,
    ) -> Result<Vec<HeldMessage>, IndexError> {
        let subscription = subscription(self.tables.logged_for(id), from.offset);
        let mut walk = self.walk(id, from);
        let mut held = Vec::new();
        let mut found = Amount::default();
        let mut blocks = 0;
        for extent in self
            .index
            .extents_after(self.tables.next_held(id, from.offset))
        {
            let candidates = self.index.lists_for(extent, &subscription)?;
            let matches = extent.matches(&candidates, &subscription);
            if matches.is_empty() || walk.enter(extent.offsets.clone()) == Coverage::Nothing {
                continue;
            }
            let postings = self.index.postings(extent)?;
            for posting in extent.unconsumed(&postings, &matches) {
                let Some(message) = walk.pass(&posting) else {
                    continue;
                };
                held.push(message);
                found = found + amount(posting.size());
                if found.messages >= limit.messages || found.bytes >= limit.bytes {
                    return Ok(held);
                }
            }
            blocks += 1;
            if blocks >= MAX_BLOCKS && !held.is_empty() {
                break;
            }
        }
        Ok(held)
    }

    /// The offsets of the first messages of `selection`, at or after `from`.
    pub(super) fn select(
        &self,
        id: ObjectId,
        selection: Selection,
        from: Offset,
        limit: Amount,
    ) -> Result<Vec<Offset>, IndexError> {
        let tables = &self.tables;
        let count = limit.messages as usize;
        if selection == Selection::DeadLetters {
            return Ok(tables.dead_letters_from(id, from).take(count).collect());
        }
        if id == ObjectId::DELAYED {
            let rows = tables.pending_from(id, from).take(count);
            return Ok(rows.map(|(offset, _)| offset).collect());
        }
        let mut offsets: Vec<Offset> = tables.retriable_from(id, from).take(count).collect();
        if selection == Selection::Retries {
            return Ok(offsets);
        }
        let progress = self.progress(id);
        let cursor = progress.cursor.offset;
        let retries_end = offsets.last().copied().filter(|_| offsets.len() == count);
        if retries_end.is_some_and(|last| last < cursor) || progress.after_cursor().messages == 0 {
            return Ok(offsets);
        }
        // Retries can be in gaps, so the two lists interleave. Each may have been cut short.
        let later = self.offsets_from(id, from.max(cursor), limit)?;
        let ends = [retries_end, later.last().copied()];
        let end = ends.into_iter().flatten().min().unwrap_or(Offset::MAX);
        offsets.extend(later);
        offsets.retain(|offset| *offset <= end);
        offsets.sort_unstable();
        Ok(offsets)
    }

    pub(super) fn first_selected(
        &self,
        id: ObjectId,
        selection: Selection,
        from: Offset,
    ) -> Result<Option<Offset>, IndexError> {
        let first = self.select(id, selection, from, Amount::one(1))?;
        Ok(first.first().copied())
    }

    /// Reads the first messages of `selection` in `range`, until `visitor` returns `false`. Returns
    /// the offset before which it has visited all.
    pub(super) fn visit_page(
        &self,
        shard: &Shard,
        id: ObjectId,
        selection: Selection,
        range: Range<Offset>,
        mut visitor: impl FnMut(FetchedMessage<'_>) -> bool,
    ) -> Result<Offset, IndexError> {
        let mut offsets = self.select(id, selection, range.start, PAGE)?;
        let selected_end = match offsets.last() {
            Some(last) => last.next().min(range.end),
            None => range.end,
        };
        offsets.retain(|offset| *offset < range.end);
        let mut visited = 0;
        let read_end = shard.read_messages_while(&offsets, PAGE_SCANNED_BYTES, |message| {
            visited += 1;
            visitor(message)
        })?;
        if visited < offsets.partition_point(|offset| *offset < read_end) {
            // Retention has overtaken the read, and only a new snapshot shows what it has removed.
            return Err(IndexError::Outdated);
        }
        Ok(read_end.min(selected_end))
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
