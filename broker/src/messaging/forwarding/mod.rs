//! Forwards messages to the peers that have matching subscribers, and delivers the messages that
//! peers forward to this node. Messages are collected into one batch per peer and sent at the end
//! of the turn.
//!
//! A forwarded message goes to all matching *ordinary* (non-shared) subscriptions on its
//! destination. Only one member of a group in the cluster should get each message, so the message
//! lists the filters of the groups for which the sender chose that node. If such a group has no
//! connected member there, the message travels on from node to node in ID order, and `hops` counts
//! the nodes that have passed it on. A node passes group messages on in the same way while it is
//! shutting down, and when a peer goes down before acknowledging them.
//!
//! Passing messages on is best effort. It applies to QoS 0 messages, to members that subscribed
//! with QoS 0, and to messages from before a group had QoS 1 members on a second node. From then
//! on, the group's QoS 1 and 2 messages come from the message log instead.
//!
//! A persistent session's QoS 2 messages are never forwarded. They are *addressed* to the same
//! nodes through the message log, which discards retransmissions.

mod deferred_batches;
mod link_shares;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::slice::from_ref;
use std::sync::atomic::Ordering;

pub(crate) use deferred_batches::DeferredBatches;
pub(crate) use link_shares::{LARGE_PUBLISH_BYTES, LinkUser};
use link_shares::{LinkShares, LinkWaiter};
use quorate_model::ids::{NodeId, Revision};
use quorate_model::retained::QoS;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::codec::frame::MAX_VARIABLE_INTEGER;
use quorate_mqtt::message::{MessageMeta, MessageRef, SessionNumber};
use quorate_mqtt::session::{DeliverySource, GroupNumber};
use quorate_mqtt::time::MonotonicTime;
use routes::Routes;
pub(crate) use routes::{Destinations, MatchedObject};

use crate::internode::batching::Patience;
use crate::internode::peers::{
    BATCHES_PER_WINDOW, BatchKey, BatchWriter, Load, MAX_HOPS, MIN_BATCH_BYTES, Marker, Queued,
    ReceivedMessage, TailPosition, UnackedBatch, read_entries,
};
use crate::internode::proposals::{ForwardedTo, Writer};
use crate::messaging::delivery::{DeliveryHandler, LocalDelivery};
use crate::shared::Shared;
use crate::state::connection::{Connection, Connections, PauseReason};
use crate::state::mailbox::{Path, ReactorEvent};
use crate::state::routing::{GroupSelection, RedispatchReason, Router};
use crate::state::session::{Sessions, Target};
use crate::state::turn::{Effect, Turn};
use crate::telemetry::trace::{Subject, TraceKind};
use crate::util::ids::{PendingAckId, SessionHandle, SessionKey};
use crate::util::{content_hash, handler};

/// Maximum total length of the group names attached to one copy of a message.
const MAX_GROUP_NAME_BYTES: usize = 256 * 1024;

pub(crate) struct Forwarder {
    routes: Routes,
    /// Batches of the current turn, one per peer.
    batches: Vec<PeerBatch>,
    /// The links on which this reactor's batches may linger, each with when to poll it.
    lingering: BTreeMap<NodeId, MonotonicTime>,
    /// Peers with too much unacknowledged data, each with its `Load`.
    congested: Vec<(NodeId, Load)>,
    shares: LinkShares,
    /// The latest `Queued::batch_bytes` of each link.
    batch_bytes: BTreeMap<NodeId, usize>,
    /// Retained messages committed to the cluster state in this turn, with the peers that each was
    /// forwarded to when it was published. A peer that subscribed between the publish and the
    /// commit is a *late* destination and still needs a copy.
    committed_retains: BTreeMap<TopicName, ForwardedTo>,
}

/// The messages collected for one peer.
#[derive(Debug)]
struct PeerBatch {
    node: NodeId,
    writer: BatchWriter,
    /// At this size, the batch is sent without waiting for the end of the turn.
    full_bytes: usize,
    /// The publishes whose PUBACK or PUBREC waits for the peer to acknowledge this batch.
    ack_ids: Vec<PendingAckId>,
}

