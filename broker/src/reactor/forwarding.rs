//! Messages for other nodes.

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
use crate::arrivals::mark_of;
use crate::config::SharedStrategy;
use crate::connection::ConnectionKey;
use crate::neighbours::{BatchWriter, Load, PendingAckId, UnackedBatch};
use crate::proposals::ForwardedTo;
use crate::routing::Router;
use crate::session_table::SessionKey;
use crate::shared::Shared;

/// How many topics a reactor remembers with the nodes that want them.
const REMEMBERED_TOPICS: usize = 4096;
/// A batch that has grown to this is sent before the turn ends.
const LARGE_BYTES: usize = 256 * 1024;
/// How long the names of groups may be that go with one copy of a message.
const GROUP_BYTES: usize = 256 * 1024;

/// What a reactor has for other nodes.
pub(super) struct Forwarding {
    cache: MatchCache<Wanted>,
    /// Of the message that is being looked at.
    found: Found,
    /// Whether there are any other nodes.
    is_among: bool,
    /// How far the view was that was looked at last.
    last_view: Option<Revision>,
    /// Of the present turn, a batch for each node.
    gathered: Vec<Gathered>,
    /// Those that have too much on their way to them.
    loaded: Vec<(NodeId, Load)>,
    /// Who waits for them.
    held: Vec<ConnectionKey>,
    /// How often a node was chosen for a group.
    choices: u64,
    /// What the cluster has decided to retain in this turn, by topic.
    retained: BTreeMap<TopicName, ForwardedTo>,
}

/// Who wants a topic.
#[derive(Clone, Debug)]
enum Wanted {
    By(NodeId),
    /// By that one, unless it is in the message log.
    ByReader(NodeId),
    ByLog,
    /// By one of these, or by this node if it has members of the group.
    ByOneOf {
        filter: TopicFilter,
        nodes: Box<[NodeId]>,
        /// What has to arrive, they get out of the message log.
        is_logged: bool,
    },
}

/// Where one message goes besides this node.
#[derive(Debug, Default)]
pub(super) struct Found {
    nodes: Vec<(NodeId, Vec<TopicFilter>)>,
    /// Groups whose members are here, and that another node has been chosen for.
    pub(super) elsewhere: Vec<GroupNumber>,
    /// Present if it is to be in the message log: as of that entry.
    pub(super) logged_as_of: Option<Revision>,
    /// The log has no room for it.
    pub(super) is_log_full: bool,
    /// Others may want it, and this node does not know: a core that begins anew has no view for a
    /// moment.
    pub(super) is_unknown: bool,
}

#[derive(Debug)]
struct Gathered {
    node: NodeId,
    batch: BatchWriter,
    waiting: Vec<PendingAckId>,
}

/// What a node for a group is chosen by.
#[derive(Clone, Copy)]
struct Choice<'a> {
    strategy: SharedStrategy,
    topic: &'a str,
    publisher: Option<ClientHash>,
}

impl Found {
    pub(super) const fn nodes(&self) -> usize {
        self.nodes.len()
    }

    fn groups_of(&mut self, node: NodeId) -> &mut Vec<TopicFilter> {
        let at = self.nodes.iter().position(|(found, _)| *found == node);
        let at = at.unwrap_or_else(|| {
            self.nodes.push((node, Vec::new()));
            self.nodes.len() - 1
        });
        &mut self.nodes[at].1
    }

    fn clear(&mut self) {
        self.nodes.clear();
        self.elsewhere.clear();
        self.logged_as_of = None;
        self.is_log_full = false;
        self.is_unknown = false;
    }
}

impl Forwarding {
    pub(super) fn new() -> Self {
        Self {
            cache: MatchCache::new(REMEMBERED_TOPICS),
            found: Found::default(),
            is_among: false,
            last_view: None,
            gathered: Vec::new(),
            loaded: Vec::new(),
            held: Vec::new(),
            choices: 0,
            retained: BTreeMap::new(),
        }
    }

    /// A message is retained. Of several with one topic the last one counts.
    pub(super) fn note_retained(&mut self, told: ForwardedTo) {
        self.retained.insert(told.topic.clone(), told);
    }

    fn load_of(&self, node: NodeId) -> Load {
        let load = self.loaded.iter().find(|(loaded, _)| *loaded == node);
        load.map_or(Load::Light, |(_, load)| *load)
    }

    /// What was found last.
    pub(super) const fn found(&self) -> &Found {
        &self.found
    }

    /// There is no other node.
    pub(super) fn find_nobody(&mut self) {
        self.is_among = false;
        self.found.clear();
    }

    pub(super) fn take_retained(&mut self) -> BTreeMap<TopicName, ForwardedTo> {
        std::mem::take(&mut self.retained)
    }

    /// Leaves of the nodes that were found last those that have not been told, and says
    /// whether there are any. A group has had its one copy.
    pub(super) fn leave_latecomers(&mut self, told: &ForwardedTo) -> bool {
        let nodes = &mut self.found.nodes;
        nodes.retain(|(node, groups)| !told.nodes.contains(node) && groups.is_empty());
        !nodes.is_empty()
    }

