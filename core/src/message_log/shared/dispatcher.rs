//! Dispatches the messages of one shard to all groups, for one Raft term of its leader. Each
//! method does a bounded amount of work, and a group without messages costs only memory.
//!
//! The groups that have scanned the shard up to the same offset form a *cohort*. A scan reads each
//! message once for a whole cohort, and absorbs the cohorts that it passes, so there is normally
//! just one, at the end of the shard. A group whose queue is full leaves its cohort, and later
//! forms a new one where it stopped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::ops::Range;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{NodeId, ObjectId, Offset, Origin, Revision, TenantId, Timestamp};
use quorate_model::message_log::objects::{ObjectOutcomes, ObjectTables};
use quorate_model::message_log::{
    Assignment, ConsumerReport, FetchedMessage, GroupDelivery, MessageBatch, MessageBatchWriter,
};
use quorate_model::object::{DeliveryPolicy, HeldPublishers};
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::state::GroupCursor;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::FilterIndex;
use quorate_raft_store::StoreError;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::consumers::{Consumer, ConsumerId, Consumers, GroupId, GroupKey};
use super::cursor::Cursor;
use super::delivery_state::GroupDeliveryState;
use super::progress::Progress;
use super::schedule::{OutcomesAhead, Schedule};

/// How long a new leader waits for a node with members that does not register its groups.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for an object. Its leader does not know which reactors have members, and always waits.
const OBJECT_RECOVERY_TIME: Duration = Duration::from_millis(1_250);
/// How long a delayed message is withheld if the request that cancels it is abandoned.
const WITHHOLD_TIME: Duration = Duration::from_secs(10);
/// A session is closed after this long without a request. Must exceed the wait of an idle poll.
const SESSION_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Above this many queued messages in all groups together, each group queues only one.
const MAX_TOTAL_QUEUED: usize = 256 * 1024;
/// A scan stops after this many matches of a message with a group.
const MAX_SCAN_MATCHES: usize = 16_384;
/// Finding that this many groups are not in a cohort counts as a match.
const COMPARISONS_PER_MATCH: usize = 16;
/// A cohort of at most this many groups uses the index to skip messages, if it lags by
/// `MIN_SKIP_LAG` messages.
const MAX_SKIP_GROUPS: usize = 1_024;
const MIN_SKIP_LAG: u64 = 256;
/// Limits each of the messages, the group names and the cursors in one response.
const MAX_POLL_BYTES: u64 = 1 << 20;
const MAX_POLL_DELIVERIES: usize = 4_096;
/// Limits the Raft entries that one poll reads.
const MAX_POLL_READ_BYTES: usize = 4 << 20;
/// Assigned messages that are at most this many offsets apart are read together.
const MAX_READ_GAP: u64 = 256;
/// The most groups that one call reviews, wakes or checkpoints.
const GROUPS_PER_CALL: usize = 2_048;
/// How many groups each tick checks for deletion or idleness, in round-robin order.
const GROUPS_PER_TICK: usize = 256;
/// After a resize, a member that hangs with an older message holds up its group for no longer.
const MAX_PREDECESSOR_STALL: Duration = Duration::from_secs(15);
/// Limits the total length of the group names in one checkpoint.
const MAX_CHECKPOINT_BYTES: usize = 256 * 1024;
/// The cursor of a group without messages is committed once it is this far behind.
const IDLE_CHECKPOINT_LAG: u64 = 50_000;

