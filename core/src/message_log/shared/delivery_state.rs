//! Tracks which node holds which message of one group, in memory on the shard's leader.
//!
//! ```text
//! undispatched ── assign ──> in flight ── node acks ──> done
//!                             |     ^
//!     node releases it, goes  |     | assign
//!     down or is overdue      v     |
//!                           redelivery
//! ```
//!
//! Each fetch lists all messages that the node holds, so a new leader rebuilds this state from the
//! fetches. Only the group's cursor, the offset of its oldest unacknowledged message, is
//! checkpointed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_model::ids::{Incarnation, NodeId, Offset, Origin, Revision};
use quorate_model::message_log::{GroupFetchRequest, MessageBatch, MessageBatchWriter};
use quorate_model::state::GroupCursor;
use quorate_model::topic::filter::TopicFilter;
use tokio::time::Instant;

use crate::message_log::filter_set::FilterSet;
use crate::message_log::shared::consumers::Consumers;

/// The oldest unacknowledged message is *recalled* (taken from its node and reassigned) once this
/// many others have been dispatched and `OVERDUE_AGE` has passed.
const OVERDUE_MESSAGES: u64 = 50_000;
const OVERDUE_AGE: Duration = Duration::from_secs(60);
/// After this many dispatches the oldest unacknowledged message is recalled regardless of age,
/// because nodes must remember every ack beyond it.
const FORCED_RECALL_MESSAGES: u64 = 250_000;
/// Dispatch pauses once this many messages have been dispatched while the same message has remained
/// the oldest unacknowledged one.
const MAX_DISPATCH_WINDOW: u64 = 500_000;

/// Tracks the dispatch and acknowledgement of one group's messages in one shard.
pub(crate) struct GroupDeliveryState {
    filters: FilterSet,
    /// The revision at which the group was created. Messages routed earlier are skipped.
    created_revision: Revision,
    /// The incarnation and sequence number of each node's latest fetch.
    latest_fetch: BTreeMap<NodeId, (Incarnation, u64)>,
    /// A new leader starts in *recovery*: dispatch waits until all nodes with subscribers in the
    /// group have reported what they hold, or until this deadline. `None` once dispatch has
    /// started.
    recovery_deadline: Option<Instant>,
    /// The nodes that have reported during recovery.
    reported_nodes: BTreeSet<NodeId>,
    /// The previous leader may have dispatched messages before this offset.
    inherited_end: Offset,
    /// Every message before this offset has been dispatched.
    next: Offset,
    /// The nodes among which messages are partitioned, if the group uses affinity.
    consumers: Consumers,
    /// Unacknowledged messages, each with the node and incarnation that holds it.
    in_flight: BTreeMap<Offset, Origin>,
    /// Messages taken back from their nodes, to be assigned again.
    redelivery: BTreeSet<Offset>,
    /// Acknowledged messages at or after `next`, which must not be dispatched again.
    acked: BTreeSet<Offset>,
    dispatch_count: u64,
    oldest: OldestUnacked,
    /// Messages before this offset were recalled as overdue; a node's claim to hold one is ignored.
    recalled_before: Offset,
    /// The group's cursor in the cluster state.
    pub(crate) committed: Offset,
    /// Whether messages were dispatched since the last checkpoint, or were unacknowledged at that
    /// time.
    needs_checkpoint: bool,
}

/// The oldest unacknowledged message, and how long it has been holding the group back.
struct OldestUnacked {
    offset: Offset,
    /// The dispatch count when the message became the oldest. Unlike `timer_start_count`, it is not
    /// reset by a recall.
    initial_count: u64,
    /// When the message became the oldest or was last recalled.
    timer_start: Instant,
    /// The dispatch count at `timer_start`.
    timer_start_count: u64,
    /// The scan position at `timer_start`. A recall applies to all messages before it.
    recall_before: Offset,
}

impl OldestUnacked {
    fn new(offset: Offset, recall_before: Offset, dispatch_count: u64) -> Self {
        Self {
            offset,
            initial_count: dispatch_count,
            timer_start: Instant::now(),
            timer_start_count: dispatch_count,
            recall_before,
        }
    }

