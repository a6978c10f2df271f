//! Delivers stored messages to shared subscriptions. A *group* is the set of all subscribers to one
//! shared subscription, and each subscriber is a *member*. If any member has a persistent session,
//! the group's messages are stored in the *message log*, a store that is split into *shards*, each
//! replicated with Raft.
//!
//! For each such group, one reactor (broker thread) per node fetches messages from the leader of
//! every shard, which responds with an `Assignment`: messages that this node is to deliver to its
//! members. Each message carries a `DeliveryLease`; dropping the lease without an ack *returns* the
//! message to the group for redelivery. Later fetches report the acked and returned messages to the
//! leader. A `GroupConsumer` tracks the leases, acks and fetches of one group on one shard.
//!
//! `self.shared` has nothing to do with shared subscriptions: it is the state common to all
//! reactors. Its `router` holds this node's subscriptions, and `control.view` reads this node's
//! copy of the cluster state.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::Assignment;
use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::session::{DeliveryLease, DeliveryOutcome, DropReason, GroupNumber};
use quorate_mqtt::time::MonotonicTime;

use super::Reactor;
use super::publish::MAX_MEMBER_ATTEMPTS;
use crate::deadlines::Timer;
use crate::message_log::{GroupConsumer, MemberStatus};
use crate::routing::{RedispatchReason, Target};

/// How often to collect the members' acks and returned messages.
const ACK_POLL_INTERVAL_MS: u64 = 64;
/// How often to look for local groups that now have their messages stored in the message log.
const GROUP_SCAN_INTERVAL_MS: u64 = 1_000;

/// The groups for which this reactor fetches messages.
#[derive(Debug, Default)]
pub(super) struct GroupConsumers {
    /// For each group, one consumer per shard.
    consumers: BTreeMap<TopicFilter, Vec<GroupConsumer>>,
    is_timer_armed: bool,
    /// When `scan_groups` last ran.
    last_scan: MonotonicTime,
}

impl Reactor {
    /// Called when a group gains a member or one of its members reconnects.
    pub(super) fn on_group_member_connected(&mut self, group: &TopicFilter) {
        self.ensure_group_consumers(group);
        if !self.groups.is_timer_armed {
            self.arm_group_timer();
        }
    }

    /// Starts consumers for any of this reactor's groups that now need them. A periodic scan is
    /// necessary because a group's first persistent member may subscribe on another node.
    fn scan_groups(&mut self) {
        let mut is_log_used = false;
        let control = &self.shared.control;
        control.view(&mut |view| is_log_used = view.is_log_used());
        if !is_log_used {
            return;
        }
        let router = self.shared.router();
        // A hash of the group's filter decides which reactor fetches for it. `self.number`
        // identifies this reactor.
        let is_assigned_here =
            |group: &&TopicFilter| self.shared.owning_reactor(group.as_str()) == self.number;
        let local_groups: Vec<TopicFilter> =
            router.groups().filter(is_assigned_here).cloned().collect();
        drop(router);
        local_groups
            .iter()
            .for_each(|group| self.ensure_group_consumers(group));
    }

    /// Starts consuming for the group if it needs messages from the log and has no consumers yet.
    fn ensure_group_consumers(&mut self, group: &TopicFilter) {
        if self.groups.consumers.contains_key(group) || self.group_log_revision(group).is_none() {
            return;
        }
        self.open_log();
        // `open_log` has set up this reactor's state for reading the log. `dispatched` holds one
        // read offset per shard, and is used here only for the number of shards.
        let consumers = (0..self.log.dispatched.len()).map(|_| GroupConsumer::default());
        self.groups
            .consumers
            .insert(group.clone(), consumers.collect());
        self.fetch_for_group(group);
    }

    /// Returns `None` unless this node should fetch for the group: the node is not fenced (cut off
    /// from the cluster), a local member is connected, and the group's messages are routed to the
    /// log. Otherwise returns the revision (Raft index) of this node's copy of the cluster state,
    /// which a shard's leader must reach before it serves the fetch.
    fn group_log_revision(&self, group: &TopicFilter) -> Option<Revision> {
        if self.is_fenced || self.shared.router().connected_group(group).is_none() {
            return None;
        }
        let mut revision = None;
        // `NodeId::LOG` is a pseudo node that stands for the message log in the route table.
        self.shared.control.view(&mut |view| {
            let is_logged = view.has_route(NodeId::LOG, group);
            revision = is_logged.then(|| view.revision());
        });
        revision
    }

