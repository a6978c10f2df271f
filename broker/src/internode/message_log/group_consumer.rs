//! Consumes one shard of the message log for all the groups of one reactor.
//!
//! The *dispatcher* on the shard's leader assigns a group's messages to this consumer while it
//! holds less than the *limit* that it has reported for that group. The consumer *leases* each
//! message to a member, which either acks it or *returns* it by dropping the lease without an ack.
//! Reports mention only the groups in which something has changed.
//!
//! An ack is *committed* once the group's cursor in the cluster state has passed it. Until then the
//! consumer remembers the ack, to repeat it when it registers the group in a new fetch session.
//!
//! ```text
//! poll <── dispatcher <── report: limit, acked, returned
//!   |                       ^
//!   `──> lease ──> member ──'
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::objects::Failure;
use quorate_model::message_log::{
    ConsumerReport, FailedAttempt, GroupFetch, GroupReport, Placement,
};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{AckLedger, DeliveryLease};
use quorate_mqtt::time::MonotonicTime;

use crate::util::ids::ReactorNumber;

/// While the node's leased messages cost more than this, each group gets one message at a time.
const MAX_NODE_BYTES: u64 = 256 * 1024 * 1024;
/// The most groups in one report, and in one call of `review`.
const GROUPS_PER_CALL: usize = 1_024;
/// A report takes no more groups once it has about this size.
const MAX_REPORT_BYTES: usize = 1024 * 1024;
/// The pause after members have returned a message. It doubles until one is acked.
const MIN_BACKOFF_MS: u64 = 32;
const MAX_BACKOFF_MS: u64 = 2_048;

/// Whether a group's members on this node can take messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberStatus {
    /// No member is connected.
    Offline,
    /// Every connected member has messages queued.
    Busy,
    /// Some have an empty queue, but many unacknowledged messages. They may be waiting for more to
    /// complete a batch, or they may hang.
    Batching,
    /// At least one connected member has an empty queue and few unacknowledged messages.
    Ready,
    /// One member is `Ready` and another `Batching`, under a strategy with affinity. The first
    /// cannot take the messages that are tied to the second.
    ReadyAndBatching,
}

impl MemberStatus {
    const fn has_ready(self) -> bool {
        matches!(self, Self::Ready | Self::ReadyAndBatching)
    }

    const fn has_batching(self) -> bool {
        matches!(self, Self::Batching | Self::ReadyAndBatching)
    }
}

/// What has become of a held message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Settlement {
    Acked,
    Returned,
    /// Counts as an attempt. Only for an object.
    Failed(Failure),
    /// Another node is to try the message. Only for a logged group.
    TooLarge,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsumerConfig {
    /// The largest *window*: the cost of the messages that a group holds, apart from stuck ones.
    pub(crate) max_window: u64,
    /// A message is *stuck* once it has been held for about this long.
    pub(crate) stuck_after_ms: u64,
}

