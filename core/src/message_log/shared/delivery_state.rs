//! Tracks which consumer holds which message of one group, in memory on the shard's leader.
//!
//! ```text
//! not scanned ── offer ──> queued ── assign ──> in flight ── consumer acks ──> done
//!                             ^                     |
//!                             `─────────────────────' returned, refused, overdue, or node down
//! ```
//!
//! A new leader rebuilds this state from the consumers' registrations. Only the group's `progress`
//! is checkpointed.
//!
//! Reports are input: they may repeat acks, or claim what another consumer holds. The assertions
//! cover only the leader's own bookkeeping, because the next leader would get the same reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_model::ids::{NodeId, Offset, Timestamp};
use quorate_model::message_log::objects::{Failure, ObjectOutcomes, ObjectTables};
use quorate_model::message_log::{
    FetchedMessage, GroupReport, Placement, Record, delivery_cost, delivery_cost_of_size,
};
use quorate_model::object::FailureStreak;
use quorate_model::routing::affinity::RoutingKey;
use quorate_model::routing::rotation::Rotation;
use quorate_model::topic::filter::TopicFilter;
use tokio::time::Instant;

use super::consumers::{ConsumerId, Consumers, GroupId, GroupKey};
use super::due_order::DueOrder;
use super::progress::Progress;
use super::schedule::{CROWD, Occupancy, Refill, Rescanned};
use super::turns::Turns;

/// The scan pauses for a logged group that has this many messages queued.
pub(super) const MAX_QUEUED: usize = CROWD;
/// How long oversized messages may keep a group paused while no member acknowledges anything.
const MAX_OVERSIZED_STALL: Duration = Duration::from_secs(60);
/// No message costs more. Limits reported costs, so that their sum cannot overflow.
const MAX_COST: u64 = delivery_cost_of_size(u32::MAX);

pub(super) struct GroupDeliveryState {
    id: GroupId,
    pub(super) filter: TopicFilter,
    /// Every message of the group before this offset has been offered.
    pub(super) next: Offset,
    /// The group has refused the message at `next`, and takes part in no scan.
    pub(super) is_paused: bool,
    /// Nothing is assigned until the consumers have reported what the previous leader gave them.
    pub(super) is_recovering: bool,
    /// The previous leader may have assigned the messages before this offset.
    inherited_end: Offset,
    placement: Placement,
    registrations: Vec<Registration>,
    rotation: Rotation,
    queue: BTreeMap<Offset, Ready>,
    /// Those of `queue` that need not wait for the older ones. Empty for a logged group.
    turns: Turns,
    /// For the delayed messages, all of `queue`. Otherwise empty.
    due_order: DueOrder,
    /// Disjoint from `queue`. Changed only by `hold` and `release`; each holder is registered.
    in_flight: BTreeMap<Offset, InFlight>,
    /// Those of `queue` and `in_flight` that a consumer has refused. Empty for an object.
    oversized: BTreeMap<Offset, Oversized>,
    /// Since when `oversized` has kept messages from a consumer with room, without any ack.
    stalled_since: Option<Instant>,
    /// The cluster time of the latest report or refresh, by which probes are due.
    latest_time: Timestamp,
    /// Acknowledged messages at or after `next`, which the scan must skip.
    acked: BTreeSet<Offset>,
    /// The group's stored cursor. Retention can move it past `next` and past messages in flight.
    committed: Offset,
    pub(super) progress: Progress,
}

/// A consumer that serves members of the group.
struct Registration {
    consumer: ConsumerId,
    session: u64,
    limit: u64,
    max_messages: u32,
    members: u32,
    is_busy: bool,
    /// It has been told to return what it buffers, and has been assigned nothing since.
    is_recalled: bool,
    /// It has stalled the group, so no oversized message waits for it until its next ack, or
    /// until its members have left.
    is_hung: bool,
    /// The consumer's turns per round: one per connected member, and none while `limit` is zero.
    weight: u32,
    /// The cost and the number of the consumer's messages in `in_flight`.
    held: u64,
    held_messages: u32,
    /// The group is in the consumer's `waiting` queue.
    is_waiting: bool,
    /// Since its latest ack. Empty for a logged group.
    streak: FailureStreak,
    standing: Standing,
}

/// What a queue's consumer may be assigned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// Anything. It is not suspect, or all consumers are, so that the jobs may be at fault.
    Good,
    /// One message at a time, apart from those that prefer `GoodStanding`.
    ProbeDue,
    /// Nothing until its next probe.
    Resting,
}

#[derive(Clone, Copy)]
struct Ready {
    cost: u64,
    is_redelivery: bool,
    preference: Preference,
}

#[derive(Clone, Copy)]
enum Preference {
    Any,
    /// This node if it has room.
    Node(NodeId),
    /// Only the node that the key selects.
    Key(RoutingKey),
    /// For the retry of a queue's message: a consumer with members that succeed, if one has room.
    Succeeding,
    /// Like `Succeeding`, but never a probe: the message has used up half of its attempts.
    GoodStanding,
}

