//! Which nodes want a topic: the filter index over the route table.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::NodeId;
use crate::state::schema::{RouteKey, Routes};
use crate::state::table::Table;
use crate::topic::filter::TopicFilter;
use crate::topic::index::{FilterIndex, MatchCache};

/// Derived from the route table; never part of a snapshot or a digest.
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
    /// The node has subscribers of its own.
    Node(NodeId),
    /// The node has clients that read it from the message log. They get there what has to arrive,
    /// and the rest from whoever publishes it.
    Reader(NodeId),
    /// It is to be kept in the message log.
    Log,
    /// One of these nodes takes the message for the group of that filter.
    Group {
        filter: &'a TopicFilter,
        members: &'a [NodeId],
    },
}

impl Target<'_> {
    /// What it means that a route has that holder.
    pub(crate) const fn of(holder: NodeId) -> Self {
        match holder {
            NodeId::LOG => Self::Log,
            reader if reader.is_reader() => Self::Reader(reader.of_reader()),
            node => Self::Node(node),
        }
    }
}

/// Who subscribed to one pattern. Most patterns have one node and no groups:
/// that case takes no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Targets {
    One(NodeId, Generation),
    Many(Box<Subscribers>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Subscribers {
    /// In ascending order, like the members of every group.
    nodes: Vec<(NodeId, Generation)>,
    /// By their shared filters: two of one name are two groups if their patterns differ.
    groups: BTreeMap<TopicFilter, Vec<NodeId>>,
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
        // Keeps the index from growing while it holds garbage.
        self.sweep(1);
        let generation = self.generation;
        self.index
            .get_or_insert_filter_with(filter, || Targets::new(filter, node, generation))
            .add(filter, node, generation);
    }

    /// Hides all `routes` of `node` at once and leaves their removal to [`Self::sweep`].
    pub(crate) fn drop_holder(&mut self, node: NodeId, routes: Table<Routes>) {
        // Lookups borrow a group's member list, so it cannot contain hidden members.
        let filter = TopicFilter::least_shared();
        for (key, _) in routes.range(RouteKey { node, filter }..) {
            if key.filter.share_group().is_none() {
                break;
            }
            self.remove(&key.filter, node);
        }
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
            let Some(key) = routes.first().map(|(key, _)| key.clone()) else {
                self.unswept.pop();
                continue;
            };
            routes.remove(&key);
            // The holder may have added the route again since.
            let targets = self.index.get(key.filter.pattern());
            let generation = targets.and_then(|targets| targets.generation_of(key.node));
            let is_hidden = generation.is_some_and(|it| !self.is_live(key.node, it));
            if is_hidden && key.filter.share_group().is_none() {
                self.remove(&key.filter, key.node);
            }
        }
    }

    fn is_live(&self, node: NodeId, generation: Generation) -> bool {
        self.live_from
            .get(&node)
            .is_none_or(|from| generation >= *from)
    }

    fn for_each_live<'a>(&self, targets: &'a Targets, found: &mut impl FnMut(Target<'a>)) {
        match targets {
            Targets::One(node, generation) => {
                if self.is_live(*node, *generation) {
                    found(Target::of(*node));
                }
            }
            Targets::Many(subscribers) => {
                for (node, generation) in &subscribers.nodes {
                    if self.is_live(*node, *generation) {
                        found(Target::of(*node));
                    }
                }
                for (filter, members) in &subscribers.groups {
                    found(Target::Group { filter, members });
                }
            }
        }
    }

    fn live_targets<'a>(&self, targets: Option<&'a Targets>) -> Vec<Target<'a>> {
        let mut live = Vec::new();
        if let Some(targets) = targets {
            self.for_each_live(targets, &mut |target| live.push(target));
        }
        live
    }

    pub(crate) fn remove(&mut self, filter: &TopicFilter, node: NodeId) {
        let Some(targets) = self.index.get_mut(filter.pattern()) else {
            return;
        };
        if targets.remove(filter, node) {
            let _ = self.index.remove(filter.pattern());
        }
    }

    pub(crate) fn for_each_target(&self, topic: &str, mut found: impl FnMut(Target<'_>)) {
        self.index
            .for_each_match(topic, |targets| self.for_each_live(targets, &mut found));
    }

    pub(crate) fn cached_targets<'cache, R>(
        &self,
        topic: &str,
        cache: &'cache mut MatchCache<R>,
        mut make: impl FnMut(Target<'_>) -> R,
    ) -> &'cache [R] {
        cache.get_or_compute(&self.index, topic, |results| {
            self.for_each_target(topic, |target| results.push(make(target)));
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
            let (found, wanted) = (self.index.get(pattern), expected.get(pattern));
            assert_eq!(
                self.live_targets(found),
                self.live_targets(wanted),
                "{pattern}"
            );
            if let Some(Targets::Many(many)) = found {
                assert!(many.nodes.len() > 1 || !many.groups.is_empty(), "{pattern}");
            }
        }
        self.index.validate();
    }
}