#[derive(Debug)]
pub(crate) struct GroupConsumer {
    config: ConsumerConfig,
    /// The number of the fetch session; never 0.
    session: u64,
    /// The dispatcher has accepted a report of this session.
    is_open: bool,
    is_polling: bool,
    is_reporting: bool,
    /// The number of reports built so far, and that of the latest accepted one.
    reports_sent: u64,
    reports_accepted: u64,
    /// `Assignment::applied_report` of the assignment whose messages are being taken.
    assigned_after: u64,
    groups: BTreeMap<TopicFilter, GroupState>,
    /// The groups from here on may still have to be registered in this session.
    register_from: Option<Bound<TopicFilter>>,
    /// The groups that have something to report.
    changed: VecDeque<TopicFilter>,
    /// `changed` is reported at once, rather than after the next `review`.
    is_report_due: bool,
    /// The groups whose limit or existence depends on the passing of time.
    watched: VecDeque<TopicFilter>,
    /// Where the leases record whether they were acked or returned.
    ledger: Arc<AckLedger>,
    /// The cost of the messages that all consumers of this node hold.
    node_bytes: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct GroupState {
    /// The messages that members have neither acked nor returned, with their cost.
    held: BTreeMap<Offset, u64>,
    held_bytes: u64,
    /// For those of `held` that have any.
    failed_attempts: BTreeMap<Offset, u32>,
    /// Acked messages that the cluster may not have committed yet, each with the number of the
    /// first report after its ack.
    acked: BTreeMap<Offset, u64>,
    /// The same for failed attempts.
    uncommitted_failures: Vec<(FailedAttempt, u64)>,
    /// The outcomes since the last report, and the cost of the acked messages among them.
    new_acks: Vec<Offset>,
    returned: Vec<Offset>,
    failed: Vec<FailedAttempt>,
    freed_bytes: u64,
    /// Halved when members return messages, and raised again as they ack.
    window: u64,
    /// The cost of the stuck messages, which the limit leaves out so that other members get more.
    stuck_bytes: u64,
    /// Messages are stuck, none is being acked and no member has room.
    is_stalled: bool,
    /// Messages of a shared subscription are stuck and no member is ready, so other nodes go first.
    is_lagging: bool,
    /// The messages up to this offset count as stuck if they are still held at `stuck_at`.
    stuck_up_to: Option<Offset>,
    stuck_at: MonotonicTime,
    has_acked: bool,
    has_acked_since_review: bool,
    backoff_ms: u64,
    paused_until: Option<MonotonicTime>,
    reported_limit: u64,
    /// The most messages to hold, if the window alone does not limit them.
    capacity: Option<u32>,
    connected_members: u32,
    /// As in `GroupReport`.
    is_busy: bool,
    /// The session in which the group is registered, or 0.
    registered_in: u64,
    /// The number of the latest report that registered the group.
    registered_by: u64,
    /// The number of the latest report that included the group.
    reported_in: u64,
    /// The group has no local members or is no longer logged. It is removed once the dispatcher
    /// knows that, and nothing remains to be reported.
    is_retired: bool,
    /// Whether the group is in `changed`, and in `watched`.
    is_changed: bool,
    is_watched: bool,
}

impl GroupState {
    fn limit(&self, members: MemberStatus, is_node_full: bool) -> u64 {
        let is_blocked = self.is_retired || self.is_stalled || self.paused_until.is_some();
        if is_blocked || members == MemberStatus::Offline {
            return 0;
        }
        self.stuck_bytes + if is_node_full { 1 } else { self.window }
    }

    fn mark_changed(&mut self, group: &TopicFilter, changed: &mut VecDeque<TopicFilter>) {
        if !mem::replace(&mut self.is_changed, true) {
            changed.push_back(group.clone());
        }
    }

    fn watch(&mut self, group: &TopicFilter, watched: &mut VecDeque<TopicFilter>) {
        if !mem::replace(&mut self.is_watched, true) {
            watched.push_back(group.clone());
        }
    }

    /// Acks are batched until they would free a useful part of a limit.
    fn are_acks_worth_a_report(&self) -> bool {
        let frees_capacity = self
            .capacity
            .is_some_and(|capacity| 4 * self.new_acks.len() >= capacity as usize);
        frees_capacity || 4 * self.freed_bytes >= self.window.min(self.reported_limit)
    }

    /// Stops holding a message, and returns its cost.
    fn release(&mut self, offset: Offset) -> u64 {
        let cost = self.held.remove(&offset).unwrap_or(0);
        self.held_bytes -= cost;
        self.stuck_bytes = self.stuck_bytes.min(self.held_bytes);
        self.is_stalled = false;
        cost
    }

