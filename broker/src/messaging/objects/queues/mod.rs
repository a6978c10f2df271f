//! Consumes queues for their subscribers, the *members*, and the delayed messages for this node.
//!
//! An object shard's leader assigns their messages to a `GroupConsumer` of this reactor, as it does
//! those of a logged group. Unlike a group's message, a queue's is given only to a member that can
//! be sent it soon, and is timed from its sending, so that no job waits or fails behind others.

mod consumers;
mod deliveries;
mod due;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::{Arc, Weak};

use consumers::{Consumers, Partitions};
use deliveries::{Deliveries, Ended};
use due::DueMessages;
pub(crate) use due::{Congested, DueMessage};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{ObjectId, Offset, Revision};
use quorate_model::message_log::objects::Failure;
use quorate_model::message_log::{
    Assignment, FetchedMessage, GroupDelivery, Placement, Record, delivery_cost,
};
use quorate_model::object::{
    ATTEMPT_PROPERTY, DeliveryPolicy, DeliveryTopic, FailureStreak, ID_PROPERTY,
    ORIGINAL_TOPIC_PROPERTY, ObjectShard, PartitionOffset, TIME_PROPERTY,
};
use quorate_model::retained::QoS;
use quorate_model::tenant;
use quorate_model::topic::filter::{TopicFilter, pattern_matches};
use quorate_mqtt::codec::set_user_properties;
use quorate_mqtt::message::{Message, MessageMeta, MessageRef, SessionNumber};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{
    AckLedger, DeliveryLease, DeliveryOutcome, DeliverySource, DropReason, Input, LeaseOutcome,
};
use quorate_mqtt::time::MonotonicTime;

use super::access::ResolvedQueue;
use super::outlet::{self, Outlet, OutletId};
use crate::internode::message_log::{GroupConsumer, MemberStatus, Settlement};
use crate::messaging::delivery::{DeliveryHandler, LocalDelivery};
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::mailbox::GroupResponse;
use crate::state::session::Sessions;
use crate::state::turn::{Timer, Turn};
use crate::util::handler;
use crate::util::ids::SessionHandle;

/// How often the active queues are checked for timeouts, and their limits updated.
const REVIEW_INTERVAL_MS: u64 = 64;
/// The members that one turn reviews, in about a millisecond.
const REVIEWED_PER_TURN: usize = 2_048;
/// Members that acknowledge at least this many messages between two reviews get as many fetched in
/// advance. Slower ones get none, which could wait here while a member elsewhere is idle.
const MIN_READ_AHEAD: usize = 16;
/// A message that no member has had room for is returned after this time.
const MAX_BUFFERED_MS: u64 = 1_000;
/// A member is disconnected once overdue messages have left it no room for this long.
const MAX_STALL_MS: u64 = 10_000;
/// The most delayed messages that are being published at a time.
const DELAYED_WINDOW: u32 = 1_024;
/// How many members are considered in search of one that is not likely to fail.
const MAX_CANDIDATES: usize = 64;
/// The holder of the leases of delayed messages. No outlet has this ID.
const THIS_NODE: OutletId = OutletId(0);

/// The sessions without room, each with its deliveries that are overdue by `MAX_STALL_MS`.
type LongOverdue = BTreeMap<SessionNumber, (SessionHandle, usize)>;

#[derive(Debug)]
pub(crate) struct Queues {
    consumers: Consumers,
    /// A revision at which all consumed queues existed.
    min_revision: Revision,
    queues: BTreeMap<ObjectId, Queue>,
    members: BTreeMap<OutletId, Member>,
    /// The keys of `members`, by session.
    by_session: BTreeSet<(SessionNumber, OutletId)>,
    /// The subscribed members that are not in their queue's `ready`, by session.
    full: BTreeSet<(SessionNumber, OutletId)>,
    /// The queues that may have a message and a member for it. The least recently served comes
    /// first, because several can compete for one session.
    dispatchable: BTreeSet<(u64, ObjectId)>,
    /// Also the number of the latest delivery.
    sent_count: u64,
    /// The queues that the next review visits. An idle queue is not among them.
    active: BTreeSet<ObjectId>,
    publishes_delayed: bool,
    due: DueMessages,
    ledger: Arc<AckLedger>,
    /// Stays set until the review that the timer starts has ended.
    is_timer_armed: bool,
    review: Option<Review>,
    /// As of the latest response.
    clock_offset: ClockOffset,
    /// Reused for each message.
    properties: Vec<u8>,
}

/// A visit to all members of the active queues, which can take several turns.
#[derive(Debug, Default)]
struct Review {
    remaining: BTreeSet<ObjectId>,
    /// Of the first remaining queue.
    tally: Tally,
    overdue: LongOverdue,
}