struct InFlight {
    holder: ConsumerId,
    /// A poll has returned the message to the holder.
    is_sent: bool,
    ready: Ready,
}

/// A message that exceeds the Maximum Packet Size of all the connected members of some consumers.
enum Oversized {
    /// It waits for a consumer other than these.
    RefusedBy(Vec<ConsumerId>),
    /// Any consumer may take it, and drops it if it is too large.
    LastAttempt,
}

impl Registration {
    /// Members that are behind with their acks are reported as none, but they hold messages.
    const fn may_have_connected_members(&self) -> bool {
        self.members > 0 || self.limit > 0 || self.held_messages > 0
    }

    /// Whether a message that `refusers` have refused waits for this consumer.
    fn is_candidate(&self, refusers: &[ConsumerId]) -> bool {
        self.may_have_connected_members() && !self.is_hung && !refusers.contains(&self.consumer)
    }

    const fn is_at_limit(&self) -> bool {
        let is_throttled = match self.standing {
            Standing::Good => false,
            Standing::ProbeDue => self.held_messages > 0,
            Standing::Resting => true,
        };
        is_throttled || self.held >= self.limit || self.held_messages >= self.max_messages
    }

    /// A consumer with a member that succeeds throttles its failing members itself.
    const fn is_suspect(&self) -> bool {
        self.members == 0 && self.streak.is_suspect()
    }

    /// Whether the suspect consumers may be throttled in favour of this one.
    fn is_trusted(&self, consumers: &Consumers) -> bool {
        let takes_jobs = self.max_messages > 0 && (self.members > 0 || self.limit > 0);
        takes_jobs && !self.is_suspect() && self.is_current(consumers)
    }

    fn is_current(&self, consumers: &Consumers) -> bool {
        let consumer = consumers.get(&self.consumer);
        consumer.is_some_and(|consumer| consumer.is_in_session(self.session))
    }

    const fn may_buffer(&self) -> bool {
        self.is_busy && self.held_messages > 0 && !self.is_recalled
    }

    /// Whether a message can be assigned now. If only a full outbox prevents that, the group joins
    /// the consumer's `waiting` queue.
    fn has_room(&mut self, group: GroupId, consumers: &mut Consumers) -> bool {
        let Some(consumer) = consumers.get_mut(&self.consumer) else {
            return false;
        };
        if self.is_waiting || self.is_at_limit() || !consumer.is_in_session(self.session) {
            return false;
        }
        if consumer.is_full() {
            self.is_waiting = true;
            consumer.waiting.push_back(group);
        }
        !self.is_waiting
    }
}

impl GroupDeliveryState {
    /// `committed` is the stored cursor, and the scan starts at `next`.
    pub(super) fn new(
        id: GroupId,
        filter: &TopicFilter,
        progress: Progress,
        committed: Offset,
        next: Offset,
        inherited_end: Offset,
    ) -> Self {
        Self {
            id,
            filter: filter.clone(),
            next,
            is_paused: false,
            is_recovering: false,
            inherited_end,
            placement: Placement::default(),
            registrations: Vec::new(),
            rotation: Rotation::default(),
            queue: BTreeMap::new(),
            turns: Turns::default(),
            due_order: DueOrder::default(),
            in_flight: BTreeMap::new(),
            oversized: BTreeMap::new(),
            stalled_since: None,
            latest_time: Timestamp::default(),
            acked: BTreeSet::new(),
            committed,
            progress,
        }
    }

    pub(super) fn key(&self) -> GroupKey {
        match &self.progress {
            Progress::Cursor(_) => GroupKey::Shared(self.filter.clone()),
            Progress::Schedule(schedule) => GroupKey::Object(schedule.id),
        }
    }

    pub(super) const fn committed(&self) -> Offset {
        self.committed
    }

    /// Records that the stored cursor of a logged group has advanced.
    pub(super) fn commit(&mut self, cursor: Offset) {
        assert!(cursor > self.committed, "a group's cursor must advance");
        self.committed = cursor;
    }

    /// The number of messages in memory that no consumer holds.
    pub(super) fn queued(&self) -> usize {
        match &self.progress {
            Progress::Cursor(_) => self.queue.len(),
            // A lower bound: consumers can hold messages that the scan has yet to load, or that
            // have been removed from the object.
            Progress::Schedule(schedule) => schedule.len().saturating_sub(self.in_flight.len()),
        }
    }

    fn occupancy(&self, has_space: bool) -> Occupancy {
        Occupancy {
            queued: self.queued(),
            ready: self.queue.len(),
            overtaking: self.turns.len(),
            has_space,
        }
    }

    /// The oldest queued message from the stored cursor on.
    pub(super) fn first_ready(&self) -> Option<Offset> {
        let (offset, _) = self.queue.range(self.committed..).next()?;
        Some(*offset)
    }

