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

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{ObjectId, Offset, Timestamp};
use quorate_model::message_log::objects::{
    Failure, ObjectOutcomes, ObjectTables, Pending, message_size,
};
use quorate_model::message_log::{FailedAttempt, FetchedMessage, Record};
use quorate_model::object::DeliveryPolicy;

/// No new message is loaded while this many are loaded or have failed since the last checkpoint.
/// That bounds the size of a checkpoint.
const MAX_UNCOMMITTED: usize = 32_768;

pub(super) struct Schedule {
    pub(super) id: ObjectId,
    pub(super) policy: DeliveryPolicy,
    /// Has every scanned message from the object's cursor on, unless that is acked or in `failed`.
    loaded: BTreeMap<Offset, Pending>,
    /// For an ordered queue, `loaded` by publisher. Only the first of each can be ready.
    by_publisher: BTreeSet<(u64, Offset)>,
    /// The outcomes that have not been committed.
    failed: BTreeMap<Offset, Pending>,
    acked: Vec<Offset>,
    /// The attempts under the previous leader whose messages the scan has yet to reach.
    unscanned_failures: BTreeMap<Offset, FailedAttempt>,
    /// The offset after the last message that has had an outcome.
    settled_end: Offset,
    /// These two are as of the latest `refresh`.
    now: Timestamp,
    pending_count: u64,
}

impl Schedule {
    pub(super) fn new(id: ObjectId, policy: DeliveryPolicy) -> Self {
        Self {
            id,
            policy,
            loaded: BTreeMap::new(),
            by_publisher: BTreeSet::new(),
            failed: BTreeMap::new(),
            unscanned_failures: BTreeMap::new(),
            acked: Vec::new(),
            settled_end: Offset::default(),
            now: Timestamp::default(),
            pending_count: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.loaded.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.loaded.is_empty() && self.pending_count == 0
    }

    pub(super) fn get(&self, offset: Offset) -> Option<&Pending> {
        self.loaded.get(&offset)
    }

    /// Whether the scan must pause.
    pub(super) fn is_full(&self) -> bool {
        self.pending_count >= ObjectTables::MAX_PENDING
            || self.loaded.len() + self.failed.len() >= MAX_UNCOMMITTED
    }

    /// The scan must call this in offset order.
    pub(super) fn load_scanned(&mut self, message: &FetchedMessage<'_>) {
        let publisher = Record::decode(message.body).and_then(|record| record.publisher);
        let key = publisher.map_or(0, |hash| hash.0);
        let bytes = message_size(message.topic, message.body);
        let row = Pending::new(message.time, bytes, key, Timestamp::default());
        self.load(message.offset, row);
        if let Some(attempt) = self.unscanned_failures.remove(&message.offset) {
            self.on_failed(attempt, message.offset.next(), self.now);
        }
    }

    fn load(&mut self, offset: Offset, row: Pending) {
        if self.policy.is_ordered {
            self.by_publisher.insert((row.key, offset));
        }
        self.loaded.insert(offset, row);
    }

    /// Returns the publisher's next message, which may have become ready.
    fn unload(&mut self, offset: Offset) -> Option<Offset> {
        let row = self.loaded.remove(&offset)?;
        self.by_publisher.remove(&(row.key, offset));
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
        self.acked.push(offset);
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
        self.failed.insert(offset, row.clone());
        self.settled_end = self.settled_end.max(offset.next());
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
        // The cursor alone stands for the other acks.
        self.acked
            .retain(|offset| tables.pending(self.id, *offset).is_some());
        let stored = tables.progress(self.id)?.cursor.offset;
        let cursor = self.settled_end.min(scanned_to).max(stored);
        if cursor == stored && self.failed.is_empty() && self.acked.is_empty() {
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
            acked: self.acked.clone(),
        })
    }

    /// Must be followed by `refresh`. Returns the messages that may be ready after that.
    pub(super) fn on_committed(&mut self, outcomes: &ObjectOutcomes) -> Vec<Offset> {
        let mut candidates = Vec::new();
        for (offset, row) in &outcomes.unacked {
            if self.failed.get(offset) == Some(row) {
                self.failed.remove(offset);
                // `refresh` loads it again, as the shard now has it.
                candidates.extend(self.unload(*offset));
            }
        }
        candidates
    }

    /// Follows the shard's state: forgets what it no longer holds, and loads up to `room` pending
    /// messages, or all of an ordered queue. Returns the messages that may have become ready.
    pub(super) fn refresh(
        &mut self,
        tables: &ObjectTables,
        now: Timestamp,
        room: usize,
    ) -> Vec<Offset> {
        let id = self.id;
        self.now = now;
        self.pending_count = tables.pending_count(id);
        let mut candidates = self.forget_removed(tables);
        if self.pending_count == 0 {
            return candidates;
        }
        self.acked.sort_unstable();
        let has_outcome = |offset: &Offset| {
            self.failed.contains_key(offset) || self.acked.binary_search(offset).is_ok()
        };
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
        if self.policy.is_ordered {
            candidates.extend(tables.due(id, now));
        } else {
            candidates.extend(new);
        }
        candidates
    }

    /// Returns the messages that may have become ready.
    fn forget_removed(&mut self, tables: &ObjectTables) -> Vec<Offset> {
        let progress = tables.progress(self.id);
        let cursor = progress.map_or(Offset::MAX, |progress| progress.cursor.offset);
        let is_removed = |offset: &Offset| {
            let row = tables.pending(self.id, *offset);
            row.is_none_or(Pending::is_dead_letter)
        };
        let passed = self.loaded.range(..cursor).map(|(offset, _)| *offset);
        let removed: Vec<Offset> = passed.filter(is_removed).collect();
        let unblocked = removed.into_iter().map(|offset| self.unload(offset));
        unblocked.flatten().collect()
    }
}