    fn review(&mut self, members: MemberStatus, now: MonotonicTime, stuck_after_ms: u64) {
        self.paused_until = self.paused_until.filter(|until| now < *until);
        let is_ready = members.has_ready();
        if now >= self.stuck_at {
            self.count_stuck(is_ready);
            self.stuck_at = now.plus_millis(stuck_after_ms);
        }
        let is_batching = members.has_batching();
        self.is_stalled &= !is_ready && !is_batching;
        self.is_lagging &= !is_ready && !self.held.is_empty();
        let is_silent = !mem::take(&mut self.has_acked_since_review);
        if is_batching && is_silent {
            // One more window, which fits into the member's queue if its send quota runs out.
            self.stuck_bytes = self.held_bytes;
        }
    }

    fn count_stuck(&mut self, is_ready: bool) {
        let stuck: u64 = self.stuck_up_to.map_or(0, |last| {
            self.held.range(..=last).map(|(_, cost)| cost).sum()
        });
        self.is_stalled = stuck > 0 && !self.has_acked;
        // A queue reports its capacity instead.
        self.is_lagging = stuck > 0 && self.capacity.is_none();
        // More messages are of use only if a member is waiting for them.
        self.stuck_bytes = if is_ready {
            stuck
        } else {
            stuck.min(self.stuck_bytes)
        };
        self.stuck_up_to = self.held.keys().next_back().copied();
        self.has_acked = false;
    }

    fn report(&mut self, group: TopicFilter, session: u64, limit: u64) -> GroupReport {
        let mut report = GroupReport {
            group,
            limit,
            members: if self.is_lagging {
                0
            } else {
                self.connected_members
            },
            acked: mem::take(&mut self.new_acks),
            returned: mem::take(&mut self.returned),
            failed: mem::take(&mut self.failed),
            max_messages: self.capacity.unwrap_or(u32::MAX),
            held: None,
            is_busy: self.is_busy,
        };
        if mem::replace(&mut self.registered_in, session) != session {
            report.acked.extend(self.acked.keys());
            report.acked.sort_unstable();
            report.acked.dedup();
            report.failed.extend(
                self.uncommitted_failures
                    .iter()
                    .map(|(attempt, _)| attempt.clone()),
            );
            let held = self.held.iter().map(|(offset, cost)| (*offset, *cost));
            report.held = Some(held.collect());
        }
        self.reported_limit = limit;
        self.freed_bytes = 0;
        self.is_changed = false;
        report
    }
}

impl GroupConsumer {
    pub(crate) const fn new(
        config: ConsumerConfig,
        ledger: Arc<AckLedger>,
        node_bytes: Arc<AtomicU64>,
    ) -> Self {
        Self {
            config,
            session: 1,
            is_open: false,
            is_polling: false,
            is_reporting: false,
            reports_sent: 0,
            reports_accepted: 0,
            assigned_after: 0,
            groups: BTreeMap::new(),
            register_from: None,
            changed: VecDeque::new(),
            is_report_due: false,
            watched: VecDeque::new(),
            ledger,
            node_bytes,
        }
    }

    pub(crate) const fn session(&self) -> u64 {
        self.session
    }

    pub(crate) fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    /// How many of the group's messages have been assigned here, and have no outcome yet.
    pub(crate) fn held_count(&self, group: &TopicFilter) -> usize {
        self.groups.get(group).map_or(0, |state| state.held.len())
    }

    /// Whether any of the group's messages has no outcome yet, or an ack that may be uncommitted.
    pub(crate) fn has_uncommitted(&self, group: &TopicFilter) -> bool {
        let state = self.groups.get(group);
        state.is_some_and(|state| !state.held.is_empty() || !state.acked.is_empty())
    }

    fn is_node_full(&self) -> bool {
        self.node_bytes.load(Ordering::Relaxed) >= MAX_NODE_BYTES
    }

    /// Consumes the group from now on. If it does so already, reports the group's limit again.
    pub(crate) fn activate(&mut self, group: &TopicFilter, connected_members: u32) {
        let state = self.groups.entry(group.clone()).or_default();
        state.window = self.config.max_window;
        state.connected_members = connected_members;
        state.is_retired = false;
        state.is_stalled = false;
        state.paused_until = None;
        state.mark_changed(group, &mut self.changed);
        self.is_report_due = true;
    }

