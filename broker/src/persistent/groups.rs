//! Delivers stored messages to shared subscriptions. If any member of a group has a persistent
//! session, the group's messages are stored in the message log.
//!
//! For each such group, one reactor per node fetches messages from the leader of every shard, which
//! responds with an `Assignment`: messages that this node is to deliver to its members. Each
//! message carries a `DeliveryLease`; dropping the lease without an ack *returns* the message to
//! the group for redelivery. Later fetches report the acked and returned messages to the leader. A
//! `GroupConsumer` tracks the leases, acks and fetches of one group on one shard.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::{Assignment, FetchedMessage};
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::time::MonotonicTime;

use super::record;
use crate::connection::Connections;
use crate::delivery::{DeliveryHandler, LocalDelivery};
use crate::message_log::{GroupConsumer, MemberStatus};
use crate::session::Sessions;
use crate::shared::Shared;
use crate::turn::{Timer, Turn};
use crate::util::handler;

/// How often to collect the members' acks and returned messages.
const ACK_POLL_INTERVAL_MS: u64 = 64;
/// How often to look for local groups that now have their messages stored in the message log.
const GROUP_SCAN_INTERVAL_MS: u64 = 1_000;

/// The groups for which this reactor fetches messages.
#[derive(Debug, Default)]
pub(crate) struct GroupConsumers {
    /// For each group, one consumer per shard.
    consumers: BTreeMap<TopicFilter, Vec<GroupConsumer>>,
    is_timer_armed: bool,
    /// When `scan_groups` last ran.
    last_scan: MonotonicTime,
}

impl GroupConsumers {
    fn consumer_mut(&mut self, group: &TopicFilter, shard: u8) -> Option<&mut GroupConsumer> {
        let consumers = self.consumers.get_mut(group)?;
        consumers.get_mut(usize::from(shard))
    }

    /// Records the response to a fetch: `None` if the fetch failed, and `Some(None)` if the log
    /// keeps no read position for the group. Returns whether to deliver the assignment, if any, and
    /// then call [`GroupHandler::fetch_again`].
    pub(crate) fn on_response(
        &mut self,
        group: &TopicFilter,
        shard: u8,
        response: Option<&Option<Assignment>>,
    ) -> bool {
        let Some(consumer) = self.consumer_mut(group, shard) else {
            return false;
        };
        if let Some(None) = response {
            // The log has no progress to update, so the consumer's acks need not be reported.
            *consumer = GroupConsumer::default();
            return false;
        }
        consumer.on_response(response.and_then(Option::as_ref));
        true
    }
}

pub(crate) struct GroupHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) groups: &'a mut GroupConsumers,
}