impl Forwarder {
    pub(crate) fn new() -> Self {
        Self {
            routes: Routes::new(),
            batches: Vec::new(),
            lingering: BTreeMap::new(),
            congested: Vec::new(),
            shares: LinkShares::default(),
            batch_bytes: BTreeMap::new(),
            committed_retains: BTreeMap::new(),
        }
    }

    pub(crate) const fn routes(&mut self) -> &mut Routes {
        &mut self.routes
    }

    pub(crate) const fn shares(&mut self) -> &mut LinkShares {
        &mut self.shares
    }

    /// Lets the links send the lingering batches that are due.
    pub(crate) fn poll_links(&mut self, shared: &Shared, now: MonotonicTime, interval_ms: u64) {
        self.lingering.retain(|node, poll_at| {
            if *poll_at <= now || interval_ms == 0 {
                let sender = shared.peers.sender(*node);
                *poll_at = sender.map_or(MonotonicTime::NEVER, |link| link.poll(now, interval_ms));
            }
            *poll_at != MonotonicTime::NEVER
        });
    }

    /// When to call `poll_links` again.
    pub(crate) fn next_poll(&self) -> MonotonicTime {
        let times = self.lingering.values().copied();
        times.min().unwrap_or(MonotonicTime::NEVER)
    }

    pub(crate) fn has_busy_link(&self) -> bool {
        self.shares.is_any_busy()
    }

    pub(crate) fn is_over_link_share(&self, user: LinkUser) -> bool {
        self.shares.is_over_share(user)
    }

    /// Looks up the destinations to which [`ForwardHandler::forward`] then sends the message.
    pub(crate) fn find_destinations(
        &mut self,
        shared: &Shared,
        router: &Router,
        message: &MessageRef<'_>,
    ) -> Destinations {
        let mut destinations = self.routes.find(shared, router, message);
        destinations.is_peer_full = self
            .routes
            .peers()
            .any(|node| self.peer_load(node) == Load::Full);
        destinations
    }

    /// Called instead of `find_destinations` when there are no peers and the message log is unused.
    pub(crate) fn clear_destinations(&mut self) -> Destinations {
        self.routes.clear();
        Destinations::default()
    }

    /// Records a committed retained message, replacing any earlier one on the same topic.
    pub(crate) fn record_retained(&mut self, forwarded_to: ForwardedTo) {
        self.committed_retains
            .insert(forwarded_to.topic.clone(), forwarded_to);
    }

    fn peer_load(&self, node: NodeId) -> Load {
        let load = self.congested.iter().find(|(peer, _)| *peer == node);
        load.map_or(Load::Normal, |(_, load)| *load)
    }

    /// Peers that are still congested are recorded again when the next batch is sent to them.
    pub(crate) fn forget_congestion(&mut self) {
        self.congested.clear();
    }

    /// Returns the publishers whose links are no longer busy.
    pub(crate) fn review_links(&mut self, shared: &Shared) -> Vec<LinkWaiter> {
        self.shares
            .end_periods(|node| shared.peers.sender(node)?.busy_period())
    }

    pub(crate) fn forget_closed_links(&mut self, shared: &Shared) {
        self.batch_bytes
            .retain(|node, _| shared.peers.sender(*node).is_some());
    }

    fn record_load(&mut self, node: NodeId, load: Load, batch_bytes: usize) {
        match load {
            Load::Normal => {}
            Load::Busy { period } => {
                self.shares
                    .on_busy(node, period, BATCHES_PER_WINDOW * batch_bytes);
            }
            _ => {
                self.congested.retain(|(other, _)| *other != node);
                self.congested.push((node, load));
            }
        }
    }

    fn batch_mut(&mut self, node: NodeId) -> &mut PeerBatch {
        let batches = &mut self.batches;
        let index = batches
            .iter()
            .position(|peer_batch| peer_batch.node == node);
        let index = index.unwrap_or_else(|| {
            batches.push(PeerBatch {
                node,
                writer: BatchWriter::default(),
                full_bytes: self
                    .batch_bytes
                    .get(&node)
                    .copied()
                    .unwrap_or(MIN_BATCH_BYTES),
                ack_ids: Vec::new(),
            });
            batches.len() - 1
        });
        &mut batches[index]
    }
}

pub(crate) struct ForwardHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) forwarder: &'a mut Forwarder,
}