    /// The groups that are being consumed, each with the number of its connected members.
    pub(crate) fn active_groups(&self) -> impl Iterator<Item = (&TopicFilter, u32)> {
        let active = self.groups.iter().filter(|(_, state)| !state.is_retired);
        active.map(|(group, state)| (group, state.connected_members))
    }

    /// Stops consuming the group.
    pub(crate) fn retire(&mut self, group: &TopicFilter) {
        if let Some(state) = self.groups.get_mut(group)
            && !mem::replace(&mut state.is_retired, true)
        {
            state.connected_members = 0;
            // Registering again makes the dispatcher take back the messages that are in transit.
            state.registered_in = 0;
            state.mark_changed(group, &mut self.changed);
            state.watch(group, &mut self.watched);
            self.is_report_due = true;
        }
    }

    /// Must precede the calls of [`Self::lease`] and [`Self::hold`] for each assignment.
    pub(crate) const fn start_assignment(&mut self, applied_report: u64) {
        self.assigned_after = applied_report;
    }

    /// Creates the lease for an assigned message. Returns `None` if the message is not to be
    /// delivered now, which the dispatcher then learns from a report.
    pub(crate) fn lease(
        &mut self,
        group: &TopicFilter,
        offset: Offset,
        cost: u64,
        is_redelivery: bool,
    ) -> Option<Arc<DeliveryLease>> {
        let is_held = self.hold(group, offset, cost, 0);
        is_held.then(|| self.ledger.new_lease(group, offset, is_redelivery))
    }

    /// Like [`Self::lease`], for a caller that passes the outcome to [`Self::settle`] itself.
    pub(crate) fn hold(
        &mut self,
        group: &TopicFilter,
        offset: Offset,
        cost: u64,
        failed_attempts: u32,
    ) -> bool {
        let is_node_full = self.is_node_full();
        let Some(state) = self.groups.get_mut(group) else {
            return false;
        };
        // A registration takes back every message that it does not list, for another consumer.
        let is_taken_back =
            state.registered_in != self.session || state.registered_by > self.assigned_after;
        if is_taken_back {
            return false;
        }
        let is_acked = state.acked.contains_key(&offset);
        // During a pause, the message would overtake the ones that have just been returned.
        let has_room = !state.is_retired
            && state.paused_until.is_none()
            && (!is_node_full || state.held_bytes <= state.stuck_bytes);
        if is_acked || !has_room {
            if is_acked {
                state.new_acks.push(offset);
            } else {
                state.returned.push(offset);
            }
            state.mark_changed(group, &mut self.changed);
            self.is_report_due = true;
            return false;
        }
        if failed_attempts > 0 {
            state.failed_attempts.insert(offset, failed_attempts);
        }
        // A recalled message may be held already. It gets a second lease, for another member.
        if state.held.insert(offset, cost).is_none() {
            state.held_bytes += cost;
            self.node_bytes.fetch_add(cost, Ordering::Relaxed);
        }
        state.watch(group, &mut self.watched);
        true
    }

    /// Collects the messages that members have acked or returned.
    pub(crate) fn collect_outcomes(&mut self, now: MonotonicTime) {
        for outcome in self.ledger.take_outcomes() {
            let settlement = if outcome.is_acked {
                Settlement::Acked
            } else if outcome.rejection == Some(ReasonCode::PacketTooLarge) {
                Settlement::TooLarge
            } else {
                Settlement::Returned
            };
            self.settle(&outcome.group, outcome.offset, settlement, now);
        }
    }

