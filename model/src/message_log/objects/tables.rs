//! The progress and the pending messages of all objects.
//!
//! A deposed leader's command can commit after its successor's. That is safe, because no command
//! moves a cursor back or brings back a message that is done. A rewind does, and therefore fences
//! the commands that were built before it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use rkyv::{Archive, Deserialize, Serialize};

use super::delayed_clients::{DelayedCharge, DelayedClients, DelayedHolder};
use super::delayed_index::DelayedIndex;
use super::gaps::{Gap, Gaps, Place};
use super::requests::ObjectStats;
use super::rows::{
    Amount, ObjectCursor, Pending, PendingRows, Progress, ProgressRows, Routings, Seals,
    message_size,
};
use super::stream_sinks::{Attachment, Rewind, StreamSinks};
use crate::ids::{Digest, ObjectId, Offset, Revision, StreamOffset, TenantId, Timestamp};
use crate::message_log::UnreleasedId;
use crate::message_log::due_lines::DelayedSender;
use crate::message_log::record::Record;
use crate::object::{Partition, ShardCatalog};
use crate::state::row_batches;
use crate::stored_message::{StoredMessage, read_messages};
use crate::table::Table;

/// What a delayed message counts towards the quota, beyond its size: the memory of its row.
const DELAYED_OVERHEAD_BYTES: u64 = 512;
/// A restore assumes that a stream has had fewer messages than this per millisecond.
const MAX_MESSAGES_PER_MS: u64 = 1_000;
/// The least that a restore adds to a stream's offsets, in case the clock is behind.
const MIN_RESTORE_JUMP: u64 = 1_000_000_000;

/// Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub struct ObjectTables {
    /// An object gets its row with its first message.
    progress: Table<ProgressRows>,
    /// Each is after its object's cursor.
    gaps: Gaps,
    stream_sinks: StreamSinks,
    /// Each has a row in `progress`.
    seals: Table<Seals>,
    routings: Table<Routings>,
    /// Each is before its object's cursor, or in a gap. The remaining fields are derived from these
    /// rows.
    pending: Table<PendingRows>,
    /// Each row is in one of these two.
    by_due: OrdSet<(ObjectId, Timestamp, Offset)>,
    delayed_index: DelayedIndex,
    /// A queue's pending messages, except for the dead letters.
    retriable: OrdSet<(ObjectId, Offset)>,
    totals: OrdMap<ObjectId, PendingTotals>,
    /// What each principal's delayed messages count towards the quota, and the same by size.
    delayed_usage: OrdMap<u64, u64>,
    principals_by_usage: OrdSet<(u64, u64)>,
    delayed_clients: DelayedClients,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PendingTotals {
    all: Amount,
    dead_letters: Amount,
}

/// A row in a snapshot, a delta or a backup. `None` stands for a removed one.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ObjectRow {
    Progress(ObjectId, Option<Progress>),
    Pending(ObjectId, Offset, Option<Pending>),
    Gaps(ObjectId, Offset, Option<Vec<u8>>),
    Attachment(ObjectId, Option<Attachment>),
    DelayedCharge(Offset, Option<DelayedCharge>),
    Seal(ObjectId, Option<()>),
    Routing(UnreleasedId, Option<Revision>),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ObjectCommand {
    Checkpoint(ObjectCheckpoint),
    /// Enforces a limit: removes the listed pending messages, and moves the cursor.
    Remove {
        pending: Vec<Offset>,
        cursor: ObjectCursor,
        is_expiry: bool,
    },
    /// An operator's action on some of the pending messages in a range. The reply says where to
    /// continue.
    Resolve(PendingAction, Range<Offset>),
    /// Removes some of the rows of a deleted object.
    Forget,
    /// This and the following commands need cluster version 4.
    Evict(Box<Eviction>),
    /// Makes those of these messages due that are dead letters.
    Retry(Vec<Offset>),
    /// Gives these rows to the messages that the preceding `Append` has added to a source.
    MarkAppended(Vec<Pending>),
    /// Also attaches a new sink to its stream. It must be repeated until the sink has the new
    /// attachment, because it first removes pending rows.
    Rewind(Box<Rewind>),
    /// The checkpoint of a sink that has had this many rewinds.
    RewoundCheckpoint(u32, Box<ObjectCheckpoint>),
    /// Makes the shard reject further messages for a closed partition.
    Seal,
}

/// Removes messages wherever they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Eviction {
    pub pending: Vec<Offset>,
    /// Where the cursor is afterwards, unless it has moved on.
    pub cursor: ObjectCursor,
    pub gaps: Vec<Gap>,
    /// Messages in `gaps` that stay, with these rows.
    pub dead_letters: Vec<(Offset, Pending)>,
    /// A limit removes them, and not an operator or a consumer, so they count as dropped.
    pub is_drop: bool,
    /// It has no effect unless the object has had this many rewinds.
    pub rewinds: u32,
}