    pub(super) fn consumers(&self) -> impl Iterator<Item = ConsumerId> {
        self.registrations.iter().map(|entry| entry.consumer)
    }

    pub(super) fn has_connected_members(&self) -> bool {
        self.registrations.iter().any(|entry| entry.members > 0)
    }

    pub(super) fn is_registered(&self, consumer: ConsumerId, session: u64) -> bool {
        let mut entries = self.registrations.iter();
        entries.any(|entry| entry.consumer == consumer && entry.session == session)
    }

    fn registration(&mut self, consumer: ConsumerId) -> Option<&mut Registration> {
        let mut entries = self.registrations.iter_mut();
        entries.find(|entry| entry.consumer == consumer)
    }

    /// Applies a consumer's report, ignoring offsets from `log_end` on.
    pub(super) fn apply_report(
        &mut self,
        (consumer, session): (ConsumerId, u64),
        report: &GroupReport,
        placement: Placement,
        log_end: Offset,
        now: Timestamp,
    ) {
        self.placement = placement;
        for offset in report.acked.iter().filter(|offset| **offset < log_end) {
            self.release(*offset);
            self.queue.remove(offset);
            self.oversized.remove(offset);
            self.stalled_since = None;
            if *offset >= self.next {
                self.acked.insert(*offset);
            }
            let unblocked = self.progress.on_acked(*offset);
            self.queue_if_ready(unblocked);
        }
        for attempt in report
            .failed
            .iter()
            .filter(|attempt| attempt.offset < log_end)
        {
            let offset = attempt.offset;
            let Progress::Schedule(schedule) = &mut self.progress else {
                self.on_too_large(consumer, offset);
                continue;
            };
            let publisher = schedule.get(offset).map(|row| row.key);
            if schedule.on_failed(attempt.clone(), self.next, now) {
                let unblocked = publisher.and_then(|key| schedule.first_of(key));
                self.release(offset);
                self.queue.remove(&offset);
                self.queue_if_ready(unblocked);
                if let Some(entry) = self.registration(consumer) {
                    match attempt.failure {
                        Failure::Expired => {}
                        Failure::TimedOut => entry.streak.on_timed_out(now.get()),
                        _ => entry.streak.on_failed(now.get()),
                    }
                }
            } else if report.held.is_none() {
                // A registration may repeat an earlier attempt, and lists what is held anyway.
                self.on_returned(consumer, offset);
            }
        }
        for offset in &report.returned {
            self.on_returned(consumer, *offset);
        }
        if let Some(held) = &report.held {
            self.register(consumer, session, held, log_end);
        }
        if let Some(entry) = self.registration(consumer) {
            entry.limit = report.limit;
            entry.max_messages = report.max_messages;
            entry.members = report.members;
            entry.is_busy = report.is_busy;
            entry.is_hung &= report.acked.is_empty() && entry.may_have_connected_members();
            entry.weight = match report.limit {
                0 => 0,
                _ => report.members.max(1),
            };
            if !report.acked.is_empty() {
                entry.streak = FailureStreak::default();
            }
        }
        self.latest_time = now;
    }

    fn review_standings(&mut self, consumers: &Consumers) {
        let entries = &self.registrations;
        // Spares a healthy queue the lookups of its consumers.
        let has_suspect = entries.iter().any(Registration::is_suspect);
        let has_trusted = has_suspect && entries.iter().any(|entry| entry.is_trusted(consumers));
        for entry in &mut self.registrations {
            entry.standing = if !has_trusted || !entry.is_suspect() {
                Standing::Good
            } else if entry.streak.is_probe_due(self.latest_time.get()) {
                Standing::ProbeDue
            } else {
                Standing::Resting
            };
        }
    }

    fn on_returned(&mut self, consumer: ConsumerId, offset: Offset) {
        let entry = self.in_flight.get(&offset);
        if entry.is_some_and(|entry| entry.holder == consumer && entry.is_sent) {
            self.requeue(offset);
        }
    }

    /// No member has been sent the message, so it does not become a redelivery.
    fn on_too_large(&mut self, consumer: ConsumerId, offset: Offset) {
        let entry = self.in_flight.get(&offset);
        let Some(entry) = entry.filter(|entry| entry.holder == consumer && entry.is_sent) else {
            return;
        };
        let ready = Ready {
            preference: Preference::Any,
            ..entry.ready
        };
        self.release(offset);
        self.queue.insert(offset, ready);
        let oversized = self.oversized.entry(offset);
        let oversized = oversized.or_insert(Oversized::RefusedBy(Vec::new()));
        if let Oversized::RefusedBy(refusers) = oversized
            && !refusers.contains(&consumer)
        {
            refusers.push(consumer);
        }
    }

    pub(super) fn has_oversized(&self) -> bool {
        !self.oversized.is_empty()
    }

