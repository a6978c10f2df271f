//! Decides when the messages of a queue, or the delayed messages, are *ready* for a consumer, and
//! records what becomes of them until a checkpoint has committed that.
//!
//! ```text
//! scanned, or pending and due ──> loaded ──> ready ──> acked
//!                 ^                            |
//!                 `──── checkpoint <──────── failed ──> checkpoint ──> dead letter
//! ```
//!
//! A failed message thus waits in the shard's state, so neither its backoff nor its count of
//! attempts depends on this leader. An ordered queue also keeps it loaded, where it holds back its
//! publisher's later messages.
//!
//! While too many messages wait for their predecessors or for a retry, the queue is *crowded*. A
//! publisher that has its share of them is then *deferred*: the scan passes over its messages, and a
//! *refill* loads them later. The cursor stops at the first of those. Beyond it, an ack is committed
//! as a gap, and a failed message stays loaded until the cursor can pass it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{ObjectId, Offset, Timestamp};
use quorate_model::message_log::objects::{
    Failure, ObjectOutcomes, ObjectTables, Pending, message_size,
};
use quorate_model::message_log::{FailedAttempt, FetchedMessage, Record};
use quorate_model::object::DeliveryPolicy;

use super::deferred::{Deferred, Refill};

/// A queue is crowded with this many loaded messages that no consumer holds, or this many retries.
pub(super) const CROWD: usize = 8_192;
pub(super) const CROWD_OF_RETRIES: u64 = ObjectTables::MAX_PENDING / 2;
/// The bounds of a publisher's share of `CROWD`.
const MIN_SHARE: usize = 2;
const MAX_SHARE: usize = 1_024;
/// While a publisher is deferred, the scan pauses at this many uncommitted acks, or this many gaps.
const MAX_ACKS_AHEAD: usize = 500_000;
const MAX_GAPS: u64 = ObjectTables::MAX_GAPS / 2;
/// No new message is loaded while this many are loaded or have failed since the last checkpoint. A
/// deferred publisher counts as one. That bounds the size of a checkpoint.
const MAX_UNCOMMITTED: usize = 32_768;

pub(super) struct Schedule {
    pub(super) id: ObjectId,
    pub(super) policy: DeliveryPolicy,
    pub(super) cluster_version: u16,
    /// Has every scanned message from the object's cursor on, unless that is acked, removed,
    /// deferred or in `failed`.
    loaded: BTreeMap<Offset, Pending>,
    /// The number of each publisher's messages in `loaded`. None is zero.
    loaded_counts: BTreeMap<u64, usize>,
    deferred: Deferred,
    /// For an ordered queue, `loaded` by publisher. Only the first of each can be ready.
    by_publisher: BTreeSet<(u64, Offset)>,
    /// The outcomes that have not been committed.
    failed: BTreeMap<Offset, Pending>,
    acked: BTreeSet<Offset>,
    /// The attempts under the previous leader whose messages the scan has yet to reach.
    unscanned_failures: BTreeMap<Offset, FailedAttempt>,
    /// The offset after the last message that has had an outcome.
    settled_end: Offset,
    /// The remaining fields are as of the latest `refresh`.
    now: Timestamp,
    /// Has the dead letters only before cluster version 4, in which they have their own limit.
    pending_count: u64,
    /// Each publisher's retries that are not loaded. Empty unless the retries crowd the queue.
    retry_counts: BTreeMap<u64, usize>,
    gap_count: u64,
}