/// What an object's consumers have done since its previous checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ObjectCheckpoint {
    pub cursor: ObjectCursor,
    /// Every unacknowledged message that the cursor passes, and the pending ones that have failed.
    pub unacked: Vec<(Offset, Pending)>,
    /// The pending messages that have been acknowledged.
    pub acked: Vec<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum PendingAction {
    RetryDeadLetters,
    PurgeDeadLetters,
    /// Spares the messages that are due, because they may be being published.
    CancelDelayed,
}

/// The progress of the objects that one `Append` adds to, so that each row is written once.
#[derive(Default)]
pub(in crate::message_log) struct Appended {
    progress: BTreeMap<ObjectId, Progress>,
    time: Timestamp,
}

impl ObjectTables {
    /// The most pending messages that one command other than a checkpoint visits.
    pub const ROWS_PER_COMMAND: usize = 4_096;
    /// Limits a queue's messages that await a retry, and separately any object's dead letters.
    pub const MAX_PENDING: u64 = 100_000;
    /// An object with this many gaps gets more only from an operator. They take about 40 MB.
    pub const MAX_GAPS: u64 = 4_000_000;

    pub fn is_empty(&self) -> bool {
        self.progress.len() == 0
    }

    /// `None` if the object has never had a message.
    pub fn progress(&self, id: ObjectId) -> Option<&Progress> {
        self.progress.get(&id)
    }

    /// The objects that have had a message.
    pub fn ids(&self) -> impl Iterator<Item = ObjectId> {
        self.progress.iter().map(|(id, _)| *id)
    }

    pub fn is_sealed(&self, id: ObjectId) -> bool {
        self.seals.contains(&id)
    }

    /// Whether any of the encoded messages is for a sealed partition.
    pub(in crate::message_log) fn has_sealed_key(&self, messages: &[u8]) -> bool {
        if self.seals.len() == 0 {
            return false;
        }
        let messages = read_messages(messages).flatten();
        let keys = messages.flat_map(|message| message.filters.object_keys());
        keys.filter_map(ObjectId::from_key)
            .any(|id| self.is_sealed(id))
    }

    pub(in crate::message_log) fn routed_at(&self, id: UnreleasedId) -> Option<Revision> {
        self.routings.get(&id).copied()
    }

    pub(in crate::message_log) fn set_routed_at(&mut self, id: UnreleasedId, at: Option<Revision>) {
        match at {
            Some(revision) => self.routings.insert(id, revision),
            None => self.routings.remove(&id),
        };
    }

    /// `None` unless this is a sink that reads a stream.
    pub fn attachment(&self, id: ObjectId) -> Option<Attachment> {
        self.stream_sinks.rows.get(&id).copied()
    }

    pub fn rewinds(&self, id: ObjectId) -> u32 {
        self.attachment(id).map_or(0, |row| row.rewinds)
    }

    /// Whether the sink reads its stream, and has had at least this many rewinds.
    pub fn is_attached(&self, id: ObjectId, rewinds: u32) -> bool {
        self.attachment(id)
            .is_some_and(|row| row.rewinds >= rewinds)
    }

    /// The object whose key the messages of `id` are logged for.
    pub fn logged_for(&self, id: ObjectId) -> ObjectId {
        self.attachment(id).map_or(id, |row| row.stream)
    }

    /// The sinks that read a stream. They keep their pending messages beyond its limits.
    pub fn sinks_of(&self, stream: ObjectId) -> impl Iterator<Item = ObjectId> {
        self.stream_sinks.of(stream)
    }

    /// The objects whose progress differs in `later`, a modified clone.
    pub fn changed_ids(&self, later: &Self) -> impl Iterator<Item = ObjectId> + use<> {
        let changes = self.progress.changes_to(&later.progress);
        changes.into_iter().map(|(id, _)| id)
    }

    pub fn pending(&self, id: ObjectId, offset: Offset) -> Option<&Pending> {
        self.pending.get(&(id, offset))
    }

    /// In the order of their offsets.
    pub fn pending_from(
        &self,
        id: ObjectId,
        from: Offset,
    ) -> impl Iterator<Item = (Offset, &Pending)> {
        let rows = self.pending.range((id, from)..=(id, Offset::MAX));
        rows.map(|((_, offset), pending)| (*offset, pending))
    }

    /// A queue's pending messages that are not dead letters, in the order of their offsets.
    pub fn retriable_from(&self, id: ObjectId, from: Offset) -> impl Iterator<Item = Offset> {
        let keys = self.retriable.range((id, from)..=(id, Offset::MAX));
        keys.map(|(_, offset)| *offset)
    }

    /// In the order of their offsets.
    pub fn dead_letters_from(&self, id: ObjectId, from: Offset) -> impl Iterator<Item = Offset> {
        let due = Timestamp::NEVER;
        let keys = self.by_due.range((id, due, from)..=(id, due, Offset::MAX));
        keys.map(|(_, _, offset)| *offset)
    }

    /// The pending messages that may be attempted at `now`, the longest due first. The senders of
    /// delayed messages take turns instead.
    pub fn due(&self, id: ObjectId, now: Timestamp) -> impl Iterator<Item = Offset> {
        let first = (id, Timestamp::default(), Offset::default());
        let keys = self.by_due.range(first..=(id, now, Offset::MAX));
        let delayed = (id == ObjectId::DELAYED).then(|| self.delayed_index.due(now));
        keys.map(|(_, _, offset)| *offset)
            .chain(delayed.into_iter().flatten())
    }

