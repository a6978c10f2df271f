//! Fetches messages for this node's members of a shared subscription, from one shard of the message
//! log.
//!
//! The *dispatcher* on the shard's leader assigns messages to nodes. This node *leases* each
//! assigned message to a member, which reserves the message for that member. The member either acks
//! the message or *returns* it by dropping the lease without an ack. The next fetch reports the
//! acks and asks for more. Its list of leased messages omits the returned ones, so the dispatcher
//! assigns those again.
//!
//! An ack is *committed* once the group's progress, as saved in the replicated cluster state, has
//! passed its offset. Until then this node remembers the ack, so that it can repeat it to a new
//! dispatcher after a change of leader.
//!
//! ```text
//! fetch ──> dispatcher ──> assignment: each message leased to a member
//!   ^                                       |
//!   `── capacity ── acked or returned <─────'
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{Offset, Revision};
use quorate_model::message_log::{Assignment, GroupFetch};
use quorate_model::routing::affinity::Affinity;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::session::{AckLedger, DeliveryLease};

/// The largest *window*, which is the normal limit on messages leased to local members at a time.
const MAX_WINDOW: usize = 1_024;
/// While some member has an empty queue, a fetch asks for at least this many messages, and for at
/// least an eighth of the number leased, even if that exceeds the window.
const MIN_IDLE_FETCH: usize = 32;
/// The hard limit on leased messages.
const MAX_LEASED: usize = 8 * MAX_WINDOW;
/// The cluster commits the group's progress only up to its oldest unacked message. Once this many
/// acks are uncommitted, some member is therefore holding an old message for too long. The message
/// is *recalled*, so that another member, possibly a local one, can get it.
const RECALL_THRESHOLD: usize = 250_000;

/// Whether the group's members on this node can take messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberStatus {
    /// No member is connected, or this node must not fetch for another reason, such as having lost
    /// contact with the cluster.
    Offline,
    /// Every connected member has messages queued. Also used whenever the group ties messages to
    /// particular members, because an idle member may then be unable to take the next one.
    Busy,
    /// At least one connected member has an empty queue.
    Ready,
}

/// This node's delivery progress for one group and one shard.
#[derive(Debug)]
pub(crate) struct GroupConsumer {
    /// The Raft term of the dispatcher that responded last; 0 if unknown. A dispatcher assigns
    /// messages only if the fetch carries its own term, because it may otherwise be missing acks.
    leader_term: u64,
    /// A fetch is awaiting its response.
    is_fetching: bool,
    /// Messages that members hold and have neither acked nor returned.
    leased: BTreeSet<Offset>,
    /// Acked messages that the cluster may not have committed yet.
    acked: BTreeSet<Offset>,
    /// The part of `acked` that has not been sent to the dispatcher.
    unreported_acks: Vec<Offset>,
    /// Forces a fetch even without capacity or new acks, for example to report returned messages.
    needs_report: bool,
    /// The size of `acked` that triggers the next recall.
    recall_at: usize,
    /// The current limit on leased messages. Halved when members return messages, doubled when they
    /// only ack.
    window: usize,
    /// Where the leases record whether they were acked or returned.
    ledger: Arc<AckLedger>,
}

impl Default for GroupConsumer {
    fn default() -> Self {
        Self {
            leader_term: 0,
            is_fetching: false,
            leased: BTreeSet::new(),
            acked: BTreeSet::new(),
            unreported_acks: Vec::new(),
            needs_report: false,
            recall_at: RECALL_THRESHOLD,
            window: MAX_WINDOW,
            ledger: Arc::default(),
        }
    }
}

impl GroupConsumer {
    /// Collects the messages that members have acked or returned. Returns whether any were
    /// returned, which suggests that no local member has room for them.
    pub(crate) fn collect_outcomes(&mut self) -> bool {
        let outcomes = self.ledger.take_outcomes();
        if !outcomes.returned.is_empty() {
            self.window = (self.window / 2).max(1);
        } else if !outcomes.acked.is_empty() {
            self.window = (self.window * 2).min(MAX_WINDOW);
        }
        for offset in outcomes.acked {
            self.leased.remove(&offset);
            self.acked.insert(offset);
            self.unreported_acks.push(offset);
        }
        let any_returned = !outcomes.returned.is_empty();
        for offset in outcomes.returned {
            self.leased.remove(&offset);
        }
        self.needs_report |= any_returned;
        self.recall_stuck_messages();
        any_returned
    }

    /// If too many acks are uncommitted, gives up the leased messages older than the median ack.
    /// The next fetch no longer lists them as in flight, so the dispatcher assigns them again.
    fn recall_stuck_messages(&mut self) {
        if self.acked.len() < self.recall_at {
            return;
        }
        self.recall_at += RECALL_THRESHOLD;
        if let Some(median) = self.acked.iter().nth(self.acked.len() / 2).copied() {
            self.leased = self.leased.split_off(&median);
            self.needs_report = true;
        }
    }