    /// For a message that is to be retained: who gets it now.
    pub(super) fn told(&self, command: &Command) -> Option<Box<ForwardedTo>> {
        let (topic, mark) = match command {
            Command::Retain { topic, message, .. } => (topic, Some(mark_of(&message.payload))),
            Command::ClearRetained { topic } => (topic, None),
            _ => return None,
        };
        let nodes = self.found.nodes.iter().map(|(node, _)| *node);
        self.is_among.then(|| {
            Box::new(ForwardedTo {
                topic: topic.clone(),
                mark,
                nodes: nodes.collect(),
            })
        })
    }

    /// Finds the other nodes that want a message, and one for each group: this one, or
    /// another.
    pub(super) fn find(
        &mut self,
        shared: &Shared,
        router: &Router,
        (topic, qos): (&str, QoS),
        publisher: Option<ClientHash>,
    ) {
        let Self {
            cache,
            found,
            is_among,
            last_view,
            choices,
            ..
        } = self;
        found.clear();
        *is_among = shared.neighbours.are_there();
        let choice = Choice {
            strategy: shared.config.shared_strategy,
            topic,
            publisher,
        };
        let is_for_log = router.is_for_log(qos);
        found.is_unknown = true;
        shared.control.view(&mut |view| {
            found.is_unknown = false;
            *last_view = Some(view.revision());
            for wanted in view.cached_targets(topic, cache, Wanted::of) {
                let (filter, nodes) = match wanted {
                    Wanted::By(node) => {
                        found.groups_of(*node);
                        continue;
                    }
                    Wanted::ByReader(node) => {
                        if !is_for_log {
                            found.groups_of(*node);
                        }
                        continue;
                    }
                    Wanted::ByLog => {
                        found.logged_as_of = is_for_log.then(|| view.revision());
                        found.is_log_full = is_for_log && FullDisk::is_any(view);
                        continue;
                    }
                    Wanted::ByOneOf {
                        filter, is_logged, ..
                    } if *is_logged && is_for_log => {
                        found.elsewhere.extend(router.group_number(filter));
                        continue;
                    }
                    Wanted::ByOneOf { nodes, .. } if nodes.is_empty() => continue,
                    Wanted::ByOneOf { filter, nodes, .. } => (filter, nodes),
                };
                if shared.is_mutant(Mutant::SharedPerNode) {
                    for node in nodes {
                        found.groups_of(*node).push(filter.clone());
                    }
                    continue;
                }
                *choices = choices.wrapping_add(1);
                let here = router.group_number(filter);
                let is_attended = here.is_some_and(|group| router.is_attended(group));
                let own = view.own().filter(|_| is_attended);
                if let Some(node) = choice.node(filter, nodes, own, *choices) {
                    found.groups_of(node).push(filter.clone());
                    found.elsewhere.extend(here);
                }
            }
        });
    }
}

impl Forwarding {
    /// Whether a message of that topic is to be in the message log now, and as of which entry.
    pub(super) fn logged_as_of(&mut self, shared: &Shared, topic: &str) -> Option<Revision> {
        // Without a view, somebody may want it all the same.
        let mut as_of = self.last_view;
        shared.control.view(&mut |view| {
            let wanted = view.cached_targets(topic, &mut self.cache, Wanted::of);
            let is_logged = wanted.iter().any(|wanted| matches!(wanted, Wanted::ByLog));
            as_of = is_logged.then(|| view.revision());
            self.last_view = Some(view.revision());
        });
        as_of
    }
}

/// How many of them go with one copy of a message: one at least, if there are any.
fn count_fitting(groups: &[TopicFilter]) -> usize {
    let mut bytes = 0;
    let fitting = groups.iter().take_while(|group| {
        let is_first = bytes == 0;
        bytes += group.as_str().len();
        is_first || bytes <= GROUP_BYTES
    });
    fitting.count()
}

impl Wanted {
    fn of(target: Target<'_>) -> Self {
        match target {
            Target::Node(node) => Self::By(node),
            Target::Reader(node) => Self::ByReader(node),
            Target::Log => Self::ByLog,
            Target::Group { filter, members } => {
                let nodes = members.iter().copied();
                Self::ByOneOf {
                    filter: filter.clone(),
                    nodes: nodes.filter(|node| node.is_member()).collect(),
                    is_logged: members.contains(&NodeId::LOG),
                }
            }
        }
    }
}

impl Choice<'_> {
    /// One of the nodes, or none for this one, which is `own` if it has members. Where the
    /// same message has to go the same way from everywhere, all nodes count alike.
    fn node(
        &self,
        filter: &TopicFilter,
        nodes: &[NodeId],
        own: Option<NodeId>,
        choices: u64,
    ) -> Option<NodeId> {
        if self.strategy == SharedStrategy::Local && own.is_some() {
            return None;
        }
        let key = match self.strategy.affinity() {
            Some(affinity) => affinity.key(filter.as_str(), self.topic, self.publisher),
            // Pseudo-random: groups share the counter, so strict rotation could starve a node.
            None => RoutingKey(choices),
        };
        let chosen = key.node(nodes.iter().copied().chain(own));
        chosen.filter(|node| Some(*node) != own)
    }
}