    /// `row` is that of the delayed message at `offset`.
    pub fn delayed_sender(&self, offset: Offset, row: &Pending) -> DelayedSender {
        self.delayed_clients.sender(row.key, offset)
    }

    /// The pending messages of all objects.
    pub fn pending_rows(&self) -> usize {
        self.pending.len()
    }

    pub fn pending_count(&self, id: ObjectId) -> u64 {
        self.totals(id).all.messages
    }

    /// The pending messages other than dead letters.
    pub fn retriable_count(&self, id: ObjectId) -> u64 {
        self.pending_count(id) - self.dead_letters(id).messages
    }

    pub fn dead_letters(&self, id: ObjectId) -> Amount {
        self.totals(id).dead_letters
    }

    /// What the object holds apart from dead letters.
    pub fn waiting(&self, id: ObjectId) -> Amount {
        let Some(progress) = self.progress(id) else {
            return Amount::default();
        };
        let totals = self.totals(id);
        self.held_after_cursor(id, progress) + (totals.all - totals.dead_letters)
    }

    fn held_after_cursor(&self, id: ObjectId, progress: &Progress) -> Amount {
        progress.after_cursor() - self.gaps.totals(id).removed
    }

    pub fn gap_count(&self, id: ObjectId) -> u64 {
        self.gaps.totals(id).gaps
    }

    /// The gaps that end after `offset`, in order.
    pub fn gaps_after(&self, id: ObjectId, offset: Offset) -> impl Iterator<Item = Gap> {
        self.gaps.after(id, offset)
    }

    /// The last gap that starts at or before `offset`.
    pub fn last_gap_up_to(&self, id: ObjectId, offset: Offset) -> Option<Gap> {
        self.gaps.last_up_to(id, offset)
    }

    /// Whether a message of the object is in a gap, and not pending.
    pub fn is_removed(&self, id: ObjectId, offset: Offset) -> bool {
        self.next_held(id, offset) > offset && self.pending(id, offset).is_none()
    }

    /// Whether a message of the object is before its cursor, or in a gap.
    fn is_passed(&self, id: ObjectId, progress: &Progress, offset: Offset) -> bool {
        offset < progress.cursor.offset || self.next_held(id, offset) > offset
    }

    /// Returns `from`, or the end of the gap that contains it.
    pub fn next_held(&self, id: ObjectId, from: Offset) -> Offset {
        match self.gaps.after(id, from).next() {
            Some(gap) if gap.start.offset <= from => gap.end.offset,
            _ => from,
        }
    }

    /// An upper bound on the size of what the object holds after its cursor and within `offsets`.
    pub fn max_held_bytes_in(&self, id: ObjectId, offsets: Range<Offset>) -> u64 {
        let Some(progress) = self.progress(id) else {
            return 0;
        };
        let previous = self.gaps.last_up_to(id, offsets.start);
        let mut run_start = previous.map_or(progress.cursor.place(), |gap| gap.end);
        let mut bytes = 0;
        for gap in self.gaps.after(id, run_start.offset) {
            if run_start.offset >= offsets.end {
                return bytes;
            }
            bytes += (gap.start.passed - run_start.passed).bytes;
            run_start = gap.end;
        }
        if run_start.offset < offsets.end {
            bytes += (progress.appended - run_start.passed).bytes;
        }
        bytes
    }

    /// The offsets of the rows that differ in `later`, a modified clone.
    pub fn changed_pending(&self, later: &Self) -> Vec<(ObjectId, Offset)> {
        let changes = self.pending.changes_to(&later.pending);
        changes.into_iter().map(|(key, _)| key).collect()
    }

    /// The gaps that are new or have grown in `later`, a modified clone.
    pub fn new_gaps(&self, later: &Self) -> Vec<(ObjectId, Gap)> {
        self.gaps.added_in(&later.gaps)
    }

    fn totals(&self, id: ObjectId) -> PendingTotals {
        self.totals.get(&id).copied().unwrap_or_default()
    }

    /// Whether the object would still hold a message of its own anywhere from `first` to `last`.
    pub fn holds_any(&self, id: ObjectId, first: Offset, last: Offset) -> bool {
        let Some(progress) = self.progress(id) else {
            return false;
        };
        if last >= self.next_held(id, first.max(progress.cursor.offset)) {
            return true;
        }
        let next_pending = self.pending_from(id, first).next();
        next_pending.is_some_and(|(offset, _)| offset <= last)
    }