impl GroupHandler<'_> {
    /// Called when a group gains a member or one of its members reconnects.
    pub(crate) fn on_member_connected(&mut self, group: &TopicFilter) {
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
        let router = self.shared.router.read();
        let is_assigned_here = |group: &&TopicFilter| {
            self.shared.mailboxes.owning_reactor(group.as_str()) == self.turn.reactor()
        };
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
        let shard_count = self.shared.log.open().map_or(0, <[_]>::len);
        let consumers = (0..shard_count).map(|_| GroupConsumer::default());
        self.groups
            .consumers
            .insert(group.clone(), consumers.collect());
        self.fetch_for_group(group);
    }

    /// Returns `None` unless this node should fetch for the group: the node is not fenced, a local
    /// member is connected, and the group's messages are routed to the log. Otherwise returns the
    /// revision of the view, which a shard's leader must reach before it serves the fetch.
    fn group_log_revision(&self, group: &TopicFilter) -> Option<Revision> {
        if self.turn.is_fenced() || self.shared.router.read().connected_group(group).is_none() {
            return None;
        }
        let mut revision = None;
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
            Some(_) if self.shared.router.read().has_ready_member(group) => MemberStatus::Ready,
            Some(_) => MemberStatus::Busy,
        }
    }

    fn arm_group_timer(&mut self) {
        let delay_ms = match self.groups.consumers.is_empty() {
            true => GROUP_SCAN_INTERVAL_MS,
            false => ACK_POLL_INTERVAL_MS,
        };
        self.groups.is_timer_armed = true;
        self.turn.set_timer_in(delay_ms, Timer::GroupFetch);
    }

    pub(crate) fn on_timer(&mut self) {
        self.groups.is_timer_armed = false;
        let is_scan_due =
            self.groups.last_scan.plus_millis(GROUP_SCAN_INTERVAL_MS) <= self.turn.now();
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
            self.groups.last_scan = self.turn.now();
            self.scan_groups();
        }
        let has_groups = self.shared.router.read().groups().next().is_some();
        if has_groups || !self.groups.consumers.is_empty() {
            self.arm_group_timer();
        }
    }

    /// Reports acks and requests more messages from each shard. Removes the group's consumers once
    /// they are idle and no longer needed.
    fn fetch_for_group(&mut self, group: &TopicFilter) {
        let log_revision = self.group_log_revision(group);
        let member_status = self.group_member_status(group, log_revision);
        let strategy = self.shared.config.mqtt.shared_subscription_strategy;
        let affinity = strategy.affinity();
        let Some(consumers) = self.groups.consumers.get_mut(group) else {
            return;
        };
        for (shard, consumer) in (0..).zip(consumers.iter_mut()) {
            consumer.collect_outcomes();
            // Without a `log_revision`, the fetch only reports outcomes and asks for no messages.
            let min_revision = log_revision.unwrap_or_default();
            if let Some(request) =
                consumer.next_fetch(shard, group, min_revision, member_status, affinity)
            {
                self.shared
                    .log
                    .send_group_fetch(self.turn.reactor(), request);
            }
        }
        if log_revision.is_none() && consumers.iter().all(GroupConsumer::is_idle) {
            self.groups.consumers.remove(group);
        }
    }

    /// Delivers one assigned message to a member.
    pub(crate) fn deliver(
        &mut self,
        group: &TopicFilter,
        shard: u8,
        fetched: &FetchedMessage<'_>,
        is_redelivery: bool,
    ) {
        let consumer = self.groups.consumer_mut(group, shard);
        let lease = consumer.and_then(|consumer| consumer.lease(fetched.offset, is_redelivery));
        let shared = self.shared;
        let router = shared.router.read();
        let group_number = router.connected_group(group);
        // There is no lease if this node is already delivering the message or has acked it, and
        // no group number if no local member is connected.
        let (Some(lease), Some(group_number)) = (lease, group_number) else {
            return;
        };
        let Some(logged) = record::decode(shared, shard, fetched, self.turn.now()) else {
            // The record is malformed and can never be delivered.
            lease.ack();
            return;
        };
        self.delivery
            .route_to_group(&router, &logged.message, group_number, Some(lease));
        drop(router);
        handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery })
            .deliver_routed(&logged.message);
    }

    pub(crate) fn fetch_again(&mut self, group: &TopicFilter, shard: u8) {
        let log_revision = self.group_log_revision(group);
        let member_status = self.group_member_status(group, log_revision);
        let strategy = self.shared.config.mqtt.shared_subscription_strategy;
        let affinity = strategy.affinity();
        let Some(consumer) = self.groups.consumer_mut(group, shard) else {
            return;
        };
        // Fetch again at once, unless `collect_outcomes` reports that messages were returned. The
        // members then probably have no capacity, so the next fetch is left to the timer.
        if !consumer.collect_outcomes()
            && let Some(min_revision) = log_revision
            && let Some(request) =
                consumer.next_fetch(shard, group, min_revision, member_status, affinity)
        {
            self.shared
                .log
                .send_group_fetch(self.turn.reactor(), request);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn timer_is_armed_once_and_stops_when_no_group_is_left() {
        let mut fixture = Fixture::new();
        let mut handler = GroupHandler {
            shared: &fixture.shared,
            delivery: &mut LocalDelivery::new(fixture.turn.reactor(), 1),
            turn: &mut fixture.turn,
            connections: &mut fixture.connections,
            sessions: &mut fixture.sessions,
            groups: &mut GroupConsumers::default(),
        };
        let group = TopicFilter::new("$share/g/t").unwrap();
        for _ in 0..2 {
            handler.on_member_connected(&group);
            handler.on_member_connected(&group);
            let deadline = handler.turn.next_deadline().unwrap();
            handler.turn.set_now(deadline);
            assert_eq!(
                handler.turn.take_expired_timers(),
                Some(vec![Timer::GroupFetch])
            );
            handler.on_timer();
            assert_eq!(handler.turn.next_deadline(), None);
        }
    }

    #[test]
    fn failed_fetch_is_reported_unless_the_log_has_dropped_the_group() {
        let mut groups = GroupConsumers::default();
        let group = TopicFilter::new("$share/g/t").unwrap();
        assert!(!groups.on_response(&group, 0, None));
        groups
            .consumers
            .insert(group.clone(), vec![GroupConsumer::default()]);
        assert!(groups.on_response(&group, 0, None));
        assert!(!groups.consumers[&group][0].is_idle());
        assert!(!groups.on_response(&group, 0, Some(&None)));
        assert!(groups.consumers[&group][0].is_idle());
    }
}