impl ForwardHandler<'_> {
    fn delivery_handler(&mut self) -> DeliveryHandler<'_> {
        handler!(self => DeliveryHandler { shared, turn, connections, sessions, delivery })
    }

    /// Queues the message for the peers found by the latest `find_destinations`. The publisher's
    /// ack, identified by `ack_id`, then waits for each of those peers, and `publisher` is paused
    /// if one of them is congested.
    pub(crate) fn forward(
        &mut self,
        message: &MessageRef<'_>,
        ack_id: Option<PendingAckId>,
        publisher: Option<SessionKey>,
    ) {
        let nodes = self.forwarder.routes.take_nodes();
        // A copy with a hop is only for its groups. The log serves the peer's other subscribers.
        let hops = u8::from(self.forwarder.routes.is_addressed());
        for (node, groups) in &nodes {
            let load = self.forwarder.peer_load(*node);
            // QoS 0 messages are dropped if the peer is congested and also unreachable or bypassed,
            // or if its send queue is full. A will is exempt: its `ack_id` waits for the peer at
            // any QoS.
            let drops_qos0 = !matches!(load, Load::Normal | Load::Congested);
            if drops_qos0 && message.meta.qos == QoS::AtMostOnce && ack_id.is_none() {
                let metrics = &self.shared.metrics;
                metrics.not_forwarded.fetch_add(1, Ordering::Relaxed);
                metrics.forward_incidents.record(*node, message.topic);
                let subject = Subject::message(None, message);
                self.shared.tracer.record(TraceKind::Dropped, subject, || {
                    format!("not forwarded: the link to node {node} is congested")
                });
                continue;
            }
            self.turn.counters().forwarded += 1;
            self.add_to_batch(*node, message, groups, hops);
            if let Some(ack_id) = ack_id {
                self.forwarder.batch_mut(*node).ack_ids.push(ack_id);
            }
            if !matches!(load, Load::Normal | Load::Bypassed)
                && let Some(session) = publisher
            {
                self.sessions.pause_publisher(session, self.connections);
            }
            if self.forwarder.shares.is_busy(*node) {
                self.charge_share(*node, message, publisher);
            }
        }
        self.forwarder.routes.recycle_nodes(nodes);
    }

    /// Delivers an addressed message to this node's groups that its record has no room for.
    pub(crate) fn deliver_to_unlisted_groups(&mut self, message: &MessageRef<'_>) {
        for group in self.forwarder.routes.take_unlisted_groups() {
            self.deliver_to_group(message, &group, 0);
        }
    }

    fn charge_share(
        &mut self,
        node: NodeId,
        message: &MessageRef<'_>,
        publisher: Option<SessionKey>,
    ) {
        let entry = publisher.and_then(|session| self.sessions.get(session));
        let Some(key) = entry.and_then(|entry| entry.connection) else {
            return;
        };
        let bytes = message.topic.len() + message.properties.len() + message.payload.len();
        let holder = self.connections.get(key).map_or(0, Connection::holder);
        self.connections.record_use(holder, self.turn.now());
        let user = LinkUser { key, holder };
        if self.forwarder.shares.charge(node, user, bytes) && self.turn.may_yield() {
            self.connections.pause(key, PauseReason::LinkBusy);
        }
    }

    /// Adds the message to the node's batch, as several copies if the group names exceed
    /// `MAX_GROUP_NAME_BYTES`. `hops` counts the nodes that have passed a group's message on; it is
    /// 0 for a message from its publisher's node.
    fn add_to_batch(
        &mut self,
        node: NodeId,
        message: &MessageRef<'_>,
        groups: &[TopicFilter],
        hops: u8,
    ) {
        let now = self.turn.now();
        let mut groups = groups;
        let mut hops = hops;
        loop {
            let open = self.forwarder.batch_mut(node);
            if open.writer.len() >= open.full_bytes {
                self.send_batches();
            }
            let (chunk, remaining) = groups.split_at(groups_per_copy(groups));
            let names = chunk.iter().map(TopicFilter::as_str);
            let peer_batch = self.forwarder.batch_mut(node);
            peer_batch.writer.add(message, names, hops, now);
            if remaining.is_empty() {
                return;
            }
            // The peer gives a copy with a non-zero hop count only to the named groups, so its
            // ordinary subscribers do not get the message twice.
            groups = remaining;
            hops = hops.max(1);
        }
    }

    /// Sends an empty batch, whose ack confirms `ack_ids` once the peer has reached `position`.
    pub(crate) fn send_barrier(
        &mut self,
        node: NodeId,
        position: TailPosition,
        ack_ids: Vec<PendingAckId>,
    ) {
        // The messages collected so far need not wait behind it.
        self.send_batches();
        self.forwarder.batches.push(PeerBatch {
            node,
            writer: BatchWriter::with_marker(Marker::Barrier(position)),
            full_bytes: MIN_BATCH_BYTES,
            ack_ids,
        });
        self.send_batches();
    }

    /// Passes all collected batches to the peers' senders.
    pub(crate) fn send_batches(&mut self) {
        while let Some(peer_batch) = self.forwarder.batches.pop() {
            let node = peer_batch.node;
            let mut writer = peer_batch.writer;
            let ack_ids = peer_batch.ack_ids;
            writer.patience = self.turn.forward_patience();
            if writer.patience != Patience::None {
                self.forwarder.lingering.insert(node, self.turn.now());
            }
            let sent = match self.shared.peers.sender(node) {
                Some(sender) => sender.send(self.turn.reactor(), writer, ack_ids),
                None => Err(UnackedBatch::new(writer, ack_ids)),
            };
            match sent {
                Ok(Queued {
                    load,
                    batch_bytes,
                    confirmed,
                }) => {
                    self.forwarder.record_load(node, load, batch_bytes);
                    self.forwarder.batch_bytes.insert(node, batch_bytes);
                    if !confirmed.is_empty() {
                        let mailbox = &self.shared.mailboxes[self.turn.reactor().index()];
                        mailbox.push(ReactorEvent::PeerAcked(confirmed));
                    }
                }
                // The peer is down, so pass its group messages to other members. That adds batches
                // only for live peers, so the loop ends.
                Err(unacked) => self.redispatch_unacked(unacked),
            }
        }
    }

    /// Handles a batch that a peer had not acknowledged when the cluster marked it down. Group
    /// messages go to other members; the rest are dropped, because that peer's clients are gone.
    pub(crate) fn redispatch_unacked(&mut self, batch: UnackedBatch) {
        let messages = batch.messages;
        let ack_ids = batch.waiters;
        let mut fallback_peers = BTreeSet::new();
        let result = read_entries(&messages, self.turn.now(), |received| {
            if received.message.meta.qos == QoS::AtMostOnce {
                // It may have been delivered, and QoS 0 must not be duplicated.
                return;
            }
            for filter in &received.groups {
                if let Ok(filter) = TopicFilter::stored(*filter) {
                    // The failed peer does not count as a hop.
                    let hops = received.hops.saturating_sub(1);
                    fallback_peers.extend(self.deliver_to_group(&received.message, &filter, hops));
                }
            }
        });
        if let Err(error) = result {
            panic!("failed to decode a locally encoded batch: {error}");
        }
        for peer in &fallback_peers {
            self.forwarder.batch_mut(*peer).ack_ids.extend(&ack_ids);
        }
        let fallback_peers = fallback_peers.len();
        for ack_id in ack_ids {
            self.turn.emit(Effect::ConfirmPublish {
                ack_id,
                fallback_peers,
            });
        }
    }

    /// Forwards the newly committed retained messages to the nodes that have subscribed since they
    /// were published. Such a node has missed the live copy and may not find the retained one.
    pub(crate) fn forward_to_late_subscribers(&mut self) {
        for (topic, forwarded_to) in mem::take(&mut self.forwarder.committed_retains) {
            // If this node is committing a newer message on the topic, that message is forwarded
            // instead.
            if !self.shared.proposals.is_retain_pending(&topic) {
                self.forward_late_retained(&topic, &forwarded_to);
            }
        }
    }

    fn forward_late_retained(&mut self, topic: &TopicName, forwarded_to: &ForwardedTo) {
        let shared = self.shared;
        let mut retained = None;
        shared
            .control
            .view(&mut |view| retained = view.retained(topic).cloned());
        let message = retained.map(|retained| retained.message);
        if message
            .as_ref()
            .map(|message| content_hash(&message.payload))
            != forwarded_to.payload_hash
        {
            // Another node has since replaced the message, and forwards the replacement itself.
            return;
        }
        // If the retained message was cleared, an empty message is forwarded.
        let expires = message.as_ref().and_then(|message| message.expires);
        let meta = MessageMeta {
            qos: forwarded_to.qos,
            retain: true,
            expires: shared.monotonic_expiry(expires, self.turn.now()),
            publisher: None,
        };
        let (properties, payload) = message.as_ref().map_or((&[][..], &[][..]), |message| {
            (&message.properties, &message.payload)
        });
        let message = MessageRef::new(meta, topic.as_str(), properties, payload);
        let routes = &mut self.forwarder.routes;
        routes.find(shared, &shared.router.read(), &message);
        routes.keep_late_destinations(forwarded_to);
        // No acknowledgement waits for this copy, and there is no publisher to pause.
        self.forward(&message, None, None);
    }

    /// Delivers one message of a batch from a peer.
    pub(crate) fn receive(&mut self, batch: &BatchKey, received: &ReceivedMessage<'_>) {
        self.turn.counters().received += 1;
        let from = batch.receiver.node;
        if let Some(error) = self.validation_error(&received.message) {
            return self.shared.peer_context.report_rejected_frame(from, &error);
        }
        if received.hops == 0 {
            let path = Path::Live {
                writer: Writer::Peer(from),
                lane: batch.lane,
            };
            return self.deliver_to_all(received, path);
        }
        // This copy is for groups only. Ordinary subscribers get the copy with zero hops that the
        // publisher's node sends.
        for filter in &received.groups {
            if let Ok(filter) = TopicFilter::stored(*filter) {
                self.deliver_to_group(&received.message, &filter, received.hops);
            }
        }
    }

    /// Delivers a message that the log has addressed to this node. Every reactor gets it, and
    /// serves its own subscribers. The first one also serves the `groups`.
    pub(crate) fn receive_addressed(
        &mut self,
        message: &MessageRef<'_>,
        view_revision: Revision,
        groups: &[&str],
    ) {
        self.delivery_handler()
            .deliver_dispatched(message, Path::Addressed(view_revision));
        if self.turn.reactor().index() > 0 {
            return;
        }
        for group in groups {
            if let Ok(filter) = TopicFilter::stored(*group) {
                self.deliver_to_group(message, &filter, 0);
            }
        }
    }

    /// Returns why the message must not be delivered, if it is invalid. This node's packet size
    /// limit for clients is not applied: the publisher gets its ack regardless, so dropping a large
    /// message here would lose it silently.
    fn validation_error(&self, message: &MessageRef<'_>) -> Option<&'static str> {
        let limits = self.sessions.limits();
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

    /// Delivers to all ordinary subscribers, and to the groups for which this node was chosen.
    fn deliver_to_all(&mut self, received: &ReceivedMessage<'_>, path: Path) {
        let message = &received.message;
        let mut groups = Vec::new();
        let mut unavailable_groups = Vec::new();
        let router = self.shared.router.read();
        for filter in &received.groups {
            let Ok(filter) = TopicFilter::stored(*filter) else {
                continue;
            };
            match self.available_group(&router, &filter) {
                Some(group) => groups.push(group),
                None => unavailable_groups.push(filter),
            }
        }
        groups.sort_unstable();
        let groups = GroupSelection::Only(&groups);
        self.delivery.route(&router, message, groups, self.sessions);
        if message.meta.retain {
            // Until the view shows this message, new subscribers must not get the older message.
            let shared = self.shared;
            let control = &*shared.control;
            shared
                .pending_retained
                .record(message, control, self.turn.now());
        }
        drop(router);
        self.delivery_handler().deliver_routed_from(message, path);
        for filter in unavailable_groups {
            self.deliver_to_group(message, &filter, 0);
        }
    }

    /// Delivers to the group member that another reactor chose. If that session has since ended or
    /// gone offline, another member gets the message.
    pub(crate) fn deliver_to_member(
        &mut self,
        message: &MessageRef<'_>,
        target: Target,
        number: SessionNumber,
    ) {
        let entry = self.sessions.resolve(SessionHandle {
            key: target.session,
            number,
        });
        let is_offline = entry.map(|entry| entry.connection.is_none());
        // A message from the log needs no other member: if its lease is dropped without an ack, it
        // returns to the group by itself.
        let group = match &target.source {
            DeliverySource::Group(group) => Some(group),
            _ => None,
        };
        match (is_offline, group) {
            (None, None) => return,
            (None, Some(group)) => {
                self.deliver_to_group(message, &group.filter, 0);
                return;
            }
            (Some(true), Some(group)) if self.turn.is_draining() => {
                // The offline session gets the message only as a last resort, because its queue is
                // lost when this node stops.
                if let Some(node) = self.next_group_peer(&group.filter, 0, false) {
                    return self.add_to_batch(node, message, from_ref(&group.filter), 1);
                }
            }
            (Some(true), Some(_)) => {
                let reason = RedispatchReason::Disconnected {
                    attempts: target.attempts + 1,
                };
                // Without a connected member, the message is queued in the offline session.
                if self
                    .delivery_handler()
                    .try_other_member(message, &target, reason)
                {
                    return;
                }
            }
            (Some(_), _) => {}
        }
        self.delivery_handler().bring_up_to_date(target.session);
        self.delivery_handler().deliver(message, target);
    }

    /// Delivers to one member of a group, preferring a connected member on any node to an offline
    /// local one. During shutdown, it prefers a peer to all local members. Returns the peer if the
    /// message was forwarded. If it cannot be forwarded and the group has no member on this node,
    /// the message is dropped.
    pub(crate) fn deliver_to_group(
        &mut self,
        message: &MessageRef<'_>,
        filter: &TopicFilter,
        hops: u8,
    ) -> Option<NodeId> {
        // The lock is held until a member has been chosen. Otherwise another reactor could remove
        // the last member after this one has decided not to forward the message. The chosen member
        // can still leave before the message reaches it; `deliver_to_member` handles that.
        let router = self.shared.router.read();
        // `None` if the group has no members on this node, not even offline ones.
        let group = router.group_number(filter);
        let can_queue_locally = group.is_some() && !self.turn.is_draining();
        if self.available_group(&router, filter).is_none()
            && let Some(node) = self.next_group_peer(filter, hops, can_queue_locally)
        {
            drop(router);
            self.add_to_batch(node, message, from_ref(filter), hops + 1);
            return Some(node);
        }
        if group.is_none() {
            let dropped = &self.shared.metrics.dropped_disconnected;
            dropped.fetch_add(1, Ordering::Relaxed);
        }
        self.delivery.route_to_group(&router, message, group?, None);
        drop(router);
        self.delivery_handler().deliver_routed(message);
        None
    }

    /// Returns the group if it has a connected member on this node, unless the node is shutting
    /// down: that member is about to leave, and its reactor may exit before a message reaches it.
    fn available_group(&self, router: &Router, filter: &TopicFilter) -> Option<GroupNumber> {
        router
            .connected_group(filter)
            .filter(|_| !self.turn.is_draining())
    }

    /// The next node after this one, in cyclic ID order, that has members of the group. Returns
    /// `None` if there is no such node or the hop limit is reached. `can_queue_locally` means that
    /// an offline member on this node could queue the message; in that case, `None` is also
    /// returned once all the other nodes have been tried.
    fn next_group_peer(
        &self,
        filter: &TopicFilter,
        hops: u8,
        can_queue_locally: bool,
    ) -> Option<NodeId> {
        let mut local_node = None;
        let mut peers = Vec::new();
        self.shared.control.view(&mut |view| {
            local_node = view.local_node();
            peers = peers_with_route(view, filter);
        });
        // Keep only the peers to which this node has a link.
        peers.retain(|node| self.shared.peers.sender(*node).is_some());
        // Each hop visits the next node in the cycle, so `hops` is the number of nodes tried.
        let all_tried = can_queue_locally && usize::from(hops) >= peers.len();
        if peers.is_empty() || all_tried || hops >= MAX_HOPS {
            return None;
        }
        let next = peers.partition_point(|node| Some(*node) < local_node);
        Some(peers[next % peers.len()])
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

/// The other nodes that have a route for `filter`, in ID order.
fn peers_with_route(view: &ClusterView, filter: &TopicFilter) -> Vec<NodeId> {
    let members = view
        .members()
        .filter(|member| Some(member.id) != view.local_node());
    let with_route = members.filter(|member| view.has_route(member.id, filter));
    with_route.map(|member| member.id).collect()
}

#[cfg(test)]
mod tests {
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