    pub fn stats(&self, id: ObjectId) -> ObjectStats {
        let Some(progress) = self.progress(id) else {
            return ObjectStats::default();
        };
        let totals = self.totals(id);
        let after_cursor = self.held_after_cursor(id, progress);
        let first_pending = self.retriable_from(id, Offset::default()).next();
        let first_pending = first_pending.and_then(|offset| self.pending(id, offset));
        let at_cursor = (after_cursor.messages > 0).then_some(progress.cursor.time);
        let times = [first_pending.map(|row| row.time), at_cursor];
        let oldest = times.into_iter().flatten().min();
        ObjectStats {
            held: after_cursor + totals.all,
            dead_letters: totals.dead_letters.messages,
            oldest,
            first_offset: progress.first_offset(),
            next_offset: progress.next_offset(),
            appended: progress.appended.messages,
            dropped: progress.dropped,
            expired: progress.expired,
        }
    }

    /// What these delayed messages count towards their quota.
    pub const fn delayed_charge(amount: Amount) -> u64 {
        amount.bytes + amount.messages * DELAYED_OVERHEAD_BYTES
    }

    /// The charge for each principal's delayed messages, and its key. The largest comes first.
    pub fn delayed_usage(&self) -> impl Iterator<Item = (u64, u64)> {
        self.principals_by_usage.iter().rev().copied()
    }

    /// The same for the tenants that have any, in the order of their IDs.
    pub fn delayed_usage_of_tenants(&self) -> impl Iterator<Item = (TenantId, u64)> {
        let first = TenantId::new(1).holder_key().unwrap_or_default();
        let usages = self.delayed_usage.range(first..);
        usages.map_while(|(key, charge)| Some((TenantId::of_holder_key(*key)?, *charge)))
    }

    /// The same for the clients of one principal.
    pub fn delayed_usage_within(&self, principal: u64) -> impl Iterator<Item = (u64, u64)> {
        self.delayed_clients.of(principal)
    }

    /// The largest holder of delayed messages. May visit all their rows.
    pub fn largest_delayed_holder(&self) -> Option<DelayedHolder> {
        let (charge, principal) = self.delayed_usage().next()?;
        if let Some((usage, client)) = self.delayed_clients.of(principal).next()
            && 2 * usage >= charge
        {
            return Some(DelayedHolder {
                offset: self.delayed_clients.first_offset(client)?,
                charge: usage,
                is_one_client: true,
            });
        }
        let mut rows = self.pending_from(ObjectId::DELAYED, Offset::default());
        let (offset, _) = rows.find(|(_, row)| row.key == principal)?;
        Some(DelayedHolder {
            offset,
            charge,
            is_one_client: false,
        })
    }

    /// Adds a message to the objects that it is logged for. Must be followed by `finish_append`.
    #[inline]
    pub(in crate::message_log) fn append(
        &mut self,
        appended: &mut Appended,
        message: &StoredMessage<'_>,
        offset: Offset,
        time: Timestamp,
    ) {
        for id in message.filters.object_keys().filter_map(ObjectId::from_key) {
            let bytes = message_size(message.topic, message.body);
            let stored = || self.progress(id).cloned().unwrap_or_default();
            appended.time = time;
            let progress = appended.progress.entry(id).or_insert_with(stored);
            if progress.after_cursor().messages == 0 {
                progress.cursor.offset = offset;
                progress.cursor.time = time;
            }
            progress.appended = progress.appended + Amount::one(bytes);
            if id != ObjectId::DELAYED {
                continue;
            }
            progress.cursor.offset = offset.next();
            progress.cursor.passed = progress.appended;
            if let Some(record) = Record::decode(message.body)
                && let Some(delay) = record.delay
            {
                let principal = record.author.delayed_key(message.topic);
                // An anonymous client has its principal's whole share. A stamp implies version 4.
                let has_siblings =
                    record.author.principal.is_some() || crate::tenant::is_qualified(message.topic);
                if has_siblings && delay.stamp.is_some() {
                    let charge = DelayedCharge {
                        principal,
                        client: record.author.client_key(),
                        bytes: Self::delayed_charge(Amount::one(bytes)),
                    };
                    self.set_delayed_charge(offset, Some(charge));
                }
                let pending = Pending::new(time, bytes, principal, delay.due);
                self.set_pending(id, offset, Some(pending));
            }
        }
    }

    pub(in crate::message_log) fn finish_append(&mut self, appended: Appended) {
        for (stream, grown) in &appended.progress {
            for sink in self.stream_sinks.of(*stream) {
                let mut progress = self.progress.get(&sink).cloned().unwrap_or_default();
                if progress.after_cursor().messages == 0 {
                    progress.cursor.time = appended.time;
                }
                progress.appended = grown.appended;
                self.progress.insert(sink, progress);
            }
        }
        self.progress.extend(appended.progress);
    }