    pub(crate) fn settle(
        &mut self,
        group: &TopicFilter,
        offset: Offset,
        settlement: Settlement,
        now: MonotonicTime,
    ) {
        let Some(state) = self.groups.get_mut(group) else {
            return;
        };
        let cost = state.release(offset);
        let failed_attempts = state.failed_attempts.remove(&offset).unwrap_or(0);
        self.node_bytes.fetch_sub(cost, Ordering::Relaxed);
        state.mark_changed(group, &mut self.changed);
        match settlement {
            Settlement::Acked => {
                state.acked.insert(offset, self.reports_sent + 1);
                state.new_acks.push(offset);
                state.has_acked = true;
                state.has_acked_since_review = true;
                state.backoff_ms = 0;
                state.window = (state.window + cost / 2).min(self.config.max_window);
                state.freed_bytes += cost;
                self.is_report_due |= state.are_acks_worth_a_report();
            }
            Settlement::Returned => {
                state.returned.push(offset);
                if state.paused_until.is_none() {
                    state.window = state.window.div_ceil(2);
                    state.backoff_ms = (2 * state.backoff_ms).clamp(MIN_BACKOFF_MS, MAX_BACKOFF_MS);
                    state.paused_until = Some(now.plus_millis(state.backoff_ms));
                    state.watch(group, &mut self.watched);
                }
                self.is_report_due = true;
            }
            Settlement::Failed(failure) => {
                let attempt = FailedAttempt {
                    offset,
                    number: failed_attempts.saturating_add(1),
                    failure,
                };
                state.failed.push(attempt.clone());
                state
                    .uncommitted_failures
                    .push((attempt, self.reports_sent + 1));
                self.is_report_due = true;
            }
            // No checkpoint records this. If the report is lost, the message is tried here again.
            Settlement::TooLarge => {
                state.failed.push(FailedAttempt {
                    offset,
                    number: 1,
                    failure: Failure::TooLarge,
                });
                self.is_report_due = true;
            }
        }
    }

    /// Limits the number of messages that the group holds. `members` is as in `GroupReport`.
    pub(crate) fn set_capacity(&mut self, group: &TopicFilter, capacity: u32, members: u32) {
        if let Some(state) = self.groups.get_mut(group)
            && (state.capacity != Some(capacity) || state.connected_members != members)
        {
            state.capacity = Some(capacity);
            state.connected_members = members;
            state.mark_changed(group, &mut self.changed);
        }
    }

    /// See `GroupReport::is_busy`.
    pub(crate) fn set_busy(&mut self, group: &TopicFilter, is_busy: bool) {
        if let Some(state) = self.groups.get_mut(group)
            && state.is_busy != is_busy
        {
            state.is_busy = is_busy;
            state.mark_changed(group, &mut self.changed);
        }
    }

    /// Ends the pause that follows a returned message.
    pub(crate) fn end_pause(&mut self, group: &TopicFilter) {
        if let Some(state) = self.groups.get_mut(group)
            && state.paused_until.take().is_some()
        {
            state.mark_changed(group, &mut self.changed);
        }
    }

    /// Whether `review` has anything to do.
    pub(crate) fn needs_review(&self) -> bool {
        !self.watched.is_empty() || !self.changed.is_empty()
    }

    /// Whether the dispatcher has yet to accept a change.
    pub(crate) fn has_unreported(&self) -> bool {
        self.is_reporting || !self.changed.is_empty()
    }

    /// Updates the limits of some watched groups, removes retired ones, and makes the changes so
    /// far due for a report. Must be called periodically.
    pub(crate) fn review(
        &mut self,
        now: MonotonicTime,
        members: impl Fn(&TopicFilter) -> MemberStatus,
    ) {
        let is_node_full = self.is_node_full();
        for _ in 0..self.watched.len().min(GROUPS_PER_CALL) {
            let Some(group) = self.watched.pop_front() else {
                break;
            };
            let Some(state) = self.groups.get_mut(&group) else {
                continue;
            };
            state.is_watched = false;
            let status = members(&group);
            let was_lagging = state.is_lagging;
            state.review(status, now, self.config.stuck_after_ms);
            if state.limit(status, is_node_full) != state.reported_limit
                || state.is_lagging != was_lagging
            {
                state.mark_changed(&group, &mut self.changed);
            }
            let is_reported = !state.is_changed
                && state.registered_in == self.session
                && state.reported_in <= self.reports_accepted;
            let is_committed = state.acked.is_empty() && state.uncommitted_failures.is_empty();
            if state.is_retired && is_reported && state.held.is_empty() && is_committed {
                self.groups.remove(&group);
                if self.groups.is_empty() {
                    // The dispatcher closes a session that stops polling.
                    self.start_new_session();
                }
            } else if state.is_retired || state.paused_until.is_some() || !state.held.is_empty() {
                state.watch(&group, &mut self.watched);
            }
        }
        self.flush();
    }

