//! Forwards published messages from a reactor (broker thread) to the peers (other nodes) that have
//! matching subscribers.
//!
//! Destinations come from the *routes* in the *view*, this node's copy of the cluster state. A
//! route maps a topic filter to a node, or to the *message log*, the replicated store from which
//! persistent sessions read. A message that is appended there is *logged*. A *group* is a shared
//! subscription, and its *members* are the subscribed sessions. For each matching group, a single
//! node is chosen to get the message.
//!
//! Messages are collected into one batch per peer and sent at the end of each *turn* (iteration) of
//! the reactor's event loop.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use quorate_model::Target;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::FullDisk;
use quorate_model::mutant::Mutant;
use quorate_model::retained::QoS;
use quorate_model::routing::affinity::RoutingKey;
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::MatchCache;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::session::GroupNumber;

use super::Reactor;
use crate::config::SharedStrategy;
use crate::connection::ConnectionKey;
use crate::peers::{BatchWriter, Load, PendingAckId, UnackedBatch};
use crate::pending_retained::content_hash;
use crate::proposals::ForwardedTo;
use crate::routing::Router;
use crate::session_table::SessionKey;
use crate::shared::Shared;

/// Number of topics for which a reactor caches the matching routes.
const ROUTE_CACHE_CAPACITY: usize = 4096;
/// A batch of this size is sent without waiting for the end of the turn.
const BATCH_FLUSH_BYTES: usize = 256 * 1024;
/// Maximum total length of the group names attached to one copy of a message.
const MAX_GROUP_NAME_BYTES: usize = 256 * 1024;

/// A reactor's state for forwarding messages to peers.
pub(super) struct Forwarding {
    /// The matching routes of recently published topics.
    cache: MatchCache<CachedRoute>,
    /// Result of the latest `find_destinations`.
    destinations: Destinations,
    /// Whether this node had any peers when `destinations` was computed.
    has_peers: bool,
    /// Revision (Raft index) of the view at the latest lookup.
    last_view_revision: Option<Revision>,
    /// Batches of the current turn, one per peer.
    batches: Vec<PeerBatch>,
    /// Peers with too much unacknowledged data, each with its `Load` (level of backpressure).
    congested: Vec<(NodeId, Load)>,
    /// Publishers paused by a congested peer or by the message log.
    paused: Vec<ConnectionKey>,
    /// How many times a node has been chosen for a group; seeds the next pseudo-random choice.
    selection_count: u64,
    /// Retained messages committed to the cluster state in this turn, with the peers that each was
    /// forwarded to when it was published. A peer that subscribed between the publish and the
    /// commit is a *late* destination and still needs a copy.
    committed_retains: BTreeMap<TopicName, ForwardedTo>,
}

/// A route that matches a topic.
#[derive(Clone, Debug)]
enum CachedRoute {
    /// A peer with ordinary (non-shared) subscribers, which get a forwarded copy.
    Node(NodeId),
    /// A peer whose persistent sessions read the topic from the message log. It needs a forwarded
    /// copy only if the message is not logged.
    LogReader(NodeId),
    /// The message log itself.
    Log,
    /// A shared-subscription group. One node gets the message: either one of the peers in `nodes`,
    /// or this node if it has members.
    Group {
        filter: TopicFilter,
        nodes: Box<[NodeId]>,
        /// The group also has a route to the message log, and reads logged messages from there.
        is_logged: bool,
    },
}

/// Where one message must go, apart from this node's subscribers.
#[derive(Debug, Default)]
pub(super) struct Destinations {
    /// Each destination peer, with the groups for which it was chosen.
    nodes: Vec<(NodeId, Vec<TopicFilter>)>,
    /// Groups that local delivery must skip although they have members on this node, because they
    /// get the message on another node or through the log.
    pub(super) excluded_groups: Vec<GroupNumber>,
    /// Set if the message must be appended to the log. It is the revision of the view in which the
    /// route to the log was found.
    pub(super) log_revision: Option<Revision>,
    /// The message must be logged, but a node that stores the log reports a nearly full disk.
    pub(super) is_log_full: bool,
    /// The destinations are unknown because there is no cluster view, as happens briefly while a
    /// core (a Raft member) rejoins.
    pub(super) is_unknown: bool,
}