    /// For [`ObjectCommand::Resolve`], returns the number of messages and where to continue.
    pub fn execute(
        &mut self,
        id: ObjectId,
        command: &ObjectCommand,
        time: Timestamp,
    ) -> Option<(u32, Offset)> {
        let mut progress = match command {
            ObjectCommand::Rewind(_) | ObjectCommand::Seal => {
                self.progress(id).cloned().unwrap_or_default()
            }
            _ => self.progress(id)?.clone(),
        };
        if self.is_fenced(id, command) {
            return None;
        }
        self.remove_from_sinks(id, command);
        match command {
            ObjectCommand::Seal => _ = self.seals.insert(id, ()),
            ObjectCommand::Rewind(rewind) => self.rewind(id, &mut progress, rewind),
            ObjectCommand::RewoundCheckpoint(_, checkpoint) => {
                self.checkpoint(id, &mut progress, checkpoint);
            }
            ObjectCommand::Checkpoint(checkpoint) => self.checkpoint(id, &mut progress, checkpoint),
            ObjectCommand::Remove {
                pending,
                cursor,
                is_expiry,
            } => {
                let mut removed = 0;
                // A stream sink's own limit is for dead letters, and `cursor` may predate a rewind.
                if self.attachment(id).is_none() {
                    removed = self.advance(id, &mut progress, *cursor);
                }
                for offset in pending {
                    removed += u64::from(self.set_pending(id, *offset, None).is_some());
                }
                if *is_expiry {
                    progress.expired += removed;
                } else {
                    progress.dropped += removed;
                }
            }
            ObjectCommand::Resolve(action, range) => {
                return Some(self.resolve(id, *action, range, time));
            }
            ObjectCommand::Forget => {
                self.forget(id);
                return None;
            }
            ObjectCommand::Evict(eviction) => self.evict(id, &mut progress, eviction),
            ObjectCommand::MarkAppended(rows) => self.mark_appended(id, &mut progress, rows),
            ObjectCommand::Retry(offsets) => {
                for offset in offsets {
                    let row = self.pending(id, *offset).filter(|row| row.is_dead_letter());
                    if let Some(row) = row.cloned() {
                        self.set_pending(id, *offset, Some(row.retried_at(time)));
                    }
                }
            }
        }
        self.progress.insert(id, progress);
        None
    }

    fn is_fenced(&self, id: ObjectId, command: &ObjectCommand) -> bool {
        match command {
            ObjectCommand::Checkpoint(_) => self.rewinds(id) != 0,
            ObjectCommand::RewoundCheckpoint(rewinds, _) => self.rewinds(id) != *rewinds,
            ObjectCommand::Evict(eviction) => self.rewinds(id) != eviction.rewinds,
            ObjectCommand::Rewind(rewind) => self.is_attached(id, rewind.attachment.rewinds),
            _ => false,
        }
    }

    /// The sinks of a stream lose, and count, the waiting messages that `command` removes from it.
    fn remove_from_sinks(&mut self, stream: ObjectId, command: &ObjectCommand) {
        let sinks: Vec<ObjectId> = self.sinks_of(stream).collect();
        for sink in sinks {
            let mut progress = self.progress(sink).cloned().unwrap_or_default();
            match command {
                ObjectCommand::Remove {
                    cursor, is_expiry, ..
                } => {
                    let removed = self.advance(sink, &mut progress, *cursor);
                    if *is_expiry {
                        progress.expired += removed;
                    } else {
                        progress.dropped += removed;
                    }
                }
                ObjectCommand::Evict(eviction) => {
                    let mut waiting = Eviction::clone(eviction);
                    waiting.pending.clear();
                    self.evict(sink, &mut progress, &waiting);
                }
                _ => return,
            }
            self.progress.insert(sink, progress);
        }
    }

    fn rewind(&mut self, id: ObjectId, progress: &mut Progress, rewind: &Rewind) {
        let stream = rewind.attachment.stream;
        let kept = self.progress(stream).cloned().unwrap_or_default();
        let mut cursor = rewind.cursor;
        if cursor.passed.messages < kept.cursor.passed.messages {
            cursor = kept.cursor;
        }
        // A pending message that the stream has lost stays pending, in the stream's gap.
        let replayed: Vec<Offset> = self
            .pending_from(id, cursor.offset)
            .map(|(offset, _)| offset)
            .filter(|offset| !self.is_removed(stream, *offset))
            .take(Self::ROWS_PER_COMMAND)
            .collect();
        for offset in &replayed {
            self.set_pending(id, *offset, None);
        }
        if replayed.len() == Self::ROWS_PER_COMMAND {
            return;
        }
        progress.cursor = cursor;
        progress.appended = kept.appended;
        self.gaps.replace(id, stream, cursor.offset);
        self.pass_gaps(id, progress);
        self.stream_sinks.set(id, Some(rewind.attachment));
    }

    fn checkpoint(&mut self, id: ObjectId, progress: &mut Progress, checkpoint: &ObjectCheckpoint) {
        let previous = progress.cursor.offset;
        // A message may have been removed while it was being delivered.
        let mut unacked: Vec<_> = checkpoint.unacked.iter().collect();
        unacked.retain(|(offset, _)| !self.is_removed(id, *offset));
        self.advance(id, progress, checkpoint.cursor);
        let passed = previous..progress.cursor.offset;
        for (offset, pending) in unacked {
            let stored = self.pending(id, *offset);
            let is_newer =
                stored.is_some_and(|stored| stored.failed_attempts < pending.failed_attempts);
            if is_newer || passed.contains(offset) {
                self.set_pending(id, *offset, Some(pending.clone()));
            }
        }
        for offset in &checkpoint.acked {
            self.set_pending(id, *offset, None);
        }
    }