    /// Ends the wait of the oversized messages that no further consumer could deliver. Every node
    /// with members must have registered.
    pub(super) fn start_last_attempts(&mut self) {
        for oversized in self.oversized.values_mut() {
            let Oversized::RefusedBy(refusers) = &*oversized else {
                continue;
            };
            let mut entries = self.registrations.iter();
            if !entries.any(|entry| entry.is_candidate(refusers)) {
                *oversized = Oversized::LastAttempt;
            }
        }
    }

    /// Whether [`Self::end_oversized_stall`] must be called periodically.
    pub(super) fn is_paused_with_oversized(&self) -> bool {
        self.is_paused && self.has_oversized()
    }

    /// Gives up on the consumers that the queued oversized messages wait for, once those messages
    /// have stalled the group for too long. They cannot become overdue, because that takes acks.
    pub(super) fn end_oversized_stall(&mut self, now: Instant) {
        let is_stalled = self.is_paused_with_oversized()
            && !self.registrations.iter().all(Registration::is_at_limit);
        if !is_stalled {
            self.stalled_since = None;
            return;
        }
        let since = *self.stalled_since.get_or_insert(now);
        if now < since + MAX_OVERSIZED_STALL {
            return;
        }
        self.stalled_since = None;
        for (offset, oversized) in &mut self.oversized {
            if let Oversized::RefusedBy(refusers) = &*oversized
                && self.queue.contains_key(offset)
            {
                for entry in &mut self.registrations {
                    entry.is_hung |= entry.is_candidate(refusers);
                }
                *oversized = Oversized::LastAttempt;
            }
        }
    }

    /// See `GroupDelivery::failed_attempts`.
    pub(super) fn failed_attempts(&self, offset: Offset) -> u32 {
        match self.oversized.get(&offset) {
            Some(Oversized::LastAttempt) => 1,
            Some(Oversized::RefusedBy(_)) => 0,
            None => self.progress.failed_attempts(offset),
        }
    }

    fn register(
        &mut self,
        consumer: ConsumerId,
        session: u64,
        held: &[(Offset, u64)],
        log_end: Offset,
    ) {
        self.requeue_if(|offset, entry| {
            let position = held.binary_search_by_key(&offset, |(offset, _)| *offset);
            entry.holder == consumer && (position.is_err() || !entry.is_sent)
        });
        match self.registration(consumer) {
            Some(entry) => (entry.session, entry.is_waiting) = (session, false),
            None => self.registrations.push(Registration {
                consumer,
                session,
                limit: 0,
                weight: 0,
                held: 0,
                max_messages: 0,
                members: 0,
                is_busy: false,
                is_recalled: false,
                is_hung: false,
                held_messages: 0,
                is_waiting: false,
                streak: FailureStreak::default(),
                standing: Standing::Good,
            }),
        }
        for &(offset, cost) in held.iter().filter(|(offset, _)| *offset < log_end) {
            let is_unscanned = offset >= self.next
                && !self.acked.contains(&offset)
                && !self.in_flight.contains_key(&offset);
            let is_scheduled =
                self.progress.is_scheduled(offset) && !self.in_flight.contains_key(&offset);
            // The previous leader assigned this message, or it was requeued although the consumer
            // still holds it.
            if self.queue.remove(&offset).is_some() || is_unscanned || is_scheduled {
                let ready = Ready {
                    cost: cost.min(MAX_COST),
                    is_redelivery: true,
                    preference: Preference::Any,
                };
                self.hold(consumer, offset, ready, true);
            }
        }
    }

    fn holder(&mut self, holder: ConsumerId) -> &mut Registration {
        let Some(entry) = self.registration(holder) else {
            panic!("{holder:?} holds a message without being registered");
        };
        entry
    }

    fn hold(&mut self, holder: ConsumerId, offset: Offset, ready: Ready, is_sent: bool) {
        let message = InFlight {
            holder,
            is_sent,
            ready,
        };
        let previous = self.in_flight.insert(offset, message);
        assert!(previous.is_none(), "message {offset} has two holders");
        let entry = self.holder(holder);
        entry.held += ready.cost;
        entry.held_messages += 1;
        entry.is_recalled = false;
    }

    fn release(&mut self, offset: Offset) -> Option<InFlight> {
        let released = self.in_flight.remove(&offset)?;
        self.due_order.on_released(offset);
        let entry = self.holder(released.holder);
        assert!(
            entry.held_messages > 0 && entry.held >= released.ready.cost,
            "message {offset} was not counted for its holder"
        );
        entry.held -= released.ready.cost;
        entry.held_messages -= 1;
        Some(released)
    }

    /// Takes time in proportion to the consumers, however many messages they hold.
    pub(super) fn assert_held_matches_in_flight(&self) {
        let mut held = 0;
        for entry in &self.registrations {
            assert!(
                entry.held_messages > 0 || entry.held == 0,
                "a consumer without messages is charged for some"
            );
            held += entry.held_messages as usize;
        }
        assert_eq!(held, self.in_flight.len(), "held messages are miscounted");
    }