/// The messages collected for one peer.
#[derive(Debug)]
struct PeerBatch {
    node: NodeId,
    writer: BatchWriter,
    /// The publishes whose PUBACK or PUBREC waits for the peer to acknowledge this batch.
    ack_ids: Vec<PendingAckId>,
}

/// The inputs for choosing which node gets a group's copy of a message.
#[derive(Clone, Copy)]
struct GroupNodeSelector<'a> {
    strategy: SharedStrategy,
    topic: &'a str,
    publisher: Option<ClientHash>,
}

impl Destinations {
    pub(super) const fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Adds the node as a destination, if it is not one yet, and returns its list of groups.
    fn add_node(&mut self, node: NodeId) -> &mut Vec<TopicFilter> {
        let index = self
            .nodes
            .iter()
            .position(|(candidate, _)| *candidate == node);
        let index = index.unwrap_or_else(|| {
            self.nodes.push((node, Vec::new()));
            self.nodes.len() - 1
        });
        &mut self.nodes[index].1
    }

    fn clear(&mut self) {
        self.nodes.clear();
        self.excluded_groups.clear();
        self.log_revision = None;
        self.is_log_full = false;
        self.is_unknown = false;
    }
}

impl Forwarding {
    pub(super) fn new() -> Self {
        Self {
            cache: MatchCache::new(ROUTE_CACHE_CAPACITY),
            destinations: Destinations::default(),
            has_peers: false,
            last_view_revision: None,
            batches: Vec::new(),
            congested: Vec::new(),
            paused: Vec::new(),
            selection_count: 0,
            committed_retains: BTreeMap::new(),
        }
    }

    /// Records a committed retained message, replacing any earlier one on the same topic.
    pub(super) fn record_retained(&mut self, forwarded_to: ForwardedTo) {
        self.committed_retains
            .insert(forwarded_to.topic.clone(), forwarded_to);
    }

    fn peer_load(&self, node: NodeId) -> Load {
        let load = self.congested.iter().find(|(peer, _)| *peer == node);
        load.map_or(Load::Normal, |(_, load)| *load)
    }

    /// The result of the latest `find_destinations`.
    pub(super) const fn destinations(&self) -> &Destinations {
        &self.destinations
    }

    /// Called instead of `find_destinations` when there are no peers and the message log is unused.
    pub(super) fn clear_destinations(&mut self) {
        self.has_peers = false;
        self.destinations.clear();
    }

    pub(super) fn take_committed_retains(&mut self) -> BTreeMap<TopicName, ForwardedTo> {
        std::mem::take(&mut self.committed_retains)
    }

    /// Removes the destinations that already have the retained message, and returns whether any
    /// remain. Nodes chosen for a group are removed too, because each group has had its copy.
    pub(super) fn keep_late_destinations(&mut self, forwarded_to: &ForwardedTo) -> bool {
        let nodes = &mut self.destinations.nodes;
        nodes.retain(|(node, groups)| !forwarded_to.nodes.contains(node) && groups.is_empty());
        !nodes.is_empty()
    }

    /// For a command that sets or clears a retained message, returns the peers that the message is
    /// being forwarded to, so that late destinations can be found after the commit. Returns `None`
    /// for other commands, or if this node has no peers.
    pub(super) fn forwarded_to(&self, command: &Command) -> Option<Box<ForwardedTo>> {
        let (topic, payload_hash) = match command {
            Command::Retain { topic, message, .. } => (topic, Some(content_hash(&message.payload))),
            Command::ClearRetained { topic } => (topic, None),
            _ => return None,
        };
        let nodes = self.destinations.nodes.iter().map(|(node, _)| *node);
        self.has_peers.then(|| {
            Box::new(ForwardedTo {
                topic: topic.clone(),
                payload_hash,
                nodes: nodes.collect(),
            })
        })
    }