    /// A source has no other messages after its cursor, so their offsets are consecutive.
    fn mark_appended(&mut self, id: ObjectId, progress: &mut Progress, rows: &[Pending]) {
        if progress.after_cursor().messages != rows.len() as u64 {
            return;
        }
        let cursor = &mut progress.cursor;
        for mut row in rows.iter().cloned() {
            row.time = cursor.time;
            self.set_pending(id, cursor.offset, Some(row));
            cursor.offset = cursor.offset.next();
        }
        cursor.passed = progress.appended;
    }

    fn evict(&mut self, id: ObjectId, progress: &mut Progress, eviction: &Eviction) {
        // A message may have been removed while it was being delivered.
        let mut dead_letters: Vec<_> = eviction.dead_letters.iter().collect();
        dead_letters.retain(|(offset, _)| !self.is_passed(id, progress, *offset));
        let mut removed = self.advance(id, progress, eviction.cursor);
        for offset in &eviction.pending {
            removed += u64::from(self.set_pending(id, *offset, None).is_some());
        }
        let held = self.held_after_cursor(id, progress);
        let cursor = progress.cursor.place();
        let is_held = |gap: &Gap| {
            cursor.precedes(gap.end)
                && gap.end.passed.messages <= progress.appended.messages
                && gap.end.passed.bytes <= progress.appended.bytes
        };
        let gaps = eviction.gaps.iter().copied().filter(is_held).collect();
        self.gaps.insert(id, gaps);
        self.pass_gaps(id, progress);
        removed += (held - self.held_after_cursor(id, progress)).messages;
        if eviction.is_drop {
            progress.dropped += removed;
        }
        for (offset, row) in dead_letters {
            if self.is_passed(id, progress, *offset) {
                self.set_pending(id, *offset, Some(row.clone()));
            }
        }
    }

    /// Moves the cursor forwards, unless that would pass no message or more than there are. Returns
    /// the number of held messages that it has passed.
    fn advance(&mut self, id: ObjectId, progress: &mut Progress, cursor: ObjectCursor) -> u64 {
        let passed = (cursor.passed - progress.cursor.passed).messages;
        let is_valid = (1..=progress.after_cursor().messages).contains(&passed);
        if !is_valid || cursor.offset <= progress.cursor.offset {
            return 0;
        }
        let held = self.held_after_cursor(id, progress);
        progress.cursor = cursor;
        self.pass_gaps(id, progress);
        (held - self.held_after_cursor(id, progress)).messages
    }

    /// Keeps the cursor out of gaps.
    fn pass_gaps(&mut self, id: ObjectId, progress: &mut Progress) {
        if let Some(Place { offset, passed }) = self.gaps.pass(id, progress.cursor.place()) {
            progress.cursor.offset = offset;
            progress.cursor.passed = passed;
        }
    }

    fn resolve(
        &mut self,
        id: ObjectId,
        action: PendingAction,
        range: &Range<Offset>,
        time: Timestamp,
    ) -> (u32, Offset) {
        let rows = self.first_rows(id, range);
        let next = match rows.get(Self::ROWS_PER_COMMAND - 1) {
            Some((last, _)) => last.next(),
            None => range.end,
        };
        let mut count = 0;
        for (offset, pending) in rows {
            let replacement = match action {
                PendingAction::RetryDeadLetters if pending.is_dead_letter() => {
                    Some(pending.retried_at(time))
                }
                PendingAction::PurgeDeadLetters if pending.is_dead_letter() => None,
                PendingAction::CancelDelayed if pending.due > time => None,
                _ => continue,
            };
            self.set_pending(id, offset, replacement);
            count += 1;
        }
        (count, next)
    }

    fn forget(&mut self, id: ObjectId) {
        for (offset, _) in self.first_rows(id, &(Offset::default()..Offset::MAX)) {
            self.set_pending(id, offset, None);
        }
        self.gaps.forget(id, Self::ROWS_PER_COMMAND);
        if self.pending_count(id) == 0 && self.gap_count(id) == 0 {
            self.progress.remove(&id);
            self.seals.remove(&id);
            self.stream_sinks.set(id, None);
        }
    }

    fn first_rows(&self, id: ObjectId, range: &Range<Offset>) -> Vec<(Offset, Pending)> {
        self.pending_from(id, range.start)
            .take_while(|(offset, _)| *offset < range.end)
            .take(Self::ROWS_PER_COMMAND)
            .map(|(offset, pending)| (offset, pending.clone()))
            .collect()
    }

