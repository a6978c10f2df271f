//! All routes at one moment, for those who want to read them.

use std::collections::BTreeMap;

use crate::ids::NodeId;
use crate::routing::route_index::Target;
use crate::routing::route_table::RouteTable;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

pub struct RouteList(RouteTable);

impl RouteList {
    pub(crate) const fn new(routes: RouteTable) -> Self {
        Self(routes)
    }

    /// Routes, one for each filter and node.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many there are whose filters match the topic.
    pub fn count_matching(&self, topic: &TopicName) -> usize {
        let filters = self.0.iter().map(|(key, _)| &key.filter);
        filters.filter(|filter| filter.matches(topic)).count()
    }

    /// The first `limit` filters from that one on, with the nodes that want them; of those that
    /// match the topic, if there is one. Looks at every route there is.
    pub fn page(
        &self,
        topic: Option<&TopicName>,
        from: Option<&TopicFilter>,
        limit: usize,
    ) -> BTreeMap<TopicFilter, Vec<NodeId>> {
        self.first(limit, |filter| {
            from.is_none_or(|from| filter >= from)
                && topic.is_none_or(|topic| filter.matches(topic))
        })
    }

    fn first(
        &self,
        limit: usize,
        is_wanted: impl Fn(&TopicFilter) -> bool,
    ) -> BTreeMap<TopicFilter, Vec<NodeId>> {
        let mut first = BTreeMap::<TopicFilter, Vec<NodeId>>::new();
        for (key, _) in self.0.iter() {
            let last = first.last_key_value().filter(|_| first.len() >= limit);
            if last.is_some_and(|(last, _)| *last < key.filter) || !is_wanted(&key.filter) {
                continue;
            }
            let nodes = first.entry(key.filter.clone()).or_default();
            // What only sessions want that nobody serves is in the log, and goes nowhere.
            if let Target::Node(node) | Target::Reader(node) = Target::of(key.node)
                && !nodes.contains(&node)
            {
                nodes.push(node);
            }
            if first.len() > limit {
                first.pop_last();
            }
        }
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Incarnation, Origin};
    use crate::state::change::Change;
    use crate::state::view::ClusterView;

    fn shown(found: BTreeMap<TopicFilter, Vec<NodeId>>) -> Vec<String> {
        let line = |(filter, nodes): (TopicFilter, Vec<NodeId>)| {
            let nodes: Vec<u64> = nodes.into_iter().map(NodeId::get).collect();
            format!("{filter} {nodes:?}")
        };
        found.into_iter().map(line).collect()
    }

    #[test]
    fn page_after_page_and_by_topic() {
        let mut view = ClusterView::new(1);
        for (node, filters) in [(1, ["a/b", "a/#", "c"]), (2, ["a/+", "a/b", "b"])] {
            for filter in filters {
                let filter = TopicFilter::new(filter).unwrap();
                let incarnation = Incarnation::new(1);
                let node = NodeId::new(node);
                let origin = Origin { node, incarnation };
                view.fold(&Change::RouteAdded { origin, filter });
            }
        }
        let list = view.route_list();
        assert_eq!(shown(list.page(None, None, 2)), ["a/# [1]", "a/+ [2]"]);
        let from = TopicFilter::new("a/b").unwrap();
        let rest = list.page(None, Some(&from), 9);
        assert_eq!(shown(rest), ["a/b [1, 2]", "b [2]", "c [1]"]);
        let topic = TopicName::new("a/b").unwrap();
        let found = |from, limit| shown(list.page(Some(&topic), from, limit));
        assert_eq!(found(None, 2), ["a/# [1]", "a/+ [2]"]);
        assert_eq!(found(Some(&from), 9), ["a/b [1, 2]"]);
        assert_eq!(list.count_matching(&topic), 4);
    }
}