    fn requeue(&mut self, offset: Offset) {
        if let Some(InFlight {
            is_sent, mut ready, ..
        }) = self.release(offset)
        {
            if is_sent {
                // Any node may take it: the preferred one has already failed to deliver it.
                ready.is_redelivery = true;
                ready.preference = Preference::Any;
            }
            // Otherwise the scan or the schedule queues it later, in its turn.
            if self.progress.is_ready(offset) {
                self.queue.insert(offset, ready);
                // The message also returns to its lane or line, if it has one.
                self.queue_if_ready([offset]);
            }
        }
    }

    fn requeue_if(&mut self, predicate: impl Fn(Offset, &InFlight) -> bool) {
        let entries = self.in_flight.iter();
        let matching = entries.filter(|(offset, entry)| predicate(**offset, entry));
        let offsets: Vec<Offset> = matching.map(|(offset, _)| *offset).collect();
        offsets.into_iter().for_each(|offset| self.requeue(offset));
    }

    /// Takes back all messages of the consumers that have been removed, and the unsent messages of
    /// closed sessions.
    pub(super) fn drop_lost_consumers(&mut self, consumers: &Consumers) {
        let entries = self.registrations.iter();
        let lost = entries.filter(|entry| entry.held_messages > 0 && !entry.is_current(consumers));
        let lost: Vec<ConsumerId> = lost.map(|entry| entry.consumer).collect();
        for consumer in lost {
            let is_removed = !consumers.contains_key(&consumer);
            self.requeue_if(|_, entry| entry.holder == consumer && (is_removed || !entry.is_sent));
        }
        self.registrations
            .retain(|entry| consumers.contains_key(&entry.consumer));
    }

    /// Takes a matching message that `publisher_node` appended. Returns `false`, and pauses the
    /// group, if there is no room for it. `has_space` is false if all groups together have too many
    /// messages queued. `served_groups` are those among the message's addressees.
    pub(super) fn offer(
        &mut self,
        publisher_node: NodeId,
        message: &FetchedMessage<'_>,
        served_groups: &BTreeSet<&str>,
        has_space: bool,
        tables: &ObjectTables,
        consumers: &mut Consumers,
    ) -> bool {
        match &self.progress {
            Progress::Cursor(cursor) => {
                // The group may have become logged while the message waited for its append.
                let is_served_directly = served_groups.contains(self.filter.as_str());
                let is_for_group = !is_served_directly && message.view_revision >= cursor.since;
                self.offer_to_cursor(is_for_group, publisher_node, message, has_space, consumers)
            }
            Progress::Schedule(_) => self.offer_to_schedule(message, has_space, tables, consumers),
        }
    }

    fn offer_to_cursor(
        &mut self,
        is_for_group: bool,
        publisher_node: NodeId,
        message: &FetchedMessage<'_>,
        has_space: bool,
        consumers: &mut Consumers,
    ) -> bool {
        let offset = message.offset;
        let is_known = self.acked.remove(&offset)
            || offset < self.committed
            || self.in_flight.contains_key(&offset)
            || self.queue.contains_key(&offset);
        if !is_known && is_for_group {
            let preference = match self.placement {
                Placement::RoundRobin => Preference::Any,
                Placement::Local => Preference::Node(publisher_node),
                Placement::Keyed(affinity) => {
                    let publisher =
                        Record::decode(message.body).and_then(|record| record.publisher);
                    Preference::Key(affinity.key(self.filter.as_str(), message.topic, publisher))
                }
            };
            let ready = Ready {
                cost: delivery_cost(message),
                is_redelivery: offset < self.inherited_end,
                preference,
            };
            // A message stays queued only while its node has no room, so a keyed message that
            // passes the queue overtakes none with the same key.
            let may_pass = if self.has_oversized() {
                // Those stay queued although some consumers have room. This one may join them.
                self.queue.len() < MAX_QUEUED
            } else {
                self.queue.is_empty() || matches!(preference, Preference::Key(_))
            };
            let is_assigned =
                may_pass && !self.progress.is_full() && self.assign(offset, ready, consumers);
            if !is_assigned {
                if !self.can_queue(has_space, 1) {
                    self.next = offset;
                    self.is_paused = true;
                    return false;
                }
                self.queue.insert(offset, ready);
            }
        }
        self.next = offset.next();
        true
    }

    fn offer_to_schedule(
        &mut self,
        message: &FetchedMessage<'_>,
        has_space: bool,
        tables: &ObjectTables,
        consumers: &mut Consumers,
    ) -> bool {
        let offset = message.offset;
        if offset < self.next {
            return true;
        }
        if !self.can_queue(has_space, 1) {
            self.next = offset;
            self.is_paused = true;
            return false;
        }
        self.next = offset.next();
        let occupancy = self.occupancy(has_space);
        let Progress::Schedule(schedule) = &mut self.progress else {
            return true;
        };
        let held = tables.next_held(schedule.id, offset);
        if held > offset {
            self.advance(held);
        } else if !self.acked.remove(&offset) && schedule.on_scanned(message, occupancy) {
            self.queue_if_ready([offset]);
            self.dispatch(consumers);
        }
        true
    }