/// Receives a message and the node that appended it. Returns `false` to stop before the message.
pub(super) type Visitor<'a> = &'a mut dyn FnMut(NodeId, FetchedMessage<'_>) -> bool;

/// The shard and the cluster state, as the dispatcher sees them.
pub(super) trait Source {
    /// The offset after the shard's last message.
    fn end(&self) -> Offset;
    /// Visits the messages in a bounded part of `range`. Returns the offset at which to resume, and
    /// the bytes read.
    fn scan(&self, range: Range<Offset>, visit: Visitor<'_>)
    -> Result<(Offset, usize), StoreError>;
    /// The first offset at or after `from` whose message may match one of `groups`.
    fn skip(&self, from: Offset, groups: &[TopicFilter]) -> Offset;
    /// Returns a lower bound for the offsets of the messages routed at `revision` or later.
    fn first_routed_since(&self, revision: Revision) -> Offset;
    /// `None` if the group is not logged.
    fn cursor(&self, group: &TopicFilter) -> Option<GroupCursor>;

    /// See `ClusterState::group_backlog_before`.
    fn earlier_backlog(&self, group: &TopicFilter) -> u64;

    /// Whether a resize has closed the shard.
    fn is_closed(&self) -> bool;
    fn nodes_with_members(&self, group: &TopicFilter) -> Vec<NodeId>;
    fn is_active(&self, origin: Origin) -> bool;

    /// The time by which messages become due. Timeouts use the `Instant` that the caller passes.
    fn entry_time(&self) -> Timestamp;

    /// `None` unless this is the object shard, and the object exists and has consumers.
    fn policy(&self, id: ObjectId) -> Option<DeliveryPolicy>;

    fn held_publishers(&self, id: ObjectId) -> HeldPublishers;

    /// The tenant of an object. The delayed messages belong to the default one.
    fn owner(&self, id: ObjectId) -> TenantId;

    fn cluster_version(&self) -> u16;

    fn objects(&self) -> ObjectTables;
}

/// A group's cursor that is to be committed.
pub(super) struct Checkpoint {
    id: GroupId,
    pub(super) group: TopicFilter,
    pub(super) cursor: Offset,
}

/// What the consumers of all objects have done, and has yet to be committed.
#[derive(Default)]
pub(crate) struct Outcomes {
    pub(crate) objects: Vec<ObjectOutcomes>,
    /// For some of `objects`.
    pub(crate) ahead: Vec<OutcomesAhead>,
    /// The latest report with outcomes of each consumer that this covers.
    reports: Vec<(ConsumerId, u64)>,
}

pub(super) struct Dispatcher {
    pub(super) term: u64,
    /// The revision when the term started. No earlier leader has served a group created later.
    start_revision: Revision,
    /// The end of the shard when the term started.
    start_offset: Offset,
    /// `None` once it has passed.
    recovery_deadline: Option<Instant>,
    object_recovery_deadline: Instant,
    groups: BTreeMap<GroupId, GroupDeliveryState>,
    ids: BTreeMap<GroupKey, GroupId>,
    last_id: GroupId,
    /// The groups of each pattern.
    index: FilterIndex<BTreeSet<GroupId>>,
    /// The groups that are not paused, by the offset at which their scan continues.
    cohorts: BTreeMap<Offset, BTreeSet<GroupId>>,
    /// The groups that are in no cohort yet, because they still consume the shards of an earlier
    /// generation. Each has its backlog there, and the time at which that last changed.
    successors: BTreeMap<GroupId, (u64, Instant)>,
    consumers: Consumers,
    total_queued: usize,
    to_review: BTreeSet<GroupId>,
    /// The groups whose cursor may need to be committed, or may be held back for too long.
    to_checkpoint: BTreeSet<GroupId>,
    /// The queues with a deferred publisher that may have room again.
    to_refill: BTreeSet<GroupId>,
    /// The delayed messages that are being cancelled, and until when no consumer is sent them. Each
    /// tick drops those that the shard has removed.
    withheld: BTreeMap<Offset, Instant>,
    /// Where the periodic review, the checkpoints and the refills continue.
    next_review: GroupId,
    next_checkpoint: GroupId,
    next_refill: GroupId,
}

impl Dispatcher {
    /// `start_revision` and `start_offset` must have been read linearizably in this term, so that
    /// they cover every group and message that an earlier leader may have served.
    pub(super) fn new(
        term: u64,
        start_revision: Revision,
        start_offset: Offset,
        now: Instant,
    ) -> Self {
        Self {
            term,
            start_revision,
            start_offset,
            recovery_deadline: Some(now + RECOVERY_TIMEOUT),
            object_recovery_deadline: now + OBJECT_RECOVERY_TIME,
            groups: BTreeMap::new(),
            ids: BTreeMap::new(),
            last_id: 0,
            index: FilterIndex::new(0),
            cohorts: BTreeMap::new(),
            successors: BTreeMap::new(),
            consumers: Consumers::new(),
            total_queued: 0,
            to_review: BTreeSet::new(),
            to_checkpoint: BTreeSet::new(),
            to_refill: BTreeSet::new(),
            withheld: BTreeMap::new(),
            next_review: 0,
            next_checkpoint: 0,
            next_refill: 0,
        }
    }

    pub(super) fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Fails if the session is not open.
    fn session(&mut self, id: ConsumerId, session: u64) -> Result<&mut Consumer, FeedRefusal> {
        let consumer = self.consumers.get_mut(&id);
        let consumer = consumer.filter(|consumer| consumer.is_in_session(session));
        let consumer =
            consumer.ok_or_else(|| FeedRefusal::unavailable("the fetch session is not open"))?;
        Ok(consumer)
    }

    pub(super) fn report(
        &mut self,
        source: &impl Source,
        now: Instant,
        consumer: ConsumerId,
        session: u64,
        report: &ConsumerReport,
    ) -> Result<(), FeedRefusal> {
        if report.opens_session {
            let state = self
                .consumers
                .entry(consumer)
                .or_insert_with(|| Consumer::new(now));
            if state.session < session {
                state.open(session);
            }
        }
        let state = self.session(consumer, session)?;
        // A consumer that reports, but no longer polls, must not keep its unsent messages.
        if state.outbox.is_empty() {
            state.last_seen = now;
        }
        state.applied_report = state.applied_report.max(report.number);
        let log_end = source.end();
        for entry in &report.groups {
            let key = GroupKey::parse(&entry.group);
            let id = match entry.held {
                Some(_) => self.load(source, now, &key),
                None => self.ids.get(&key).copied().filter(|id| {
                    let group = self.groups.get(id);
                    group.is_some_and(|group| group.is_registered(consumer, session))
                }),
            };
            let committed = id.and_then(|id| Some(self.groups.get(&id)?.committed()));
            let state = self.session(consumer, session)?;
            let (Some(id), Some(committed)) = (id, committed) else {
                state.send_cursor(&entry.group, None);
                continue;
            };
            if entry.held.is_some() {
                state.groups.insert(id);
                state.cursors.remove(&entry.group);
            }
            let is_object = matches!(key, GroupKey::Object(_));
            let has_outcomes = !entry.acked.is_empty() || !entry.failed.is_empty();
            if is_object && has_outcomes {
                state.uncommitted_report = Some(report.number);
            } else if entry.acked.iter().any(|offset| *offset < committed) {
                state.send_cursor(&entry.group, Some(committed));
            }
            self.update(id, |group| {
                // The group has not been refreshed while it had no consumers.
                if is_object && entry.held.is_some() {
                    group.refresh_schedule(None, &source.objects(), source.entry_time());
                }
                group.apply_report(
                    (consumer, session),
                    entry,
                    report.placement,
                    log_end,
                    source.entry_time(),
                );
                group.is_recovering = group.is_recovering && !have_all_registered(source, group);
                review_oversized(source, group);
            });
        }
        Ok(())
    }

    /// Returns the group's ID, creating its state if necessary. `None` if the group is not logged.
    fn load(&mut self, source: &impl Source, now: Instant, key: &GroupKey) -> Option<GroupId> {
        if let Some(id) = self.ids.get(key).copied()
            && self.validate(source, id).is_some()
        {
            return Some(id);
        }
        match key {
            GroupKey::Shared(filter) => self.load_shared(source, now, filter),
            GroupKey::Object(object) => self.load_object(source, now, *object),
        }
    }

    fn load_shared(
        &mut self,
        source: &impl Source,
        now: Instant,
        filter: &TopicFilter,
    ) -> Option<GroupId> {
        let cursor = source.cursor(filter)?;
        self.last_id += 1;
        let id = self.last_id;
        let next = if cursor.next == Offset::default() {
            source.first_routed_since(cursor.since)
        } else {
            cursor.next
        };
        let is_inherited = cursor.since <= self.start_revision;
        let inherited_end = if is_inherited {
            self.start_offset
        } else {
            Offset::default()
        };
        let progress = Progress::Cursor(Cursor::new(cursor.since, next, now));
        let mut group =
            GroupDeliveryState::new(id, filter, progress, cursor.next, next, inherited_end);
        group.is_recovering = next < inherited_end && self.recovery_deadline.is_some();
        if next > cursor.next {
            self.to_checkpoint.insert(id);
        }
        match source.earlier_backlog(filter) {
            0 => _ = self.cohorts.entry(next).or_default().insert(id),
            backlog => _ = self.successors.insert(id, (backlog, now)),
        }
        self.insert(id, group);
        Some(id)
    }

    /// Starts the groups that have finished the earlier generations, or have stalled there.
    fn review_successors(&mut self, source: &impl Source, now: Instant) {
        self.successors.retain(|id, (backlog, changed_at)| {
            let Some(group) = self.groups.get(id) else {
                return false;
            };
            let current = source.earlier_backlog(&group.filter);
            if current != *backlog || current == u64::MAX || !group.has_connected_members() {
                *backlog = current;
                *changed_at = now;
            }
            let must_wait = current > 0 && now < *changed_at + MAX_PREDECESSOR_STALL;
            if !must_wait {
                self.cohorts.entry(group.next).or_default().insert(*id);
            }
            must_wait
        });
    }

    fn load_object(
        &mut self,
        source: &impl Source,
        now: Instant,
        object: ObjectId,
    ) -> Option<GroupId> {
        let policy = source.policy(object)?;
        // The end is read first, so that an object's first message cannot fall in between.
        let end = source.end();
        let tables = source.objects();
        let stored = tables.progress(object);
        let next = stored.map_or(end, |stored| stored.cursor.offset);
        self.last_id += 1;
        let id = self.last_id;
        let owner = source.owner(object);
        let held = source.held_publishers(object);
        let schedule = Schedule::new(object, owner, policy, held, source.cluster_version());
        let progress = Progress::Schedule(Box::new(schedule));
        let mut group =
            GroupDeliveryState::new(id, &object.key(), progress, next, next, self.start_offset);
        let first_held = tables.pending_from(object, Offset::default()).next();
        let first_held = first_held.map_or(next, |(offset, _)| offset.min(next));
        let stats = tables.stats(object);
        let is_inherited =
            stats.held.messages > stats.dead_letters && first_held < self.start_offset;
        group.is_recovering = is_inherited && now < self.object_recovery_deadline;
        // The delayed messages are all pending, so no scan may offer them.
        if object != ObjectId::DELAYED {
            self.cohorts.entry(next).or_default().insert(id);
        }
        self.insert(id, group);
        self.update(id, |group| {
            group.refresh_schedule(None, &tables, source.entry_time());
        });
        Some(id)
    }

    fn insert(&mut self, id: GroupId, group: GroupDeliveryState) {
        self.ids.insert(group.key(), id);
        self.index
            .get_or_insert_filter_with(&group.filter, BTreeSet::new)
            .insert(id);
        self.groups.insert(id, group);
    }

    /// Returns the group's stored cursor. Forgets the group if it has been deleted, even if another
    /// with the same filter has been created since.
    fn validate(&mut self, source: &impl Source, id: GroupId) -> Option<Offset> {
        let group = self.groups.get_mut(&id)?;
        match &mut group.progress {
            Progress::Cursor(cursor) => {
                if let Some(stored) = source.cursor(&group.filter)
                    && stored.since == cursor.since
                {
                    return Some(stored.next);
                }
            }
            Progress::Schedule(schedule) => {
                if let Some(policy) = source.policy(schedule.id) {
                    schedule.policy = policy;
                    schedule.cluster_version = source.cluster_version();
                    return Some(group.committed());
                }
            }
        }
        let group = self.groups.remove(&id)?;
        self.total_queued -= group.queued();
        self.ids.remove(&group.key());
        self.to_checkpoint.remove(&id);
        let pattern = group.filter.pattern();
        if let Some(ids) = self.index.get_mut(pattern) {
            ids.remove(&id);
            if ids.is_empty() {
                self.index.remove(pattern);
            }
        }
        self.cohorts.retain(|_, cohort| {
            cohort.remove(&id);
            !cohort.is_empty()
        });
        for consumer in group.consumers() {
            if let Some(consumer) = self.consumers.get_mut(&consumer) {
                consumer.groups.remove(&id);
                consumer.send_cursor(&group.filter, None);
            }
        }
        None
    }

    /// Changes a group, then assigns its queued messages and resumes its scan as far as possible.
    fn update(&mut self, id: GroupId, change: impl FnOnce(&mut GroupDeliveryState)) {
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        self.total_queued -= group.queued();
        change(group);
        group.drop_lost_consumers(&self.consumers);
        group.dispatch(&mut self.consumers);
        group.recall_from_busy(&mut self.consumers);
        group.assert_held_matches_in_flight();
        self.total_queued += group.queued();
        let has_space = self.total_queued < MAX_TOTAL_QUEUED;
        if group.try_resume(has_space) {
            self.cohorts.entry(group.next).or_default().insert(id);
        }
        if group.has_uncommitted_acks() {
            self.to_checkpoint.insert(id);
        }
        if group.may_need_refill(has_space) {
            self.to_refill.insert(id);
        }
    }

    /// Returns what the session has yet to be sent, and the signal that there is more.
    pub(super) fn poll(
        &mut self,
        source: &impl Source,
        now: Instant,
        consumer: ConsumerId,
        session: u64,
    ) -> Result<(Assignment, Arc<Notify>), FeedRefusal> {
        let mut assignment = Assignment::default();
        self.session(consumer, session)?.last_seen = now;
        let taken = self.take_outbox(source, consumer, session)?;
        let (batch, read_end) = read(source, &taken).map_err(FeedRefusal::unavailable)?;
        assignment.batch = batch;
        let mut indices = BTreeMap::new();
        let mut unread = Vec::new();
        for (offset, id) in taken {
            let Some(group) = self.groups.get_mut(&id) else {
                continue;
            };
            if offset >= read_end {
                unread.push((id, offset));
            } else if let Some(is_redelivery) = group.mark_sent(offset) {
                let index = *indices.entry(id).or_insert_with(|| {
                    assignment.groups.push(group.filter.clone());
                    assignment.groups.len() as u32 - 1
                });
                assignment.deliveries.push(GroupDelivery {
                    offset,
                    group: index,
                    is_redelivery,
                    failed_attempts: group.failed_attempts(offset),
                });
            }
        }
        let state = self.session(consumer, session)?;
        for entry in unread.into_iter().rev() {
            state.outbox.push_front(entry);
        }
        let mut bytes = 0;
        while bytes < MAX_POLL_BYTES
            && assignment.cursors.len() < GROUPS_PER_CALL
            && let Some(entry) = state.cursors.pop_first()
        {
            bytes += entry.0.as_str().len() as u64;
            assignment.cursors.push(entry);
        }
        assignment.groups.extend(mem::take(&mut state.recalls));
        assignment.committed_report = state.committed_report.take();
        assignment.applied_report = state.applied_report;
        let wake = Arc::clone(&state.wake);
        self.wake_waiting_groups(consumer, session)?;
        Ok((assignment, wake))
    }

    /// Removes as many assignments from the outbox as fit into a response, and sorts them. Each
    /// message counts once and is taken for all of its groups, so that a large one for thousands of
    /// groups does not delay the other groups by thousands of polls.
    fn take_outbox(
        &mut self,
        source: &impl Source,
        consumer: ConsumerId,
        session: u64,
    ) -> Result<Vec<(Offset, GroupId)>, FeedRefusal> {
        let mut outbox = mem::take(&mut self.session(consumer, session)?.outbox);
        let tables = source.objects();
        let delayed = self.delayed_group();
        let mut gone = Vec::new();
        let mut taken = Vec::new();
        let mut offsets = BTreeSet::new();
        let mut validated = BTreeSet::new();
        let mut skipped = VecDeque::new();
        let mut skipped_groups = BTreeSet::new();
        let mut bytes = 0_u64;
        let mut name_bytes = 0_u64;
        while taken.len() < MAX_POLL_DELIVERIES
            && name_bytes < MAX_POLL_BYTES
            && let Some((id, offset)) = outbox.pop_front()
        {
            // A message must not overtake a skipped one of the same group.
            let is_free = offsets.contains(&offset) && !skipped_groups.contains(&id);
            if bytes >= MAX_POLL_BYTES && !is_free {
                skipped_groups.insert(id);
                skipped.push_back((id, offset));
                continue;
            }
            // Once a group has been deleted, its members may get the same messages directly.
            let is_first = validated.insert(id);
            if is_first {
                self.validate(source, id);
            }
            if let Some(group) = self.groups.get(&id)
                && let Some(cost) = group.unsent_cost(consumer, offset)
            {
                name_bytes += u64::from(is_first) * group.filter.as_str().len() as u64;
                let is_withheld = Some(id) == delayed && self.withheld.contains_key(&offset);
                if is_withheld || group.is_gone(&tables, offset) {
                    gone.push((id, offset));
                    continue;
                }
                if offsets.insert(offset) {
                    bytes = bytes.saturating_add(cost);
                }
                taken.push((offset, id));
            }
        }
        skipped.append(&mut outbox);
        self.session(consumer, session)?.outbox = skipped;
        for (id, offset) in gone {
            self.update(id, |group| group.forget(offset));
        }
        taken.sort_unstable();
        Ok(taken)
    }

    fn delayed_group(&self) -> Option<GroupId> {
        self.ids.get(&GroupKey::Object(ObjectId::DELAYED)).copied()
    }

    /// Stops sending these delayed messages, and returns those that no consumer can publish. One
    /// that a consumer holds is withheld too, so that a later call gets it if it comes back.
    pub(super) fn withhold_delayed(
        &mut self,
        source: &impl Source,
        now: Instant,
        offsets: &[Offset],
    ) -> Result<Vec<Offset>, FeedRefusal> {
        if now < self.object_recovery_deadline {
            return Err(FeedRefusal::unavailable(
                "the shard's new leader does not know yet which messages are being published",
            ));
        }
        let tables = source.objects();
        let group = self.delayed_group().and_then(|id| self.groups.get(&id));
        let mut unsent = Vec::new();
        for &offset in offsets {
            // Its ack may have been committed since the caller found it.
            if tables.pending(ObjectId::DELAYED, offset).is_none() {
                continue;
            }
            self.withheld.insert(offset, now + WITHHOLD_TIME);
            if !group.is_some_and(|group| group.may_be_delivered(offset)) {
                unsent.push(offset);
            }
        }
        Ok(unsent)
    }

    fn wake_waiting_groups(&mut self, id: ConsumerId, session: u64) -> Result<(), FeedRefusal> {
        for _ in 0..GROUPS_PER_CALL {
            let consumer = self.session(id, session)?;
            if consumer.is_full() {
                return Ok(());
            }
            let Some(group) = consumer.waiting.pop_front() else {
                return Ok(());
            };
            self.update(group, |group| group.stop_waiting(id));
        }
        // More groups may be waiting, even if these had nothing left to assign.
        self.session(id, session)?.wake.notify_one();
        Ok(())
    }

    /// Reviews some groups and scans some messages. Returns whether to call again at once.
    pub(super) fn step(&mut self, source: &impl Source) -> Result<bool, StoreError> {
        for _ in 0..GROUPS_PER_CALL {
            let Some(id) = self.to_review.pop_first() else {
                break;
            };
            self.review(source, id);
        }
        // Deferred messages are older, so they get free room before the scan does.
        let has_refilled = self.refill_next(source);
        // The last cohort gets new messages, and the one before it is the quickest to rejoin it.
        // The first one absorbs all others in time.
        let positions = self.cohorts.keys().rev().take(2);
        let positions = positions.chain(self.cohorts.keys().next());
        let positions: BTreeSet<Offset> = positions.copied().collect();
        let mut has_progressed = false;
        for position in positions {
            has_progressed |= self.scan(source, position)?;
        }
        Ok(has_refilled? || has_progressed || !self.to_review.is_empty())
    }

    /// Loads some deferred messages of one queue. Returns whether to call again at once.
    fn refill_next(&mut self, source: &impl Source) -> Result<bool, StoreError> {
        let later = self.to_refill.range(self.next_refill..).next();
        let Some(&id) = later.or(self.to_refill.first()) else {
            return Ok(false);
        };
        self.to_refill.remove(&id);
        self.next_refill = id + 1;
        let mut result = Ok(true);
        let has_space = self.total_queued < MAX_TOTAL_QUEUED;
        self.update(id, |group| result = refill(source, group, has_space));
        result
    }

    /// Advances the cohort at `from`, and returns whether it moved.
    fn scan(&mut self, source: &impl Source, from: Offset) -> Result<bool, StoreError> {
        let lag = source.end().get().saturating_sub(from.get());
        if lag == 0 {
            return Ok(false);
        }
        let Some(mut cohort) = self.cohorts.remove(&from) else {
            return Ok(false);
        };
        let mut reached = from;
        if lag >= MIN_SKIP_LAG && cohort.len() <= MAX_SKIP_GROUPS {
            let groups = cohort.iter().filter_map(|id| self.groups.get(id));
            let filters: Vec<TopicFilter> = groups.map(|group| group.filter.clone()).collect();
            reached = source.skip(from, &filters);
        }
        let start = reached;
        let tables = source.objects();
        let mut matches = 0;
        let result = source.scan(start..Offset::MAX, &mut |node, message| {
            if matches >= MAX_SCAN_MATCHES {
                return false;
            }
            while let Some((&position, _)) = self.cohorts.range(start..=message.offset).next() {
                let passed = self.cohorts.remove(&position);
                merge(&mut cohort, passed.unwrap_or_default());
            }
            matches += self.offer(&mut cohort, node, &message, &tables);
            reached = message.offset.next();
            !cohort.is_empty()
        });
        let end = result.as_ref().map_or(reached, |(end, _)| *end);
        if !cohort.is_empty() {
            merge(self.cohorts.entry(end).or_default(), cohort);
        }
        result.map(|_| end.max(reached) > from)
    }

    /// Offers a message to the matching groups of `cohort`, and returns the work, in matches. A
    /// group that refuses it leaves the cohort.
    fn offer(
        &mut self,
        cohort: &mut BTreeSet<GroupId>,
        node: NodeId,
        message: &FetchedMessage<'_>,
        tables: &ObjectTables,
    ) -> usize {
        let mut matching: Vec<GroupId> = Vec::new();
        let mut compared = 0;
        let mut add = |ids: &BTreeSet<GroupId>| {
            compared += ids.len().min(cohort.len());
            matching.extend(ids.intersection(cohort));
        };
        // An object has the messages that were logged for it, whatever its topics are now.
        let keys = message.filters.object_keys();
        keys.filter_map(|key| self.index.get(key))
            .for_each(&mut add);
        self.index.for_each_match(message.topic, add);
        let work = matching.len().max(compared / COMPARISONS_PER_MATCH);
        if matching.is_empty() {
            return work;
        }
        let addressees = message.addressees.iter();
        let served_groups = BTreeSet::from_iter(addressees.filter_map(|each| each.group));
        for id in &matching {
            let Some(group) = self.groups.get_mut(id) else {
                continue;
            };
            let has_space = self.total_queued < MAX_TOTAL_QUEUED;
            self.total_queued -= group.queued();
            if !group.offer(
                node,
                message,
                &served_groups,
                has_space,
                tables,
                &mut self.consumers,
            ) {
                cohort.remove(id);
            }
            self.total_queued += group.queued();
        }
        work
    }

    /// Closes silent sessions, removes the consumers on failed nodes, and schedules reviews.
    /// Must be called periodically, and followed by `step`.
    pub(super) fn tick(&mut self, source: &impl Source, now: Instant) {
        self.consumers.retain(|id, consumer| {
            let is_active = source.is_active(id.origin);
            if !is_active || consumer.is_open && consumer.last_seen + SESSION_TIMEOUT <= now {
                consumer.close();
                self.to_review.extend(&consumer.groups);
            }
            is_active
        });
        self.review_successors(source, now);
        if !self.withheld.is_empty() {
            let tables = source.objects();
            self.withheld.retain(|offset, until| {
                now < *until && tables.pending(ObjectId::DELAYED, *offset).is_some()
            });
        }
        let expired = self.recovery_deadline.take_if(|deadline| *deadline <= now);
        if expired.is_some() {
            self.to_review.extend(self.groups.keys());
        }
        let later = self.groups.range(self.next_review..);
        let in_turn = later.chain(self.groups.range(..self.next_review));
        for (id, _) in in_turn.take(GROUPS_PER_TICK) {
            self.to_review.insert(*id);
            self.next_review = id + 1;
        }
    }

    fn review(&mut self, source: &impl Source, id: GroupId) {
        let Some(stored) = self.validate(source, id) else {
            return;
        };
        if self
            .groups
            .get(&id)
            .is_some_and(|group| matches!(group.progress, Progress::Schedule(_)))
        {
            return self.update(id, |_| {});
        }
        self.commit(id, stored);
        let position = self.position(id);
        let may_recover = self.recovery_deadline.is_some();
        let mut lag = 0;
        let mut may_be_stalled = false;
        self.update(id, |group| {
            group.advance(position);
            group.forget_dropped();
            group.is_recovering =
                group.is_recovering && may_recover && !have_all_registered(source, group);
            review_oversized(source, group);
            lag = group.ack_cursor().get().saturating_sub(stored.get());
            may_be_stalled = group.is_paused_with_oversized();
        });
        // In a closed shard, the group's later messages wait for its cursor.
        if may_be_stalled || lag >= IDLE_CHECKPOINT_LAG || lag > 0 && source.is_closed() {
            self.to_checkpoint.insert(id);
        }
    }

    /// How far the group has been scanned, if it is in one of the last cohorts. Otherwise 0.
    fn position(&self, id: GroupId) -> Offset {
        let mut last = self.cohorts.iter().rev().take(2);
        let cohort = last.find(|(_, cohort)| cohort.contains(&id));
        cohort.map_or_else(Offset::default, |(position, _)| *position)
    }

    /// Returns the cursors to commit next, and recalls the overdue messages that hold cursors back.
    pub(super) fn checkpoints(&mut self, now: Instant) -> Vec<Checkpoint> {
        let later = self.to_checkpoint.range(self.next_checkpoint..);
        let in_turn = later.chain(self.to_checkpoint.range(..self.next_checkpoint));
        let ids: Vec<GroupId> = in_turn.take(GROUPS_PER_CALL).copied().collect();
        let mut checkpoints = Vec::new();
        let mut bytes = 0;
        for id in ids {
            if bytes >= MAX_CHECKPOINT_BYTES {
                break;
            }
            self.next_checkpoint = id + 1;
            // `update` lists the group again while it has uncommitted acks.
            self.to_checkpoint.remove(&id);
            let position = self.position(id);
            self.update(id, |group| {
                group.advance(position);
                group.recall_overdue(now);
                group.end_oversized_stall(now);
                let cursor = group.ack_cursor();
                if cursor > group.committed() {
                    bytes += group.filter.as_str().len();
                    let group = group.filter.clone();
                    checkpoints.push(Checkpoint { id, group, cursor });
                }
            });
        }
        checkpoints
    }

    pub(super) fn on_committed(&mut self, checkpoints: &[Checkpoint]) {
        for checkpoint in checkpoints {
            self.commit(checkpoint.id, checkpoint.cursor);
        }
    }

    /// Like `checkpoints`, for the object shard. Must be followed by `on_outcomes_committed`.
    pub(super) fn outcomes(&mut self, source: &impl Source) -> Outcomes {
        let tables = source.objects();
        let mut outcomes = Outcomes::default();
        for group in self.groups.values_mut() {
            let first_ready = group.first_ready();
            if let Progress::Schedule(schedule) = &mut group.progress
                && let Some(object) = schedule.outcomes(&tables, group.next, first_ready)
            {
                let ahead = schedule.outcomes_ahead(&tables, object.cursor, group.next);
                outcomes.ahead.extend(ahead);
                outcomes.objects.push(object);
            }
        }
        for (id, consumer) in &self.consumers {
            outcomes
                .reports
                .extend(consumer.uncommitted_report.map(|number| (*id, number)));
        }
        outcomes
    }

    /// Also queues the messages that have become due. This replica must have applied the commit.
    pub(super) fn on_outcomes_committed(
        &mut self,
        source: &impl Source,
        now: Instant,
        outcomes: &Outcomes,
    ) {
        for (id, number) in &outcomes.reports {
            if let Some(consumer) = self.consumers.get_mut(id) {
                consumer.on_report_committed(*number);
            }
        }
        let tables = source.objects();
        let time = source.entry_time();
        let may_recover = now < self.object_recovery_deadline;
        let by_object: BTreeMap<_, _> = outcomes
            .objects
            .iter()
            .map(|object| (object.id, object))
            .collect();
        let mut due = Vec::new();
        for (id, group) in &mut self.groups {
            let Progress::Schedule(schedule) = &mut group.progress else {
                continue;
            };
            if schedule.held != HeldPublishers::Nobody {
                schedule.held = source.held_publishers(schedule.id);
            }
            let committed = by_object.get(&schedule.id).copied();
            if committed.is_some() || group.needs_refresh(&tables) {
                due.push((*id, committed));
            }
        }
        for (id, committed) in due {
            self.update(id, |group| {
                group.is_recovering &= may_recover;
                group.refresh_schedule(committed, &tables, time);
            });
        }
    }

    /// See `ObjectUsage::waiting_publishers`. They are unknown until the partition is sealed, and
    /// has been scanned for a consumer.
    pub(super) fn waiting_publishers(
        &mut self,
        source: &impl Source,
        partition: ObjectId,
    ) -> Option<Vec<u64>> {
        let id = *self.ids.get(&GroupKey::Object(partition))?;
        let position = self.position(id);
        let group = self.groups.get_mut(&id)?;
        let scanned_to = group.next.max(position);
        let Progress::Schedule(schedule) = &mut group.progress else {
            return None;
        };
        // The end is read after the seal, so that no message of the partition follows it.
        if schedule.sealed_end.is_none() && source.objects().is_sealed(partition) {
            schedule.sealed_end = Some(source.end());
        }
        schedule.waiting_publishers(scanned_to)
    }

    /// Tells the group's consumers that they can forget their acks below `cursor`.
    fn commit(&mut self, id: GroupId, cursor: Offset) {
        let group = self.groups.get_mut(&id);
        let Some(group) = group.filter(|group| group.committed() < cursor) else {
            return;
        };
        let had_acks = group.has_uncommitted_acks();
        group.commit(cursor);
        if !group.has_uncommitted_acks() {
            self.to_checkpoint.remove(&id);
        }
        for consumer in group.consumers().filter(|_| had_acks) {
            if let Some(consumer) = self.consumers.get_mut(&consumer) {
                consumer.send_cursor(&group.filter, Some(cursor));
            }
        }
    }
}

fn have_all_registered(source: &impl Source, group: &GroupDeliveryState) -> bool {
    if matches!(group.progress, Progress::Schedule(_)) {
        return false;
    }
    let has_registered = |node| group.consumers().any(|id| id.origin.node == node);
    let nodes = source.nodes_with_members(&group.filter);
    nodes.into_iter().all(has_registered)
}

fn review_oversized(source: &impl Source, group: &mut GroupDeliveryState) {
    if group.has_oversized() && have_all_registered(source, group) {
        group.start_last_attempts();
    }
}

/// Returns `false` if the shard could not be read any further for now.
fn refill(
    source: &impl Source,
    group: &mut GroupDeliveryState,
    has_space: bool,
) -> Result<bool, StoreError> {
    let tables = source.objects();
    let Some((mut refill, from)) = group.start_refill(has_space, &tables) else {
        return Ok(true);
    };
    let scanned_to = group.next;
    let mut end = source.skip(from, slice::from_ref(&group.filter));
    let mut result = Ok(());
    if end < scanned_to {
        let scanned = source.scan(end..scanned_to, &mut |_, message| {
            let continues = group.offer_again(&mut refill, &message, has_space, &tables);
            if continues {
                end = message.offset.next();
            }
            continues
        });
        result = scanned.map(|(reached, _)| end = reached);
    }
    // Also after an error, or the next refill would load the same messages again.
    group.finish_refill(&refill, end);
    result?;
    Ok(end > refill.start || end >= scanned_to)
}

/// Takes time in proportion to the smaller set.
fn merge(into: &mut BTreeSet<GroupId>, mut other: BTreeSet<GroupId>) {
    if into.len() < other.len() {
        mem::swap(into, &mut other);
    }
    into.extend(other);
}

/// Reads the messages at the sorted offsets in `wanted`. Also returns the offset at which it
/// stopped; a message before that offset is missing only if it has been trimmed.
fn read(
    source: &impl Source,
    mut wanted: &[(Offset, GroupId)],
) -> Result<(MessageBatch, Offset), StoreError> {
    let mut batch = MessageBatchWriter::default();
    let mut end = Offset::default();
    let mut bytes = 0;
    while bytes < MAX_POLL_READ_BYTES
        && let Some(&(first, _)) = wanted.first()
    {
        let pairs = wanted.windows(2);
        let close = pairs.take_while(|pair| pair[1].0.get() - pair[0].0.get() <= MAX_READ_GAP);
        let last = close.last().map_or(first, |pair| pair[1].0);
        let (reached, read_bytes) = source.scan(first..last.next(), &mut |_, message| {
            let position = wanted.binary_search_by_key(&message.offset, |(offset, _)| *offset);
            if position.is_ok() {
                batch.add(&message);
            }
            true
        })?;
        if reached <= first {
            break;
        }
        end = reached;
        bytes += read_bytes;
        wanted = &wanted[wanted.partition_point(|(offset, _)| *offset < reached)..];
    }
    Ok((batch.finish(end), end))
}
