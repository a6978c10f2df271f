//! Paginated listing of the cluster's routes.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::NodeId;
use crate::routing::route_index::Target;
use crate::routing::route_table::RouteTable;
use crate::text::contains_ignore_case;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// A point-in-time copy of the route table that can be scanned without holding a lock.
pub struct RouteList(RouteTable);

impl RouteList {
    pub(crate) const fn new(routes: RouteTable) -> Self {
        Self(routes)
    }

    /// The number of routes. A filter counts once for each node or pseudo node that holds it.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of routes whose filter matches `topic`.
    pub fn count_matching(&self, topic: &TopicName) -> usize {
        let filters = self.0.iter().map(|(key, _)| &key.filter);
        filters.filter(|filter| filter.matches(topic)).count()
    }

    /// Returns up to `limit` filters, in order and starting at `from`, each with its subscribed
    /// nodes. If `topic` is given, only filters that match it are included. Scans all routes.
    pub fn page(
        &self,
        topic: Option<&TopicName>,
        from: Option<&TopicFilter>,
        limit: usize,
    ) -> BTreeMap<TopicFilter, Vec<NodeId>> {
        self.first_matching(limit, |filter| {
            from.is_none_or(|from| filter >= from)
                && topic.is_none_or(|topic| filter.matches(topic))
        })
    }

    /// Like `page`, for the filters that contain `search`. Also returns the number of such routes
    /// or, if only groups are selected, of such groups.
    pub fn search(
        &self,
        (search, groups_only): (&str, bool),
        from: Option<&TopicFilter>,
        limit: usize,
    ) -> (BTreeMap<TopicFilter, Vec<NodeId>>, usize) {
        let is_selected = |filter: &TopicFilter| {
            (!groups_only || filter.share_group().is_some())
                && contains_ignore_case(filter.as_str(), search)
        };
        let filters = self.0.iter().map(|(key, _)| &key.filter);
        let selected = filters.filter(|filter| is_selected(filter));
        let total = match (groups_only, search) {
            (true, _) => selected.collect::<BTreeSet<_>>().len(),
            (false, "") => self.len(),
            (false, _) => selected.count(),
        };
        let is_listed =
            |filter: &TopicFilter| from.is_none_or(|from| filter >= from) && is_selected(filter);
        (self.first_matching(limit, is_listed), total)
    }

    /// Returns the `limit` lowest filters that satisfy `predicate`, each with its nodes.
    fn first_matching(
        &self,
        limit: usize,
        predicate: impl Fn(&TopicFilter) -> bool,
    ) -> BTreeMap<TopicFilter, Vec<NodeId>> {
        let mut page = BTreeMap::<TopicFilter, Vec<NodeId>>::new();
        for (key, _) in self.0.iter() {
            // Skip a filter that sorts after the end of a full page.
            let last_if_full = page.last_key_value().filter(|_| page.len() >= limit);
            if last_if_full.is_some_and(|(last_filter, _)| *last_filter < key.filter)
                || !predicate(&key.filter)
            {
                continue;
            }
            let nodes = page.entry(key.filter.clone()).or_default();
            // List the node that has the subscribers, whether they receive messages directly
            // (`Node`) or read them from the log (`LogReader`). The log's own route names no node,
            // so a filter has none if its only subscribers are persistent sessions that no node
            // serves.
            if key.node != NodeId::LOG
                && let Target::Node(node) | Target::LogReader(node) = Target::from_holder(key.node)
                && !nodes.contains(&node)
            {
                nodes.push(node);
            }
            if page.len() > limit {
                page.pop_last();
            }
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::origin;
    use crate::state::change::Change;
    use crate::state::view::ClusterView;

    fn format_page(page: BTreeMap<TopicFilter, Vec<NodeId>>) -> Vec<String> {
        let format_row = |(filter, nodes): (TopicFilter, Vec<NodeId>)| {
            let nodes: Vec<u64> = nodes.into_iter().map(NodeId::get).collect();
            format!("{filter} {nodes:?}")
        };
        page.into_iter().map(format_row).collect()
    }

    #[test]
    fn paginates_and_filters_by_topic() {
        let mut view = ClusterView::new(1);
        for (node, filters) in [(1, ["a/b", "a/#", "c"]), (2, ["a/+", "a/b", "b"])] {
            for filter in filters {
                let filter = TopicFilter::new(filter).unwrap();
                let origin = origin(node, 1);
                view.apply_change(&Change::RouteAdded { origin, filter });
            }
        }
        let list = view.route_list();
        assert_eq!(
            format_page(list.page(None, None, 2)),
            ["a/# [1]", "a/+ [2]"]
        );
        let from = TopicFilter::new("a/b").unwrap();
        let second_page = list.page(None, Some(&from), 9);
        assert_eq!(format_page(second_page), ["a/b [1, 2]", "b [2]", "c [1]"]);
        let topic = TopicName::new("a/b").unwrap();
        let matching_page = |from, limit| format_page(list.page(Some(&topic), from, limit));
        assert_eq!(matching_page(None, 2), ["a/# [1]", "a/+ [2]"]);
        assert_eq!(matching_page(Some(&from), 9), ["a/b [1, 2]"]);
        assert_eq!(list.count_matching(&topic), 4);
    }
}