    pub(super) fn may_need_refill(&self, has_space: bool) -> bool {
        match &self.progress {
            Progress::Cursor(_) => false,
            Progress::Schedule(schedule) => schedule.may_need_refill(self.occupancy(has_space)),
        }
    }

    /// Also returns where to read from, which is beyond a gap at the refill's start.
    pub(super) fn start_refill(
        &mut self,
        has_space: bool,
        tables: &ObjectTables,
    ) -> Option<(Refill, Offset)> {
        let occupancy = self.occupancy(has_space);
        let Progress::Schedule(schedule) = &mut self.progress else {
            return None;
        };
        let refill = schedule.start_refill(occupancy)?;
        let from = tables.next_held(schedule.id, refill.start);
        Some((refill, from))
    }

    /// Takes any message of the shard. Returns `false` if the refill ends before it.
    pub(super) fn offer_again(
        &mut self,
        refill: &mut Refill,
        message: &FetchedMessage<'_>,
        has_space: bool,
        tables: &ObjectTables,
    ) -> bool {
        if message.offset >= self.next {
            return false;
        }
        refill.visited += 1;
        let occupancy = self.occupancy(has_space);
        let mut keys = message.filters.object_keys();
        if keys.any(|key| key == self.filter.as_str())
            && let Progress::Schedule(schedule) = &mut self.progress
        {
            match schedule.on_rescanned(refill, message, occupancy, tables) {
                Rescanned::Loaded => self.queue_if_ready([message.offset]),
                Rescanned::Skipped => {}
                Rescanned::Refused => return false,
            }
        }
        true
    }

    pub(super) fn finish_refill(&mut self, refill: &Refill, end: Offset) {
        if let Progress::Schedule(schedule) = &mut self.progress {
            schedule.finish_refill(refill, end, self.next);
        }
    }

    /// Whether the group's object has lost the message since it was assigned.
    pub(super) fn is_gone(&self, tables: &ObjectTables, offset: Offset) -> bool {
        matches!(&self.progress, Progress::Schedule(schedule) if schedule.is_gone(tables, offset))
    }

    /// Whether a consumer has been sent the object's message, and has neither returned nor failed it.
    pub(super) fn may_be_delivered(&self, offset: Offset) -> bool {
        let entry = self.in_flight.get(&offset);
        let is_acked =
            matches!(&self.progress, Progress::Schedule(schedule) if schedule.is_acked(offset));
        is_acked || entry.is_some_and(|entry| entry.is_sent)
    }

    /// Takes back and forgets a message that is gone or withheld.
    pub(super) fn forget(&mut self, offset: Offset) {
        self.release(offset);
        self.queue.remove(&offset);
        if let Progress::Schedule(schedule) = &mut self.progress {
            let unblocked = schedule.unload(offset);
            self.queue_if_ready(unblocked);
        }
    }

    fn queue_if_ready(&mut self, candidates: impl IntoIterator<Item = Offset>) {
        let Progress::Schedule(schedule) = &self.progress else {
            return;
        };
        for offset in candidates {
            if let Some(row) = schedule.ready(offset)
                && !self.in_flight.contains_key(&offset)
            {
                if let Some(sender) = schedule.sender(offset) {
                    self.due_order.insert(sender, row.due, offset);
                } else if let Some(lane) = schedule.lane(row.key) {
                    self.turns.insert(lane, offset);
                }
                let preference = if row.failed_attempts == 0 {
                    Preference::Any
                } else if row.failed_attempts.saturating_mul(2) < schedule.policy.max_attempts {
                    Preference::Succeeding
                } else {
                    Preference::GoodStanding
                };
                let ready = self.queue.entry(offset).or_insert(Ready {
                    cost: delivery_cost_of_size(row.bytes),
                    is_redelivery: offset < self.inherited_end || row.last_failure.is_some(),
                    preference,
                });
                // A job that a busy consumer has returned must not become a probe.
                if matches!(preference, Preference::GoodStanding) {
                    ready.preference = preference;
                }
            }
        }
    }

    /// False for an object that has nothing to deliver, or no consumer to take it.
    pub(super) fn needs_refresh(&self, tables: &ObjectTables) -> bool {
        let Progress::Schedule(schedule) = &self.progress else {
            return false;
        };
        let has_messages =
            self.is_paused || !schedule.is_idle() || tables.pending_count(schedule.id) > 0;
        let has_consumers = self.registrations.iter().any(|entry| entry.limit > 0);
        self.is_recovering || has_messages && has_consumers
    }