    /// Makes the changes so far due for a report.
    pub(crate) fn flush(&mut self) {
        self.is_report_due = !self.changed.is_empty();
    }

    /// Returns the report and the poll to send now, if they are due.
    pub(crate) fn next_requests(
        &mut self,
        (shard, reactor): (u8, ReactorNumber),
        min_revision: Revision,
        placement: Placement,
        members: impl Fn(&TopicFilter) -> MemberStatus,
    ) -> Vec<GroupFetch> {
        let poll = GroupFetch {
            shard,
            reactor: reactor.0,
            session: self.session,
            report: None,
        };
        let mut requests = Vec::new();
        if let Some((groups, opens_session)) = self.next_report(members) {
            let report = Some(ConsumerReport {
                number: self.reports_sent,
                opens_session,
                min_revision,
                placement,
                groups,
            });
            requests.push(GroupFetch { report, ..poll });
        }
        if self.start_poll() {
            requests.push(poll);
        }
        requests
    }

    /// Returns the report to send now, if any, and whether it opens the session.
    fn next_report(
        &mut self,
        members: impl Fn(&TopicFilter) -> MemberStatus,
    ) -> Option<(Vec<GroupReport>, bool)> {
        if self.is_reporting || !self.is_report_due && self.register_from.is_none() {
            return None;
        }
        let mut reports = Vec::new();
        let mut bytes = 0;
        let is_node_full = self.is_node_full();
        while reports.len() < GROUPS_PER_CALL
            && bytes < MAX_REPORT_BYTES
            && let Some(group) = self.next_to_register().or_else(|| self.changed.pop_front())
        {
            if let Some(state) = self.groups.get_mut(&group)
                && (state.is_changed || state.registered_in != self.session)
            {
                let limit = state.limit(members(&group), is_node_full);
                state.reported_in = self.reports_sent + 1;
                if state.registered_in != self.session {
                    state.registered_by = state.reported_in;
                }
                let report = state.report(group, self.session, limit);
                let held = report.held.as_ref().map_or(0, Vec::len);
                let words =
                    report.acked.len() + report.returned.len() + 2 * (held + report.failed.len());
                bytes += report.group.as_str().len() + words * size_of::<Offset>();
                reports.push(report);
            }
        }
        self.flush();
        if reports.is_empty() {
            return None;
        }
        self.is_reporting = true;
        self.reports_sent += 1;
        Some((reports, !self.is_open))
    }

    fn next_to_register(&mut self) -> Option<TopicFilter> {
        let from = self.register_from.take()?;
        let (group, _) = self.groups.range((from, Bound::Unbounded)).next()?;
        self.register_from = Some(Bound::Excluded(group.clone()));
        Some(group.clone())
    }

    /// Returns whether to send a poll now.
    const fn start_poll(&mut self) -> bool {
        self.is_open && !mem::replace(&mut self.is_polling, true)
    }

    /// Records the end of a request of the current session.
    pub(crate) fn on_response(&mut self, is_poll: bool, is_success: bool) {
        if !is_success {
            self.start_new_session();
        } else if is_poll {
            self.is_polling = false;
        } else {
            self.is_open = true;
            self.is_reporting = false;
            self.reports_accepted = self.reports_sent;
        }
    }

    fn start_new_session(&mut self) {
        self.session += 1;
        self.is_open = false;
        self.is_polling = false;
        self.is_reporting = false;
        self.register_from = Some(Bound::Unbounded);
    }

