//! Delivers the messages that peers (other nodes) forward to this reactor (broker thread).
//!
//! A forwarded message goes to all matching *ordinary* (non-shared) subscriptions on this node. A
//! *group* is the set of sessions, its *members*, that share one `$share/GROUP/FILTER`
//! subscription. Only one member in the cluster should get each message, so the message lists the
//! filters of the groups for which the sender chose this node.
//!
//! If such a group has no connected member here, the message travels on from node to node in ID
//! order, and `hops` counts the nodes that have passed it on. Group messages sent to a peer that
//! went down are redirected in the same way.

use std::collections::BTreeSet;

use quorate_model::ids::NodeId;
use quorate_model::mutant::Mutant;
use quorate_model::retained::QoS;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::codec::frame::MAX_VARIABLE_INTEGER;
use quorate_mqtt::message::MessageRef;

use super::Reactor;
use crate::peers::{MAX_HOPS, ReceivedBatch, ReceivedMessage, UnackedBatch, read_messages};
use crate::routing::GroupSelection;

impl Reactor {
    /// Delivers a batch forwarded by a peer and acknowledges it.
    pub(super) fn on_peer_batch(&mut self, batch: ReceivedBatch) {
        // `key` identifies the batch. `key.receiver` holds the state for receiving from one peer,
        // so `key.receiver.node` is the peer that sent the batch.
        let ReceivedBatch { key, messages } = batch;
        let result = read_messages(&messages, self.now, |received| {
            self.counters.received += 1;
            // A mutant is a deliberate bug that tests enable.
            if self.shared.is_mutant(Mutant::DropMessages) && self.now.millis().is_multiple_of(32) {
                return;
            }
            let received = self.inject_corruption(received);
            match self.validation_error(&received.message) {
                Some(error) => self.shared.report_rejected_frame(key.receiver.node, &error),
                None => self.deliver_forwarded(&received),
            }
        });
        if let Err(error) = result {
            self.shared.report_rejected_frame(key.receiver.node, &error);
        }
        // Ack without waiting for messages passed on to a third node: two nodes waiting for each
        // other would deadlock.
        self.shared.peers.ack_batch(&key);
    }

