//! Paginated listing of the cluster's routes.

use std::collections::BTreeMap;

use crate::ids::{NodeId, TenantId};
use crate::routing::route_table::{RouteTable, Row, Rows, Section};
use crate::tenant::{self, NameRange};
use crate::text::contains_ignore_case;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// A point-in-time copy of the route table that can be scanned without holding a lock.
pub struct RouteList(RouteTable);

impl RouteList {
    pub(crate) const fn new(routes: RouteTable) -> Self {
        Self(routes)
    }

    /// Returns up to `limit` filters that match `topic`, in order from the stored text `from` on,
    /// each with its subscribed nodes. Also returns the number of matching filters.
    pub fn matching(
        &self,
        topic: &TopicName,
        from: &str,
        limit: usize,
    ) -> (BTreeMap<TopicFilter, Vec<NodeId>>, usize) {
        let mut filters = Vec::new();
        let mut total = 0;
        self.0
            .for_each_match(topic.as_str(), Rows::All, &mut |row| {
                if !has_routes(row) {
                    return;
                }
                total += 1;
                let filter = row.filter();
                if filter.as_str() >= from {
                    filters.push(filter);
                }
            });
        (self.page(filters, limit), total)
    }

    /// Like `matching`, for the tenant's shared filters that contain `search`.
    pub fn search_groups(
        &self,
        tenant: TenantId,
        search: &str,
        from: &str,
        limit: usize,
    ) -> (BTreeMap<TopicFilter, Vec<NodeId>>, usize) {
        let groups = self.groups(tenant, search, from).take(limit).collect();
        let total = self.groups(tenant, search, "").count();
        (self.page(groups, limit), total)
    }

    /// Like `matching`, for the tenant's filters that contain `search`. Scans all its routes unless
    /// that is empty, there are no other tenants, and no dropped routes await the sweep.
    pub fn search(
        &self,
        tenant: TenantId,
        search: &str,
        from: &str,
        limit: usize,
    ) -> (BTreeMap<TopicFilter, Vec<NodeId>>, usize) {
        let mut filters: Vec<TopicFilter> = self.groups(tenant, search, from).take(limit).collect();
        if search.is_empty() {
            for section in Section::ALL {
                let select = |row: Row<'_>| is_plain_match(row, "").then(|| row.filter());
                let ranges = tenant.ranges().into_iter();
                let rows = ranges.flat_map(|range| self.0.scan_range(section, range, from, select));
                filters.extend(rows.flatten().take(limit));
            }
            let counts = |range: NameRange| self.filter_counts(range);
            let total = match self.0.filter_count() {
                Some(all) => tenant.part_of(all, counts),
                None => tenant.ranges().into_iter().flat_map(counts).sum(),
            };
            return (self.page(filters, limit), total);
        }
        let mut total = self.groups(tenant, search, "").count();
        for section in Section::ALL {
            let max_len = filters.len().saturating_add(limit);
            for range in tenant.ranges() {
                let counts = self.0.scan_range(section, range, "", |row| {
                    let is_match = is_plain_match(row, search);
                    let has_room = filters.len() < max_len;
                    if is_match && has_room && row.plain_filter() >= Some(from.as_bytes()) {
                        filters.push(row.filter());
                    }
                    usize::from(is_match)
                });
                total += counts.sum::<usize>();
            }
        }
        (self.page(filters, limit), total)
    }

    /// The tenant's filters that begin with the stored text `start`, in no particular order.
    pub fn starting_with(
        &self,
        tenant: TenantId,
        start: &str,
    ) -> impl Iterator<Item = TopicFilter> {
        let has_start = move |filter: &TopicFilter| filter.as_str().starts_with(start);
        let unshared = Section::ALL.into_iter().flat_map(move |section| {
            tenant.ranges().into_iter().flat_map(move |range| {
                let select = |row: Row<'_>| row.plain_filter().map(|_| row.filter());
                let rows = self.0.scan_range(section, range, start, select);
                rows.flatten().take_while(has_start)
            })
        });
        let groups = self.groups(tenant, "", start).take_while(has_start);
        groups.chain(unshared)
    }

    /// For each row in `range`, shared or not, one if it is listed and otherwise zero.
    fn filter_counts(&self, range: NameRange) -> impl Iterator<Item = usize> {
        Section::ALL.into_iter().flat_map(move |section| {
            let count = |row: Row<'_>| usize::from(has_routes(row));
            self.0.scan_range(section, range.clone(), "", count)
        })
    }

