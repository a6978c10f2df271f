//! Finds where a published message must go, apart from this node's subscribers.
//!
//! A route in the view maps a topic filter to a node or to the message log. For each matching
//! group, a single node is chosen to get the message.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::mem;

use quorate_conf::SharedStrategy;
use quorate_model::Target;
use quorate_model::ids::{NodeId, ObjectId, Revision};
use quorate_model::message_log::{
    Addressee, Addressees, AddresseesBuf, LogAlarm, LoggedFor, LoggedForBuf,
};
use quorate_model::object::{Fill, ObjectShard, Overflow};
use quorate_model::retained::QoS;
use quorate_model::routing::rotation::Rotation;
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::MatchCache;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::session::GroupNumber;

use crate::internode::proposals::ForwardedTo;
use crate::shared::Shared;
use crate::state::routing::{GroupSelection, Router, RouterCache};
use crate::util::content_hash;

/// Number of topics for which a reactor caches the matching routes.
const ROUTE_CACHE_CAPACITY: usize = 4096;
/// The work of routing a message past one group.
const GROUP_WORK: usize = 2;
/// An object that refuses several publishers may refuse the next for about this part of its limit.
/// Its window shrinks accordingly, or a few bursts would take all the room that is left.
const PART_AFTER_FLOODS: u64 = 16;

/// Destination peers, each with the groups for which it was chosen.
type Nodes = Vec<(NodeId, Vec<TopicFilter>)>;

/// A reactor's cache of the routes, and the result of its latest lookup.
pub(crate) struct Routes {
    /// The matching routes of recently published topics.
    cache: MatchCache<CachedRoute>,
    nodes: Nodes,
    /// The message is addressed, so it is forwarded only for the groups in `nodes`.
    is_addressed: bool,
    /// This node's groups that did not fit among the addressees.
    unlisted_groups: Vec<TopicFilter>,
    /// Groups that local delivery must skip although they have members on this node, because they
    /// get the message on another node or through the log.
    excluded_groups: Vec<GroupNumber>,
    /// Whether this node had any peers at the latest lookup.
    has_peers: bool,
    /// The filters of the log's matching routes.
    logged_for: LoggedForBuf,
    /// The matching streams and queues.
    objects: Vec<ObjectId>,
    /// The groups that read the message from the log. `None` if the lookup had no view.
    logged_groups: Option<Vec<TopicFilter>>,
    /// How many times a node has been chosen for a group; seeds the next pseudo-random choice.
    selection_count: u64,
}

/// What a publisher needs to know about a message's destinations.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Destinations {
    pub(crate) peer_count: usize,
    /// The send queue of one of the peers is full.
    pub(crate) is_peer_full: bool,
    /// Set if the message must be appended to the log. It is the revision of the view in which the
    /// route to the log was found.
    pub(crate) log_revision: Option<Revision>,
    /// The message must be logged, but a node that stores the log reports a nearly full disk.
    pub(crate) is_log_full: bool,
    /// The message must be logged for a consumer whose backlog may grow no further.
    pub(crate) is_backlog_full: bool,
    /// The length of [`Routes::logged_for`], and of the message's addressees.
    pub(crate) filter_bytes: usize,
    /// The matching groups, each of which takes work even if this node delivers nothing to it.
    pub(crate) group_count: usize,
    /// The destinations are unknown because there is no cluster view, as happens briefly while a
    /// core rejoins.
    pub(crate) is_unknown: bool,
}

impl Destinations {
    /// The work of the lookup, in the units of `Turn::add_work`.
    pub(crate) const fn work(&self) -> usize {
        self.group_count * GROUP_WORK
    }

    fn add_log_route(
        &mut self,
        view: &ClusterView,
        filter: &TopicFilter,
        logged_for: &mut LoggedForBuf,
    ) {
        logged_for.push(filter);
        self.filter_bytes = logged_for.get().as_str().len();
        self.is_backlog_full |= view.refuses_filter(filter);
        self.require_log(view);
    }

    /// Makes the message go to the log if it has `addressees`.
    fn require_log_for(&mut self, view: &ClusterView, addressees: &AddresseesBuf) {
        let addressees = addressees.get();
        if !addressees.is_empty() {
            self.filter_bytes += addressees.as_bytes().len();
            self.require_log(view);
        }
    }