    /// Brings the group of an object up to date with the shard, which has just committed `outcomes`.
    pub(super) fn refresh_schedule(
        &mut self,
        outcomes: Option<&ObjectOutcomes>,
        tables: &ObjectTables,
        now: Timestamp,
    ) {
        let Progress::Schedule(schedule) = &mut self.progress else {
            return;
        };
        let in_gaps = self
            .queue
            .range(self.committed..)
            .filter(|(offset, ready)| {
                ready.is_redelivery && tables.pending(schedule.id, **offset).is_some()
            });
        let pending = self.queue.range(..self.committed).count() + in_gaps.count();
        let room = MAX_QUEUED.saturating_sub(pending);
        if let Some(outcomes) = outcomes {
            schedule.on_committed(outcomes, tables);
        }
        let is_in_flight = |offset: &Offset| self.in_flight.contains_key(offset);
        let candidates = schedule.refresh(tables, now, room, is_in_flight);
        if let Some(progress) = tables.progress(schedule.id) {
            self.committed = progress.cursor.offset;
        }
        // In an ordered queue, a retried dead letter takes the place of its publisher's next message.
        self.queue
            .retain(|offset, _| schedule.unblocked(*offset).is_some());
        self.turns.retain(|lane, offset| {
            schedule.lane(lane.publisher) == Some(lane) && self.queue.contains_key(&offset)
        });
        self.due_order
            .retain(|offset| self.queue.contains_key(&offset));
        self.advance(self.committed);
        self.queue_if_ready(candidates);
        self.latest_time = now;
    }

    /// Whether the group is within `1 / divisor` of its limits.
    fn can_queue(&self, has_space: bool, divisor: usize) -> bool {
        if let Progress::Schedule(schedule) = &self.progress {
            return schedule.can_scan(self.occupancy(has_space), divisor);
        }
        let limit = if has_space { MAX_QUEUED / divisor } else { 1 };
        self.queue.len() < limit && !self.progress.is_full()
    }

    /// Ends a pause if the queue has drained enough, and returns whether it did.
    pub(super) fn try_resume(&mut self, has_space: bool) -> bool {
        let resumes = self.is_paused && self.can_queue(has_space, 2);
        if resumes {
            self.is_paused = false;
            self.stalled_since = None;
        }
        resumes
    }

    /// Called when the group has left the `waiting` queue of `consumer`.
    pub(super) fn stop_waiting(&mut self, consumer: ConsumerId) {
        if let Some(entry) = self.registration(consumer) {
            entry.is_waiting = false;
        }
    }

    /// Assigns queued messages while any consumer has room. The oldest goes first, unless
    /// `due_order` or `turns` has another.
    pub(super) fn dispatch(&mut self, consumers: &mut Consumers) {
        self.review_standings(consumers);
        while let Some(offset) = self.due_order.peek() {
            if let Some(&ready) = self.queue.get(&offset)
                && !self.assign(offset, ready, consumers)
            {
                return;
            }
            let is_assigned = self.queue.remove(&offset).is_some();
            self.due_order.advance(is_assigned);
        }
        let id = self.id;
        let mut from = Offset::default();
        while !self.is_recovering
            && let Some((&offset, &ready)) = self.queue.range(from..).next()
        {
            if let Some(overtaking) = self.turns.peek() {
                if let Some(&ready) = self.queue.get(&overtaking)
                    && !self.assign(overtaking, ready, consumers)
                {
                    break;
                }
                self.queue.remove(&overtaking);
                self.turns.advance();
                continue;
            }
            from = offset.next();
            if self.assign(offset, ready, consumers) {
                self.queue.remove(&offset);
                self.turns.advance();
                continue;
            }
            let mut entries = self.registrations.iter_mut();
            if !entries.any(|entry| entry.has_room(id, consumers)) {
                break;
            }
        }
    }

    /// If a consumer is left with room, asks the busy ones for the messages that they buffer. Must
    /// follow [`Self::dispatch`].
    pub(super) fn recall_from_busy(&mut self, consumers: &mut Consumers) {
        if !self.queue.is_empty() || !self.registrations.iter().any(Registration::may_buffer) {
            return;
        }
        let id = self.id;
        let mut entries = self.registrations.iter_mut();
        if !entries.any(|entry| !entry.is_busy && entry.has_room(id, consumers)) {
            return;
        }
        for entry in &mut self.registrations {
            if entry.may_buffer()
                && let Some(consumer) = consumers.get_mut(&entry.consumer)
            {
                entry.is_recalled = true;
                consumer.recall(&self.filter);
            }
        }
    }

    fn assign(&mut self, offset: Offset, ready: Ready, consumers: &mut Consumers) -> bool {
        let id = self.id;
        let index = match self.oversized.get(&offset) {
            Some(Oversized::RefusedBy(refusers)) => {
                let mut entries = self.registrations.iter_mut();
                entries.position(|entry| {
                    !refusers.contains(&entry.consumer) && entry.has_room(id, consumers)
                })
            }
            Some(Oversized::LastAttempt) | None => self.choose(ready.preference, consumers),
        };
        let Some(index) = index else {
            return false;
        };
        let holder = self.registrations[index].consumer;
        self.hold(holder, offset, ready, false);
        if let Some(consumer) = consumers.get_mut(&holder) {
            consumer.send(self.id, offset);
        }
        true
    }

