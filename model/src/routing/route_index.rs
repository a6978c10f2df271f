//! An index over the route table that finds the receivers of a topic. It is keyed by *pattern*: the
//! filter without any `$share/GROUP/` prefix. A `node` below may be any holder.
//!
//! When a node goes down or restarts, all its routes are *dropped*. Freeing them at once could take
//! long, so they are only hidden, and later *swept*: freed a few at a time. Each route is stamped
//! with the *generation* in which it was inserted, and is *live* (visible to lookups) unless its
//! holder has been dropped since.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::NodeId;
use crate::routing::route_table::Routes;
use crate::table::Table;
use crate::topic::filter::TopicFilter;
use crate::topic::index::{FilterIndex, MatchCache};

/// Derived from the route table, so it is never part of a snapshot or of the state's hash.
#[derive(Debug)]
pub(crate) struct RouteIndex {
    index: FilterIndex<Targets>,
    /// Incremented by each [`Self::drop_holder`] and stamped on inserted routes.
    generation: Generation,
    /// For holders with unswept routes: the oldest generation that is still live.
    live_from: BTreeMap<NodeId, Generation>,
    /// Dropped routes that may still be in `index`, hidden from lookups.
    unswept: Vec<Table<Routes>>,
}

type Generation = u32;

/// One receiver of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// The node has subscribers to which the publisher forwards directly.
    Node(NodeId),
    /// The node has persistent sessions that read the topic from the message log. Messages that are
    /// not logged are still forwarded to it directly.
    LogReader(NodeId),
    /// The message log must store the message, for the consumers of this plain filter.
    Log(&'a TopicFilter),
    /// One of `members` must receive the message for the shared subscription `filter`.
    Group {
        filter: &'a TopicFilter,
        members: &'a [NodeId],
    },
}

impl Target<'_> {
    /// The target that a route's holder stands for. `holder` must not be the message log.
    pub(crate) const fn from_holder(holder: NodeId) -> Self {
        if holder.is_reader() {
            Self::LogReader(holder.reader_owner())
        } else {
            Self::Node(holder)
        }
    }
}