    /// Keeps an earlier revision, because the routes of the log hold only as of that.
    fn require_log(&mut self, view: &ClusterView) {
        self.log_revision.get_or_insert(view.revision());
        self.is_log_full = view.is_log_full();
    }
}

/// What a publisher needs to know about the partition that is to store its message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MatchedObject {
    pub(crate) id: ObjectId,
    pub(crate) shard: ObjectShard,
    /// Which messages the object accepts, given its limit and the cores' disks.
    pub(crate) fill: Fill,
    /// The object's status names publishers that it refuses.
    pub(crate) refuses_by_name: bool,
    /// The size from which the object may refuse a publisher. `None` if it drops messages instead.
    pub(crate) refusal_limit: Option<u64>,
}

impl MatchedObject {
    pub(crate) fn new(view: &ClusterView, id: ObjectId, shard: ObjectShard) -> Self {
        let status = view.catalog().status(id);
        let mut fill = status.fill;
        if view.is_log_full() || view.has_alarm(&LogAlarm::no_disk_for_objects(shard.0)) {
            fill = fill.max(Fill::Full);
        }
        let refusal_limit = if id == ObjectId::DELAYED {
            Some(view.quotas().delayed_client_limit())
        } else {
            let spec = view.catalog().get(id).map(|object| &object.spec);
            let refusing = spec.filter(|spec| spec.overflow == Overflow::Refuse);
            // On a small disk, it refuses at about this share of the objects' budget.
            let disks = view.log_limits().budget;
            let share = disks.map_or(u64::MAX, |disks| disks.objects / 3);
            let part = if status.refused_keys.len() > 1 {
                PART_AFTER_FLOODS
            } else {
                1
            };
            // A partition can be full at an equal part, before its leader knows of the others.
            refusing
                .map(|spec| spec.max_bytes.min(share) / part / u64::from(spec.partitions().get()))
        };
        Self {
            id,
            shard,
            fill,
            refuses_by_name: !status.refused_keys.is_empty(),
            refusal_limit,
        }
    }
}

/// A route that matches a topic.
#[derive(Clone, Debug)]
enum CachedRoute {
    /// A peer with ordinary (non-shared) subscribers, which get a forwarded copy.
    Node(NodeId),
    /// A peer whose persistent sessions read the topic from the message log. It needs a forwarded
    /// copy only if the message is not logged.
    LogReader(NodeId),
    /// The message log itself, with the filter of its route.
    Log(TopicFilter),
    /// A shared-subscription group. One node gets the message: either one of the peers in `nodes`,
    /// or this node if it has members.
    Group {
        filter: TopicFilter,
        nodes: Box<[NodeId]>,
        /// The group also has a route to the message log, and reads logged messages from there.
        is_logged: bool,
        /// The topic's round-robin position. It starts at random, so that topics which are not
        /// cached for long are spread over the nodes too.
        rotation: Cell<Option<Rotation>>,
    },
}

/// The inputs for choosing which node gets a group's copy of a message.
#[derive(Clone, Copy)]
struct GroupNodeSelector<'a> {
    strategy: SharedStrategy,
    topic: &'a str,
    publisher: Option<ClientHash>,
}

impl Routes {
    pub(super) fn new() -> Self {
        Self {
            cache: MatchCache::new(ROUTE_CACHE_CAPACITY),
            nodes: Vec::new(),
            is_addressed: false,
            unlisted_groups: Vec::new(),
            excluded_groups: Vec::new(),
            has_peers: false,
            logged_for: LoggedForBuf::default(),
            logged_groups: None,
            objects: Vec::new(),
            selection_count: 0,
        }
    }

    pub(crate) fn excluded_groups(&self) -> &[GroupNumber] {
        &self.excluded_groups
    }