    fn is_overdue(&self, dispatch_count: u64) -> bool {
        let dispatched_since = dispatch_count - self.timer_start_count;
        dispatched_since >= FORCED_RECALL_MESSAGES
            || dispatched_since >= OVERDUE_MESSAGES && self.is_old()
    }

    fn is_old(&self) -> bool {
        self.timer_start.elapsed() >= OVERDUE_AGE
    }
}

impl GroupDeliveryState {
    pub(crate) fn new(
        group: &TopicFilter,
        cursor: &GroupCursor,
        recovery_deadline: Option<Instant>,
    ) -> Self {
        Self {
            filters: FilterSet::new(&[group.unshared()]),
            created_revision: cursor.since,
            latest_fetch: BTreeMap::new(),
            recovery_deadline,
            reported_nodes: BTreeSet::new(),
            inherited_end: Offset::default(),
            next: cursor.next,
            consumers: Consumers::default(),
            in_flight: BTreeMap::new(),
            redelivery: BTreeSet::new(),
            acked: BTreeSet::new(),
            dispatch_count: 0,
            oldest: OldestUnacked::new(cursor.next, cursor.next, 0),
            recalled_before: Offset::default(),
            committed: cursor.next,
            needs_checkpoint: false,
        }
    }

    /// Records the fetch and returns whether it is the node's latest. A node ignores the response
    /// to a superseded fetch, so no messages may be assigned to one.
    pub(crate) fn record_if_latest(&mut self, request: &GroupFetchRequest) -> bool {
        let fetch_id = (request.origin.incarnation, request.fetch.sequence);
        let latest = self
            .latest_fetch
            .entry(request.origin.node)
            .or_insert(fetch_id);
        *latest = fetch_id.max(*latest);
        *latest == fetch_id
    }

    /// Applies the acked and in-flight offsets that a fetch reports, ignoring those beyond
    /// `log_end`. Returns whether the node released messages without acknowledging them.
    pub(crate) fn apply_report(&mut self, request: &GroupFetchRequest, log_end: Offset) -> bool {
        let fetch = &request.fetch;
        for offset in fetch.acked.iter().filter(|offset| **offset < log_end) {
            self.in_flight.remove(offset);
            self.redelivery.remove(offset);
            if *offset >= self.next {
                self.acked.insert(*offset);
            }
        }
        let holder = request.origin;
        let held = fetch.in_flight.iter().filter(|offset| **offset < log_end);
        let held: BTreeSet<Offset> = held.copied().collect();
        let has_released = self.requeue(|offset, current_holder| {
            current_holder.node == holder.node && !held.contains(&offset)
        });
        for offset in held {
            if offset < self.recalled_before {
                continue;
            }
            // The previous leader assigned this message, or it was requeued although the node still
            // holds it.
            if self.redelivery.remove(&offset) || offset >= self.next {
                self.in_flight.entry(offset).or_insert(holder);
            }
        }
        // A node keeps its share of the affinity keys only while it asks for affinity and can take
        // or still holds messages.
        if fetch.affinity.is_none() {
            self.consumers.remove(holder.node);
        } else if fetch.capacity > 0 || self.in_flight.values().any(|other| *other == holder) {
            self.consumers.refresh(holder.node, Instant::now());
        }
        has_released
    }

    /// Records that `node` has sent its full state to this leader.
    pub(crate) fn mark_reported(&mut self, node: NodeId) {
        if self.recovery_deadline.is_some() {
            self.reported_nodes.insert(node);
        }
    }

    /// Requeues the messages held by nodes that are down. Returns whether there were any.
    pub(crate) fn requeue_from_nodes(&mut self, is_down: impl Fn(Origin) -> bool) -> bool {
        self.requeue(|_, holder| is_down(holder))
    }