/// What a review has found among a queue's members before `next_member`.
#[derive(Debug, Default)]
struct Tally {
    next_member: OutletId,
    /// How many messages they can take.
    capacity: usize,
    succeeding: u32,
    has_trusted: bool,
    is_active: bool,
}

#[derive(Debug)]
struct Queue {
    partitions: Partitions,
    policy: DeliveryPolicy,
    /// Includes those that have unsubscribed, until their deliveries have ended.
    members: BTreeSet<OutletId>,
    subscribed_count: u32,
    /// Some subscribed member is not suspect, so the suspect ones get only probes. If all are
    /// suspect, the jobs may be at fault.
    has_trusted: bool,
    /// The members that may have room, in round-robin order. Some may have left.
    ready: VecDeque<OutletId>,
    buffer: VecDeque<Buffered>,
    /// `sent_count` at the queue's latest delivery.
    served_at: u64,
    acks_since_review: usize,
}

#[derive(Debug)]
struct Member {
    outlet: Outlet,
    queue: ObjectId,
    prefetch: usize,
    /// Covers the queue's current topics, but perhaps not those of its older messages.
    topics: Option<TopicFilter>,
    is_subscribed: bool,
    /// This node is closing the connection for reasons of its own.
    is_excused: bool,
    /// Since the latest ack.
    streak: FailureStreak,
    /// The size of the smallest message that has been too large for the client.
    too_large_from: usize,
    deliveries: Deliveries,
    waiting: Option<WaitingJob>,
}

/// The one delivery of a member that its session has queued instead of sending it.
#[derive(Debug)]
struct WaitingJob {
    lease: Weak<DeliveryLease>,
    number: u64,
    since: MonotonicTime,
}

#[derive(Debug)]
struct Buffered {
    message: Arc<Message>,
    /// Its offset is a packed `PartitionOffset`, like those of the members' deliveries.
    delivery: GroupDelivery,
    since: MonotonicTime,
    /// Another reactor may be idle. Either the leader has recalled the message, or another
    /// partition may have taken the room that it was sent for.
    is_contested: bool,
}

impl Queue {
    /// Whether the job has used up half of its attempts.
    const fn is_at_risk(&self, delivery: GroupDelivery) -> bool {
        delivery.failed_attempts.saturating_mul(2) >= self.policy.max_attempts
    }
}

impl Member {
    /// How many messages the member can be given now.
    fn room(&self, sessions: &Sessions) -> usize {
        let Some(session) = self.outlet.open_session(sessions) else {
            return 0;
        };
        // A replay or a flood may never leave the session's queue empty, so one message waits in it.
        if session.queued_messages() > 0 && self.deliveries.is_empty() {
            return 1;
        }
        session
            .spare_send_quota()
            .min(self.deliveries.room(self.prefetch))
    }

    fn selects(&self, message: &Message) -> bool {
        let topics = self.topics.as_ref();
        topics.is_none_or(|topics| pattern_matches(topics.as_str(), message.topic()))
    }

    /// Whether the message should rather go to another member.
    fn is_likely_to_fail(&self, next: &Buffered) -> bool {
        let is_retry = next.delivery.failed_attempts > 0;
        let may_hang = self.deliveries.overdue_count() > 0;
        let is_too_large = next.message.memory_size() >= self.too_large_from;
        (self.streak.is_failing() && (is_retry || may_hang))
            || is_too_large
            || !self.selects(&next.message)
    }

    /// Whether the member gets only probes.
    const fn is_on_probation(&self, queue: &Queue) -> bool {
        queue.has_trusted && self.streak.is_suspect()
    }

    fn is_probe_due(&self, now: MonotonicTime) -> bool {
        self.deliveries.timed_count() == 0 && self.streak.is_probe_due(now.millis())
    }

    /// Whether the member may be sent the queue's next message, provided that it has room.
    fn may_take_next(&self, queue: &Queue, now: MonotonicTime) -> bool {
        if !self.is_on_probation(queue) {
            return true;
        }
        // Probes leave a job the second half of its attempts.
        let next = queue.buffer.front();
        let can_spare_attempt = next.is_some_and(|next| !queue.is_at_risk(next.delivery));
        can_spare_attempt && self.is_probe_due(now)
    }

    /// Keeps the waiting job from timing out. Returns its lease if it has waited for too long.
    fn review_waiting(&mut self, now: MonotonicTime) -> Option<Arc<DeliveryLease>> {
        let waiting = self.waiting.take()?;
        let lease = waiting.lease.upgrade()?;
        self.deliveries.restart_timeout(waiting.number, now);
        if !lease.is_waiting_job() {
            return None;
        }
        if waiting.since.plus_millis(MAX_BUFFERED_MS) <= now {
            return Some(lease);
        }
        self.waiting = Some(waiting);
        None
    }
}