    pub(crate) fn logged_for(&self) -> LoggedFor<'_> {
        self.logged_for.get()
    }

    pub(crate) const fn take_logged_groups(&mut self) -> Option<Vec<TopicFilter>> {
        self.logged_groups.take()
    }

    pub(crate) fn objects(&self) -> &[ObjectId] {
        &self.objects
    }

    pub(super) const fn is_addressed(&self) -> bool {
        self.is_addressed
    }

    pub(super) fn take_unlisted_groups(&mut self) -> Vec<TopicFilter> {
        mem::take(&mut self.unlisted_groups)
    }

    /// Lends the destination peers. Return the buffer with `recycle_nodes`.
    pub(super) fn take_nodes(&mut self) -> Nodes {
        mem::take(&mut self.nodes)
    }

    pub(super) fn recycle_nodes(&mut self, nodes: Nodes) {
        self.nodes = nodes;
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|(node, _)| *node)
    }

    /// Forgets the latest lookup.
    pub(super) fn clear(&mut self) {
        self.has_peers = false;
        self.nodes.clear();
        self.is_addressed = false;
        self.unlisted_groups.clear();
        self.excluded_groups.clear();
        self.objects.clear();
        self.logged_groups = Some(Vec::new());
        self.logged_for.clear();
    }

    /// Removes the destinations that already have the retained message. Nodes chosen for a group
    /// are removed too, because each group has had its copy.
    pub(super) fn keep_late_destinations(&mut self, forwarded_to: &ForwardedTo) {
        self.nodes
            .retain(|(node, groups)| !forwarded_to.nodes.contains(node) && groups.is_empty());
    }

    /// For a command that sets or clears a retained message, returns the peers that the message is
    /// being forwarded to, so that late destinations can be found after the commit. Returns `None`
    /// for other commands, or if this node has no peers.
    pub(crate) fn forwarded_to(&self, command: &Command, qos: QoS) -> Option<Box<ForwardedTo>> {
        let (topic, payload_hash) = match command {
            Command::Retain { topic, message, .. } => (topic, Some(content_hash(&message.payload))),
            Command::ClearRetained { topic, .. } => (topic, None),
            _ => return None,
        };
        self.has_peers.then(|| {
            Box::new(ForwardedTo {
                topic: topic.clone(),
                payload_hash,
                qos,
                nodes: self.peers().collect(),
            })
        })
    }

    /// Looks up the peers that need a message and whether it must be logged, and chooses one node,
    /// possibly this one, for each matching group.
    pub(super) fn find(
        &mut self,
        shared: &Shared,
        router: &Router,
        message: &MessageRef<'_>,
    ) -> Destinations {
        self.clear();
        self.has_peers = shared.peers.has_peers();
        let Self {
            cache,
            nodes: chosen,
            excluded_groups,
            objects,
            logged_for,
            selection_count,
            ..
        } = self;
        let topic = message.topic;
        let qos = message.meta.qos;
        let publisher = message.meta.publisher;
        let selector = GroupNodeSelector {
            strategy: shared.config.mqtt.shared_subscription_strategy,
            topic,
            publisher,
        };
        let is_for_log = router.is_logged_qos(qos);
        let mut logged_groups = Vec::new();
        // The closure below runs only if there is a view.
        let mut destinations = Destinations {
            is_unknown: true,
            ..Destinations::default()
        };
        shared.control.view(&mut |view| {
            destinations.is_unknown = false;
            view.catalog().find_matching(topic, objects);
            for route in view.cached_targets(topic, cache, CachedRoute::from_target) {
                destinations.group_count += usize::from(matches!(route, CachedRoute::Group { .. }));
                let (filter, nodes, rotation) = match route {
                    CachedRoute::Node(node) => {
                        add_node(chosen, *node);
                        continue;
                    }
                    CachedRoute::LogReader(node) => {
                        if !is_for_log {
                            add_node(chosen, *node);
                        }
                        continue;
                    }
                    CachedRoute::Log(filter) => {
                        if is_for_log {
                            destinations.add_log_route(view, filter, logged_for);
                        }
                        continue;
                    }
                    // The group reads this message from the log, so no node delivers it directly.
                    CachedRoute::Group {
                        filter, is_logged, ..
                    } if *is_logged && is_for_log => {
                        excluded_groups.extend(router.group_number(filter));
                        logged_groups.push(filter.clone());
                        continue;
                    }
                    // No peer has members, so local routing alone serves the group.
                    CachedRoute::Group { nodes, .. } if nodes.is_empty() => continue,
                    CachedRoute::Group {
                        filter,
                        nodes,
                        rotation,
                        ..
                    } => (filter, nodes, rotation),
                };
                *selection_count = selection_count.wrapping_add(1);
                let local_group = router.group_number(filter);
                let has_connected_member =
                    local_group.is_some_and(|group| router.has_connected_member(group));
                let local_node = view.local_node().filter(|_| has_connected_member);
                let peer_counts = shared.peers.member_counts();
                let members = |node: NodeId| {
                    if Some(node) == local_node {
                        router.connected_count(filter).unwrap_or(0).max(1)
                    } else {
                        peer_counts
                            .get(&node)
                            .map_or(1, |counts| counts.get(filter))
                    }
                };
                let turn = (rotation, *selection_count);
                let nodes = without_suspended(nodes, has_connected_member, shared, view);
                if let Some(node) = selector.select(filter, &nodes, local_node, members, turn) {
                    add_node(chosen, node).push(filter.clone());
                    excluded_groups.extend(local_group);
                }
            }
        });
        self.excluded_groups.sort_unstable();
        self.logged_groups = (!destinations.is_unknown).then_some(logged_groups);
        destinations.peer_count = self.nodes.len();
        destinations
    }

    /// Replaces the peers and local subscribers of the latest [`Self::find`] with the log, which
    /// passes the message to the nodes that are returned. The groups that exceed `room` bytes remain
    /// direct destinations, so that no subscriber can get the publisher refused.
    pub(crate) fn address(
        &mut self,
        shared: &Shared,
        (router, cache): (&Router, &mut RouterCache),
        topic: &str,
        room: usize,
        destinations: &mut Destinations,
    ) -> AddresseesBuf {
        self.is_addressed = true;
        let mut addressees = AddresseesBuf::default();
        for (node, groups) in self.nodes.drain(..) {
            add_addressee(&mut addressees, node, groups.iter());
        }
        let local_groups = GroupSelection::AllExcept(&self.excluded_groups);
        let (has_subscribers, groups) = router.live_matches(topic, local_groups, cache);
        destinations.group_count += groups.len();
        let mut has_view = false;
        shared.control.view(&mut |view| {
            let Some(local_node) = view.local_node() else {
                return;
            };
            has_view = true;
            if has_subscribers || !groups.is_empty() {
                add_addressee(&mut addressees, local_node, groups.iter().copied());
            }
            if addressees.get().as_bytes().len() > room {
                addressees = self.unlist_longest_groups(addressees.get(), room, local_node);
            }
            destinations.require_log_for(view, &addressees);
        });
        destinations.is_unknown |= !has_view;
        destinations.peer_count = self.nodes.len();
        destinations.is_peer_full &= !self.nodes.is_empty();
        addressees
    }

    /// Whether [`Self::address`] has left groups to be served directly, here or on a peer.
    pub(crate) const fn has_unlisted_groups(&self) -> bool {
        !self.nodes.is_empty() || !self.unlisted_groups.is_empty()
    }

    /// Follows [`Self::address`] for a retransmission that its direct destinations already have.
    pub(crate) fn skip_unlisted_groups(&mut self, destinations: &mut Destinations) {
        self.nodes.clear();
        self.unlisted_groups.clear();
        destinations.peer_count = 0;
        destinations.is_peer_full = false;
    }

    /// Returns the addressees that fit into `room`, and makes the other groups direct destinations.
    /// Every node stays listed, for its ordinary subscribers.
    #[cold]
    fn unlist_longest_groups(
        &mut self,
        all: Addressees<'_>,
        room: usize,
        local_node: NodeId,
    ) -> AddresseesBuf {
        let mut entries: Vec<Addressee<'_>> = all.iter().collect();
        entries.sort_by_key(|entry| entry.group.map_or(0, str::len));
        let mut listed = AddresseesBuf::default();
        let mut listed_nodes = BTreeSet::new();
        for Addressee { node, group } in entries {
            let is_new_node = listed_nodes.insert(node);
            if let Some(group) = group.and_then(|group| TopicFilter::stored(group).ok()) {
                if listed.get().as_bytes().len() + group.as_str().len() <= room {
                    listed.push(node, Some(&group));
                    continue;
                }
                if node == local_node {
                    self.unlisted_groups.push(group);
                } else {
                    add_node(&mut self.nodes, node).push(group);
                }
            }
            if is_new_node {
                listed.push(node, None);
            }
        }
        listed
    }

    /// The peers to which [`Self::find`] may forward a message on `topic`.
    pub(crate) fn possible_peers(
        &mut self,
        shared: &Shared,
        topic: &str,
        is_for_log: bool,
    ) -> Vec<NodeId> {
        let mut peers = Vec::new();
        shared.control.view(&mut |view| {
            for route in view.cached_targets(topic, &mut self.cache, CachedRoute::from_target) {
                match route {
                    CachedRoute::Node(node) => peers.push(*node),
                    CachedRoute::LogReader(node) if !is_for_log => peers.push(*node),
                    CachedRoute::Group {
                        nodes, is_logged, ..
                    } if !(*is_logged && is_for_log) => peers.extend_from_slice(nodes),
                    _ => {}
                }
            }
        });
        peers
    }

    /// The nodes, including this one, whose persistent sessions read `topic` from the log.
    pub(crate) fn log_readers(
        &mut self,
        shared: &Shared,
        (router, cache): (&Router, &mut RouterCache),
        topic: &str,
    ) -> Box<[NodeId]> {
        let has_local_reader = router.has_log_reader(topic, cache);
        let mut nodes = Vec::new();
        shared.control.view(&mut |view| {
            nodes.extend(view.local_node().filter(|_| has_local_reader));
            for route in view.cached_targets(topic, &mut self.cache, CachedRoute::from_target) {
                if let CachedRoute::LogReader(node) = route {
                    nodes.push(*node);
                }
            }
        });
        nodes.into_boxed_slice()
    }

    /// Repeats the lookup of [`Self::logged_for`] for a message that has waited for its append. If
    /// it has `addressees`, adds the peers that have subscribed meanwhile.
    ///
    /// A group that is logged now, but is not among the first lookup's `logged_groups`, has been
    /// served directly. It is added to the addressees with `NodeId::LOG`, so that the log skips it.
    pub(crate) fn find_again(
        &mut self,
        shared: &Shared,
        topic: &str,
        logged_groups: Option<&[TopicFilter]>,
        addressees: &mut Option<AddresseesBuf>,
    ) -> Destinations {
        let is_addressed = addressees.is_some();
        // A single client can have thousands.
        let logged_groups = logged_groups.map(BTreeSet::from_iter);
        let was_unlogged = |group: &TopicFilter| {
            logged_groups
                .as_ref()
                .is_some_and(|logged| !logged.contains(group))
        };
        self.logged_for.clear();
        let mut destinations = Destinations {
            is_unknown: true,
            ..Destinations::default()
        };
        shared.control.view(&mut |view| {
            destinations.is_unknown = false;
            for route in view.cached_targets(topic, &mut self.cache, CachedRoute::from_target) {
                match route {
                    CachedRoute::Log(filter) => {
                        destinations.add_log_route(view, filter, &mut self.logged_for);
                    }
                    CachedRoute::Node(node) if is_addressed => {
                        let listed = addressees.get_or_insert_default();
                        if !listed.get().contains(*node) {
                            listed.push(*node, None);
                        }
                    }
                    CachedRoute::Group {
                        filter, is_logged, ..
                    } if *is_logged && was_unlogged(filter) => {
                        addressees
                            .get_or_insert_default()
                            .push(NodeId::LOG, Some(filter));
                    }
                    _ => {}
                }
            }
            if let Some(addressees) = &addressees {
                destinations.require_log_for(view, addressees);
            }
        });
        destinations
    }
}