    /// The only writer of `pending` and of what is derived from it. Returns the previous row.
    fn set_pending(
        &mut self,
        id: ObjectId,
        offset: Offset,
        new: Option<Pending>,
    ) -> Option<Pending> {
        let old = match &new {
            Some(new) => self.pending.insert((id, offset), new.clone()),
            None => self.pending.remove(&(id, offset)),
        };
        let mut totals = self.totals(id);
        if let Some(old) = &old {
            let amount = Amount::one(old.bytes);
            self.remove_due(id, offset, old);
            totals.all = totals.all - amount;
            if old.is_dead_letter() {
                totals.dead_letters = totals.dead_letters - amount;
            }
            if id == ObjectId::DELAYED {
                let charge = Self::delayed_charge(amount);
                self.update_usage(old.key, |usage| usage - charge);
                if new.is_none() {
                    self.delayed_clients.set(offset, None);
                }
            } else {
                self.retriable.remove(&(id, offset));
            }
        }
        if let Some(new) = new {
            let amount = Amount::one(new.bytes);
            self.insert_due(id, offset, &new);
            totals.all = totals.all + amount;
            if new.is_dead_letter() {
                totals.dead_letters = totals.dead_letters + amount;
            }
            if id == ObjectId::DELAYED {
                self.update_usage(new.key, |usage| usage + Self::delayed_charge(amount));
            } else if !new.is_dead_letter() {
                self.retriable.insert((id, offset));
            }
        }
        if totals.all.messages == 0 {
            self.totals.remove(&id);
        } else {
            self.totals.insert(id, totals);
        }
        old
    }

    /// The charge names the client under which the message is indexed. Either row may come first.
    fn set_delayed_charge(&mut self, offset: Offset, charge: Option<DelayedCharge>) {
        let id = ObjectId::DELAYED;
        let Some(row) = self.pending(id, offset).cloned() else {
            return self.delayed_clients.set(offset, charge);
        };
        self.remove_due(id, offset, &row);
        self.delayed_clients.set(offset, charge);
        self.insert_due(id, offset, &row);
    }

    fn insert_due(&mut self, id: ObjectId, offset: Offset, row: &Pending) {
        if id == ObjectId::DELAYED && !row.is_dead_letter() {
            let sender = self.delayed_sender(offset, row);
            self.delayed_index.insert(sender, offset, row);
        } else {
            self.by_due.insert((id, row.due, offset));
        }
    }

    fn remove_due(&mut self, id: ObjectId, offset: Offset, row: &Pending) {
        if id == ObjectId::DELAYED && !row.is_dead_letter() {
            let sender = self.delayed_sender(offset, row);
            self.delayed_index.remove(sender, offset, row);
        } else {
            self.by_due.remove(&(id, row.due, offset));
        }
    }

    fn update_usage(&mut self, key: u64, update: impl FnOnce(u64) -> u64) {
        let old = self.delayed_usage.remove(&key).unwrap_or(0);
        self.principals_by_usage.remove(&(old, key));
        let new = update(old);
        if new > 0 {
            self.delayed_usage.insert(key, new);
            self.principals_by_usage.insert((new, key));
        }
    }

    /// All rows, in batches of the size of a snapshot's chunk.
    pub fn row_batches(&self) -> impl Iterator<Item = Vec<ObjectRow>> + Send + Sync + use<> {
        let to_progress = |(id, progress)| ObjectRow::Progress(id, Some(progress));
        let to_pending = |((id, offset), pending)| ObjectRow::Pending(id, offset, Some(pending));
        let progress = row_batches(&self.progress);
        let progress = progress.map(move |rows| rows.into_iter().map(to_progress).collect());
        let pending = row_batches(&self.pending);
        let pending = pending.map(move |rows| rows.into_iter().map(to_pending).collect());
        let to_gaps =
            |((id, key), page): (_, Arc<[u8]>)| ObjectRow::Gaps(id, key, Some(page.to_vec()));
        let gaps = row_batches(&self.gaps.pages);
        let gaps = gaps.map(move |rows| rows.into_iter().map(to_gaps).collect());
        let to_attachment = |(id, row)| ObjectRow::Attachment(id, Some(row));
        let sinks = row_batches(&self.stream_sinks.rows);
        let sinks = sinks.map(move |rows| rows.into_iter().map(to_attachment).collect());
        let to_charge = |(offset, row)| ObjectRow::DelayedCharge(offset, Some(row));
        let charges = row_batches(&self.delayed_clients.rows);
        let charges = charges.map(move |rows| rows.into_iter().map(to_charge).collect());
        let to_seal = |(id, ())| ObjectRow::Seal(id, Some(()));
        let seals = row_batches(&self.seals);
        let seals = seals.map(move |rows| rows.into_iter().map(to_seal).collect());
        let to_routing = |(id, revision)| ObjectRow::Routing(id, Some(revision));
        let routings = row_batches(&self.routings);
        let routings = routings.map(move |rows| rows.into_iter().map(to_routing).collect());
        progress
            .chain(seals)
            .chain(routings)
            .chain(pending)
            .chain(gaps)
            .chain(sinks)
            .chain(charges)
    }