    /// Groups are sorted by their names, so this visits those of all tenants.
    fn groups(
        &self,
        tenant: TenantId,
        search: &str,
        from: &str,
    ) -> impl Iterator<Item = TopicFilter> {
        self.0.groups(from).filter(move |group| {
            group.tenant() == tenant
                && contains_ignore_case(group.plain().as_bytes(), search)
                && self.0.holders_of(group).count() > 0
        })
    }

    /// The `limit` lowest of `filters`, each with the nodes that have its subscribers. A filter has
    /// none if its only subscribers are persistent sessions that no node serves.
    fn page(
        &self,
        mut filters: Vec<TopicFilter>,
        limit: usize,
    ) -> BTreeMap<TopicFilter, Vec<NodeId>> {
        filters.sort_unstable();
        filters.truncate(limit);
        let with_nodes = filters.into_iter().map(|filter| {
            let holders = self.0.holders_of(&filter);
            let nodes = holders.map(|holder| holder.node.reader_owner());
            let mut nodes: Vec<NodeId> = nodes.filter(|node| node.is_real_node()).collect();
            nodes.sort_unstable();
            nodes.dedup();
            (filter, nodes)
        });
        with_nodes.collect()
    }
}

fn has_routes(row: Row<'_>) -> bool {
    row.holders().next().is_some()
}

/// Whether the row has routes, and its filter is unshared and contains `search`.
fn is_plain_match(row: Row<'_>, search: &str) -> bool {
    let Some(text) = row.plain_filter() else {
        return false;
    };
    contains_ignore_case(tenant::plain_bytes(text), search) && has_routes(row)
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
            format_page(list.search(TenantId::DEFAULT, "", "", 2).0),
            ["a/# [1]", "a/+ [2]"]
        );
        let from = "a/b";
        let second_page = list.search(TenantId::DEFAULT, "", from, 9).0;
        assert_eq!(format_page(second_page), ["a/b [1, 2]", "b [2]", "c [1]"]);
        let topic = TopicName::new("a/b").unwrap();
        let matching_page = |from, limit| format_page(list.matching(&topic, from, limit).0);
        assert_eq!(matching_page("", 2), ["a/# [1]", "a/+ [2]"]);
        assert_eq!(matching_page(from, 9), ["a/b [1, 2]"]);
        assert_eq!(list.matching(&topic, "", 1).1, 3);
        let (page, total) = list.search(TenantId::DEFAULT, "A/", from, 9);
        assert_eq!(format_page(page), ["a/b [1, 2]"]);
        assert_eq!(total, 3);
        assert_eq!(list.search(TenantId::DEFAULT, "", "", 1).1, 5);

        let node = NodeId::new(2);
        view.apply_change(&Change::RoutesDropped { node });
        assert_eq!(view.route_list().search(TenantId::DEFAULT, "", "", 1).1, 3);
    }

    #[test]
    fn pages_totals_and_searches_cover_one_tenant() {
        let mut view = ClusterView::new(1);
        // Each tenant has the first of these, so that either side of the default one is shorter.
        let all = ["$SYS/#", "$share/g/a", "a/+", "b"];
        for counts in [[4, 1, 2], [4, 4, 3]] {
            for (id, count) in (0..).zip(counts) {
                for filter in &all[..count] {
                    let filter = TopicFilter::in_tenant(TenantId::new(id), filter).unwrap();
                    let origin = origin(1, 1);
                    view.apply_change(&Change::RouteAdded { origin, filter });
                }
            }
            let list = view.route_list();
            for (id, count) in (0..).zip(counts) {
                let tenant = TenantId::new(id);
                let (page, total) = list.search(tenant, "", "", 9);
                assert_eq!((page.len(), total), (count, count));
                assert!(page.keys().all(|filter| filter.tenant() == tenant));
                for (index, from) in page.keys().enumerate() {
                    let plain = from.plain();
                    let start = TopicFilter::qualify_start(tenant, &plain);
                    let (rest, _) = list.search(tenant, "", &start, 9);
                    assert_eq!(rest.len(), count - index);
                    for end in 0..plain.len() {
                        let start = TopicFilter::qualify_start(tenant, &plain[..end]);
                        assert!(list.search(tenant, "", &start, 9).0.contains_key(from));
                    }
                }
                let groups = usize::from(count > 1);
                assert_eq!(list.search_groups(tenant, "g/a", "", 9).1, groups);
                assert_eq!(list.search(tenant, "sys", "", 9).1, 1);
                assert_eq!(list.search(tenant, "0000", "", 9).1, 0);
            }
        }
    }
}