    /// Looks up the peers that need a message and whether it must be logged, and chooses one node,
    /// possibly this one, for each matching group.
    pub(super) fn find_destinations(
        &mut self,
        shared: &Shared,
        router: &Router,
        (topic, qos): (&str, QoS),
        publisher: Option<ClientHash>,
    ) {
        let Self {
            cache,
            destinations,
            has_peers,
            last_view_revision,
            selection_count,
            ..
        } = self;
        destinations.clear();
        *has_peers = shared.peers.has_peers();
        let selector = GroupNodeSelector {
            strategy: shared.config.shared_strategy,
            topic,
            publisher,
        };
        // QoS 1 and 2 messages are eligible for the log; QoS 0 only if `mqtt.keep_qos_0` is set.
        let is_for_log = router.is_logged_qos(qos);
        // The closure below runs only if there is a view.
        destinations.is_unknown = true;
        shared.control.view(&mut |view| {
            destinations.is_unknown = false;
            *last_view_revision = Some(view.revision());
            for route in view.cached_targets(topic, cache, CachedRoute::from_target) {
                let (filter, nodes) = match route {
                    CachedRoute::Node(node) => {
                        destinations.add_node(*node);
                        continue;
                    }
                    CachedRoute::LogReader(node) => {
                        if !is_for_log {
                            destinations.add_node(*node);
                        }
                        continue;
                    }
                    CachedRoute::Log => {
                        destinations.log_revision = is_for_log.then(|| view.revision());
                        destinations.is_log_full = is_for_log && FullDisk::is_any_active(view);
                        continue;
                    }
                    // The group reads this message from the log, so no node delivers it directly.
                    CachedRoute::Group {
                        filter, is_logged, ..
                    } if *is_logged && is_for_log => {
                        destinations
                            .excluded_groups
                            .extend(router.group_number(filter));
                        continue;
                    }
                    // No peer has members, so local routing alone serves the group.
                    CachedRoute::Group { nodes, .. } if nodes.is_empty() => continue,
                    CachedRoute::Group { filter, nodes, .. } => (filter, nodes),
                };
                // A mutant is a deliberate bug that tests enable. This one gives every node a copy.
                if shared.is_mutant(Mutant::SharedPerNode) {
                    for node in nodes {
                        destinations.add_node(*node).push(filter.clone());
                    }
                    continue;
                }
                *selection_count = selection_count.wrapping_add(1);
                // `router` holds this node's subscriptions. It has a number for a group only while
                // the group has members on this node.
                let local_group = router.group_number(filter);
                let has_connected_member =
                    local_group.is_some_and(|group| router.has_connected_member(group));
                let local_node = view.local_node().filter(|_| has_connected_member);
                if let Some(node) = selector.select(filter, nodes, local_node, *selection_count) {
                    destinations.add_node(node).push(filter.clone());
                    destinations.excluded_groups.extend(local_group);
                }
            }
        });
    }
}

impl Forwarding {
    /// Returns the view's revision if messages on `topic` must be logged, otherwise `None`.
    pub(super) fn log_revision(&mut self, shared: &Shared, topic: &str) -> Option<Revision> {
        // Without a view the closure does not run. Assume then that the message must be logged, and
        // return the last known revision.
        let mut revision = self.last_view_revision;
        shared.control.view(&mut |view| {
            let routes = view.cached_targets(topic, &mut self.cache, CachedRoute::from_target);
            let is_logged = routes.iter().any(|route| matches!(route, CachedRoute::Log));
            revision = is_logged.then(|| view.revision());
            self.last_view_revision = Some(view.revision());
        });
        revision
    }
}