/// The holders subscribed to one pattern. The common cases, a single node or only the message log,
/// need no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Targets {
    One(NodeId, Generation),
    /// The log's routes are never dropped, so they need no generation.
    Log(TopicFilter),
    Many(Box<Subscribers>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Subscribers {
    /// The message log's non-shared route.
    log: Option<TopicFilter>,
    /// The other holders of non-shared routes. Sorted, like the member list of each group.
    nodes: Vec<(NodeId, Generation)>,
    /// The member nodes of each shared subscription, keyed by the full `$share/GROUP/FILTER`
    /// filter.
    groups: BTreeMap<TopicFilter, Vec<(NodeId, Generation)>>,
}

impl RouteIndex {
    pub(crate) fn new(hash_seed: u64) -> Self {
        Self {
            index: FilterIndex::new(hash_seed),
            generation: 0,
            live_from: BTreeMap::new(),
            unswept: Vec::new(),
        }
    }

    pub(crate) fn insert(&mut self, filter: &TopicFilter, node: NodeId) {
        // Free one dropped route per insert, so that the index does not grow while it holds any.
        self.sweep(1);
        let generation = self.generation;
        self.index
            .get_or_insert_filter_with(filter, || Targets::new(filter, node, generation))
            .add(filter, node, generation);
    }

    /// Hides all `routes` of `node` at once and leaves their removal to [`Self::sweep`].
    pub(crate) fn drop_holder(&mut self, node: NodeId, routes: Table<Routes>) {
        assert_ne!(node, NodeId::LOG, "the log's routes are removed one by one");
        self.generation += 1;
        self.live_from.insert(node, self.generation);
        self.unswept.push(routes);
        self.index.invalidate_caches();
    }

    /// Frees up to `limit` dropped routes. Does not change the result of any lookup.
    pub(crate) fn sweep(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(routes) = self.unswept.last_mut() else {
                self.live_from.clear();
                return;
            };
            let Some(key) = routes.pop_first() else {
                self.unswept.pop();
                continue;
            };
            // Keep the route if the holder has added it again since the drop: it then has a live
            // stamp.
            let targets = self.index.get(key.filter.pattern());
            let stamp = targets.and_then(|targets| targets.generation_of(&key.filter, key.node));
            if stamp.is_some_and(|stamp| !self.is_live(key.node, stamp)) {
                self.remove(&key.filter, key.node);
            }
        }
    }

    fn is_live(&self, node: NodeId, generation: Generation) -> bool {
        self.live_from
            .get(&node)
            .is_none_or(|oldest_live| generation >= *oldest_live)
    }

    fn for_each_live(&self, targets: &Targets, visit: &mut impl FnMut(Target<'_>)) {
        match targets {
            Targets::One(node, generation) => {
                if self.is_live(*node, *generation) {
                    visit(Target::from_holder(*node));
                }
            }
            Targets::Log(filter) => visit(Target::Log(filter)),
            Targets::Many(subscribers) => {
                if let Some(filter) = &subscribers.log {
                    visit(Target::Log(filter));
                }
                for (node, generation) in &subscribers.nodes {
                    if self.is_live(*node, *generation) {
                        visit(Target::from_holder(*node));
                    }
                }
                let mut live = Vec::new();
                for (filter, stamped) in &subscribers.groups {
                    live.clear();
                    for (node, generation) in stamped {
                        if self.is_live(*node, *generation) {
                            live.push(*node);
                        }
                    }
                    if !live.is_empty() {
                        let members = live.as_slice();
                        visit(Target::Group { filter, members });
                    }
                }
            }
        }
    }

    fn describe_live(&self, targets: Option<&Targets>) -> Vec<String> {
        let mut live = Vec::new();
        if let Some(targets) = targets {
            let mut describe = |target: Target<'_>| live.push(format!("{target:?}"));
            self.for_each_live(targets, &mut describe);
        }
        live
    }

    pub(crate) fn remove(&mut self, filter: &TopicFilter, node: NodeId) {
        let Some(targets) = self.index.get_mut(filter.pattern()) else {
            return;
        };
        // Remove the pattern itself once its last route is gone.
        if targets.remove(filter, node) {
            let _ = self.index.remove(filter.pattern());
        }
    }

    pub(crate) fn for_each_target(&self, topic: &str, mut visit: impl FnMut(Target<'_>)) {
        self.index
            .for_each_match(topic, |targets| self.for_each_live(targets, &mut visit));
    }

    /// Returns the targets of `topic`, converted by `map_target`, from `cache` if it is still
    /// valid.
    pub(crate) fn cached_targets<'cache, R>(
        &self,
        topic: &str,
        cache: &'cache mut MatchCache<R>,
        mut map_target: impl FnMut(Target<'_>) -> R,
    ) -> &'cache [R] {
        cache.get_or_compute(&self.index, topic, |results| {
            self.for_each_target(topic, |target| results.push(map_target(target)));
        })
    }

    /// Asserts that the index holds exactly these rows, apart from hidden, unswept routes.
    pub(crate) fn validate<'a>(&self, rows: impl Iterator<Item = (&'a TopicFilter, NodeId)>) {
        let mut expected = BTreeMap::<&str, Targets>::new();
        for (filter, node) in rows {
            expected
                .entry(filter.pattern())
                .and_modify(|targets| targets.add(filter, node, self.generation))
                .or_insert_with(|| Targets::new(filter, node, self.generation));
        }
        let unswept = self.unswept.iter().flat_map(|routes| routes.iter());
        let mut patterns: BTreeSet<&str> = unswept.map(|(key, _)| key.filter.pattern()).collect();
        patterns.retain(|pattern| self.index.get(pattern).is_some());
        patterns.extend(expected.keys().copied());
        assert_eq!(self.index.len(), patterns.len(), "patterns in the index");
        for pattern in patterns {
            let actual = self.index.get(pattern);
            let expected_targets = expected.get(pattern);
            assert_eq!(
                self.describe_live(actual),
                self.describe_live(expected_targets),
                "{pattern}"
            );
            // A single non-shared route must be stored without an allocation.
            if let Some(Targets::Many(subscribers)) = actual {
                let plain_routes = subscribers.nodes.len() + usize::from(subscribers.log.is_some());
                assert!(
                    plain_routes > 1 || !subscribers.groups.is_empty(),
                    "{pattern}"
                );
            }
        }
        self.index.validate();
    }
}

impl Targets {
    fn new(filter: &TopicFilter, node: NodeId, generation: Generation) -> Self {
        if is_plain_log_route(filter, node) {
            return Self::Log(filter.clone());
        }
        if filter.share_group().is_none() {
            return Self::One(node, generation);
        }
        let mut subscribers = Subscribers::default();
        subscribers.add(filter, node, generation);
        Self::Many(Box::new(subscribers))
    }

    fn add(&mut self, filter: &TopicFilter, node: NodeId, generation: Generation) {
        let is_shared = filter.share_group().is_some();
        match self {
            Self::One(existing, stamp) if *existing == node && !is_shared => *stamp = generation,
            Self::One(existing, stamp) => {
                let mut subscribers = Subscribers {
                    nodes: vec![(*existing, *stamp)],
                    ..Subscribers::default()
                };
                subscribers.add(filter, node, generation);
                *self = Self::Many(Box::new(subscribers));
            }
            Self::Log(_) if is_plain_log_route(filter, node) => {}
            Self::Log(existing) => {
                let mut subscribers = Subscribers {
                    log: Some(existing.clone()),
                    nodes: Vec::with_capacity(1),
                    groups: BTreeMap::new(),
                };
                subscribers.add(filter, node, generation);
                *self = Self::Many(Box::new(subscribers));
            }
            Self::Many(subscribers) => subscribers.add(filter, node, generation),
        }
    }