    fn requeue(&mut self, should_requeue: impl Fn(Offset, Origin) -> bool) -> bool {
        let before = self.in_flight.len();
        let (in_flight, redelivery) = (&mut self.in_flight, &mut self.redelivery);
        in_flight.retain(|offset, holder| {
            let should_requeue = should_requeue(*offset, *holder);
            redelivery.extend(should_requeue.then_some(*offset));
            !should_requeue
        });
        self.in_flight.len() < before
    }

    /// Whether dispatch may start after a leader change: all `member_nodes` have reported, or the
    /// recovery deadline has passed.
    pub(crate) fn poll_recovered(
        &mut self,
        log_end: Offset,
        member_nodes: impl FnOnce() -> Vec<NodeId>,
    ) -> bool {
        let Some(deadline) = self.recovery_deadline else {
            return true;
        };
        let is_recovered = deadline <= Instant::now()
            || member_nodes()
                .iter()
                .all(|node| self.reported_nodes.contains(node));
        if is_recovered {
            self.recovery_deadline = None;
            self.inherited_end = log_end;
        }
        is_recovered
    }

    /// Returns the offset from which to scan for the fetching node, and whether the scan is for
    /// redeliveries. Returns `None` while the group is too far ahead of its oldest unacknowledged
    /// message.
    pub(crate) fn scan_start(&mut self, request: &GroupFetchRequest) -> Option<(Offset, bool)> {
        let is_busy = |node| self.in_flight.values().any(|holder| holder.node == node);
        self.consumers.expire(Instant::now(), is_busy);
        Some(match self.group_scan_start(&request.fetch.in_flight)? {
            (from, false) => (from.max(self.consumers.cursor(request.origin.node)), false),
            start => start,
        })
    }

    /// Like `scan_start`, but without the node's affinity cursor. Recalls overdue messages first. A
    /// redelivery is never offered to a node that still has it in `held`.
    fn group_scan_start(&mut self, held: &[Offset]) -> Option<(Offset, bool)> {
        let cursor = self.ack_cursor();
        // With affinity, a stalled node holds `next` back. Use the furthest scan position of any
        // node, so that the stalled node's messages can still be recalled.
        let scanned = self.next.max(self.consumers.max_cursor());
        if cursor != self.oldest.offset {
            self.oldest = OldestUnacked::new(cursor, scanned, self.dispatch_count);
        } else if self.oldest.is_overdue(self.dispatch_count)
            || self.is_window_full() && self.oldest.is_old()
        {
            let (initial_count, recall_before) =
                (self.oldest.initial_count, self.oldest.recall_before);
            self.recalled_before = recall_before;
            self.requeue(|offset, _| offset < recall_before);
            self.oldest = OldestUnacked {
                initial_count,
                ..OldestUnacked::new(cursor, scanned, self.dispatch_count)
            };
        }
        let mut pending = self.redelivery.iter();
        if let Some(offset) = pending.find(|offset| held.binary_search(offset).is_err()) {
            return Some((*offset, true));
        }
        (!self.is_window_full()).then_some((self.next, false))
    }

    const fn is_window_full(&self) -> bool {
        self.dispatch_count - self.oldest.initial_count > MAX_DISPATCH_WINDOW
    }

    /// Whether messages from this scan start may have been delivered before.
    pub(crate) fn may_be_duplicate(&self, (from, is_redelivery): (Offset, bool)) -> bool {
        is_redelivery || from < self.inherited_end
    }

    pub(crate) const fn filters(&mut self) -> &mut FilterSet {
        &mut self.filters
    }