    pub(in crate::message_log) fn changes_to(&self, later: &Self) -> Vec<ObjectRow> {
        let mut rows = Vec::new();
        for (id, progress) in self.progress.changes_to(&later.progress) {
            rows.push(ObjectRow::Progress(id, progress));
        }
        for ((id, offset), pending) in self.pending.changes_to(&later.pending) {
            rows.push(ObjectRow::Pending(id, offset, pending));
        }
        for ((id, key), page) in self.gaps.pages.changes_to(&later.gaps.pages) {
            rows.push(ObjectRow::Gaps(id, key, page.map(|page| page.to_vec())));
        }
        for (id, row) in self.stream_sinks.rows.changes_to(&later.stream_sinks.rows) {
            rows.push(ObjectRow::Attachment(id, row));
        }
        for (id, row) in self.seals.changes_to(&later.seals) {
            rows.push(ObjectRow::Seal(id, row));
        }
        for (id, row) in self.routings.changes_to(&later.routings) {
            rows.push(ObjectRow::Routing(id, row));
        }
        let charges = &self.delayed_clients.rows;
        for (offset, row) in charges.changes_to(&later.delayed_clients.rows) {
            rows.push(ObjectRow::DelayedCharge(offset, row));
        }
        rows
    }

    pub fn apply_rows(&mut self, rows: Vec<ObjectRow>) {
        for row in rows {
            match row {
                ObjectRow::Progress(id, Some(progress)) => _ = self.progress.insert(id, progress),
                ObjectRow::Progress(id, None) => _ = self.progress.remove(&id),
                ObjectRow::Pending(id, offset, pending) => {
                    _ = self.set_pending(id, offset, pending);
                }
                ObjectRow::Seal(id, Some(())) => _ = self.seals.insert(id, ()),
                ObjectRow::Seal(id, None) => _ = self.seals.remove(&id),
                ObjectRow::Routing(id, revision) => self.set_routed_at(id, revision),
                ObjectRow::Attachment(id, row) => self.stream_sinks.set(id, row),
                ObjectRow::DelayedCharge(offset, row) => self.set_delayed_charge(offset, row),
                ObjectRow::Gaps(id, key, page) => self.gaps.set_page(id, key, page.map(Arc::from)),
            }
        }
    }

    /// Adapts the rows to the `catalog` with which they are restored at `time`. Readers may have
    /// seen messages that the copy lacks, so each stream continues beyond the offsets that those
    /// can have had, also in an earlier restore from the same copy.
    pub fn rebuild(&mut self, catalog: &ShardCatalog, time: Timestamp) {
        // The catalog decides again which partitions are closed, and no packet ID is restored.
        self.seals = Table::default();
        self.routings = Table::default();
        // The rows can be newer than the catalog, and lack a stream that was being deleted.
        let appended = |id| self.stats(id).appended;
        let is_known = |id| catalog.contains(id) && appended(id) == appended(self.logged_for(id));
        // The catalog is going to adopt the partitions that it has missed.
        let is_kept = |id| is_known(id) || catalog.whole().has_missed(id);
        let unknown: Vec<ObjectId> = self.ids().filter(|id| !is_kept(*id)).collect();
        for id in unknown {
            while self.progress.contains(&id) {
                self.forget(id);
            }
        }
        for Partition { object, .. } in catalog.partitions() {
            if let Some((mut row, input)) = self.attachment(object.id).zip(object.spec.input()) {
                // A rewind that the catalog lacks would fence every worker.
                row.rewinds = row.rewinds.min(input.rewinds);
                self.stream_sinks.set(object.id, Some(row));
            }
            let mut progress = self.progress(object.id).cloned().unwrap_or_default();
            let age_ms = time.millis_since(object.created);
            let earlier_jumps = progress.jumps.len() as u64 * MIN_RESTORE_JUMP;
            let reachable = age_ms
                .saturating_mul(MAX_MESSAGES_PER_MS)
                .saturating_add(earlier_jumps);
            let base = progress.next_offset().get().max(reachable);
            let next = StreamOffset::new(base.saturating_add(MIN_RESTORE_JUMP));
            progress.jumps.push((progress.appended.messages, next));
            self.progress.insert(object.id, progress);
        }
    }

    pub(in crate::message_log) fn digest(&self) -> Digest {
        let rows = self.progress.digest().with(self.pending.digest());
        rows.with(self.gaps.pages.digest())
            .with(self.seals.digest())
            .with(self.routings.digest())
            .with(self.stream_sinks.rows.digest())
            .with(self.delayed_clients.rows.digest())
    }

    pub(in crate::message_log) fn validate(&self) {
        self.progress.validate();
        self.pending.validate();
        self.seals.validate();
        self.routings.validate();
        self.gaps.pages.validate();
        self.stream_sinks.rows.validate();
        self.delayed_clients.rows.validate();
        for (id, progress) in self.progress.iter() {
            let mut previous = progress.cursor.place();
            for gap in self.gaps.after(*id, Offset::default()) {
                assert!(previous.precedes(gap.start), "{gap:?} follows no message");
                previous = gap.end;
            }
        }
        let indexed = self.by_due.len() + self.delayed_index.len();
        assert_eq!(indexed, self.pending.len());
        for ((id, offset), _) in self.pending.iter() {
            let is_passed = |progress| self.is_passed(*id, progress, *offset);
            assert!(
                self.progress(*id).is_some_and(is_passed),
                "pending message {offset} is neither before its cursor nor in a gap"
            );
        }
    }
}