    /// Returns the index of the registration that gets a message, if that has room.
    fn choose(&mut self, preference: Preference, consumers: &mut Consumers) -> Option<usize> {
        if self.is_recovering {
            return None;
        }
        let id = self.id;
        let preferred = match preference {
            Preference::Any | Preference::Succeeding | Preference::GoodStanding => None,
            Preference::Node(node) => Some(node),
            Preference::Key(key) => {
                let entries = self.registrations.iter();
                let active = entries.filter(|entry| entry.limit > 0 && entry.is_current(consumers));
                key.select_node(active.map(|entry| entry.consumer.origin.node))
            }
        };
        let index = self.registrations.iter_mut().position(|entry| {
            let is_preferred = match preference {
                Preference::Succeeding | Preference::GoodStanding => {
                    entry.members > 0 && !entry.is_busy
                }
                _ => Some(entry.consumer.origin.node) == preferred,
            };
            is_preferred && entry.has_room(id, consumers)
        });
        if index.is_some() || matches!(preference, Preference::Key(_)) {
            return index;
        }
        if matches!(preference, Preference::GoodStanding) {
            return self.rotate(|entry| entry.standing == Standing::Good, consumers);
        }
        let prompt = match self.progress {
            // The in-flight window of a member that hangs has room for many messages, so a node whose
            // members are behind with their acks gets only those that no other node can take.
            Progress::Cursor(_) => self.rotate(|entry| entry.members > 0, consumers),
            Progress::Schedule(_) => self.rotate(|entry| !entry.is_busy, consumers),
        };
        prompt.or_else(|| self.rotate(|_| true, consumers))
    }

    /// Chooses by weighted round robin among the eligible registrations that have room.
    fn rotate(
        &mut self,
        is_eligible: fn(&Registration) -> bool,
        consumers: &mut Consumers,
    ) -> Option<usize> {
        let id = self.id;
        let weight = |entry: &Registration| if is_eligible(entry) { entry.weight } else { 0 };
        let (first, rotation) = self
            .rotation
            .select(self.registrations.iter().map(weight))?;
        let mut indices = (first..self.registrations.len()).chain(0..first);
        let index = indices.find(|index| {
            let entry = &mut self.registrations[*index];
            is_eligible(entry) && entry.has_room(id, consumers)
        })?;
        self.rotation = rotation;
        Some(index)
    }

    /// The cost of the message, if it is still assigned to `consumer` and has not been sent.
    pub(super) fn unsent_cost(&self, consumer: ConsumerId, offset: Offset) -> Option<u64> {
        let entry = self.in_flight.get(&offset)?;
        (entry.holder == consumer && !entry.is_sent).then_some(entry.ready.cost)
    }

    /// Records that a poll returns the message, and returns whether it is a redelivery. Returns
    /// `None` if it has already been sent.
    pub(super) fn mark_sent(&mut self, offset: Offset) -> Option<bool> {
        let entry = self.in_flight.get_mut(&offset)?;
        let was_sent = std::mem::replace(&mut entry.is_sent, true);
        (!was_sent).then_some(entry.ready.is_redelivery)
    }

    /// Records that the scan has reached `position` without finding more messages.
    pub(super) fn advance(&mut self, position: Offset) {
        self.next = self.next.max(position);
        self.acked = self.acked.split_off(&self.next);
    }

    /// Forgets the queued messages that retention has moved the stored cursor past.
    pub(super) fn forget_dropped(&mut self) {
        self.queue = self.queue.split_off(&self.committed);
        self.oversized = self.oversized.split_off(&self.committed);
    }

    /// Takes back the oldest messages if they have held the cursor back for too long.
    pub(super) fn recall_overdue(&mut self, now: Instant) {
        let oldest = self.ack_cursor();
        if let Progress::Cursor(cursor) = &mut self.progress
            && let Some(before) = cursor.take_overdue(oldest, self.next, now)
        {
            self.requeue_if(|offset, _| offset < before);
            for (_, oversized) in self.oversized.range_mut(..before) {
                *oversized = Oversized::LastAttempt;
            }
        }
    }

    /// Whether consumers are keeping acks until the cursor has been committed further.
    pub(super) fn has_uncommitted_acks(&self) -> bool {
        match &self.progress {
            Progress::Cursor(cursor) => cursor.has_acks_from(self.committed),
            // Its consumers wait for their reports to be committed instead.
            Progress::Schedule(_) => false,
        }
    }

    /// The offset before which all messages are acknowledged.
    pub(super) fn ack_cursor(&self) -> Offset {
        let in_flight = self.in_flight.keys().next();
        let unacked = in_flight.into_iter().chain(self.queue.keys().next());
        unacked.copied().fold(self.next, Offset::min)
    }
}