    /// Returns whether the local members can take messages: `Ready` if a connected member has an
    /// empty queue, `Busy` if none has, and `Offline` if this node should not fetch. `log_revision`
    /// is the result of `group_log_revision`.
    fn group_member_status(
        &self,
        group: &TopicFilter,
        log_revision: Option<Revision>,
    ) -> MemberStatus {
        match log_revision {
            None => MemberStatus::Offline,
            Some(_) if self.shared.router().has_ready_member(group) => MemberStatus::Ready,
            Some(_) => MemberStatus::Busy,
        }
    }

    fn arm_group_timer(&mut self) {
        let delay_ms = match self.groups.consumers.is_empty() {
            true => GROUP_SCAN_INTERVAL_MS,
            false => ACK_POLL_INTERVAL_MS,
        };
        self.groups.is_timer_armed = true;
        self.deadlines
            .add(self.now.plus_millis(delay_ms), Timer::GroupFetch);
    }

    pub(super) fn on_group_timer(&mut self) {
        self.groups.is_timer_armed = false;
        let is_scan_due = self.groups.last_scan.plus_millis(GROUP_SCAN_INTERVAL_MS) <= self.now;
        let groups: Vec<TopicFilter> = self.groups.consumers.keys().cloned().collect();
        for group in groups {
            // A consumer keeps its acks until the cluster has committed them, in case a new shard
            // leader needs them, and learns of commits only from fetch responses. So at each scan,
            // force a fetch from the consumers that still keep acks.
            if is_scan_due && let Some(consumers) = self.groups.consumers.get_mut(&group) {
                consumers
                    .iter_mut()
                    .for_each(GroupConsumer::poll_commit_progress);
            }
            self.fetch_for_group(&group);
        }
        if is_scan_due {
            self.groups.last_scan = self.now;
            self.scan_groups();
        }
        let has_groups = self.shared.router().groups().next().is_some();
        if has_groups || !self.groups.consumers.is_empty() {
            self.arm_group_timer();
        }
    }

    /// Reports acks and requests more messages from each shard. Removes the group's consumers once
    /// they are idle and no longer needed.
    fn fetch_for_group(&mut self, group: &TopicFilter) {
        let log_revision = self.group_log_revision(group);
        let member_status = self.group_member_status(group, log_revision);
        // `shared_strategy` is the configured way of choosing a member. `affinity` is `Some` if
        // related messages, such as those of one publisher, must go to the same member.
        let affinity = self.shared.config.shared_strategy.affinity();
        let Some(consumers) = self.groups.consumers.get_mut(group) else {
            return;
        };
        for (shard, consumer) in (0..).zip(consumers.iter_mut()) {
            // Gather the messages that members have acked or returned since the last call.
            consumer.collect_outcomes();
            // Without a `log_revision`, the fetch only reports outcomes and asks for no messages.
            let min_revision = log_revision.unwrap_or_default();
            if let Some(request) =
                consumer.next_fetch(shard, group, min_revision, member_status, affinity)
            {
                self.shared.send_group_fetch(self.number, request);
            }
        }
        if log_revision.is_none() && consumers.iter().all(GroupConsumer::is_idle) {
            self.groups.consumers.remove(group);
        }
    }

    /// Handles the response to a fetch. `assignment` is `None` if the fetch failed, and
    /// `Some(None)` if the log does not know the group, that is, keeps no read position for it.
    pub(super) fn on_group_assignment(
        &mut self,
        group: &TopicFilter,
        shard: u8,
        assignment: Option<Option<Assignment>>,
    ) {
        let Some(consumer) = self.group_consumer_mut(group, shard) else {
            return;
        };
        if matches!(assignment, Some(None)) {
            // The log has no progress to update, so the consumer's acks need not be reported.
            return consumer.reset();
        }
        let assignment = assignment.flatten();
        consumer.on_response(assignment.as_ref());
        if let Some(assignment) = assignment {
            self.deliver_assignment(group, shard, &assignment);
        }
        let log_revision = self.group_log_revision(group);
        let member_status = self.group_member_status(group, log_revision);
        let affinity = self.shared.config.shared_strategy.affinity();
        let Some(consumer) = self.group_consumer_mut(group, shard) else {
            return;
        };
        // Fetch again at once, unless `collect_outcomes` reports that messages were returned. The
        // members then probably have no capacity, so the next fetch is left to the timer.
        if !consumer.collect_outcomes()
            && let Some(min_revision) = log_revision
            && let Some(request) =
                consumer.next_fetch(shard, group, min_revision, member_status, affinity)
        {
            self.shared.send_group_fetch(self.number, request);
        }
    }