    /// Assigns messages from `candidates`, the result of a scan, to the requesting node, up to its
    /// capacity.
    pub(crate) fn assign(
        &mut self,
        candidates: &MessageBatch,
        is_redelivery: bool,
        request: &GroupFetchRequest,
    ) -> MessageBatch {
        let mut assigned = MessageBatchWriter::default();
        let (mut assigned_count, mut scanned_to) = (0, candidates.next);
        for message in candidates.messages() {
            let offset = message.offset;
            let is_assignable = match is_redelivery {
                true => {
                    self.redelivery.contains(&offset)
                        && request.fetch.in_flight.binary_search(&offset).is_err()
                }
                false => !self.acked.contains(&offset) && !self.in_flight.contains_key(&offset),
            };
            if message.view_revision < self.created_revision {
                continue;
            }
            if !is_assignable {
                // The previous leader assigned this message and may not have checkpointed the
                // result.
                self.needs_checkpoint |= !is_redelivery;
                continue;
            }
            // Any node may take a redelivery: the key's own node has already failed to deliver it.
            if !is_redelivery && !self.consumers.is_assigned(request, &message) {
                continue;
            }
            if assigned_count == request.fetch.capacity {
                scanned_to = offset;
                break;
            }
            assigned_count += 1;
            self.dispatch_count += 1;
            self.needs_checkpoint = true;
            assigned.add(&message);
            self.in_flight.insert(offset, request.origin);
            self.redelivery.remove(&offset);
        }
        if is_redelivery {
            // Redeliveries that the scan passed without finding them have been trimmed from the
            // log.
            let held = &request.fetch.in_flight;
            self.redelivery
                .retain(|offset| *offset >= scanned_to || held.binary_search(offset).is_ok());
        } else {
            self.next = self
                .next
                .max(self.consumers.advance(request.origin.node, scanned_to));
            // Scans for new messages never start before `next`, so earlier acks can be forgotten.
            self.acked = self.acked.split_off(&self.next);
        }
        assigned.finish(scanned_to)
    }

    /// Returns the cursor to commit, if it has advanced. An idle group needs no checkpoint, even if
    /// its scan has moved on.
    pub(crate) fn take_checkpoint(&mut self) -> Option<Offset> {
        let cursor = self.ack_cursor();
        let is_due = self.needs_checkpoint && cursor > self.committed;
        if is_due {
            // Another checkpoint is needed if dispatched messages remain at or beyond the cursor.
            // With affinity, some of them may lie beyond `next`.
            self.needs_checkpoint =
                cursor < self.next || !self.in_flight.is_empty() || !self.acked.is_empty();
        }
        is_due.then_some(cursor)
    }

    pub(crate) const fn retry_checkpoint(&mut self) {
        self.needs_checkpoint = true;
    }