impl Queues {
    pub(crate) fn new(shared: &Shared) -> Self {
        // The leases never leave this reactor, which collects their outcomes in each turn.
        let ledger = AckLedger::new(|| {});
        let node_bytes = shared.log.leased_object_bytes();
        Self {
            consumers: Consumers::new(Arc::clone(&ledger), node_bytes),
            min_revision: Revision::default(),
            queues: BTreeMap::new(),
            members: BTreeMap::new(),
            by_session: BTreeSet::new(),
            full: BTreeSet::new(),
            dispatchable: BTreeSet::new(),
            sent_count: 0,
            active: BTreeSet::new(),
            publishes_delayed: false,
            due: DueMessages::default(),
            ledger,
            is_timer_armed: false,
            review: None,
            clock_offset: ClockOffset::default(),
            properties: Vec::new(),
        }
    }

    /// Whether the next turn has something to do.
    pub(crate) fn has_work(&self) -> bool {
        self.ledger.has_outcomes()
            || !self.dispatchable.is_empty()
            || self.is_reviewing()
            || self.due.has_work()
    }

    pub(crate) const fn due(&mut self) -> &mut DueMessages {
        &mut self.due
    }

    pub(crate) fn start_review(&mut self) {
        assert!(!self.is_reviewing(), "the timer was set during a review");
        self.review = Some(Review {
            remaining: mem::take(&mut self.active),
            ..Review::default()
        });
    }

    pub(crate) const fn is_reviewing(&self) -> bool {
        self.review.is_some()
    }

    /// Whether the leader has yet to hear of an ack.
    pub(crate) fn has_unreported(&self) -> bool {
        self.consumers.any(GroupConsumer::has_unreported)
    }

    /// Whether a delayed message could be published a second time if this reactor exited. The
    /// leader forgets uncommitted acks when it stops too.
    pub(crate) fn has_uncommitted_delayed(&self) -> bool {
        let key = ObjectId::DELAYED.key();
        self.consumers
            .any(|consumer| consumer.has_uncommitted(&key))
    }

    /// Includes the members that have unsubscribed, but still hold jobs.
    pub(super) fn excuse(&mut self, session: SessionNumber) {
        let range = (session, OutletId(0))..=(session, OutletId(u64::MAX));
        for (_, id) in self.by_session.range(range) {
            if let Some(member) = self.members.get_mut(id) {
                member.is_excused = true;
            }
        }
    }

    /// Puts the members of a session that may have room back into their queues' rotation.
    fn wake(&mut self, session: SessionNumber) {
        let range = (session, OutletId(0))..=(session, OutletId(u64::MAX));
        while let Some(&(_, id)) = self.full.range(range.clone()).next() {
            self.full.remove(&(session, id));
            if let Some(member) = self.members.get(&id)
                && let Some(queue) = self.queues.get_mut(&member.queue)
            {
                queue.ready.push_back(id);
                self.dispatchable.insert((queue.served_at, member.queue));
            }
        }
    }

    fn settle(&mut self, id: ObjectId, offset: Offset, settlement: Settlement, now: MonotonicTime) {
        let Some(queue) = self.queues.get_mut(&id) else {
            return;
        };
        queue.acks_since_review += usize::from(settlement == Settlement::Acked);
        queue
            .partitions
            .settle(offset, settlement, now, &mut self.consumers);
        // The publisher's next message waits for this ack.
        if queue.policy.is_ordered {
            queue.partitions.flush(&mut self.consumers);
        }
        self.active.insert(id);
    }

    /// Ends the deliveries of a member whose connection has closed.
    fn on_closed(&mut self, id: OutletId, is_at_fault: bool, now: MonotonicTime) {
        let Some(member) = self.members.get_mut(&id) else {
            return;
        };
        let queue = member.queue;
        let mut unacked = mem::take(&mut member.deliveries).into_timed();
        if is_at_fault && let Some(oldest) = unacked.next() {
            self.settle(
                queue,
                oldest,
                Settlement::Failed(Failure::Disconnected),
                now,
            );
        }
        for offset in unacked {
            self.settle(queue, offset, Settlement::Returned, now);
        }
    }
}

fn member_status(queues: &BTreeMap<ObjectId, Queue>, key: &TopicFilter) -> MemberStatus {
    let queue = ObjectId::from_key(key.as_str()).and_then(|id| queues.get(&id.object()));
    if queue.is_some_and(|queue| !queue.buffer.is_empty()) {
        MemberStatus::Busy
    } else {
        MemberStatus::Ready
    }
}

/// What a lease's outcome means, unless its member's connection has closed.
fn settlement(outcome: &LeaseOutcome) -> Settlement {
    match outcome.rejection {
        Some(ReasonCode::PacketTooLarge) => Settlement::Failed(Failure::TooLarge),
        Some(reason) => Settlement::Failed(Failure::Rejected(reason.byte())),
        None if outcome.is_acked => Settlement::Acked,
        None => Settlement::Returned,
    }
}