    /// Returns the fetch to send now, unless one is in flight or there is nothing to request or
    /// report.
    ///
    /// The dispatcher must have applied the cluster state up to Raft index `min_revision` before it
    /// responds. `affinity` is set if the group sends related messages, such as those of one
    /// publisher or topic, to the same member. Only messages that hash to this node are then
    /// assigned to it.
    pub(crate) fn next_fetch(
        &mut self,
        shard: u8,
        group: &TopicFilter,
        min_revision: Revision,
        members: MemberStatus,
        affinity: Option<Affinity>,
    ) -> Option<GroupFetch> {
        let capacity = self.window.saturating_sub(self.leased.len());
        let capacity = match members {
            MemberStatus::Offline => 0,
            // Members have recently returned messages, which shrank the window. Only report this
            // time, so that other nodes can have those messages first.
            MemberStatus::Busy if self.needs_report && self.window < MAX_WINDOW => 0,
            // Ask for at least one message: one member may be holding the whole of a shrunken
            // window while another has room.
            MemberStatus::Busy if self.leased.len() < MAX_WINDOW => capacity.max(1),
            MemberStatus::Busy => 0,
            MemberStatus::Ready if self.leased.len() < MAX_LEASED => {
                capacity.max(MIN_IDLE_FETCH).max(self.leased.len() / 8)
            }
            MemberStatus::Ready => 0,
        };
        let has_updates = !self.unreported_acks.is_empty() || self.needs_report;
        if self.is_fetching || capacity == 0 && !has_updates {
            return None;
        }
        self.is_fetching = true;
        self.needs_report = false;
        Some(GroupFetch {
            shard,
            group: group.clone(),
            min_revision,
            leader_term: self.leader_term,
            acked: std::mem::take(&mut self.unreported_acks),
            in_flight: self.leased.iter().copied().collect(),
            capacity: capacity as u32,
            affinity: affinity.filter(|_| members != MemberStatus::Offline),
            // Lets the dispatcher reject superseded fetches. Filled in when the fetch is sent.
            sequence: 0,
        })
    }

    /// Handles the response to a fetch; `None` if the fetch failed. Forgets the acks below
    /// `assignment.committed`, which the cluster has committed.
    pub(crate) fn on_response(&mut self, assignment: Option<&Assignment>) {
        self.is_fetching = false;
        let Some(assignment) = assignment else {
            // The dispatcher may not have received the acks, and its term is now unknown (0).
            return self.resend_acks(0);
        };
        self.acked = self.acked.split_off(&assignment.committed);
        if self.acked.len() < RECALL_THRESHOLD {
            self.recall_at = RECALL_THRESHOLD;
        }
        if assignment.leader_term != self.leader_term {
            self.resend_acks(assignment.leader_term);
        }
    }

    /// Makes the next fetch repeat all uncommitted acks, for the dispatcher of `leader_term`.
    fn resend_acks(&mut self, leader_term: u64) {
        self.leader_term = leader_term;
        self.unreported_acks = self.acked.iter().copied().collect();
        self.needs_report = true;
    }

    /// Creates the delivery lease for an assigned message. `is_redelivery` says that another member
    /// may already have received the message. Returns `None` if the message is already leased or
    /// acked. An acked message is assigned only if the dispatcher has missed the ack, so the next
    /// fetch repeats the ack.
    pub(crate) fn lease(
        &mut self,
        offset: Offset,
        is_redelivery: bool,
    ) -> Option<Arc<DeliveryLease>> {
        if self.acked.contains(&offset) {
            self.unreported_acks.push(offset);
            return None;
        }
        let is_new = self.leased.insert(offset);
        is_new.then(|| self.ledger.new_lease(offset, is_redelivery))
    }

    /// Forces a fetch if any acks are uncommitted, to learn whether they have been committed since.
    pub(crate) fn poll_commit_progress(&mut self) {
        self.needs_report |= !self.acked.is_empty();
    }