/// Returns how many leading `groups` fit on one copy of a message: at least one, if there are any.
fn groups_per_copy(groups: &[TopicFilter]) -> usize {
    let mut bytes = 0;
    let fitting = groups.iter().take_while(|group| {
        let is_first = bytes == 0;
        bytes += group.as_str().len();
        is_first || bytes <= MAX_GROUP_NAME_BYTES
    });
    fitting.count()
}

impl CachedRoute {
    fn from_target(target: Target<'_>) -> Self {
        match target {
            Target::Node(node) => Self::Node(node),
            Target::LogReader(node) => Self::LogReader(node),
            Target::Log => Self::Log,
            Target::Group { filter, members } => {
                let nodes = members.iter().copied();
                Self::Group {
                    filter: filter.clone(),
                    nodes: nodes.filter(|node| node.is_real_node()).collect(),
                    // The message log appears among the members under a pseudo node ID.
                    is_logged: members.contains(&NodeId::LOG),
                }
            }
        }
    }
}

impl GroupNodeSelector<'_> {
    /// Returns the peer that gets the group's copy, or `None` to keep it on this node.
    ///
    /// `local_node` is set if this node has connected members. The `Local` strategy then keeps the
    /// message here. Other strategies treat this node as a candidate like those in `nodes`. That
    /// way a strategy with *affinity*, which keeps the messages of one topic or publisher together,
    /// makes the same choice on every node.
    fn select(
        &self,
        filter: &TopicFilter,
        nodes: &[NodeId],
        local_node: Option<NodeId>,
        selection_count: u64,
    ) -> Option<NodeId> {
        if self.strategy == SharedStrategy::Local && local_node.is_some() {
            return None;
        }
        let key = match self.strategy.affinity() {
            Some(affinity) => affinity.key(filter.as_str(), self.topic, self.publisher),
            // The choice is pseudo-random, because all groups share the counter and strict rotation
            // could therefore starve a node.
            None => RoutingKey(selection_count),
        };
        let chosen = key.select_node(nodes.iter().copied().chain(local_node));
        chosen.filter(|node| Some(*node) != local_node)
    }
}