    fn group_consumer_mut(&mut self, group: &TopicFilter, shard: u8) -> Option<&mut GroupConsumer> {
        let consumers = self.groups.consumers.get_mut(group)?;
        consumers.get_mut(usize::from(shard))
    }

    fn deliver_assignment(&mut self, group: &TopicFilter, shard: u8, assignment: &Assignment) {
        for fetched in assignment.batch.messages() {
            let consumer = self.group_consumer_mut(group, shard);
            let lease = consumer
                .and_then(|consumer| consumer.lease(fetched.offset, assignment.is_redelivery));
            let group_number: Option<GroupNumber> = self.shared.router().connected_group(group);
            // There is no lease if this node is already delivering the message or has acked it, and
            // no group number if no local member is connected.
            let (Some(lease), Some(group_number)) = (lease, group_number) else {
                continue;
            };
            let Some(logged) = self.decode_logged(shard, &fetched) else {
                // The record is malformed and can never be delivered.
                lease.ack();
                continue;
            };
            // Choose the member that gets the message. `recipients` is a reused buffer.
            let mut recipients = std::mem::take(&mut self.scratch.recipients);
            let router = self.shared.router();
            let message = &logged.message;
            router.route_to_group(group_number, message, self.number, &mut recipients);
            drop(router);
            recipients.attach_lease(&lease);
            // From here on only the recipients hold the lease.
            drop(lease);
            self.deliver_all(&logged.message, &mut recipients);
            self.scratch.recipients = recipients;
            // Write out large output buffers now, so that their connections can take more messages.
            if self.needs_early_flush {
                self.flush_large_outputs();
            }
        }
    }

    /// Delivers a leased message to the member `target`. If neither that member nor a fallback
    /// member takes the message, the lease is dropped and the message returns to the group.
    pub(super) fn deliver_leased(
        &mut self,
        message: &MessageRef<'_>,
        mut target: Target,
        lease: &Arc<DeliveryLease>,
    ) {
        if self.sessions[target.session].connection.is_none() {
            // The member is offline; without an ack, the message returns to the group.
            return;
        }
        // A session that reads the log for itself is given each message's log position, to track
        // its progress. Here the lease does that, hence `None`. `dropped` counts the queued
        // messages that were evicted to make space.
        let (outcome, dropped) = self.deliver_to_session(message, &mut target, None);
        let is_full = outcome == DeliveryOutcome::Dropped(DropReason::QueueFull);
        if is_full {
            lease.mark_queue_full();
        }
        if (is_full || outcome == DeliveryOutcome::Dropped(DropReason::TooLarge))
            && let Some(group) = target.group
            && target.attempts < MAX_MEMBER_ATTEMPTS
        {
            let reason = RedispatchReason::LoggedMessageRefused {
                attempts: target.attempts + 1,
            };
            if self.deliver_to_fallback_member(message, target.session, group, reason, Some(lease))
            {
                return;
            }
        }
        // Whether to ack now, because no acknowledgement will come from the client.
        let is_finished = match outcome {
            DeliveryOutcome::Sent => message.meta.qos.min(target.qos) == QoS::AtMostOnce,
            DeliveryOutcome::Dropped(DropReason::Expired) => true,
            // Give up on an oversized message, unless some member declined only because its queue
            // was full.
            DeliveryOutcome::Dropped(DropReason::TooLarge) => !lease.hit_full_queue(),
            // Without an ack, the message returns to the group and is delivered later.
            DeliveryOutcome::Dropped(DropReason::QueueFull | DropReason::Offline) => return,
            // A queued message keeps its lease until it has been delivered. `Duplicate` (already
            // received) and `Deferred` (left in the log) arise only if a log position is given.
            DeliveryOutcome::Queued | DeliveryOutcome::Duplicate | DeliveryOutcome::Deferred => {
                false
            }
        };
        if is_finished {
            lease.ack();
        }
        self.record_delivery(outcome, dropped);
    }
}