    /// Returns whether nothing is left to report, even to a new dispatcher.
    pub(crate) fn is_idle(&self) -> bool {
        let is_empty = self.leased.is_empty() && self.acked.is_empty();
        !self.is_fetching && is_empty && !self.needs_report
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::message_log::MessageBatch;

    use super::MemberStatus::{Busy, Offline, Ready};
    use super::*;

    /// The leader term, acked offsets, leased offsets and capacity.
    type Fetch = (u64, Vec<u64>, Vec<u64>, u32);

    fn fetch(consumer: &mut GroupConsumer, members: MemberStatus) -> Option<Fetch> {
        let group = TopicFilter::new("$share/g/t").unwrap();
        let request = consumer.next_fetch(0, &group, Revision::default(), members, None)?;
        let to_u64s = |offsets: Vec<Offset>| offsets.into_iter().map(Offset::get).collect();
        let (acked, leased) = (to_u64s(request.acked), to_u64s(request.in_flight));
        Some((request.leader_term, acked, leased, request.capacity))
    }

    #[track_caller]
    fn assert_fetch(consumer: &mut GroupConsumer, members: MemberStatus, expected: Fetch) {
        assert_eq!(fetch(consumer, members), Some(expected));
    }

    fn respond(consumer: &mut GroupConsumer, leader_term: u64, committed: u64) {
        consumer.on_response(Some(&Assignment {
            leader_term,
            committed: Offset::new(committed),
            is_redelivery: false,
            batch: MessageBatch::empty(Offset::new(committed)),
        }));
    }

    #[test]
    fn fetch_reports_acked_and_leased_messages() {
        let mut consumer = GroupConsumer::default();
        assert_fetch(&mut consumer, Busy, (0, vec![], vec![], 1_024));
        assert_eq!(fetch(&mut consumer, Busy), None);
        respond(&mut consumer, 1, 0);
        let leases: Vec<_> = (0..3)
            .map(|n| consumer.lease(Offset::new(n), false))
            .collect();
        assert!(consumer.lease(Offset::new(1), false).is_none());
        let [first, second, third] = leases.try_into().unwrap();
        first.unwrap().ack();
        drop(second);
        assert!(consumer.collect_outcomes());
        assert_fetch(&mut consumer, Busy, (1, vec![0], vec![2], 0));
        respond(&mut consumer, 1, 0);
        assert_fetch(&mut consumer, Busy, (1, vec![], vec![2], 511));
        third.unwrap().ack();
        assert!(!consumer.collect_outcomes());
        respond(&mut consumer, 1, 0);
        // A new dispatcher is sent all uncommitted acks again.
        assert_fetch(&mut consumer, Offline, (1, vec![2], vec![], 0));
        respond(&mut consumer, 2, 1);
        assert_fetch(&mut consumer, Offline, (2, vec![2], vec![], 0));
        respond(&mut consumer, 2, 3);
        assert_eq!(fetch(&mut consumer, Offline), None);
        assert!(consumer.is_idle());
    }

    /// A member that never acks must not starve the others.
    #[test]
    fn ready_member_gets_messages_despite_full_window() {
        let mut consumer = GroupConsumer::default();
        let leases: Vec<_> = (0..1_024)
            .map(|n| consumer.lease(Offset::new(n), false))
            .collect();
        assert_eq!(fetch(&mut consumer, Busy), None);
        let (_, _, leased, capacity) = fetch(&mut consumer, Ready).unwrap();
        // 128 is an eighth of the leased messages.
        assert_eq!((leased.len(), capacity), (leases.len(), 128));
    }

    /// A fetch still asks for a message when one stuck message fills the whole window. If an
    /// affinity ties messages to members, the other members may have room for theirs.
    #[test]
    fn stuck_message_does_not_stall_a_shrunken_window() {
        let mut consumer = GroupConsumer::default();
        let _stuck = consumer.lease(Offset::new(0), false);
        for n in 1..=20 {
            drop(consumer.lease(Offset::new(n), false));
            assert!(consumer.collect_outcomes());
        }
        // The first fetch asks for nothing, so that other nodes get the returned messages first.
        for capacity in [0, 1] {
            let request = fetch(&mut consumer, Busy);
            assert_eq!(request, Some((0, vec![], vec![0], capacity)));
            respond(&mut consumer, 0, 0);
        }
    }

    #[test]
    fn stuck_message_is_recalled_for_redelivery() {
        let mut consumer = GroupConsumer::default();
        respond(&mut consumer, 1, 0);
        let stuck = consumer.lease(Offset::new(0), false).unwrap();
        let threshold = RECALL_THRESHOLD as u64;
        for n in 1..=threshold {
            consumer.lease(Offset::new(n), false).unwrap().ack();
        }
        let last = consumer.lease(Offset::new(threshold + 1), false);
        assert!(!consumer.collect_outcomes());
        assert_eq!(fetch(&mut consumer, Busy).unwrap().2, [threshold + 1]);
        respond(&mut consumer, 1, 0);
        let redelivered = consumer.lease(Offset::new(0), true);
        assert!(redelivered.is_some() && !consumer.collect_outcomes());
        // An ack on either lease acks the message.
        stuck.ack();
        drop((stuck, last));
        consumer.collect_outcomes();
        assert_eq!(fetch(&mut consumer, Busy).unwrap().1, [0]);
    }

    #[test]
    fn acks_are_resent_after_failed_fetch() {
        let mut consumer = GroupConsumer::default();
        respond(&mut consumer, 1, 0);
        consumer.lease(Offset::new(4), false).unwrap().ack();
        consumer.collect_outcomes();
        assert_eq!(fetch(&mut consumer, Busy).unwrap().1, [4]);
        consumer.on_response(None);
        assert_fetch(&mut consumer, Offline, (0, vec![4], vec![], 0));
        respond(&mut consumer, 1, 0);
        assert_fetch(&mut consumer, Busy, (1, vec![4], vec![], 1_024));
    }
}
