//! Messages from other nodes, and those that come back from nodes that are gone.

use std::collections::BTreeSet;

use quorate_model::ids::NodeId;
use quorate_model::mutant::Mutant;
use quorate_model::retained::QoS;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::codec::frame::MAX_VARIABLE_INTEGER;
use quorate_mqtt::message::MessageRef;

use super::Reactor;
use crate::neighbours::{MOST_HOPS, Received, ReceivedMessage, UnackedBatch, read_messages};
use crate::routing::Groups;

impl Reactor {
    /// Hands out what clients of another node have published.
    pub(super) fn on_received(&mut self, received: Received) {
        let Received { key, messages } = received;
        let read = read_messages(&messages, self.now, |received| {
            self.tally.received += 1;
            if self.shared.is_mutant(Mutant::Losing) && self.now.millis().is_multiple_of(32) {
                return;
            }
            let received = self.garble(received);
            match self.fault_of(&received.message) {
                Some(fault) => self.shared.refuse_frame(key.from.node, &fault),
                None => self.hand_out(&received),
            }
        });
        if let Err(error) = read {
            self.shared.refuse_frame(key.from.node, &error);
        }
        // Also what went on to a third node: two that waited for each other would wait for ever.
        self.shared.neighbours.accept(&key);
    }

    fn garble<'a>(&self, mut received: ReceivedMessage<'a>) -> ReceivedMessage<'a> {
        let payload = received.message.payload;
        if self.shared.is_mutant(Mutant::Garbling) && !payload.is_empty() {
            received.message.payload = &payload[..payload.len() - 1];
        }
        received
    }

    /// Why no client of this node may get the message. Its publisher is answered all the same,
    /// so this node's own limit of what clients may send is no reason.
    fn fault_of(&self, message: &MessageRef<'_>) -> Option<&'static str> {
        let limits = &self.shared.config.limits;
        let topic = message.topic;
        let bytes = topic.len() + message.properties.len() + message.payload.len();
        if topic.bytes().any(|byte| matches!(byte, 0 | b'+' | b'#')) {
            return Some("the topic of a message is none");
        }
        if limits.has_too_many_levels(topic) {
            return Some("the topic of a message has more levels than mqtt.max_topic_levels");
        }
        (bytes > MAX_VARIABLE_INTEGER).then_some("a message is larger than any packet can be")
    }

    fn hand_out(&mut self, received: &ReceivedMessage<'_>) {
        match received.hops {
            0 => self.hand_to_all(received),
            // Another node has no member any more. All others have had the message.
            _ => self.hand_to_groups(received),
        }
        if self.has_heavy_output {
            self.write_heavy();
        }
    }

    fn hand_to_groups(&mut self, received: &ReceivedMessage<'_>) {
        for filter in &received.groups {
            if let Ok(filter) = TopicFilter::new(*filter) {
                self.give_to_group(&received.message, &filter, received.hops);
            }
        }
    }

    fn hand_to_all(&mut self, received: &ReceivedMessage<'_>) {
        let message = &received.message;
        let mut routed = std::mem::take(&mut self.scratch.routed);
        let mut groups = Vec::new();
        let mut unattended = Vec::new();
        let router = self.shared.router();
        for filter in &received.groups {
            let Ok(filter) = TopicFilter::new(*filter) else {
                continue;
            };
            match router.group_number(&filter) {
                Some(group) if router.is_attended(group) => groups.push(group),
                _ => unattended.push(filter),
            }
        }
        router.route(
            message,
            Groups::Only(&groups),
            self.number,
            &mut self.router_cache,
            &mut self.sessions,
            &mut routed,
        );
        if message.traits.retain {
            let shared = &self.shared;
            let within = shared.config.retained_bound;
            let control = &*shared.control;
            shared.arrivals.note(message, control, within, self.now);
        }
        drop(router);
        self.deliver_all(message, &mut routed);
        self.scratch.routed = routed;
        for filter in unattended {
            self.give_to_group(message, &filter, 0);
        }
    }

    /// Finds a member for a message of a group: one that is connected, here or on another node,
    /// before one that may come back. Says which other node is to have one.
    pub(super) fn give_to_group(
        &mut self,
        message: &MessageRef<'_>,
        filter: &TopicFilter,
        hops: u8,
    ) -> Option<NodeId> {
        let router = self.shared.router();
        let group = router.group_number(filter);
        let is_attended = group.is_some_and(|group| router.is_attended(group));
        drop(router);
        if !is_attended {
            let given = self.give_to_node(message, filter, hops, group.is_some());
            if given.is_some() {
                return given;
            }
        }
        let group = group?;
        let mut routed = std::mem::take(&mut self.scratch.routed);
        let router = self.shared.router();
        router.route_to_group(group, message, self.number, &mut routed);
        drop(router);
        self.deliver_all(message, &mut routed);
        self.scratch.routed = routed;
        None
    }

    /// Has the next node find a member. None if there is none, or each of them was asked and
    /// somebody here can have the message when he comes back.
    pub(super) fn give_to_node(
        &mut self,
        message: &MessageRef<'_>,
        filter: &TopicFilter,
        hops: u8,
        can_keep: bool,
    ) -> Option<NodeId> {
        let node = self.next_with(filter, hops, can_keep && !self.is_draining)?;
        self.gather(node, message, std::slice::from_ref(filter), hops + 1);
        Some(node)
    }

    /// The next node in their circle that has members of the group.
    fn next_with(&self, filter: &TopicFilter, hops: u8, can_keep: bool) -> Option<NodeId> {
        let (mut own, mut others) = (None, Vec::new());
        self.shared.control.view(&mut |view| {
            own = view.own();
            others = others_with(view, filter);
        });
        others.retain(|node| self.shared.neighbours.line(*node).is_some());
        let were_asked = can_keep && usize::from(hops) >= others.len();
        if others.is_empty() || were_asked || hops >= MOST_HOPS {
            return None;
        }
        let next = others.partition_point(|node| Some(*node) < own);
        Some(others[next % others.len()])
    }

    /// What a node had not accepted when the cluster gave it up: its own clients are gone,
    /// and groups may have members elsewhere.
    pub(super) fn on_orphans(&mut self, orphans: Vec<UnackedBatch>) {
        for UnackedBatch { messages, waiting } in orphans {
            let mut heirs = BTreeSet::new();
            let read = read_messages(&messages, self.now, |received| {
                if received.message.traits.qos == QoS::AtMostOnce {
                    // Somebody may have had it.
                    return;
                }
                for filter in &received.groups {
                    if let Ok(filter) = TopicFilter::new(*filter) {
                        // The node that is gone has asked nobody.
                        let hops = received.hops.saturating_sub(1);
                        heirs.extend(self.give_to_group(&received.message, &filter, hops));
                    }
                }
            });
            if let Err(error) = read {
                panic!("this node cannot read what it wrote: {error}");
            }
            for heir in heirs {
                self.unaccepted.add_part(&waiting);
                self.await_acceptance(heir, &waiting);
            }
            self.on_accepted(waiting);
        }
    }
}

/// The other nodes that have members of that group, in order.
fn others_with(view: &ClusterView, filter: &TopicFilter) -> Vec<NodeId> {
    let members = view
        .members()
        .filter(|member| Some(member.id) != view.own());
    let with = members.filter(|member| view.has_route(member.id, filter));
    with.map(|member| member.id).collect()
}