impl Schedule {
    pub(super) fn new(id: ObjectId, policy: DeliveryPolicy, cluster_version: u16) -> Self {
        Self {
            id,
            policy,
            cluster_version,
            loaded: BTreeMap::new(),
            loaded_counts: BTreeMap::new(),
            deferred: Deferred::default(),
            by_publisher: BTreeSet::new(),
            failed: BTreeMap::new(),
            unscanned_failures: BTreeMap::new(),
            acked: BTreeSet::new(),
            settled_end: Offset::default(),
            now: Timestamp::default(),
            pending_count: 0,
            retry_counts: BTreeMap::new(),
            gap_count: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.loaded.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.loaded.is_empty() && self.pending_count == 0 && self.deferred.is_empty()
    }

    pub(super) fn get(&self, offset: Offset) -> Option<&Pending> {
        self.loaded.get(&offset)
    }

    /// Whether the scan must pause.
    pub(super) fn is_full(&self) -> bool {
        let is_far_ahead = self.acked.len() >= MAX_ACKS_AHEAD || self.gap_count >= MAX_GAPS;
        self.has_too_many_rows() || is_far_ahead && !self.deferred.is_empty()
    }

    fn has_too_many_rows(&self) -> bool {
        self.pending_count >= ObjectTables::MAX_PENDING
            || self.loaded.len() + self.failed.len() + self.deferred.len() >= MAX_UNCOMMITTED
    }

    /// Deferring needs gaps.
    pub(super) const fn can_defer(&self) -> bool {
        self.cluster_version >= 4
    }

    /// Whether the object no longer has the message to deliver. `tables` may be older than it.
    pub(super) fn is_gone(&self, tables: &ObjectTables, offset: Offset) -> bool {
        let progress = tables.progress(self.id);
        if progress.is_some_and(|progress| offset < progress.cursor.offset) {
            let row = tables.pending(self.id, offset);
            return row.is_none_or(Pending::is_dead_letter);
        }
        tables.is_removed(self.id, offset)
    }

    /// The publisher's messages that are loaded or await a retry.
    fn outstanding(&self, key: u64) -> usize {
        let counts = [&self.loaded_counts, &self.retry_counts];
        counts.into_iter().filter_map(|map| map.get(&key)).sum()
    }

    fn share(&self) -> usize {
        let publishers = self.loaded_counts.len().max(self.retry_counts.len());
        (CROWD / publishers.max(1)).clamp(MIN_SHARE, MAX_SHARE)
    }

    /// Whether the queue or the publisher is within `1 / divisor` of its limit. `queued` is the
    /// number of loaded messages that no consumer holds.
    fn has_room(&self, key: u64, queued: usize, divisor: usize) -> bool {
        let is_crowded = queued >= CROWD / divisor || self.pending_count >= CROWD_OF_RETRIES;
        !is_crowded || self.outstanding(key) < self.share() / divisor
    }

    /// Only refills let the cursor free the rows beyond it, so each publisher may always load one.
    fn can_refill(&self, key: u64, queued: usize, divisor: usize) -> bool {
        let has_room = !self.has_too_many_rows() && self.has_room(key, queued, divisor);
        has_room || self.outstanding(key) == 0
    }

    /// Loads or defers the message, and returns whether it has loaded it. The scan must call this
    /// in offset order.
    pub(super) fn on_scanned(&mut self, message: &FetchedMessage<'_>, queued: usize) -> bool {
        let row = new_row(message);
        if self.deferred.get(row.key).is_some() {
            return false;
        }
        if self.can_defer() && !self.has_room(row.key, queued, 1) {
            self.deferred.set(row.key, message.offset);
            return false;
        }
        self.load_new(message.offset, row);
        true
    }

    /// Whether [`Self::start_refill`] may have something to do.
    pub(super) fn may_need_refill(&self) -> bool {
        self.deferred.has_marked()
    }

    /// Waits until half of the room is free, so that one refill loads many messages.
    pub(super) fn start_refill(&mut self, queued: usize) -> Option<Refill> {
        loop {
            let refill = self.deferred.take_marked()?;
            if self.can_refill(refill.key, queued, 2) {
                return Some(refill);
            }
        }
    }

    /// Takes the next of the object's messages from the refill's start on. Returns whether it has
    /// loaded it.
    pub(super) fn on_rescanned(
        &mut self,
        refill: &mut Refill,
        message: &FetchedMessage<'_>,
        queued: usize,
    ) -> bool {
        let offset = message.offset;
        let row = new_row(message);
        let key = row.key;
        let from = self.deferred.get(key);
        let is_next = from.is_some_and(|from| (refill.start..=offset).contains(&from));
        // A consumer may have got the message from the previous leader.
        if !is_next || refill.refused.contains(&key) || self.acked.contains(&offset) {
            return false;
        }
        if !self.can_refill(key, queued, 1) {
            self.deferred.set(key, offset);
            refill.refused.insert(key);
            return false;
        }
        self.deferred.set(key, offset.next());
        self.load_new(offset, row);
        true
    }

    /// The refill has offered every message before `end`, and the scan every one before `scanned_to`.
    pub(super) fn finish_refill(&mut self, refill: &Refill, end: Offset, scanned_to: Offset) {
        let end = end.max(refill.start);
        for key in self.deferred.keys_in(refill.start..=end) {
            if refill.refused.contains(&key) {
                continue;
            }
            if end >= scanned_to {
                self.deferred.remove(key);
            } else {
                self.deferred.set(key, end);
            }
        }
        self.deferred.mark(refill.key);
    }

    fn load_new(&mut self, offset: Offset, row: Pending) {
        self.load(offset, row);
        if let Some(attempt) = self.unscanned_failures.remove(&offset) {
            self.on_failed(attempt, offset.next(), self.now);
        }
    }

    fn load(&mut self, offset: Offset, row: Pending) {
        if self.policy.is_ordered {
            self.by_publisher.insert((row.key, offset));
        }
        let key = row.key;
        if self.loaded.insert(offset, row).is_none() {
            *self.loaded_counts.entry(key).or_default() += 1;
        }
    }

    /// Returns the publisher's next message, which may have become ready.
    pub(super) fn unload(&mut self, offset: Offset) -> Option<Offset> {
        let row = self.loaded.remove(&offset)?;
        self.by_publisher.remove(&(row.key, offset));
        let Entry::Occupied(mut count) = self.loaded_counts.entry(row.key) else {
            panic!("message {offset} was not counted for its publisher");
        };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
        self.deferred.mark(row.key);
        self.first_of(row.key)
    }

    fn first_of(&self, key: u64) -> Option<Offset> {
        let range = (key, Offset::default())..=(key, Offset::MAX);
        let first = self.by_publisher.range(range).next();
        first.map(|(_, offset)| *offset)
    }

    /// The message's row, if it is ready.
    pub(super) fn ready(&self, offset: Offset) -> Option<&Pending> {
        let row = self.get(offset)?;
        let is_next = !self.policy.is_ordered || self.first_of(row.key) == Some(offset);
        let is_due = row.due <= self.now && !self.failed.contains_key(&offset);
        (is_next && is_due).then_some(row)
    }

    /// A late ack counts too, even for a dead letter. Returns a message that may have become ready.
    pub(super) fn on_acked(&mut self, offset: Offset) -> Option<Offset> {
        self.settled_end = self.settled_end.max(offset.next());
        self.failed.remove(&offset);
        self.acked.insert(offset);
        self.unload(offset)
    }

    /// Returns false if the attempt has been counted before, or its message is not loaded.
    pub(super) fn on_failed(
        &mut self,
        attempt: FailedAttempt,
        scanned_to: Offset,
        now: Timestamp,
    ) -> bool {
        let FailedAttempt { offset, number, .. } = attempt;
        if offset >= scanned_to {
            self.unscanned_failures.insert(offset, attempt.clone());
        }
        let row = self.loaded.get_mut(&offset);
        let Some(row) = row.filter(|row| row.failed_attempts < number) else {
            return false;
        };
        row.failed_attempts = number;
        let has_expired = attempt.failure == Failure::Expired;
        row.last_failure = Some(attempt.failure);
        row.due = if row.failed_attempts < self.policy.max_attempts && !has_expired {
            now.plus_millis(self.policy.backoff_ms_after(row.failed_attempts))
        } else {
            Timestamp::NEVER
        };
        self.settled_end = self.settled_end.max(offset.next());
        if self.deferred.first().is_some_and(|first| first <= offset) {
            // Only a message before the cursor can be pending.
            return true;
        }
        self.failed.insert(offset, row.clone());
        // In an ordered queue, even a dead letter holds the others back until it is committed. The
        // next leader could otherwise deliver it after them.
        if !self.policy.is_ordered {
            self.unload(offset);
        }
        true
    }

    /// Returns what to commit, if anything. The scan has offered every message before `scanned_to`.
    pub(super) fn outcomes(
        &mut self,
        tables: &ObjectTables,
        scanned_to: Offset,
    ) -> Option<ObjectOutcomes> {
        let id = self.id;
        let stored = tables.progress(id)?.cursor.offset;
        self.acked.retain(|offset| {
            if *offset < stored {
                tables.pending(id, *offset).is_some()
            } else {
                !tables.is_removed(id, *offset)
            }
        });
        // The cursor or a gap stands for the other acks.
        let acked: Vec<Offset> = self.acked.range(..stored).copied().collect();
        let loaded_to = self.deferred.first().unwrap_or(scanned_to).min(scanned_to);
        let cursor = self.settled_end.min(loaded_to).max(stored);
        if cursor == stored && self.failed.is_empty() && acked.is_empty() {
            return None;
        }
        let mut unacked = self.failed.clone();
        for (offset, row) in self.loaded.range(stored..cursor) {
            unacked.insert(*offset, row.clone());
        }
        Some(ObjectOutcomes {
            id: self.id,
            cursor,
            unacked: unacked.into_iter().collect(),
            acked,
        })
    }

    /// The acknowledged messages that the cursor cannot pass. Must follow [`Self::outcomes`].
    pub(super) fn acked_ahead(&self, scanned_to: Offset) -> Vec<Offset> {
        let Some(first) = self.deferred.first().filter(|first| *first < scanned_to) else {
            return Vec::new();
        };
        self.acked.range(first..scanned_to).copied().collect()
    }

    /// Must be followed by `refresh`.
    pub(super) fn on_committed(&mut self, outcomes: &ObjectOutcomes) {
        for (offset, row) in &outcomes.unacked {
            if self.failed.get(offset) == Some(row) {
                self.failed.remove(offset);
                // `refresh` loads it again, as the shard now has it.
                self.unload(*offset);
            }
        }
    }

    /// Follows the shard's state: forgets what it no longer holds, and loads up to `room` pending
    /// messages, or all of an ordered queue. Returns the messages that may be ready.
    pub(super) fn refresh(
        &mut self,
        tables: &ObjectTables,
        now: Timestamp,
        room: usize,
    ) -> Vec<Offset> {
        let id = self.id;
        self.now = now;
        self.pending_count = if self.cluster_version >= 4 {
            tables.retriable_count(id)
        } else {
            tables.pending_count(id)
        };
        self.gap_count = tables.gap_count(id);
        self.forget_removed(tables);
        if self.pending_count > 0 {
            self.load_pending(tables, room);
        }
        self.count_retries(tables);
        self.deferred.mark_all();
        let loaded = self.loaded.iter();
        let due = loaded.filter(|(_, row)| row.due <= now);
        due.map(|(offset, _)| *offset).collect()
    }

    fn load_pending(&mut self, tables: &ObjectTables, room: usize) {
        let id = self.id;
        let now = self.now;
        let has_outcome =
            |offset: &Offset| self.failed.contains_key(offset) || self.acked.contains(offset);
        let is_new = |offset: &Offset| !self.loaded.contains_key(offset) && !has_outcome(offset);
        let new: Vec<Offset> = if self.policy.is_ordered {
            let all = tables.retriable_from(id, Offset::default());
            all.filter(is_new).collect()
        } else {
            tables.due(id, now).filter(is_new).take(room).collect()
        };
        for offset in &new {
            if let Some(row) = tables.pending(id, *offset) {
                self.load(*offset, row.clone());
            }
        }
    }

    fn count_retries(&mut self, tables: &ObjectTables) {
        self.retry_counts.clear();
        let is_scanned = self.id != ObjectId::DELAYED;
        if !is_scanned || !self.can_defer() || self.pending_count < CROWD_OF_RETRIES {
            return;
        }
        for (offset, row) in tables.pending_from(self.id, Offset::default()) {
            if !row.is_dead_letter() && !self.loaded.contains_key(&offset) {
                *self.retry_counts.entry(row.key).or_default() += 1;
            }
        }
    }

    fn forget_removed(&mut self, tables: &ObjectTables) {
        let progress = tables.progress(self.id);
        let cursor = progress.map_or_else(Offset::default, |progress| progress.cursor.offset);
        for key in self.deferred.keys_in(Offset::default()..=cursor) {
            self.deferred.set(key, cursor);
        }
        self.unscanned_failures = self.unscanned_failures.split_off(&cursor);
        let end = if self.gap_count > 0 {
            Offset::MAX
        } else {
            cursor
        };
        let offsets = self.loaded.range(..end).map(|(offset, _)| *offset);
        let removed: Vec<Offset> = offsets
            .filter(|offset| self.is_gone(tables, *offset))
            .collect();
        for offset in removed {
            self.unload(offset);
        }
    }
}

fn new_row(message: &FetchedMessage<'_>) -> Pending {
    let publisher = Record::decode(message.body).and_then(|record| record.publisher);
    let key = publisher.map_or(0, |hash| hash.0);
    let bytes = message_size(message.topic, message.body);
    Pending::new(message.time, bytes, key, Timestamp::default())
}