/// Removes the suspended nodes from a group's `nodes`, unless it has no other members.
fn without_suspended<'a>(
    nodes: &'a [NodeId],
    has_local_member: bool,
    shared: &Shared,
    view: &ClusterView,
) -> Cow<'a, [NodeId]> {
    if !shared.peers.has_suspended() {
        return Cow::Borrowed(nodes);
    }
    let mut active = nodes.to_vec();
    active.retain(|node| !view.is_suspended(*node));
    if active.is_empty() && !has_local_member {
        return Cow::Borrowed(nodes);
    }
    Cow::Owned(active)
}

fn add_addressee<'a>(
    addressees: &mut AddresseesBuf,
    node: NodeId,
    groups: impl ExactSizeIterator<Item = &'a TopicFilter>,
) {
    if groups.len() == 0 {
        addressees.push(node, None);
    }
    for group in groups {
        addressees.push(node, Some(group));
    }
}

/// Adds the node as a destination, if it is not one yet, and returns its list of groups.
fn add_node(nodes: &mut Nodes, node: NodeId) -> &mut Vec<TopicFilter> {
    let index = nodes.iter().position(|(candidate, _)| *candidate == node);
    let index = index.unwrap_or_else(|| {
        nodes.push((node, Vec::new()));
        nodes.len() - 1
    });
    &mut nodes[index].1
}