pub(crate) struct QueueHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) queues: &'a mut Queues,
}

impl QueueHandler<'_> {
    /// Adds a member, or updates its options and its queue's policy.
    pub(super) fn set_member(&mut self, outlet: Outlet, resolved: ResolvedQueue) {
        let queue_id = resolved.id;
        let policy = resolved.policy;
        let prefetch = usize::from(resolved.prefetch.get());
        let log = &self.shared.log;
        let partitions = resolved.partitions.iter();
        let served = partitions.filter_map(|(id, shard)| Some((*id, log.number_of(*shard)?)));
        let served = Vec::from_iter(served);
        let state = &mut *self.queues;
        state.min_revision = resolved.revision;
        let queue = state.queues.entry(queue_id).or_insert_with(|| Queue {
            partitions: Partitions::default(),
            policy,
            members: BTreeSet::new(),
            subscribed_count: 0,
            has_trusted: true,
            ready: VecDeque::new(),
            buffer: VecDeque::new(),
            served_at: 0,
            acks_since_review: 0,
        });
        queue.policy = policy;
        let id = outlet.id;
        if let Some(member) = state.members.get_mut(&id) {
            member.outlet = outlet;
            member.prefetch = prefetch;
            if !queue.partitions.are(&served) {
                // The next review finds the capacity.
                queue
                    .partitions
                    .consume(&served, queue.subscribed_count, &mut state.consumers);
                queue.partitions.set_capacity(0, 1, &mut state.consumers);
            }
            state.active.insert(queue_id);
            return;
        }
        let member = Member {
            outlet,
            queue: queue_id,
            prefetch,
            topics: resolved.topics,
            is_subscribed: true,
            is_excused: false,
            streak: FailureStreak::default(),
            too_large_from: usize::MAX,
            deliveries: Deliveries::default(),
            waiting: None,
        };
        queue.members.insert(id);
        queue.ready.push_back(id);
        queue.subscribed_count += 1;
        if queue
            .partitions
            .consume(&served, queue.subscribed_count, &mut state.consumers)
        {
            queue
                .partitions
                .set_capacity(member.room(self.sessions), 1, &mut state.consumers);
        }
        state.by_session.insert((member.outlet.session.number, id));
        state.members.insert(id, member);
        state.dispatchable.insert((queue.served_at, queue_id));
        state.active.insert(queue_id);
    }

    /// The member gets no more messages. While it stays connected, it can acknowledge earlier ones.
    pub(super) fn unsubscribe(&mut self, id: OutletId) {
        let state = &mut *self.queues;
        let Some(member) = state.members.get_mut(&id) else {
            return;
        };
        let Some(queue) = state.queues.get_mut(&member.queue) else {
            return;
        };
        member.is_subscribed = false;
        state.full.remove(&(member.outlet.session.number, id));
        state.active.insert(member.queue);
        queue.subscribed_count -= 1;
        if queue.subscribed_count == 0 {
            let now = self.turn.now();
            for Buffered { delivery, .. } in queue.buffer.drain(..) {
                queue.partitions.settle(
                    delivery.offset,
                    Settlement::Returned,
                    now,
                    &mut state.consumers,
                );
            }
            queue.partitions.consume(&[], 0, &mut state.consumers);
        }
    }

    /// Makes this reactor publish the delayed messages if it is the first of the first serving
    /// node. Two nodes that disagree merely share them.
    pub(crate) fn review_delayed(&mut self) {
        let mut is_chosen = false;
        if self.turn.reactor().index() == 0 && !self.turn.is_draining() {
            self.shared.control.view(&mut |view| {
                let first = view.members().find(|member| member.is_serving());
                is_chosen = view.catalog().status(ObjectId::DELAYED).needs_publisher
                    && first.map(|member| member.id) == view.local_node();
            });
        }
        if self.queues.publishes_delayed == is_chosen {
            return;
        }
        let Some(consumer) = self.delayed_consumer() else {
            return;
        };
        let key = ObjectId::DELAYED.key();
        if is_chosen {
            consumer.activate(&key, 1);
            consumer.set_capacity(&key, DELAYED_WINDOW, 1);
        } else {
            consumer.retire(&key);
            self.queues.due.return_all();
        }
        self.queues.publishes_delayed = is_chosen;
    }

    fn delayed_consumer(&mut self) -> Option<&mut GroupConsumer> {
        let shard = self.shared.log.number_of(ObjectShard::FIRST)?;
        Some(self.queues.consumers.of(shard))
    }

    /// Handles a response, and returns the assignments whose messages go to [`Self::accept`].
    pub(crate) fn on_response(&mut self, response: GroupResponse) -> Vec<Assignment> {
        let consumer = self.queues.consumers.of(response.shard);
        if response.session != consumer.session() {
            return Vec::new();
        }
        let assignments = response.assignments.filter(|_| !self.turn.is_fenced());
        consumer.on_response(response.is_poll, assignments.is_some());
        self.queues.clock_offset = outlet::clock_offset(self.shared);
        assignments.unwrap_or_default()
    }

    /// Handles all of the assignment but its messages.
    pub(crate) fn start_assignment(&mut self, shard: u8, assignment: &Assignment) {
        let consumer = self.queues.consumers.of(shard);
        consumer.start_assignment(assignment.applied_report);
        for (key, cursor) in &assignment.cursors {
            consumer.on_cursor(key, *cursor);
        }
        if let Some(number) = assignment.committed_report {
            consumer.on_report_committed(number);
        }
    }

    /// Takes a message for the partition with `key`. `fetched` is `None` if a limit has removed it.
    pub(crate) fn accept(
        &mut self,
        shard: u8,
        key: &TopicFilter,
        mut delivery: GroupDelivery,
        fetched: Option<&FetchedMessage<'_>>,
    ) {
        let state = &mut *self.queues;
        let now = self.turn.now();
        let offset = delivery.offset;
        let cost = fetched.map_or(0, delivery_cost);
        let consumer = state.consumers.of(shard);
        if !consumer.hold(key, offset, cost, delivery.failed_attempts) {
            return;
        }
        let decode = || {
            let fetched = fetched?;
            let record = Record::decode(fetched.body)?;
            let id = ObjectId::from_key(key.as_str())?;
            Some((id, fetched, record))
        };
        let Some((id, fetched, record)) = decode() else {
            return consumer.settle(key, offset, Settlement::Acked, now);
        };
        if id == ObjectId::DELAYED {
            let due = DueMessage {
                topic: fetched.topic.into(),
                record: fetched.body.into(),
                is_retry: delivery.failed_attempts > 0,
                assigned_at: now,
                lease: state.ledger.lease_to(
                    THIS_NODE.0,
                    0,
                    key,
                    DeliveryTopic::Original,
                    offset,
                    delivery.is_redelivery,
                ),
            };
            return state.due.push(due);
        }
        delivery.offset = PartitionOffset::new(id, offset).pack();
        let id = id.object();
        let Some(queue) = state.queues.get_mut(&id) else {
            return consumer.settle(key, offset, Settlement::Returned, now);
        };
        let added = [
            (ID_PROPERTY, delivery.offset.get()),
            (ATTEMPT_PROPERTY, u64::from(delivery.failed_attempts) + 1),
            (
                TIME_PROPERTY,
                outlet::time_property(state.clock_offset, fetched.time),
            ),
        ];
        let topic = (ORIGINAL_TOPIC_PROPERTY, tenant::plain(fetched.topic));
        set_user_properties(record.properties, &added, topic, &mut state.properties);
        let meta = MessageMeta {
            qos: QoS::AtLeastOnce,
            retain: false,
            expires: self.shared.monotonic_expiry(record.expires, now),
            publisher: record.publisher,
        };
        let message = Message::new(meta, fetched.topic, &state.properties, record.payload);
        queue.buffer.push_back(Buffered {
            message: Arc::new(message),
            delivery,
            since: now,
            is_contested: queue.partitions.is_room_contested(),
        });
        state.dispatchable.insert((queue.served_at, id));
        state.active.insert(id);
    }

    /// Lets a review return the queue's buffered messages, unless its members are about to take
    /// them. Those of its other partitions would wait for the same members.
    pub(crate) fn recall(&mut self, key: &TopicFilter) {
        let id = ObjectId::from_key(key.as_str());
        if let Some(queue) = id.and_then(|id| self.queues.queues.get_mut(&id.object())) {
            for buffered in &mut queue.buffer {
                buffered.is_contested = true;
            }
        }
    }

    /// Collects the acks, passes messages to the members that have room, and reports to the leader.
    /// Call it once in each turn.
    #[inline]
    pub(crate) fn advance(&mut self) {
        if !self.queues.consumers.any(GroupConsumer::has_groups)
            && !self.queues.has_work()
            && self.queues.active.is_empty()
        {
            return;
        }
        for outcome in self.queues.ledger.take_outcomes() {
            self.on_outcome(&outcome);
        }
        while let Some((_, id)) = self.queues.dispatchable.pop_first() {
            while let Some(member) = self.next_member(id) {
                self.offer(id, member);
            }
        }
        self.send_requests();
        let state = &mut *self.queues;
        let needs_review = !state.active.is_empty()
            || state.due.needs_review()
            || state.consumers.any(GroupConsumer::needs_review);
        if needs_review && !mem::replace(&mut state.is_timer_armed, true) {
            self.turn.set_timer_in(REVIEW_INTERVAL_MS, Timer::Queues);
        }
    }

    fn on_outcome(&mut self, outcome: &LeaseOutcome) {
        let now = self.turn.now();
        let settlement = settlement(outcome);
        let id = OutletId(outcome.holder);
        if id == THIS_NODE {
            if let Some(consumer) = self.delayed_consumer() {
                consumer.settle(&outcome.group, outcome.offset, settlement, now);
                // A delayed message is published again if this node fails before the leader knows.
                consumer.flush();
            }
            return;
        }
        let state = &mut *self.queues;
        let Some(member) = state.members.get_mut(&id) else {
            return;
        };
        if settlement == Settlement::Returned && member.outlet.open_session(self.sessions).is_none()
        {
            // A session gives up its sent messages first, so this is its oldest delivery.
            let is_at_fault =
                !outcome.is_waiting_job && !member.is_excused && !self.turn.is_fenced();
            state.active.insert(member.queue);
            return state.on_closed(id, is_at_fault, now);
        }
        let was_full = member.deliveries.room(member.prefetch) == 0;
        let ended = member.deliveries.on_ended(outcome.number, now);
        if settlement == Settlement::Acked {
            member.streak = FailureStreak::default();
        } else {
            member.streak.on_failed(now.millis());
        }
        let queue = member.queue;
        let session = member.outlet.session.number;
        if ended == Ended::Timed || settlement == Settlement::Acked {
            state.settle(queue, outcome.offset, settlement, now);
        }
        // The member would otherwise be idle until the next review.
        if was_full
            && let Some(queue) = state.queues.get(&queue)
            && queue.buffer.is_empty()
        {
            queue.partitions.flush(&mut state.consumers);
        }
        state.active.insert(queue);
        state.wake(session);
    }

    /// Takes the member for the queue's next message out of the rotation. A fenced node sends
    /// nothing, because its messages may have been reassigned.
    fn next_member(&mut self, queue_id: ObjectId) -> Option<OutletId> {
        let state = &mut *self.queues;
        let queue = state
            .queues
            .get_mut(&queue_id)
            .filter(|_| !self.turn.is_fenced())?;
        let next = queue.buffer.front()?;
        let position = queue.ready.iter().take(MAX_CANDIDATES).position(|id| {
            let member = state.members.get(id);
            member.is_none_or(|member| !member.is_likely_to_fail(next))
        });
        queue.ready.remove(position.unwrap_or(0))
    }

    /// Sends the queue's next message to the member, if that has room.
    fn offer(&mut self, queue_id: ObjectId, id: OutletId) {
        let state = &mut *self.queues;
        let Some(queue) = state.queues.get_mut(&queue_id) else {
            return;
        };
        let Some(member) = state
            .members
            .get_mut(&id)
            .filter(|member| member.is_subscribed)
        else {
            return;
        };
        if member.room(self.sessions) == 0 || !member.may_take_next(queue, self.turn.now()) {
            state.full.insert((member.outlet.session.number, id));
            return;
        }
        queue.ready.push_back(id);
        state.sent_count += 1;
        queue.served_at = state.sent_count;
        if let Some(review) = &mut state.review
            && review.remaining.first() == Some(&queue_id)
        {
            // The review may have passed this member, whose delivery must still time out.
            review.tally.is_active = true;
        }
        let Some(Buffered {
            message, delivery, ..
        }) = queue.buffer.pop_front()
        else {
            return;
        };
        let offset = delivery.offset;
        let now = self.turn.now();
        if !member.selects(&message) {
            member.streak.on_failed(now.millis());
            let settlement = Settlement::Failed(Failure::OUTSIDE_FILTER);
            return state.settle(queue_id, offset, settlement, now);
        }
        let is_at_risk = queue.is_at_risk(delivery);
        let size = message.memory_size();
        let message = MessageRef::from_shared(&message);
        let mut handler =
            handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery });
        let outlet = &member.outlet;
        let number = state.sent_count;
        let lease = outlet.new_lease(&state.ledger, number, offset, delivery.is_redelivery);
        let waiting = WaitingJob {
            lease: Arc::downgrade(&lease),
            number,
            since: now,
        };
        let outcome = outlet.send(&mut handler, &message, DeliverySource::Queue(lease));
        if outcome == DeliveryOutcome::Queued {
            member.waiting = Some(waiting);
        }
        let DeliveryOutcome::Dropped(reason) = outcome else {
            member.deliveries.on_sent(number, offset, now);
            if is_at_risk {
                member.deliveries.isolate_latest();
            }
            return;
        };
        let settlement = match reason {
            DropReason::Expired => Settlement::Failed(Failure::Expired),
            DropReason::TooLarge => Settlement::Failed(Failure::TooLarge),
            DropReason::NotAuthorized => Settlement::Failed(Failure::NotAuthorized),
            DropReason::Offline | DropReason::QueueFull => Settlement::Returned,
        };
        if reason != DropReason::Expired {
            member.streak.on_failed(now.millis());
        }
        if reason == DropReason::TooLarge {
            member.too_large_from = member.too_large_from.min(size);
        }
        state.settle(queue_id, offset, settlement, now);
    }

    fn send_requests(&mut self) {
        let state = &mut *self.queues;
        if self.turn.is_fenced() {
            return;
        }
        for (shard, consumer) in state.consumers.iter_mut() {
            if self.turn.is_draining() {
                // The reactor may exit before its next review.
                consumer.flush();
            }
            let requests = consumer.next_requests(
                (shard, self.turn.reactor()),
                state.min_revision,
                Placement::RoundRobin,
                |key| member_status(&state.queues, key),
            );
            for request in requests {
                self.shared.log.send_group_fetch(request);
            }
        }
    }

    /// Returns the sessions to disconnect, because they acknowledge nothing any more.
    pub(crate) fn advance_review(&mut self) -> Vec<SessionHandle> {
        let Some(mut review) = self.queues.review.take() else {
            return Vec::new();
        };
        for outcome in self.queues.ledger.take_outcomes() {
            self.on_outcome(&outcome);
        }
        for _ in 0..REVIEWED_PER_TURN {
            let Some(&queue_id) = review.remaining.first() else {
                return self.finish_review(review.overdue);
            };
            let queue = self.queues.queues.get(&queue_id);
            let from = review.tally.next_member;
            if let Some(&id) = queue.and_then(|queue| queue.members.range(from..).next()) {
                review.tally.next_member = OutletId(id.0 + 1);
                self.expire_deliveries(id);
                self.count_member(id, &mut review);
            } else {
                review.remaining.pop_first();
                self.expire_buffer(queue_id);
                self.update_capacity(queue_id, &mem::take(&mut review.tally));
            }
        }
        self.queues.review = Some(review);
        Vec::new()
    }

    fn finish_review(&mut self, overdue: LongOverdue) -> Vec<SessionHandle> {
        let state = &mut *self.queues;
        state.is_timer_armed = false;
        for (_, consumer) in state.consumers.iter_mut() {
            consumer.review(self.turn.now(), |key| member_status(&state.queues, key));
        }
        let is_stalled = |(session, count): &(SessionHandle, usize)| {
            let entry = self.sessions.resolve(*session);
            entry.is_some_and(|entry| entry.session.inflight_messages() <= *count)
        };
        overdue
            .into_values()
            .filter(is_stalled)
            .map(|(session, _)| session)
            .collect()
    }

    /// Ends the long waits in the buffer, and forgets a queue that has no members.
    fn expire_buffer(&mut self, id: ObjectId) {
        let state = &mut *self.queues;
        let Some(queue) = state.queues.get_mut(&id) else {
            return;
        };
        let now = self.turn.now();
        let is_fenced = self.turn.is_fenced();
        let is_slow = queue.acks_since_review == 0;
        // This comes first: the messages returned below need their pause to reach another reactor.
        if !is_slow {
            queue.partitions.end_pauses(&mut state.consumers);
        }
        let max_wait_ms = |buffered: &Buffered| {
            if is_fenced {
                // Its messages would be stale by the time that this node may send them.
                0
            } else if buffered.is_contested && is_slow {
                REVIEW_INTERVAL_MS
            } else {
                MAX_BUFFERED_MS
            }
        };
        while let Some(oldest) = queue.buffer.front()
            && oldest.since.plus_millis(max_wait_ms(oldest)) <= now
        {
            let offset = oldest.delivery.offset;
            queue
                .partitions
                .settle(offset, Settlement::Returned, now, &mut state.consumers);
            queue.buffer.pop_front();
        }
        if queue.members.is_empty() {
            state.queues.remove(&id);
        } else if queue.ready.len() > 2 * queue.members.len() {
            queue.ready.retain(|id| queue.members.contains(id));
        }
    }

    /// Ends the member's deliveries that have timed out, and forgets the member if it is done.
    fn expire_deliveries(&mut self, id: OutletId) {
        let state = &mut *self.queues;
        let Some(member) = state.members.get_mut(&id) else {
            return;
        };
        let Some(queue) = state.queues.get_mut(&member.queue) else {
            return;
        };
        let now = self.turn.now();
        let session = member.outlet.session;
        if let Some(lease) = member.review_waiting(now)
            && let Some(entry) = self.sessions.resolve_mut(session)
        {
            entry.session.recall_job(&lease);
            self.sessions
                .notify(session.key, Input::Writable, self.connections, self.turn);
        }
        let timeout_ms = queue.policy.ack_timeout_ms;
        while let Some(offset) = member.deliveries.next_timed_out(timeout_ms, now) {
            member.streak.on_timed_out(now.millis());
            let settlement = Settlement::Failed(Failure::TimedOut);
            queue
                .partitions
                .settle(offset, settlement, now, &mut state.consumers);
        }
        if !member.is_subscribed && member.deliveries.timed_count() == 0 {
            state.members.remove(&id);
            state.by_session.remove(&(session.number, id));
            queue.members.remove(&id);
        }
    }

    fn count_member(&mut self, id: OutletId, review: &mut Review) {
        let Some(member) = self.queues.members.get(&id) else {
            return;
        };
        let tally = &mut review.tally;
        let deliveries = &member.deliveries;
        tally.capacity += deliveries.timed_count();
        tally.is_active |= deliveries.timed_count() > 0;
        if !member.is_subscribed {
            return;
        }
        tally.succeeding += u32::from(!member.streak.is_failing());
        tally.has_trusted |= !member.streak.is_suspect();
        let session = member.outlet.session;
        let mut spare = member.room(self.sessions);
        let queue = self.queues.queues.get(&member.queue);
        if queue.is_some_and(|queue| member.is_on_probation(queue)) {
            if !member.is_probe_due(self.turn.now()) {
                tally.is_active = true;
                return;
            }
            spare = spare.min(1);
        }
        if spare > 0 {
            tally.capacity += spare;
            self.queues.wake(session.number);
        } else if deliveries.is_empty() {
            // Others use up the send quota. One message waits for the next free place.
            tally.capacity += 1;
        } else if deliveries.timed_count() == 0 {
            tally.is_active = true;
            if deliveries.last_timeout().plus_millis(MAX_STALL_MS) <= self.turn.now() {
                let (_, count) = review.overdue.entry(session.number).or_insert((session, 0));
                *count += deliveries.overdue_count();
            }
        }
    }

    /// Tells the consumer how many messages the queue's members can take.
    fn update_capacity(&mut self, id: ObjectId, tally: &Tally) {
        let state = &mut *self.queues;
        let Some(queue) = state.queues.get_mut(&id) else {
            return;
        };
        let acks = mem::take(&mut queue.acks_since_review);
        let read_ahead = if acks >= MIN_READ_AHEAD { acks } else { 0 };
        let capacity = tally.capacity + read_ahead;
        queue
            .partitions
            .set_capacity(capacity, tally.succeeding, &mut state.consumers);
        state.dispatchable.insert((queue.served_at, id));
        // The capacity was counted with the previous value.
        let is_stale = mem::replace(&mut queue.has_trusted, tally.has_trusted) != tally.has_trusted;
        if tally.is_active || is_stale || acks > 0 || !queue.buffer.is_empty() {
            state.active.insert(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;
    use crate::runtime::fixture::Fixture;
    use crate::util::ids::ConnectionKey;

    #[test]
    fn review_of_many_consumers_takes_several_turns() {
        let mut fixture = Fixture::new();
        let session = fixture.session("worker");
        let session = fixture.sessions.handle(session);
        let mut handler = QueueHandler {
            shared: &fixture.shared,
            delivery: &mut LocalDelivery::new(fixture.turn.reactor(), 1),
            turn: &mut fixture.turn,
            connections: &mut fixture.connections,
            sessions: &mut fixture.sessions,
            queues: &mut Queues::new(&fixture.shared),
        };
        for id in (1..=REVIEWED_PER_TURN as u64 + 5).map(OutletId) {
            let outlet = Outlet {
                id,
                session,
                connection: ConnectionKey {
                    slot: 0,
                    generation: 0,
                },
                filter: TopicFilter::new("$queue/q").unwrap(),
                topic: DeliveryTopic::Original,
                qos: QoS::AtLeastOnce,
                no_local: false,
                subscription_id: None,
            };
            let queue = ResolvedQueue {
                partitions: Vec::new(),
                id: ObjectId::new(1),
                policy: DeliveryPolicy::DEFAULT,
                prefetch: NonZeroU16::MIN,
                topics: None,
                delivery_topic: DeliveryTopic::Original,
                revision: Revision::default(),
            };
            handler.set_member(outlet, queue);
            handler.unsubscribe(id);
        }
        handler.queues.start_review();
        for left in [5, 0] {
            assert!(handler.queues.has_work());
            handler.advance_review();
            assert_eq!(handler.queues.members.len(), left);
        }
        assert!(handler.queues.by_session.is_empty());
        assert!(!handler.queues.is_reviewing() && handler.queues.queues.is_empty());
    }
}
