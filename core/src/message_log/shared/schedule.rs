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
//! publisher's later messages, unless it has expired.
//!
//! While too many messages wait for a consumer, their predecessors or a retry, the queue is
//! *crowded*. A publisher that has its share of them is then *deferred*: the scan passes over its
//! messages, and a *refill* loads them later. The cursor stops at the first of those. Beyond it, an
//! ack is committed as a gap, and a failure as a pending message in a gap.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{ObjectId, Offset, TenantId, Timestamp};
use quorate_model::message_log::objects::{
    Failure, ObjectOutcomes, ObjectTables, Pending, message_size,
};
use quorate_model::message_log::{DelayedSender, FailedAttempt, FetchedMessage, Record};
use quorate_model::object::{DeliveryPolicy, HeldPublishers};

use super::publishers::Publishers;
use super::turns::LaneKey;

/// A queue is crowded with this many loaded messages that no consumer holds, or this many retries.
pub(super) const CROWD: usize = 8_192;
pub(super) const CROWD_OF_RETRIES: u64 = ObjectTables::MAX_PENDING / 2;
/// Replaces `CROWD` while all groups together have too many messages queued.
const SMALL_CROWD: usize = 256;
/// The scan looks beyond a crowd if that has this many messages per publisher. One of thousands of
/// publishers is an even load.
const CROWD_PER_PUBLISHER: usize = 4;
/// With fewer ready messages, consumers may soon be idle.
const MIN_READY: usize = 64;
/// While consumers are busy, the refills for single publishers may visit this many messages between
/// two refreshes, and a few for each that ends. Each refill counts as some more.
const REFILL_CREDIT: usize = 65_536;
const REFILL_CREDIT_PER_MESSAGE: usize = 2;
const REFILL_BASE_COST: usize = 256;
/// The bounds of what a publisher may have loaded in a crowded queue.
const MIN_SHARE: usize = 2;
const MAX_SHARE: usize = 1_024;
/// While a publisher is deferred, the scan pauses at this many uncommitted acks, or this many gaps.
const MAX_ACKS_AHEAD: usize = 500_000;
const MAX_GAPS: u64 = ObjectTables::MAX_GAPS / 2;
/// No new message is loaded while this many are loaded or have failed since the last checkpoint. A
/// deferred publisher counts as one. That bounds the size of a checkpoint.
const MAX_UNCOMMITTED: usize = 32_768;
/// The most that a closing partition reports, because every view gets each report.
const MAX_WAITING_PUBLISHERS: usize = 256;

/// What has become of the loaded messages.
#[derive(Clone, Copy)]
pub(super) struct Occupancy {
    /// Those that no consumer holds.
    pub(super) queued: usize,
    pub(super) ready: usize,
    /// The ready messages of light publishers. An upper bound.
    pub(super) overtaking: usize,
    /// False if all groups together have too many messages queued.
    pub(super) has_space: bool,
}

/// A second scan, which loads deferred messages.
pub(super) struct Refill {
    kind: RefillKind,
    pub(super) start: Offset,
    /// The publishers that have had no room for a message.
    refused: BTreeSet<u64>,
    pub(super) visited: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RefillKind {
    /// Loads the messages of all publishers, until the queue is crowded.
    Oldest,
    /// Loads this publisher's share. It also serves the others that it passes.
    Publisher(u64),
}

/// What a refill has done with a message.
pub(super) enum Rescanned {
    Loaded,
    Skipped,
    /// The refill ends before it.
    Refused,
}

/// The outcomes that a queue's cursor cannot pass yet.
pub(crate) struct OutcomesAhead {
    pub(crate) id: ObjectId,
    /// Ascending, and including the failed messages.
    pub(crate) settled: Vec<Offset>,
    pub(crate) failed: BTreeMap<Offset, Pending>,
}

impl Occupancy {
    const fn crowd(self) -> usize {
        if self.has_space { CROWD } else { SMALL_CROWD }
    }