impl Reactor {
    /// Sends the message to the nodes that were found last. Who waits for them is told when
    /// each has it.
    pub(super) fn forward(
        &mut self,
        message: &MessageRef<'_>,
        waiting: Option<PendingAckId>,
        publisher: Option<SessionKey>,
    ) {
        let nodes = std::mem::take(&mut self.forwarding.found.nodes);
        for (node, groups) in &nodes {
            let load = self.forwarding.load_of(*node);
            let is_unreachable = matches!(load, Load::Stuck | Load::Full);
            if is_unreachable && message.traits.qos == QoS::AtMostOnce {
                let not_forwarded = &self.shared.metrics.not_forwarded;
                not_forwarded.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            self.tally.forwarded += 1;
            self.gather(*node, message, groups, 0);
            if let Some(waiting) = waiting {
                self.await_acceptance(*node, &[waiting]);
            }
            if load != Load::Light
                && let Some(session) = publisher
            {
                self.hold_for_line(session);
            }
        }
        self.forwarding.found.nodes = nodes;
    }

    /// Whether some node that was found last has so much on its way that it gets nothing more.
    pub(super) fn is_way_full(&self) -> bool {
        let mut nodes = self.forwarding.found.nodes.iter();
        nodes.any(|(node, _)| self.forwarding.load_of(*node) == Load::Full)
    }

    /// Puts the message into the batch for that node.
    pub(super) fn gather(
        &mut self,
        node: NodeId,
        message: &MessageRef<'_>,
        groups: &[TopicFilter],
        hops: u8,
    ) {
        let now = self.now;
        let (mut groups, mut hops) = (groups, hops);
        loop {
            if self.gathered_for(node).batch.len() >= LARGE_BYTES {
                self.send_gathered();
            }
            let (some, others) = groups.split_at(count_fitting(groups));
            let names = some.iter().map(TopicFilter::as_str);
            let gathered = self.gathered_for(node);
            gathered.batch.add(message, names, hops, now);
            if others.is_empty() {
                return;
            }
            // The next copy is for groups alone.
            (groups, hops) = (others, hops.max(1));
        }
    }

    /// They wait until the node has all that was gathered for it.
    pub(super) fn await_acceptance(&mut self, node: NodeId, waiting: &[PendingAckId]) {
        self.gathered_for(node).waiting.extend(waiting);
    }

    fn gathered_for(&mut self, node: NodeId) -> &mut Gathered {
        let gathered = &mut self.forwarding.gathered;
        let at = gathered.iter().position(|gathered| gathered.node == node);
        let at = at.unwrap_or_else(|| {
            gathered.push(Gathered {
                node,
                batch: BatchWriter::default(),
                waiting: Vec::new(),
            });
            gathered.len() - 1
        });
        &mut gathered[at]
    }

    /// Puts on the lines what the turn has gathered for them.
    pub(super) fn send_gathered(&mut self) {
        while let Some(gathered) = self.forwarding.gathered.pop() {
            let Gathered {
                node,
                batch,
                waiting,
            } = gathered;
            let sent = match self.shared.neighbours.line(node) {
                Some(line) => line.send(self.number, batch, waiting),
                None => Err(UnackedBatch::new(batch, waiting)),
            };
            match sent {
                Ok(Load::Light) => {}
                Ok(load) => {
                    let loaded = &mut self.forwarding.loaded;
                    loaded.retain(|(other, _)| *other != node);
                    loaded.push((node, load));
                }
                // It is gone. What this may gather goes to nodes that are there.
                Err(orphans) => self.on_orphans(vec![orphans]),
            }
        }
    }

    /// No more is read from a client that publishes faster than a node takes it.
    pub(super) fn hold_for_line(&mut self, session: SessionKey) {
        let entry = self.sessions.get(session);
        let Some(key) = entry.and_then(|entry| entry.connection) else {
            return;
        };
        if self.begin_to_hold(key) {
            self.forwarding.held.push(key);
        }
    }

    /// Some line has room again, or none for another reason. Who publishes to one that has not
    /// is held anew.
    pub(super) fn on_line_load(&mut self) {
        self.forwarding.loaded.clear();
        let held = std::mem::take(&mut self.forwarding.held);
        self.release(held);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn names_of_groups_go_with_as_many_copies_as_they_need() {
        let name = "n".repeat(60_000);
        let groups = (0..10).map(|it| TopicFilter::new(format!("$share/{it}{name}/t")).unwrap());
        let groups: Vec<TopicFilter> = groups.collect();
        assert_eq!(count_fitting(&groups), 4);
        assert_eq!(count_fitting(&groups[8..]), 2);
        assert_eq!(count_fitting(&[]), 0);
    }
}