    /// The offset before which all messages are acknowledged.
    pub(crate) fn ack_cursor(&self) -> Offset {
        let in_flight = self.in_flight.keys().next();
        let unacked = in_flight.into_iter().chain(self.redelivery.first());
        unacked.copied().fold(self.next, Offset::min)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_model::ids::Timestamp;
    use quorate_model::message_log::{FetchedMessage, GroupFetch, Record};
    use quorate_model::retained::QoS;
    use quorate_model::routing::affinity::{Affinity, RoutingKey};
    use quorate_model::stable_hash::ClientHash;

    use super::*;
    use crate::message_log::shared::dispatcher::SharedDispatcher;

    const GROUP: &str = "$share/g/t";
    const LOG_END: Offset = Offset::new(1_000_000);

    fn offset(offset: u64) -> Offset {
        Offset::new(offset)
    }

    /// Creates the state of a group created at revision 3, on a leader whose term began at
    /// `term_revision`. If `term_revision` is 3 or more, the group is inherited from an earlier
    /// leader and starts in recovery.
    fn new_state(term_revision: u64) -> GroupDeliveryState {
        let (dispatcher, group) = (
            SharedDispatcher::default(),
            TopicFilter::new(GROUP).unwrap(),
        );
        // The current term is 1, so asking for the state of term 2 yields nothing.
        dispatcher.start_term(1, Revision::new(term_revision));
        let cursor = GroupCursor {
            since: Revision::new(3),
            next: offset(0),
        };
        assert!(dispatcher.get_or_create(2, &group, &cursor).is_none());
        let state = dispatcher.get_or_create(1, &group, &cursor).unwrap();
        dispatcher.remove(&group);
        Arc::into_inner(state).unwrap().into_inner()
    }

    /// A fetch from `node`, which holds the offsets in `held`, acknowledges those in `acked` and
    /// can take `capacity` more messages.
    fn fetch(node: u64, held: &[u64], acked: &[u64], capacity: u32) -> GroupFetchRequest {
        let offsets = |values: &[u64]| values.iter().copied().map(offset).collect();
        GroupFetchRequest {
            origin: Origin {
                node: NodeId::new(node),
                incarnation: Incarnation::new(1),
            },
            fetch: GroupFetch {
                shard: 0,
                group: TopicFilter::new(GROUP).unwrap(),
                min_revision: Revision::default(),
                leader_term: 1,
                acked: offsets(acked),
                in_flight: offsets(held),
                capacity,
                affinity: None,
                sequence: 0,
            },
        }
    }

    /// Serves a fetch from a log of `log_end` messages, every third of which predates the group.
    /// Returns the assigned offsets.
    fn serve(
        state: &mut GroupDeliveryState,
        request: &GroupFetchRequest,
        log_end: u64,
    ) -> Vec<u64> {
        state.apply_report(request, offset(log_end));
        let Some((from, is_redelivery)) = state.scan_start(request) else {
            return Vec::new();
        };
        let mut candidates = MessageBatchWriter::default();
        for position in from.get()..log_end {
            let record = Record {
                qos: QoS::AtLeastOnce,
                retain: false,
                publisher: Some(ClientHash(position)),
                expires: None,
                properties: b"",
                payload: b"",
            };
            candidates.add(&FetchedMessage {
                offset: offset(position),
                view_revision: Revision::new(if position % 3 == 0 { 2 } else { 4 }),
                time: Timestamp::default(),
                topic: "t",
                body: &record.to_bytes(),
            });
        }
        let assigned = state.assign(&candidates.finish(offset(log_end)), is_redelivery, request);
        assigned
            .messages()
            .map(|message| message.offset.get())
            .collect()
    }

    #[test]
    fn newer_fetch_supersedes_older_one() {
        let mut state = new_state(2);
        let mut first = fetch(1, &[], &[], 2);
        let mut second = first.clone();
        (first.fetch.sequence, second.fetch.sequence) = (1, 2);
        assert!(state.record_if_latest(&first) && state.record_if_latest(&first));
        assert!(state.record_if_latest(&second) && !state.record_if_latest(&first));
        assert!(state.record_if_latest(&fetch(2, &[], &[], 2)));
        // A new incarnation restarts its sequence numbers.
        first.origin.incarnation = Incarnation::new(2);
        assert!(state.record_if_latest(&first));
    }

    #[test]
    fn message_has_one_holder_until_acked() {
        let mut state = new_state(2);
        assert!(state.poll_recovered(offset(10), || vec![NodeId::new(1)]));
        assert_eq!(serve(&mut state, &fetch(1, &[], &[], 2), 10), [1, 2]);
        assert_eq!(serve(&mut state, &fetch(2, &[], &[], 2), 10), [4, 5]);
        assert_eq!((state.ack_cursor(), state.next), (offset(1), offset(7)));
        assert_eq!(state.take_checkpoint(), Some(offset(1)));
        state.committed = offset(1);
        assert_eq!(state.take_checkpoint(), None);
        assert!(!state.apply_report(&fetch(1, &[1], &[2], 0), LOG_END));
        // Node 1 releases a message, which is redelivered once and before any new ones.
        assert!(state.apply_report(&fetch(1, &[], &[], 0), LOG_END));
        assert_eq!(serve(&mut state, &fetch(2, &[], &[4, 5], 9), 10), [1]);
        assert_eq!(serve(&mut state, &fetch(2, &[1], &[], 9), 10), [7, 8]);
        let second = fetch(2, &[], &[], 0).origin;
        assert!(state.requeue_from_nodes(|holder| holder == second));
        assert_eq!(serve(&mut state, &fetch(1, &[], &[], 2), 10), [1, 7]);
        assert_eq!(serve(&mut state, &fetch(1, &[1, 7], &[], 2), 10), [8]);
        state.apply_report(&fetch(1, &[], &[1, 7, 8], 0), LOG_END);
        assert_eq!(state.take_checkpoint(), Some(offset(10)));
        state.committed = offset(10);
        // The scan advances without finding anything for the group, so no checkpoint is due.
        assert_eq!(serve(&mut state, &fetch(1, &[], &[], 9), 10), [0; 0]);
        state.next = offset(12);
        assert_eq!(state.take_checkpoint(), None);
    }

    #[test]
    fn new_leader_recovers_from_node_reports() {
        let mut state = new_state(3);
        let nodes = [1, 2].map(NodeId::new);
        let member_nodes = || nodes.to_vec();
        assert!(!state.poll_recovered(offset(9), member_nodes));
        state.apply_report(&fetch(1, &[2], &[1], 0), LOG_END);
        state.mark_reported(nodes[0]);
        assert!(!state.poll_recovered(offset(9), member_nodes));
        state.mark_reported(nodes[1]);
        assert!(state.poll_recovered(offset(9), member_nodes));
        let from = state.group_scan_start(&[]).unwrap();
        assert!(state.may_be_duplicate(from));
        assert_eq!(serve(&mut state, &fetch(2, &[], &[5], 9), 10), [4, 7, 8]);
        assert_eq!(state.ack_cursor(), offset(2));
        state.apply_report(&fetch(1, &[], &[2], 0), LOG_END);
        assert_eq!(state.ack_cursor(), offset(4));
    }

    /// Without this checkpoint, the group's old cursor would prevent the shard from being trimmed
    /// until the next message for the group arrives, which may take a long time.
    #[test]
    fn messages_assigned_by_previous_leader_are_checkpointed() {
        let mut state = new_state(2);
        assert_eq!(serve(&mut state, &fetch(1, &[2], &[1], 9), 3), [0; 0]);
        assert_eq!(state.take_checkpoint(), Some(offset(2)));
        state.committed = offset(2);
        state.apply_report(&fetch(1, &[], &[2], 9), LOG_END);
        assert_eq!(state.take_checkpoint(), Some(offset(3)));
    }

    #[test]
    fn trimmed_redelivery_does_not_block_the_group() {
        let mut state = new_state(2);
        assert_eq!(serve(&mut state, &fetch(1, &[], &[], 1), 10), [1]);
        state.apply_report(&fetch(1, &[], &[], 0), LOG_END);
        let empty = MessageBatch::empty(offset(6));
        state.assign(&empty, true, &fetch(1, &[], &[], 9));
        assert_eq!(state.group_scan_start(&[]), Some((offset(2), false)));
    }

    #[test]
    fn message_that_is_never_acked_is_recalled() {
        let mut state = new_state(2);
        assert_eq!(serve(&mut state, &fetch(1, &[], &[], 1), 2), [1]);
        // Two of every three messages are for the group.
        let log_end = FORCED_RECALL_MESSAGES * 3 / 2 + 100;
        let rest = serve(&mut state, &fetch(2, &[], &[], u32::MAX), log_end);
        state.apply_report(&fetch(2, &[], &rest, 0), LOG_END);
        assert_eq!(state.ack_cursor(), offset(1));
        // The recalled message is not offered to the node that still holds it.
        assert_eq!(serve(&mut state, &fetch(1, &[1], &[], 9), log_end), [0; 0]);
        assert_eq!(serve(&mut state, &fetch(2, &[], &[], 9), log_end), [1]);
        state.apply_report(&fetch(1, &[1], &[], 9), LOG_END);
        state.apply_report(&fetch(2, &[], &[1], 9), LOG_END);
        assert_eq!(state.ack_cursor(), offset(log_end));
        // If no other node takes the message, dispatch pauses once the window is full.
        state
            .in_flight
            .insert(offset(log_end), fetch(1, &[], &[], 0).origin);
        state.next = offset(log_end + 1);
        assert_eq!(
            state.group_scan_start(&[offset(log_end)]),
            Some((state.next, false))
        );
        state.dispatch_count += MAX_DISPATCH_WINDOW + 1;
        assert_eq!(state.group_scan_start(&[offset(log_end)]), None);
    }

    /// Messages that are not for the group do not count towards a recall.
    #[test]
    fn slow_message_is_recalled_only_when_overdue() {
        let mut state = new_state(2);
        assert_eq!(serve(&mut state, &fetch(1, &[], &[], 1), 2), [1]);
        state.next = offset(10 * MAX_DISPATCH_WINDOW);
        assert_eq!(serve(&mut state, &fetch(2, &[], &[], 9), 2), [0; 0]);
        state.dispatch_count += OVERDUE_MESSAGES;
        assert_eq!(serve(&mut state, &fetch(2, &[], &[], 9), 2), [0; 0]);
        state.oldest.timer_start -= OVERDUE_AGE;
        assert_eq!(serve(&mut state, &fetch(2, &[], &[], 9), 2), [1]);
        // The recall restarts the timer, so the new holder keeps the message.
        state.dispatch_count += OVERDUE_MESSAGES;
        assert_eq!(serve(&mut state, &fetch(3, &[], &[], 9), 2), [0; 0]);
    }

    /// Like `fetch`, but with affinity by publisher and ample capacity.
    fn keyed_fetch(node: u64, held: &[u64], acked: &[u64]) -> GroupFetchRequest {
        let mut request = fetch(node, held, acked, 99);
        request.fetch.affinity = Some(Affinity::Publisher);
        request
    }

    /// A group with consumers 1 and 2, and the share of each among the first 40 messages.
    fn partitioned() -> (GroupDeliveryState, [Vec<u64>; 2]) {
        let mut state = new_state(2);
        let nodes = [1, 2].map(NodeId::new);
        let shares = nodes.map(|node| {
            state.apply_report(&keyed_fetch(node.get(), &[], &[]), LOG_END);
            let offsets = (0..40_u64).filter(|position| !position.is_multiple_of(3));
            offsets
                .filter(|position| RoutingKey(*position).select_node(nodes) == Some(node))
                .collect()
        });
        (state, shares)
    }

    #[test]
    fn affinity_reserves_messages_for_their_node() {
        let (mut state, [first, second]) = partitioned();
        assert_eq!(serve(&mut state, &keyed_fetch(1, &[], &[]), 40), first);
        assert_eq!(serve(&mut state, &keyed_fetch(1, &[], &first), 40), [0; 0]);
        assert!(state.ack_cursor() <= offset(second[0]));
        assert_eq!(serve(&mut state, &keyed_fetch(2, &[], &[]), 40), second);
        state.apply_report(&keyed_fetch(2, &[], &second), LOG_END);
        assert_eq!(state.take_checkpoint(), Some(offset(40)));
    }

    #[test]
    fn messages_are_recalled_from_a_consumer_that_never_scans() {
        let (mut state, [first, second]) = partitioned();
        // Node 2 got this message from the previous leader and has no capacity for more.
        state.apply_report(&keyed_fetch(2, &second[..1], &[]), LOG_END);
        assert_eq!(serve(&mut state, &keyed_fetch(1, &[], &[]), 40), first);
        let mut recalled = Vec::new();
        for _ in 0..2 {
            state.dispatch_count += FORCED_RECALL_MESSAGES;
            recalled.extend(serve(&mut state, &keyed_fetch(1, &[], &first), 40));
        }
        assert_eq!(recalled, second[..1]);
    }

    #[test]
    fn skipped_messages_are_reassigned_when_their_node_leaves() {
        let (mut state, [first, second]) = partitioned();
        assert_eq!(serve(&mut state, &keyed_fetch(1, &[], &[]), 40), first);
        state.apply_report(&fetch(2, &[], &[], 0), LOG_END);
        let (acked, held) = first.split_at(2);
        assert_eq!(serve(&mut state, &keyed_fetch(1, held, acked), 40), second);
    }
}