    const fn needs_ready(self) -> bool {
        self.ready < MIN_READY
    }
}

pub(super) struct Schedule {
    pub(super) id: ObjectId,
    owner: TenantId,
    pub(super) policy: DeliveryPolicy,
    /// Their messages are loaded or deferred like any others, but are not ready.
    pub(super) held: HeldPublishers,
    /// For a sealed partition, an offset after its last message.
    pub(super) sealed_end: Option<Offset>,
    pub(super) cluster_version: u16,
    /// Has every scanned message from the object's cursor on, unless that is acked, removed,
    /// deferred, pending or in `failed`.
    loaded: BTreeMap<Offset, Pending>,
    /// For the delayed messages, the sender of each in `loaded`.
    senders: BTreeMap<Offset, DelayedSender>,
    publishers: Publishers,
    refill_credit: usize,
    /// For an ordered queue, `loaded` by publisher. Only the first of each can be ready.
    by_publisher: BTreeSet<(u64, Offset)>,
    /// The outcomes that have not been committed.
    failed: BTreeMap<Offset, Pending>,
    /// With the key of the publisher, if the message was loaded.
    acked: BTreeMap<Offset, Option<u64>>,
    /// The attempts under the previous leader whose messages have yet to be loaded.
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
    pub(super) fn new(
        id: ObjectId,
        owner: TenantId,
        policy: DeliveryPolicy,
        held: HeldPublishers,
        cluster_version: u16,
    ) -> Self {
        Self {
            id,
            owner,
            policy,
            held,
            sealed_end: None,
            cluster_version,
            loaded: BTreeMap::new(),
            senders: BTreeMap::new(),
            publishers: Publishers::default(),
            refill_credit: REFILL_CREDIT,
            by_publisher: BTreeSet::new(),
            failed: BTreeMap::new(),
            unscanned_failures: BTreeMap::new(),
            acked: BTreeMap::new(),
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
        self.publishers.len() == 0 && self.pending_count == 0
    }

    pub(super) fn get(&self, offset: Offset) -> Option<&Pending> {
        self.loaded.get(&offset)
    }

    /// `None` unless this is a loaded delayed message.
    pub(super) fn sender(&self, offset: Offset) -> Option<DelayedSender> {
        self.senders.get(&offset).copied()
    }

    /// Whether the scan must pause.
    pub(super) fn is_full(&self) -> bool {
        let is_far_ahead = self.acked.len() >= MAX_ACKS_AHEAD || self.gap_count >= MAX_GAPS;
        self.has_too_many_rows() || is_far_ahead && self.publishers.deferred_count() > 0
    }

    /// Whether the scan is within `1 / divisor` of its limits.
    pub(super) fn can_scan(&self, occupancy: Occupancy, divisor: usize) -> bool {
        let crowd = occupancy.crowd() / divisor;
        let needs_ready = occupancy.has_space && occupancy.ready < MIN_READY / divisor;
        let has_few_publishers = self.publishers.len() < crowd / CROWD_PER_PUBLISHER;
        let looks_ahead = self.can_defer() && (needs_ready || has_few_publishers);
        !self.is_full() && (occupancy.queued < crowd || looks_ahead)
    }

    fn rows(&self) -> usize {
        self.loaded.len() + self.failed.len() + self.publishers.deferred_count()
    }

    fn has_too_many_rows(&self) -> bool {
        self.pending_count >= ObjectTables::MAX_PENDING || self.rows() >= MAX_UNCOMMITTED
    }

    /// Deferring needs gaps.
    const fn can_defer(&self) -> bool {
        self.cluster_version >= 4
    }

    /// Whether the object no longer has the message to deliver. `tables` may be older than it.
    pub(super) fn is_gone(&self, tables: &ObjectTables, offset: Offset) -> bool {
        self.is_passed(tables, offset)
            && tables
                .pending(self.id, offset)
                .is_none_or(Pending::is_dead_letter)
    }

    /// Whether the message is before the stored cursor, or in a gap.
    fn is_passed(&self, tables: &ObjectTables, offset: Offset) -> bool {
        let progress = tables.progress(self.id);
        progress.is_some_and(|progress| offset < progress.cursor.offset)
            || tables.gap_count(self.id) > 0 && tables.next_held(self.id, offset) > offset
    }

    /// Whether a refill may yet load the message, unless it is loaded.
    fn may_be_deferred(&self, offset: Offset) -> bool {
        let first = self.publishers.first_deferred();
        first.is_some_and(|first| first <= offset) && !self.acked.contains_key(&offset)
    }

    /// Whether a refill or a refresh may yet load the message, unless it is loaded.
    pub(super) fn may_be_loaded_later(&self, offset: Offset) -> bool {
        self.may_be_deferred(offset) || self.id == ObjectId::DELAYED && !self.has_outcome(&offset)
    }

    /// `None` unless the publisher is light.
    pub(super) fn lane(&self, key: u64) -> Option<LaneKey> {
        self.publishers.lane(key)
    }

    /// The publisher's messages that are loaded or await a retry.
    fn outstanding(&self, key: u64) -> usize {
        self.publishers.loaded(key) + self.retry_counts.get(&key).copied().unwrap_or(0)
    }

    /// Shrinks with the free rows, so that bursts under a thousand client IDs do not use them up.
    fn share(&self) -> usize {
        let publishers = self.publishers.len().max(self.retry_counts.len());
        let shared = CROWD.min(MAX_UNCOMMITTED.saturating_sub(self.rows()) / 3);
        (shared / publishers.max(1)).clamp(MIN_SHARE, MAX_SHARE)
    }

    /// Whether the queue or the publisher is within `1 / divisor` of its limit.
    fn has_room(&self, key: u64, occupancy: Occupancy, divisor: usize) -> bool {
        if occupancy.queued < occupancy.crowd() / divisor && self.pending_count < CROWD_OF_RETRIES {
            return true;
        }
        let share = if occupancy.has_space {
            self.share()
        } else {
            MIN_SHARE
        };
        self.outstanding(key) < share / divisor
    }

    /// Each publisher may always load one, so that the rows of others cannot stop it.
    fn can_refill(&self, key: u64, occupancy: Occupancy, divisor: usize) -> bool {
        let has_room = !self.has_too_many_rows() && self.has_room(key, occupancy, divisor);
        has_room || self.outstanding(key) == 0
    }

    /// Leaves out the overtaking messages, which could otherwise starve the oldest.
    fn can_refill_oldest(&self, occupancy: Occupancy, divisor: usize) -> bool {
        let limit = occupancy.crowd() / divisor + occupancy.overtaking.min(occupancy.crowd());
        occupancy.queued < limit
            && self.pending_count < CROWD_OF_RETRIES
            && !self.has_too_many_rows()
    }

    /// Loads or defers the message, and returns whether it has loaded it. The scan must call this
    /// in offset order.
    pub(super) fn on_scanned(
        &mut self,
        message: &FetchedMessage<'_>,
        occupancy: Occupancy,
    ) -> bool {
        let (row, holder) = new_row(message, self.owner);
        let is_deferred = self.publishers.deferred_from(row.key).is_some();
        if is_deferred || self.can_defer() && !self.has_room(row.key, occupancy, 1) {
            self.publishers.defer(row.key, holder, message.offset);
            return false;
        }
        self.load_new(message.offset, row, holder);
        true
    }

    /// Whether [`Self::start_refill`] may have something to do.
    pub(super) fn may_need_refill(&self, occupancy: Occupancy) -> bool {
        self.publishers.deferred_count() > 0 && self.can_refill_oldest(occupancy, 2)
            || self.publishers.has_marked(occupancy.needs_ready())
    }

    /// Waits until half of the room is free, so that one refill loads many messages.
    pub(super) fn start_refill(&mut self, occupancy: Occupancy) -> Option<Refill> {
        let (kind, start) = if self.can_refill_oldest(occupancy, 2) {
            (RefillKind::Oldest, self.publishers.first_deferred()?)
        } else {
            let key = self.next_to_refill(occupancy)?;
            (
                RefillKind::Publisher(key),
                self.publishers.deferred_from(key)?,
            )
        };
        Some(Refill {
            kind,
            start,
            refused: BTreeSet::new(),
            visited: 0,
        })
    }

    /// Heavy publishers wait for the crowd to drain, so that one refill serves them all.
    fn next_to_refill(&mut self, occupancy: Occupancy) -> Option<u64> {
        let may_stay_crowded = self.policy.is_ordered || self.pending_count >= CROWD_OF_RETRIES;
        loop {
            let key = self.publishers.take_marked(occupancy.needs_ready())?;
            if !self.can_refill(key, occupancy, 2) {
                continue;
            }
            let may_starve = may_stay_crowded && self.outstanding(key) == 0;
            let is_urgent = may_starve || self.lane(key).is_some();
            if occupancy.needs_ready() || is_urgent && self.refill_credit > 0 {
                return Some(key);
            }
            self.publishers.postpone(key);
        }
    }

    /// Takes the next of the object's messages from the refill's start on.
    pub(super) fn on_rescanned(
        &mut self,
        refill: &mut Refill,
        message: &FetchedMessage<'_>,
        occupancy: Occupancy,
        tables: &ObjectTables,
    ) -> Rescanned {
        let offset = message.offset;
        let (row, holder) = new_row(message, self.owner);
        let key = row.key;
        let from = self.publishers.deferred_from(key);
        let is_next = from.is_some_and(|from| (refill.start..=offset).contains(&from));
        if !is_next || refill.refused.contains(&key) {
            return Rescanned::Skipped;
        }
        // A consumer may have got the message from the previous leader.
        if self.acked.contains_key(&offset) || self.is_passed(tables, offset) {
            return Rescanned::Skipped;
        }
        match refill.kind {
            RefillKind::Oldest if !self.can_refill_oldest(occupancy, 1) => Rescanned::Refused,
            RefillKind::Publisher(own) if !self.can_refill(key, occupancy, 1) => {
                if key == own {
                    return Rescanned::Refused;
                }
                self.publishers.advance(key, offset);
                refill.refused.insert(key);
                Rescanned::Skipped
            }
            _ => {
                self.load_new(offset, row, holder);
                self.publishers.on_refilled(key, offset);
                Rescanned::Loaded
            }
        }
    }

    /// The refill has offered every message before `end`, and the scan every one before `scanned_to`.
    pub(super) fn finish_refill(&mut self, refill: &Refill, end: Offset, scanned_to: Offset) {
        let end = end.max(refill.start);
        if refill.kind == RefillKind::Oldest && end < scanned_to {
            return self.publishers.advance_all(end);
        }
        let passed = self.publishers.deferred_in(refill.start..=end);
        for key in passed.iter().filter(|key| !refill.refused.contains(key)) {
            self.publishers.advance(*key, end);
        }
        if let RefillKind::Publisher(key) = refill.kind {
            let cost = REFILL_BASE_COST + refill.visited + passed.len();
            self.refill_credit = self.refill_credit.saturating_sub(cost);
            self.publishers.mark(key);
        }
    }

    fn load_new(&mut self, offset: Offset, row: Pending, holder: u64) {
        self.load(offset, row, Some(holder));
        if let Some(attempt) = self.unscanned_failures.remove(&offset) {
            self.on_failed(attempt, offset.next(), self.now);
        }
    }

    fn load(&mut self, offset: Offset, row: Pending, holder: Option<u64>) {
        if self.policy.is_ordered {
            self.by_publisher.insert((row.key, offset));
        }
        let key = row.key;
        if self.loaded.insert(offset, row).is_none() {
            self.publishers.on_loaded(key, holder);
        }
    }

    /// Returns the publisher's next message, which may have become ready.
    pub(super) fn unload(&mut self, offset: Offset) -> Option<Offset> {
        let row = self.loaded.remove(&offset)?;
        self.senders.remove(&offset);
        self.by_publisher.remove(&(row.key, offset));
        self.publishers.on_unloaded(row.key, self.share() / 2);
        self.refill_credit += REFILL_CREDIT_PER_MESSAGE;
        self.first_of(row.key)
    }

    /// The publisher's oldest loaded message. `None` unless the queue is ordered.
    pub(super) fn first_of(&self, key: u64) -> Option<Offset> {
        let range = (key, Offset::default())..=(key, Offset::MAX);
        let first = self.by_publisher.range(range).next();
        first.map(|(_, offset)| *offset)
    }

    /// The message's row, if it is loaded and need not wait for an earlier one of its publisher.
    pub(super) fn unblocked(&self, offset: Offset) -> Option<&Pending> {
        let row = self.get(offset)?;
        let is_next = !self.policy.is_ordered || self.first_of(row.key) == Some(offset);
        is_next.then_some(row)
    }

    /// The message's row, if it is ready.
    pub(super) fn ready(&self, offset: Offset) -> Option<&Pending> {
        let row = self.unblocked(offset)?;
        let is_due = row.due <= self.now && !self.failed.contains_key(&offset);
        (is_due && !self.held.contains(row.key)).then_some(row)
    }

    /// The scan has offered every message before `scanned_to`. Only an ordered queue knows all its
    /// publishers, because it also keeps the failed messages loaded.
    pub(super) fn waiting_publishers(&self, scanned_to: Offset) -> Option<Vec<u64>> {
        let is_complete = self.policy.is_ordered && scanned_to >= self.sealed_end?;
        if !is_complete || self.publishers.len() > MAX_WAITING_PUBLISHERS {
            return None;
        }
        let mut keys: BTreeSet<u64> = self.publishers.keys().collect();
        // Until an outcome is committed, the next leader may deliver its message again. That must
        // not follow the publisher's messages in a later partition.
        let failed = self.failed.values().map(|row| Some(row.key));
        for key in self.acked.values().copied().chain(failed) {
            keys.insert(key?);
            if keys.len() > MAX_WAITING_PUBLISHERS {
                return None;
            }
        }
        Some(keys.into_iter().collect())
    }

    /// A late ack counts too, even for a dead letter. Returns a message that may have become ready.
    pub(super) fn on_acked(&mut self, offset: Offset) -> Option<Offset> {
        self.settled_end = self.settled_end.max(offset.next());
        self.failed.remove(&offset);
        let key = self.get(offset).map(|row| row.key);
        self.acked.entry(offset).or_insert(key);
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
        let is_unscanned = offset >= scanned_to || self.may_be_deferred(offset);
        if is_unscanned && !self.loaded.contains_key(&offset) {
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
        self.failed.insert(offset, row.clone());
        // In an ordered queue, even a dead letter holds the others back until it is committed. The
        // next leader could otherwise deliver it after them. An expired one would only expire again,
        // and waiting for each commit would let a stale backlog grow for ever.
        if !self.policy.is_ordered || has_expired {
            self.unload(offset);
        }
        true
    }

    /// Returns what to commit, if anything. The scan has offered every message before `scanned_to`.
    /// `first_ready` is the oldest message after the stored cursor that awaits a consumer.
    pub(super) fn outcomes(
        &mut self,
        tables: &ObjectTables,
        scanned_to: Offset,
        first_ready: Option<Offset>,
    ) -> Option<ObjectOutcomes> {
        let id = self.id;
        let stored = tables.progress(id)?.cursor.offset;
        let has_gaps = tables.gap_count(id) > 0;
        // The cursor or a gap stands for the acks of the messages that are not pending.
        let mut acked = Vec::new();
        self.acked.retain(|offset, _| {
            let is_passed = *offset < stored || has_gaps && tables.next_held(id, *offset) > *offset;
            let is_pending = is_passed && tables.pending(id, *offset).is_some();
            if is_pending {
                acked.push(*offset);
            }
            is_pending || !is_passed
        });
        // A gap for a message that has overtaken a backlog costs less than a row for each of that.
        let first_ready = first_ready.filter(|_| self.can_defer() && !self.policy.is_ordered);
        let stops = [first_ready, self.publishers.first_deferred()];
        let loaded_to = stops.into_iter().flatten().fold(scanned_to, Offset::min);
        let cursor = self.settled_end.min(loaded_to).max(stored);
        let has_acks = self.acked.range(..scanned_to).next().is_some() || !acked.is_empty();
        if cursor == stored && self.failed.is_empty() && !has_acks {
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

    /// What a checkpoint with `cursor` leaves to commit. Must follow [`Self::outcomes`].
    pub(super) fn outcomes_ahead(
        &self,
        tables: &ObjectTables,
        cursor: Offset,
        scanned_to: Offset,
    ) -> Option<OutcomesAhead> {
        let id = self.id;
        let ahead = cursor..scanned_to.max(cursor);
        let rows = self.failed.range(ahead.clone());
        let failed: BTreeMap<_, _> = rows.map(|(offset, row)| (*offset, row.clone())).collect();
        let mut settled: Vec<Offset> = self
            .acked
            .range(ahead)
            .map(|(offset, _)| offset)
            .chain(failed.keys())
            .copied()
            .collect();
        settled.retain(|offset| tables.pending(id, *offset).is_none());
        if settled.is_empty() {
            return None;
        }
        settled.sort_unstable();
        Some(OutcomesAhead {
            id,
            settled,
            failed,
        })
    }

    /// Must be followed by `refresh`.
    pub(super) fn on_committed(&mut self, outcomes: &ObjectOutcomes, tables: &ObjectTables) {
        for (offset, row) in &outcomes.unacked {
            if self.failed.get(offset) == Some(row) && self.is_passed(tables, *offset) {
                self.failed.remove(offset);
                // `refresh` loads it again, as the shard now has it.
                self.unload(*offset);
            }
        }
    }

    /// Follows the shard's state: forgets what it no longer holds, and loads up to `room` pending
    /// messages of a queue, or all of an ordered one. Returns the messages that may be ready.
    pub(super) fn refresh(
        &mut self,
        tables: &ObjectTables,
        now: Timestamp,
        room: usize,
        is_in_flight: impl Fn(&Offset) -> bool,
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
        if id == ObjectId::DELAYED {
            self.load_delayed(tables, is_in_flight);
        } else if self.pending_count > 0 {
            self.load_pending(tables, room);
        }
        self.count_retries(tables);
        self.publishers.review(tables.waiting(id).messages);
        self.refill_credit = REFILL_CREDIT;
        let loaded = self.loaded.iter();
        let due = loaded.filter(|(_, row)| row.due <= now);
        due.map(|(offset, _)| *offset).collect()
    }

    /// Whether the message has an ack that is not committed yet.
    pub(super) fn is_acked(&self, offset: Offset) -> bool {
        self.acked.contains_key(&offset)
    }

    fn has_outcome(&self, offset: &Offset) -> bool {
        self.failed.contains_key(offset) || self.acked.contains_key(offset)
    }

    /// Chooses anew which due messages wait here, so that a burst leaves room for later senders.
    fn load_delayed(&mut self, tables: &ObjectTables, is_in_flight: impl Fn(&Offset) -> bool) {
        let due = tables.due(self.id, self.now);
        let waiting = due.filter(|offset| !is_in_flight(offset) && !self.has_outcome(offset));
        let chosen: BTreeSet<Offset> = waiting.take(CROWD).collect();
        let loaded = self.loaded.keys().copied();
        let displaced: Vec<Offset> = loaded
            .filter(|offset| !chosen.contains(offset) && !is_in_flight(offset))
            .collect();
        for offset in displaced {
            self.unload(offset);
        }
        for offset in chosen {
            if !self.loaded.contains_key(&offset)
                && let Some(row) = tables.pending(self.id, offset)
            {
                let sender = tables.delayed_sender(offset, row);
                self.senders.insert(offset, sender);
                self.load(offset, row.clone(), None);
            }
        }
    }

    fn load_pending(&mut self, tables: &ObjectTables, room: usize) {
        let id = self.id;
        let now = self.now;
        let is_new =
            |offset: &Offset| !self.loaded.contains_key(offset) && !self.has_outcome(offset);
        let new: Vec<Offset> = if self.policy.is_ordered {
            let all = tables.retriable_from(id, Offset::default());
            all.filter(is_new).collect()
        } else {
            tables.due(id, now).filter(is_new).take(room).collect()
        };
        for offset in &new {
            if let Some(row) = tables.pending(id, *offset) {
                self.load(*offset, row.clone(), None);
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
        self.publishers.advance_all(cursor);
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

/// Also returns the key of the message's holder, in an object of `owner`.
fn new_row(message: &FetchedMessage<'_>, owner: TenantId) -> (Pending, u64) {
    let record = Record::decode(message.body);
    let publisher = record.and_then(|record| record.publisher);
    let key = publisher.map_or(0, |hash| hash.0);
    let bytes = message_size(message.topic, message.body);
    let row = Pending::new(message.time, bytes, key, Timestamp::default());
    let author = record.map(|record| record.author).unwrap_or_default();
    (row, author.holder_key_in(owner, message.topic))
}