impl Targets {
    fn new(filter: &TopicFilter, node: NodeId, generation: Generation) -> Self {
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
            Self::One(present, stamp) if *present == node && !is_shared => *stamp = generation,
            Self::One(present, stamp) => {
                let mut subscribers = Subscribers {
                    nodes: vec![(*present, *stamp)],
                    groups: BTreeMap::new(),
                };
                subscribers.add(filter, node, generation);
                *self = Self::Many(Box::new(subscribers));
            }
            Self::Many(subscribers) => subscribers.add(filter, node, generation),
        }
    }

    /// Says whether nobody is left.
    fn remove(&mut self, filter: &TopicFilter, node: NodeId) -> bool {
        match self {
            Self::One(present, _) => *present == node && filter.share_group().is_none(),
            Self::Many(subscribers) => {
                subscribers.remove(filter, node);
                if let ([last], true) = (&subscribers.nodes[..], subscribers.groups.is_empty()) {
                    *self = Self::One(last.0, last.1);
                    return false;
                }
                subscribers.is_empty()
            }
        }
    }

    /// The generation of the node's non-shared route.
    fn generation_of(&self, node: NodeId) -> Option<Generation> {
        match self {
            Self::One(present, generation) => (*present == node).then_some(*generation),
            Self::Many(subscribers) => {
                let place = subscribers.nodes.binary_search_by_key(&node, |it| it.0);
                place.ok().map(|place| subscribers.nodes[place].1)
            }
        }
    }
}

impl Subscribers {
    fn add(&mut self, filter: &TopicFilter, node: NodeId, generation: Generation) {
        if filter.share_group().is_none() {
            match self.nodes.binary_search_by_key(&node, |it| it.0) {
                Ok(place) => self.nodes[place].1 = generation,
                Err(place) => self.nodes.insert(place, (node, generation)),
            }
            return;
        }
        let nodes = self.groups.entry(filter.clone()).or_default();
        if let Err(place) = nodes.binary_search(&node) {
            nodes.insert(place, node);
        }
    }

    fn remove(&mut self, filter: &TopicFilter, node: NodeId) {
        if filter.share_group().is_none() {
            return self.nodes.retain(|(present, _)| *present != node);
        }
        if let Some(members) = self.groups.get_mut(filter) {
            members.retain(|present| *present != node);
            if members.is_empty() {
                self.groups.remove(filter);
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.groups.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Incarnation;

    #[test]
    fn dropped_routes_vanish_at_once_and_are_freed_gradually() {
        let (node, other) = (NodeId::new(1), NodeId::new(2));
        let filters = ["$share/g/x", "a", "b", "c/#", "x", "y", "z"]
            .map(|text| TopicFilter::new(text).unwrap());
        let (mut index, mut routes) = (RouteIndex::new(1), Table::<Routes>::default());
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