    /// Handles `Assignment::committed_report`.
    pub(crate) fn on_report_committed(&mut self, number: u64) {
        for state in self.groups.values_mut() {
            state.acked.retain(|_, report| *report > number);
            state
                .uncommitted_failures
                .retain(|(_, report)| *report > number);
        }
    }

    /// Handles an entry of `Assignment::cursors`.
    pub(crate) fn on_cursor(&mut self, group: &TopicFilter, cursor: Option<Offset>) {
        let Some(state) = self.groups.get_mut(group) else {
            return;
        };
        match cursor {
            Some(cursor) => state.acked = state.acked.split_off(&cursor),
            None if state.is_retired => {
                state.acked.clear();
                state.uncommitted_failures.clear();
            }
            // The group has been created again, or this node's view is behind.
            None => {
                state.registered_in = 0;
                state.mark_changed(group, &mut self.changed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MemberStatus::{Batching, Busy, Offline, Ready};
    use super::*;

    const WINDOW: u64 = 1_000;
    const STUCK_AFTER_MS: u64 = 100;

    fn group() -> TopicFilter {
        TopicFilter::new("$share/g/t").unwrap()
    }

    const fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn new_consumer() -> GroupConsumer {
        let config = ConsumerConfig {
            max_window: WINDOW,
            stuck_after_ms: STUCK_AFTER_MS,
        };
        GroupConsumer::new(config, AckLedger::new(|| {}), Arc::default())
    }

    /// A consumer that has registered `group()`.
    fn consumer() -> GroupConsumer {
        let mut consumer = new_consumer();
        consumer.activate(&group(), 1);
        assert_eq!(report(&mut consumer, Ready).unwrap().held, Some(vec![]));
        consumer
    }

    /// Sends the next report successfully, and returns its first group.
    fn report(consumer: &mut GroupConsumer, members: MemberStatus) -> Option<GroupReport> {
        let (mut groups, _) = consumer.next_report(|_| members)?;
        consumer.on_response(false, true);
        Some(groups.remove(0))
    }

    /// The limit that is reported after a review, if it has changed.
    fn limit_at(consumer: &mut GroupConsumer, millis: u64, members: MemberStatus) -> Option<u64> {
        consumer.review(at(millis), |_| members);
        report(consumer, members).map(|report| report.limit)
    }

    fn lease(consumer: &mut GroupConsumer, offset: u64) -> Option<Arc<DeliveryLease>> {
        consumer.start_assignment(consumer.reports_sent);
        consumer.lease(&group(), Offset::new(offset), WINDOW / 2, false)
    }

    #[test]
    fn message_that_a_registration_has_taken_back_is_not_delivered() {
        let mut consumer = consumer();
        let before_retiring = consumer.reports_sent;
        consumer.retire(&group());
        assert_eq!(report(&mut consumer, Offline).unwrap().held, Some(vec![]));
        consumer.activate(&group(), 1);
        consumer.start_assignment(before_retiring);
        assert!(!consumer.hold(&group(), Offset::new(0), 1, 0));
        assert!(report(&mut consumer, Ready).unwrap().returned.is_empty());
        assert!(lease(&mut consumer, 0).is_some());
    }

    #[test]
    fn idle_groups_share_one_poll_and_are_not_reported_again() {
        let mut consumer = new_consumer();
        for number in 0..5_000 {
            consumer.activate(&TopicFilter::new(format!("$share/{number}/t")).unwrap(), 1);
        }
        assert!(!consumer.start_poll());
        let reports = std::iter::from_fn(|| report(&mut consumer, Ready)).count();
        assert_eq!(reports, 5_000_usize.div_ceil(GROUPS_PER_CALL));
        assert!(consumer.start_poll() && !consumer.start_poll());
        assert_eq!(limit_at(&mut consumer, 10_000, Ready), None);
    }

    #[test]
    fn new_session_repeats_uncommitted_acks_and_lists_held_messages() {
        let mut consumer = consumer();
        for offset in [0, 1] {
            lease(&mut consumer, offset).unwrap().ack();
        }
        let _held = lease(&mut consumer, 2);
        consumer.collect_outcomes(at(0));
        assert_eq!(report(&mut consumer, Busy).unwrap().acked.len(), 2);
        consumer.on_cursor(&group(), Some(Offset::new(1)));
        consumer.on_response(true, false);
        let registration = report(&mut consumer, Busy).unwrap();
        assert_eq!(registration.acked, [Offset::new(1)]);
        assert_eq!(registration.held, Some(vec![(Offset::new(2), WINDOW / 2)]));
        assert!(lease(&mut consumer, 1).is_none());
    }

    #[test]
    fn returned_message_pauses_the_group_and_is_not_overtaken() {
        let mut consumer = consumer();
        drop(lease(&mut consumer, 0));
        consumer.collect_outcomes(at(0));
        assert!(lease(&mut consumer, 1).is_none());
        let paused = report(&mut consumer, Busy).unwrap();
        assert_eq!((paused.limit, paused.returned.len()), (0, 2));
        let limit = limit_at(&mut consumer, MIN_BACKOFF_MS, Busy);
        assert_eq!(limit, Some(WINDOW / 2));
    }

    #[test]
    fn stuck_messages_do_not_count_against_a_ready_member() {
        let mut consumer = consumer();
        let _stuck = [0, 1].map(|offset| lease(&mut consumer, offset));
        assert_eq!(limit_at(&mut consumer, 0, Busy), None);
        assert_eq!(limit_at(&mut consumer, STUCK_AFTER_MS, Busy), Some(0));
        let limit = limit_at(&mut consumer, 2 * STUCK_AFTER_MS, Ready);
        assert_eq!(limit, Some(2 * WINDOW));
    }

    #[test]
    fn silent_member_with_room_gets_more_credit_but_other_nodes_go_first() {
        let mut consumer = consumer();
        let _first = [0, 1].map(|offset| lease(&mut consumer, offset));
        assert_eq!(limit_at(&mut consumer, 0, Batching), Some(2 * WINDOW));
        let _second = [2, 3].map(|offset| lease(&mut consumer, offset));
        consumer.review(at(STUCK_AFTER_MS), |_| Batching);
        let lagging = report(&mut consumer, Batching).unwrap();
        assert_eq!((lagging.limit, lagging.members), (3 * WINDOW, 0));
        assert_eq!(limit_at(&mut consumer, 2 * STUCK_AFTER_MS, Busy), Some(0));
        consumer.review(at(2 * STUCK_AFTER_MS), |_| Ready);
        assert_eq!(report(&mut consumer, Ready).unwrap().members, 1);
    }

    #[test]
    fn full_node_takes_one_message_at_a_time() {
        let mut consumer = consumer();
        consumer.node_bytes.store(MAX_NODE_BYTES, Ordering::Relaxed);
        let first = lease(&mut consumer, 0).unwrap();
        assert!(lease(&mut consumer, 1).is_none());
        assert_eq!(report(&mut consumer, Ready).unwrap().limit, 1);
        first.ack();
        drop(first);
        consumer.collect_outcomes(at(0));
        assert!(lease(&mut consumer, 1).is_some());
    }

    #[test]
    fn retired_group_is_kept_until_its_acks_are_committed() {
        let mut consumer = consumer();
        lease(&mut consumer, 0).unwrap().ack();
        consumer.collect_outcomes(at(0));
        consumer.retire(&group());
        assert_eq!(limit_at(&mut consumer, 0, Offline), Some(0));
        assert_eq!(limit_at(&mut consumer, 0, Offline), None);
        assert!(consumer.has_groups());
        consumer.on_cursor(&group(), Some(Offset::new(1)));
        assert_eq!(limit_at(&mut consumer, 0, Offline), None);
        assert!(!consumer.has_groups() && !consumer.start_poll());
    }
}