    /// Truncates the payload if that mutant is enabled.
    fn inject_corruption<'a>(&self, mut received: ReceivedMessage<'a>) -> ReceivedMessage<'a> {
        let payload = received.message.payload;
        if self.shared.is_mutant(Mutant::TruncatePayload) && !payload.is_empty() {
            received.message.payload = &payload[..payload.len() - 1];
        }
        received
    }

    /// Returns why the message must not be delivered, if it is invalid. This node's packet size
    /// limit for clients is not applied: the publisher gets its ack regardless, so dropping a large
    /// message here would lose it silently.
    fn validation_error(&self, message: &MessageRef<'_>) -> Option<&'static str> {
        let limits = &self.shared.config.limits;
        let topic = message.topic;
        let bytes = topic.len() + message.properties.len() + message.payload.len();
        if topic.bytes().any(|byte| matches!(byte, 0 | b'+' | b'#')) {
            return Some("message topic contains a wildcard or NUL character");
        }
        if limits.has_too_many_levels(topic) {
            return Some("message topic has more levels than mqtt.max_topic_levels");
        }
        (bytes > MAX_VARIABLE_INTEGER).then_some("message exceeds the maximum MQTT packet size")
    }

    fn deliver_forwarded(&mut self, received: &ReceivedMessage<'_>) {
        match received.hops {
            0 => self.deliver_forwarded_to_all(received),
            // This copy is for groups only. Ordinary subscribers get the copy with zero hops that
            // the publisher's node sends.
            _ => self.deliver_forwarded_to_groups(received),
        }
        // If an output buffer has grown large, write it now, so that it has room for the rest of
        // the batch.
        if self.needs_early_flush {
            self.flush_large_outputs();
        }
    }

    fn deliver_forwarded_to_groups(&mut self, received: &ReceivedMessage<'_>) {
        for filter in &received.groups {
            if let Ok(filter) = TopicFilter::new(*filter) {
                self.deliver_to_group(&received.message, &filter, received.hops);
            }
        }
    }

    /// Delivers to all ordinary subscribers, and to the groups for which this node was chosen.
    fn deliver_forwarded_to_all(&mut self, received: &ReceivedMessage<'_>) {
        let message = &received.message;
        let mut recipients = std::mem::take(&mut self.scratch.recipients);
        let mut groups = Vec::new();
        // The groups without a connected member on this node.
        let mut offline_groups = Vec::new();
        // The router is this node's subscription table; `router()` takes its read lock.
        let router = self.shared.router();
        for filter in &received.groups {
            let Ok(filter) = TopicFilter::new(*filter) else {
                continue;
            };
            match router.group_number(&filter) {
                Some(group) if router.has_connected_member(group) => groups.push(group),
                _ => offline_groups.push(filter),
            }
        }
        // `route` only collects the recipients; `deliver_all` below sends them the message.
        router.route(
            message,
            GroupSelection::Only(&groups),
            self.number,
            &mut self.router_cache,
            &mut self.sessions,
            &mut recipients,
        );
        if message.meta.retain {
            // Record that this retained message is newer than the one in the local copy of the
            // replicated cluster state. Until replication catches up, new subscribers must not get
            // the older message.
            let shared = &self.shared;
            let quota = shared.config.retained_quota;
            let control = &*shared.control;
            shared
                .pending_retained
                .record(message, control, quota, self.now);
        }
        drop(router);
        self.deliver_all(message, &mut recipients);
        self.scratch.recipients = recipients;
        for filter in offline_groups {
            self.deliver_to_group(message, &filter, 0);
        }
    }

    /// Delivers to one member of a group, preferring a connected member on any node to an offline
    /// local one. Returns the peer if the message was forwarded. If it cannot be forwarded and
    /// the group has no member on this node, the message is dropped.
    pub(super) fn deliver_to_group(
        &mut self,
        message: &MessageRef<'_>,
        filter: &TopicFilter,
        hops: u8,
    ) -> Option<NodeId> {
        let router = self.shared.router();
        // `None` if the group has no members on this node, not even offline ones.
        let group = router.group_number(filter);
        let has_connected_member = group.is_some_and(|group| router.has_connected_member(group));
        drop(router);
        if !has_connected_member {
            let peer = self.forward_to_group_peer(message, filter, hops, group.is_some());
            if peer.is_some() {
                return peer;
            }
        }
        let group = group?;
        let mut recipients = std::mem::take(&mut self.scratch.recipients);
        let router = self.shared.router();
        router.route_to_group(group, message, self.number, &mut recipients);
        drop(router);
        self.deliver_all(message, &mut recipients);
        self.scratch.recipients = recipients;
        None
    }

    /// Forwards to the next node that has members of the group, and returns that node. Returns
    /// `None` if there is no such node or the hop limit is reached. `can_queue_locally` means that
    /// an offline member on this node could queue the message; in that case, `None` is also
    /// returned once all the other nodes have been tried.
    pub(super) fn forward_to_group_peer(
        &mut self,
        message: &MessageRef<'_>,
        filter: &TopicFilter,
        hops: u8,
        can_queue_locally: bool,
    ) -> Option<NodeId> {
        // While this node is shutting down (draining), queuing the message here is not an option.
        let node = self.next_group_peer(filter, hops, can_queue_locally && !self.is_draining)?;
        self.add_to_peer_batch(node, message, std::slice::from_ref(filter), hops + 1);
        Some(node)
    }

    /// The next node after this one, in cyclic ID order, that has members of the group. Returns
    /// `None` in the cases listed for `forward_to_group_peer`.
    fn next_group_peer(
        &self,
        filter: &TopicFilter,
        hops: u8,
        can_queue_locally: bool,
    ) -> Option<NodeId> {
        let (mut local_node, mut peers) = (None, Vec::new());
        self.shared.control.view(&mut |view| {
            local_node = view.local_node();
            peers = peers_with_route(view, filter);
        });
        // Keep only the peers to which this node has a link (a forwarding channel).
        peers.retain(|node| self.shared.peers.sender(*node).is_some());
        // Each hop visits the next node in the cycle, so `hops` is the number of nodes tried.
        let all_tried = can_queue_locally && usize::from(hops) >= peers.len();
        if peers.is_empty() || all_tried || hops >= MAX_HOPS {
            return None;
        }
        let next = peers.partition_point(|node| Some(*node) < local_node);
        Some(peers[next % peers.len()])
    }

    /// Handles batches that this reactor sent to a peer, and that the peer had not acknowledged
    /// when the cluster marked it down. Group messages go to other members; the rest are dropped,
    /// because that peer's clients are gone. `ack_ids` identify the publishes whose PUBACK or
    /// PUBREC was waiting for a batch.
    pub(super) fn redispatch_unacked_batches(&mut self, batches: Vec<UnackedBatch>) {
        for UnackedBatch {
            messages,
            waiters: ack_ids,
        } in batches
        {
            let mut fallback_peers = BTreeSet::new();
            let result = read_messages(&messages, self.now, |received| {
                if received.message.meta.qos == QoS::AtMostOnce {
                    // It may have been delivered, and QoS 0 must not be duplicated.
                    return;
                }
                for filter in &received.groups {
                    if let Ok(filter) = TopicFilter::new(*filter) {
                        // The failed peer does not count as a hop.
                        let hops = received.hops.saturating_sub(1);
                        fallback_peers.extend(self.deliver_to_group(
                            &received.message,
                            &filter,
                            hops,
                        ));
                    }
                }
            });
            if let Err(error) = result {
                panic!("failed to decode a locally encoded batch: {error}");
            }
            // Each publish counts the confirmations that it still needs. Add one for each peer that
            // the messages were redirected to, and only then count the failed peer as having
            // confirmed, so that no publish is acknowledged early.
            for peer in fallback_peers {
                self.pending_acks.require_extra_confirmation(&ack_ids);
                self.await_peer_ack(peer, &ack_ids);
            }
            self.confirm_publishes(ack_ids);
        }
    }
}

/// The other nodes that have a *route* for `filter`, that is, a record in the cluster state that
/// they have subscribers for it. They are in ID order. `members` here means nodes of the cluster.
fn peers_with_route(view: &ClusterView, filter: &TopicFilter) -> Vec<NodeId> {
    let members = view
        .members()
        .filter(|member| Some(member.id) != view.local_node());
    let with_route = members.filter(|member| view.has_route(member.id, filter));
    with_route.map(|member| member.id).collect()
}