    /// Removes the route. Returns `true` if no targets remain.
    fn remove(&mut self, filter: &TopicFilter, node: NodeId) -> bool {
        match self {
            Self::One(existing, _) => *existing == node && filter.share_group().is_none(),
            Self::Log(_) => is_plain_log_route(filter, node),
            Self::Many(subscribers) => {
                subscribers.remove(filter, node);
                if !subscribers.groups.is_empty() {
                    return false;
                }
                match (&subscribers.log, &subscribers.nodes[..]) {
                    (None, []) => return true,
                    (None, &[(only, generation)]) => *self = Self::One(only, generation),
                    (Some(log), []) => *self = Self::Log(log.clone()),
                    _ => {}
                }
                false
            }
        }
    }

    /// The generation of the node's route for `filter`.
    fn generation_of(&self, filter: &TopicFilter, node: NodeId) -> Option<Generation> {
        let is_shared = filter.share_group().is_some();
        let stamped = match self {
            Self::One(existing, generation) => {
                return (*existing == node && !is_shared).then_some(*generation);
            }
            Self::Log(_) => return None,
            Self::Many(subscribers) if is_shared => subscribers.groups.get(filter)?,
            Self::Many(subscribers) => &subscribers.nodes,
        };
        let index = stamped.binary_search_by_key(&node, |entry| entry.0);
        index.ok().map(|index| stamped[index].1)
    }
}

impl Subscribers {
    fn add(&mut self, filter: &TopicFilter, node: NodeId, generation: Generation) {
        if is_plain_log_route(filter, node) {
            self.log = Some(filter.clone());
            return;
        }
        let stamped = if filter.share_group().is_some() {
            // Most groups have members on one or two nodes.
            let members = self.groups.entry(filter.clone());
            members.or_insert_with(|| Vec::with_capacity(2))
        } else {
            &mut self.nodes
        };
        match stamped.binary_search_by_key(&node, |entry| entry.0) {
            Ok(index) => stamped[index].1 = generation,
            Err(index) => stamped.insert(index, (node, generation)),
        }
    }

    fn remove(&mut self, filter: &TopicFilter, node: NodeId) {
        if is_plain_log_route(filter, node) {
            self.log = None;
            return;
        }
        if filter.share_group().is_none() {
            return self.nodes.retain(|(existing, _)| *existing != node);
        }
        if let Some(members) = self.groups.get_mut(filter) {
            members.retain(|(existing, _)| *existing != node);
            if members.is_empty() {
                self.groups.remove(filter);
            }
        }
    }
}

fn is_plain_log_route(filter: &TopicFilter, holder: NodeId) -> bool {
    holder == NodeId::LOG && filter.share_group().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Incarnation;
    use crate::routing::route_table::RouteKey;

    #[test]
    fn dropped_shared_routes_are_hidden_without_being_visited() {
        let node = NodeId::new(1);
        let other = NodeId::new(2);
        let filters = ["$share/g/a", "$share/g/b"].map(|text| TopicFilter::new(text).unwrap());
        let mut index = RouteIndex::new(1);
        let mut routes = Table::<Routes>::default();
        for filter in filters.clone() {
            index.insert(&filter, node);
            routes.insert(RouteKey { node, filter }, Incarnation::new(1));
        }
        index.insert(&filters[0], other);
        index.drop_holder(node, routes);
        for (patterns, swept) in [(2, 0), (1, 2)] {
            index.sweep(swept);
            assert_eq!(index.index.len(), patterns);
            index.validate([(&filters[0], other)].into_iter());
        }
    }

    #[test]
    fn dropped_routes_vanish_at_once_and_are_freed_gradually() {
        let node = NodeId::new(1);
        let other = NodeId::new(2);
        let filters = ["$share/g/x", "a", "b", "c/#", "x", "y", "z"]
            .map(|text| TopicFilter::new(text).unwrap());
        let mut index = RouteIndex::new(1);
        let mut routes = Table::<Routes>::default();
        for filter in filters.clone() {
            index.insert(&filter, node);
            routes.insert(RouteKey { node, filter }, Incarnation::new(1));
        }
        let [group, .., y, z] = &filters;
        index.insert(y, other);
        let mut cache = MatchCache::new(1);
        assert_eq!(index.cached_targets("a", &mut cache, |_| true).len(), 1);

        index.drop_holder(node, routes);
        assert_eq!(index.index.len(), 6);
        assert!(index.cached_targets("a", &mut cache, |_| true).is_empty());
        index.validate([(y, other)].into_iter());

        // Routes of the node's next incarnation survive the sweep.
        for filter in [group, y, z] {
            index.insert(filter, node);
        }
        for _ in &filters {
            index.sweep(1);
            index.validate([(group, node), (y, node), (y, other), (z, node)].into_iter());
        }
        assert!(index.unswept.is_empty() && index.live_from.is_empty());
    }
}