impl CachedRoute {
    fn from_target(target: Target<'_>) -> Self {
        match target {
            Target::Node(node) => Self::Node(node),
            Target::LogReader(node) => Self::LogReader(node),
            Target::Log(filter) => Self::Log(filter.clone()),
            Target::Group { filter, members } => {
                let nodes = members.iter().copied();
                Self::Group {
                    filter: filter.clone(),
                    nodes: nodes.filter(|node| node.is_real_node()).collect(),
                    // The message log appears among the members under a pseudo node ID.
                    is_logged: members.contains(&NodeId::LOG),
                    rotation: Cell::new(None),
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
    /// makes the same choice on every node. The remaining strategies weight each node by its
    /// `members`.
    fn select(
        &self,
        filter: &TopicFilter,
        nodes: &[NodeId],
        local_node: Option<NodeId>,
        members: impl Fn(NodeId) -> u32,
        (rotation, selection_count): (&Cell<Option<Rotation>>, u64),
    ) -> Option<NodeId> {
        if self.strategy == SharedStrategy::Local && local_node.is_some() {
            return None;
        }
        let mut candidates = nodes.iter().copied().chain(local_node);
        let chosen = match self.strategy.affinity() {
            Some(affinity) => {
                let key = affinity.key(filter.as_str(), self.topic, self.publisher);
                key.select_node(candidates)
            }
            None => {
                let is_random = self.strategy == SharedStrategy::Random;
                let position = rotation.get().filter(|_| !is_random);
                let random = || Rotation(content_hash(&selection_count.to_le_bytes()));
                let weights = candidates.clone().map(&members);
                let (index, next) = position.unwrap_or_else(random).select(weights)?;
                rotation.set(Some(next));
                candidates.nth(index)
            }
        };
        chosen.filter(|node| Some(*node) != local_node)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::topic::name::TopicName;

    use super::*;

    #[test]
    fn nodes_are_chosen_in_proportion_to_their_members() {
        let filter = TopicFilter::new("$share/g/t").unwrap();
        let [local, peer] = [1, 2].map(NodeId::new);
        let members = |node: NodeId| if node == peer { 2 } else { 1 };
        for (strategy, is_cached, expected) in [
            (SharedStrategy::RoundRobin, true, 2_000..=2_000),
            (SharedStrategy::RoundRobin, false, 1_850..=2_150),
            (SharedStrategy::Random, true, 1_850..=2_150),
        ] {
            let selector = GroupNodeSelector {
                strategy,
                topic: "t",
                publisher: None,
            };
            let rotation = Cell::new(None);
            let forwarded = (0..3_000).filter_map(|count| {
                if !is_cached {
                    rotation.set(None);
                }
                selector.select(&filter, &[peer], Some(local), members, (&rotation, count))
            });
            assert!(expected.contains(&forwarded.count()), "{strategy:?}");
        }
    }

    #[test]
    fn longest_groups_are_served_directly_and_their_nodes_stay_addressees() {
        let [local, peer, plain] = [1, 2, 3].map(NodeId::new);
        let group = |length| {
            let text = format!("$share/{}/t", "g".repeat(length));
            TopicFilter::new(text.as_str()).unwrap()
        };
        let [short, long, longer] = [1, 100, 200].map(group);
        let mut all = AddresseesBuf::default();
        all.push(peer, Some(&longer));
        all.push(plain, None);
        all.push(local, Some(&long));
        all.push(local, Some(&short));
        let mut expected = AddresseesBuf::default();
        expected.push(plain, None);
        expected.push(local, Some(&short));
        expected.push(peer, None);
        let mut routes = Routes::new();
        assert_eq!(
            routes.unlist_longest_groups(all.get(), 100, local),
            expected
        );
        assert_eq!(routes.take_unlisted_groups(), [long]);
        assert_eq!(routes.take_nodes(), [(peer, vec![longer])]);
    }

    #[test]
    fn late_destinations_exclude_earlier_recipients_and_group_nodes() {
        let [earlier, for_group, late] = [1, 2, 3].map(NodeId::new);
        let mut routes = Routes::new();
        for node in [earlier, for_group, late, late] {
            add_node(&mut routes.nodes, node);
        }
        add_node(&mut routes.nodes, for_group).push(TopicFilter::new("$share/g/t").unwrap());
        routes.keep_late_destinations(&ForwardedTo {
            topic: TopicName::new("t").unwrap(),
            payload_hash: None,
            qos: QoS::AtMostOnce,
            nodes: Box::new([earlier]),
        });
        assert!(routes.peers().eq([late]));
    }
}