impl Reactor {
    /// Queues the message for the peers found by the latest `find_destinations`. The publisher's
    /// ack, identified by `ack_id`, then waits for each of those peers, and `publisher` is paused
    /// if one of them is congested.
    pub(super) fn forward(
        &mut self,
        message: &MessageRef<'_>,
        ack_id: Option<PendingAckId>,
        publisher: Option<SessionKey>,
    ) {
        let nodes = std::mem::take(&mut self.forwarding.destinations.nodes);
        for (node, groups) in &nodes {
            let load = self.forwarding.peer_load(*node);
            // QoS 0 messages are dropped if the peer is both congested and unreachable, or if its
            // send queue is full.
            let is_unreachable = matches!(load, Load::CongestedUnreachable | Load::Full);
            if is_unreachable && message.meta.qos == QoS::AtMostOnce {
                let not_forwarded = &self.shared.metrics.not_forwarded;
                not_forwarded.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            self.counters.forwarded += 1;
            self.add_to_peer_batch(*node, message, groups, 0);
            if let Some(ack_id) = ack_id {
                self.await_peer_ack(*node, &[ack_id]);
            }
            if load != Load::Normal
                && let Some(session) = publisher
            {
                self.pause_publisher(session);
            }
        }
        self.forwarding.destinations.nodes = nodes;
    }

    /// Whether the send queue of any current destination is full.
    pub(super) fn is_any_destination_full(&self) -> bool {
        let mut nodes = self.forwarding.destinations.nodes.iter();
        nodes.any(|(node, _)| self.forwarding.peer_load(*node) == Load::Full)
    }

    /// Adds the message to the node's batch, as several copies if the group names exceed
    /// `MAX_GROUP_NAME_BYTES`. `hops` counts the nodes that have passed a group's message on; it is
    /// 0 for a message from its publisher's node.
    pub(super) fn add_to_peer_batch(
        &mut self,
        node: NodeId,
        message: &MessageRef<'_>,
        groups: &[TopicFilter],
        hops: u8,
    ) {
        let now = self.now;
        let (mut groups, mut hops) = (groups, hops);
        loop {
            if self.peer_batch_mut(node).writer.len() >= BATCH_FLUSH_BYTES {
                self.send_peer_batches();
            }
            let (chunk, remaining) = groups.split_at(groups_per_copy(groups));
            let names = chunk.iter().map(TopicFilter::as_str);
            let peer_batch = self.peer_batch_mut(node);
            peer_batch.writer.add(message, names, hops, now);
            if remaining.is_empty() {
                return;
            }
            // The peer gives a copy with a non-zero hop count only to the named groups, so its
            // ordinary subscribers do not get the message twice.
            (groups, hops) = (remaining, hops.max(1));
        }
    }

    /// Makes these publisher acks wait until the node acknowledges its current batch.
    pub(super) fn await_peer_ack(&mut self, node: NodeId, ack_ids: &[PendingAckId]) {
        self.peer_batch_mut(node).ack_ids.extend(ack_ids);
    }

    fn peer_batch_mut(&mut self, node: NodeId) -> &mut PeerBatch {
        let batches = &mut self.forwarding.batches;
        let index = batches
            .iter()
            .position(|peer_batch| peer_batch.node == node);
        let index = index.unwrap_or_else(|| {
            batches.push(PeerBatch {
                node,
                writer: BatchWriter::default(),
                ack_ids: Vec::new(),
            });
            batches.len() - 1
        });
        &mut batches[index]
    }

    /// Passes all collected batches to the peers' senders.
    pub(super) fn send_peer_batches(&mut self) {
        while let Some(peer_batch) = self.forwarding.batches.pop() {
            let PeerBatch {
                node,
                writer,
                ack_ids,
            } = peer_batch;
            let sent = match self.shared.peers.sender(node) {
                Some(sender) => sender.send(self.number, writer, ack_ids),
                None => Err(UnackedBatch::new(writer, ack_ids)),
            };
            match sent {
                Ok(Load::Normal) => {}
                Ok(load) => {
                    let congested = &mut self.forwarding.congested;
                    congested.retain(|(other, _)| *other != node);
                    congested.push((node, load));
                }
                // The peer is down, so pass its group messages to other members. That adds batches
                // only for live peers, so the loop ends.
                Err(unacked) => self.redispatch_unacked_batches(vec![unacked]),
            }
        }
    }

    /// Applies backpressure to a client that publishes faster than a peer or the log can absorb.
    pub(super) fn pause_publisher(&mut self, session: SessionKey) {
        let entry = self.sessions.get(session);
        let Some(key) = entry.and_then(|entry| entry.connection) else {
            return;
        };
        if self.mark_paused(key) {
            self.forwarding.paused.push(key);
        }
    }

    /// Resumes all paused publishers when congestion of a peer or of the message log changes. Peers
    /// that are still congested are recorded again when the next batch is sent to them, and their
    /// publishers are then paused again.
    pub(super) fn on_congestion_changed(&mut self) {
        self.forwarding.congested.clear();
        let paused = std::mem::take(&mut self.forwarding.paused);
        self.unpause(paused);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn long_group_names_are_split_across_copies() {
        let name = "n".repeat(60_000);
        let groups =
            (0..10).map(|index| TopicFilter::new(format!("$share/{index}{name}/t")).unwrap());
        let groups: Vec<TopicFilter> = groups.collect();
        assert_eq!(groups_per_copy(&groups), 4);
        assert_eq!(groups_per_copy(&groups[8..]), 2);
        assert_eq!(groups_per_copy(&[]), 0);
    }
}
