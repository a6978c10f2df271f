//! A memory-efficient sorted set of the topic filters to which one session is subscribed, with the
//! totals that the limits apply to.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::mem;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::object::stored_filter;
use quorate_model::routing::route_bytes;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::reserved::{QUEUE_PREFIX, STREAM_PREFIX};
use quorate_model::topic::shape::{Shape, ShapeSet};

use crate::state::quotas::Account;

/// Above this many filters the set switches to a B-tree, for fast insertion. The tree can need
/// about 50% more memory than the vector: if a client subscribes to its filters in sorted order,
/// the tree's nodes are left half empty.
const MAX_VEC_LEN: usize = 1_024;
/// A full vector grows by its length divided by this number. The default doubling would leave up to
/// half of the vector unused.
const GROWTH_DIVISOR: usize = 16;
/// Up to this many filters, the cost of the shared ones is added up on demand.
const MAX_SCANNED_FILTERS: usize = 32;
/// The prefix of shared subscription filters.
const SHARE_PREFIX: &str = "$share/";
const MIN_GROUP_COST: usize = 32;

/// The length of a shared filter's group name, but at least `MIN_GROUP_COST`; 0 for other filters.
/// The pattern is free, because it is about as long as the topics that it matches, or shorter.
pub(crate) fn group_cost(filter: &TopicFilter) -> usize {
    let name = filter.share_group();
    name.map_or(0, |name| name.len().max(MIN_GROUP_COST))
}

#[derive(Debug)]
pub(crate) struct FilterSet {
    filters: Filters,
    /// The total length of all filters in their plain form, in bytes.
    bytes: usize,
    /// The sum of `route_bytes` over all filters, which is also charged to `account`.
    route_bytes: u64,
    /// That of the session's principal. `None` until a client has connected to the session.
    account: Option<Arc<Account>>,
    /// Computed when it is first needed, which for most sessions is never, and then kept current.
    summary: OnceCell<Box<Summary>>,
}

#[derive(Debug, Default)]
struct Summary {
    /// The shapes of the wildcard filters.
    shapes: ShapeSet,
    /// The sum of `group_cost` over all filters.
    group_cost: usize,
}

/// The filters in lexicographic order. Most sessions have only a few filters, and a vector holds
/// those in far less memory than even one B-tree node.
#[derive(Debug)]
enum Filters {
    Sorted(Vec<TopicFilter>),
    #[expect(
        clippy::box_collection,
        reason = "boxing keeps the enum as small as a `Vec`"
    )]
    Tree(Box<BTreeSet<TopicFilter>>),
}

impl FilterSet {
    pub(crate) const fn new() -> Self {
        Self {
            filters: Filters::Sorted(Vec::new()),
            bytes: 0,
            route_bytes: 0,
            account: None,
            summary: OnceCell::new(),
        }
    }

    /// Charges the present and future filters to `account` instead of the previous one.
    pub(crate) fn charge_to(&mut self, account: Arc<Account>) {
        if self.account.as_ref().map(Arc::as_ptr) == Some(Arc::as_ptr(&account)) {
            return;
        }
        let route_bytes = self.route_bytes;
        self.refund_all();
        self.iter().for_each(|filter| account.add_filter(filter));
        self.account = Some(account);
        self.set_route_bytes(route_bytes);
    }

    /// The caller must then remove the filters, or replace the account.
    fn refund_all(&mut self) {
        self.set_route_bytes(0);
        if let Some(account) = &self.account {
            self.iter().for_each(|filter| account.remove_filter(filter));
        }
    }

    fn set_route_bytes(&mut self, route_bytes: u64) {
        // The addition wraps, so it also works for a decrease.
        let change = route_bytes.wrapping_sub(self.route_bytes);
        self.route_bytes = route_bytes;
        if let Some(account) = &self.account {
            account.route_bytes.fetch_add(change, Ordering::Relaxed);
        }
    }

    /// The sum of `route_bytes` over the subscriptions of all sessions on this node that have the
    /// same principal. An anonymous client is a principal of its own.
    pub(crate) fn principal_route_bytes(&self) -> u64 {
        match &self.account {
            Some(account) if !account.is_anonymous() => account.route_bytes.load(Ordering::Relaxed),
            _ => self.route_bytes,
        }
    }

    /// Returns the shapes of the wildcard filters.
    pub(crate) fn shapes(&self) -> &ShapeSet {
        &self.summary().shapes
    }

    /// Returns the sum of `group_cost` over all filters.
    pub(crate) fn group_cost(&self) -> usize {
        if self.len() <= MAX_SCANNED_FILTERS {
            self.shared().map(group_cost).sum()
        } else {
            self.summary().group_cost
        }
    }

    fn summary(&self) -> &Summary {
        self.summary.get_or_init(|| {
            let mut summary = Box::<Summary>::default();
            self.iter().for_each(|filter| summary.add(filter));
            summary
        })
    }

    pub(crate) fn len(&self) -> usize {
        match &self.filters {
            Filters::Sorted(filters) => filters.len(),
            Filters::Tree(filters) => filters.len(),
        }
    }

    /// Returns the total length of all filters.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn contains(&self, filter: &TopicFilter) -> bool {
        match &self.filters {
            Filters::Sorted(filters) => filters.binary_search(filter).is_ok(),
            Filters::Tree(filters) => filters.contains(filter),
        }
    }

    /// Adds `filter` unless it is already present.
    pub(crate) fn insert(&mut self, filter: TopicFilter) {
        if self.filters.insert(filter.clone()) {
            self.bytes += filter.plain().len();
            self.set_route_bytes(self.route_bytes + route_bytes(&filter) as u64);
            if let Some(account) = &self.account {
                account.add_filter(&filter);
            }
            if let Some(summary) = self.summary.get_mut() {
                summary.add(&filter);
            }
        }
    }

    /// Returns whether `filter` was present.
    pub(crate) fn remove(&mut self, filter: &TopicFilter) -> bool {
        let was_present = self.filters.remove(filter);
        if was_present {
            self.bytes -= filter.plain().len();
            self.set_route_bytes(self.route_bytes - route_bytes(filter) as u64);
            if let Some(account) = &self.account {
                account.remove_filter(filter);
            }
            if let Some(summary) = self.summary.get_mut() {
                summary.remove(filter);
            }
        }
        was_present
    }

    /// Removes and returns all filters.
    pub(crate) fn take(&mut self) -> Vec<TopicFilter> {
        self.refund_all();
        self.bytes = 0;
        self.summary = OnceCell::new();
        match mem::replace(&mut self.filters, Filters::Sorted(Vec::new())) {
            Filters::Sorted(filters) => filters,
            Filters::Tree(filters) => filters.into_iter().collect(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &TopicFilter> {
        let (vec_iter, tree_iter) = match &self.filters {
            Filters::Sorted(filters) => (Some(filters.iter()), None),
            Filters::Tree(filters) => (None, Some(filters.iter())),
        };
        vec_iter
            .into_iter()
            .flatten()
            .chain(tree_iter.into_iter().flatten())
    }

    /// The filter to which one in a SUBSCRIBE or UNSUBSCRIBE refers. A session that release 0.3
    /// has put into a group named `queue:NAME` can still renew or end that subscription.
    pub(crate) fn stored_form(&self, requested: TopicFilter) -> TopicFilter {
        if requested.share_group().is_none() || self.contains(&requested) {
            return requested;
        }
        stored_filter(requested)
    }

    /// Returns the shared subscription filters.
    pub(crate) fn shared(&self) -> impl Iterator<Item = &TopicFilter> {
        self.with_prefix(Cow::Borrowed(SHARE_PREFIX))
    }

    /// Returns the subscriptions to queues and streams.
    pub(crate) fn for_objects(&self) -> impl Iterator<Item = &TopicFilter> {
        // All filters of a session have the same tenant.
        let tenant = self
            .iter()
            .next()
            .map(TopicFilter::tenant)
            .unwrap_or_default();
        self.with_prefix(tenant.qualify_topic(QUEUE_PREFIX))
            .chain(self.with_prefix(tenant.qualify_topic(STREAM_PREFIX)))
    }

    pub(crate) fn has_objects(&self) -> bool {
        self.for_objects().next().is_some()
    }

    /// These filters are adjacent in the sort order.
    fn with_prefix(&self, prefix: Cow<'static, str>) -> impl Iterator<Item = &TopicFilter> {
        let (vec_iter, tree_iter) = match &self.filters {
            Filters::Sorted(filters) => {
                let first = filters.partition_point(|filter| filter.as_str() < &*prefix);
                (Some(filters[first..].iter()), None)
            }
            Filters::Tree(filters) => {
                let range = (Bound::Included(&*prefix), Bound::Unbounded);
                (None, Some(filters.range::<str, _>(range)))
            }
        };
        let from_first = vec_iter
            .into_iter()
            .flatten()
            .chain(tree_iter.into_iter().flatten());
        from_first.take_while(move |filter| filter.as_str().starts_with(&*prefix))
    }
}

impl Drop for FilterSet {
    fn drop(&mut self) {
        self.refund_all();
    }
}

impl Summary {
    fn add(&mut self, filter: &TopicFilter) {
        if filter.is_wildcard() {
            self.shapes.add(Shape::of(filter.pattern()));
        }
        self.group_cost += group_cost(filter);
    }

    fn remove(&mut self, filter: &TopicFilter) {
        if filter.is_wildcard() {
            self.shapes.remove(&Shape::of(filter.pattern()));
        }
        self.group_cost -= group_cost(filter);
    }
}

impl Filters {
    /// Returns whether `filter` was newly added.
    fn insert(&mut self, filter: TopicFilter) -> bool {
        match self {
            Self::Sorted(filters) => {
                let Err(index) = filters.binary_search(&filter) else {
                    return false;
                };
                if filters.len() < MAX_VEC_LEN {
                    if filters.len() == filters.capacity() {
                        filters.reserve_exact(1 + filters.len() / GROWTH_DIVISOR);
                    }
                    filters.insert(index, filter);
                } else {
                    let mut tree: BTreeSet<_> = mem::take(filters).into_iter().collect();
                    tree.insert(filter);
                    *self = Self::Tree(Box::new(tree));
                }
                true
            }
            Self::Tree(filters) => filters.insert(filter),
        }
    }

    fn remove(&mut self, filter: &TopicFilter) -> bool {
        match self {
            Self::Sorted(filters) => {
                let Ok(index) = filters.binary_search(filter) else {
                    return false;
                };
                filters.remove(index);
                if filters.len() < filters.capacity() / 2 {
                    filters.shrink_to_fit();
                }
                true
            }
            Self::Tree(filters) => filters.remove(filter),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a shared filter, or an ordinary one that sorts after `$share/`. The `shared`
    /// iterator must yield no ordinary filter, even if the filter starts with `$`.
    fn filter(number: u16) -> TopicFilter {
        let text = match number % 3 {
            0 => format!("$share/g/{number}"),
            1 => format!("a/{number}"),
            _ => format!("$z/{number}"),
        };
        TopicFilter::new(text).unwrap()
    }

    #[test]
    fn set_takes_56_bytes() {
        assert_eq!(size_of::<FilterSet>(), 56);
    }

    proptest! {
        #[test]
        fn behaves_like_btree_set(
            steps in prop::collection::vec((prop::bool::weighted(0.2), 0_u16..5_000), 0..2_000),
        ) {
            let mut set = FilterSet::new();
            let mut tree = BTreeSet::new();
            for (is_remove, number) in steps {
                let filter = filter(number);
                if is_remove {
                    prop_assert_eq!(set.remove(&filter), tree.remove(&filter));
                } else {
                    set.insert(filter.clone());
                    tree.insert(filter.clone());
                }
                prop_assert_eq!(set.len(), tree.len());
                prop_assert!(set.shapes().is_empty());
                prop_assert_eq!(set.contains(&filter), tree.contains(&filter));
            }
            let bytes = tree.iter().map(|filter| filter.as_str().len());
            prop_assert_eq!(set.bytes(), bytes.sum::<usize>());
            let shared: Vec<_> = set.shared().collect();
            prop_assert_eq!(set.group_cost(), shared.len() * MIN_GROUP_COST);
            let expected = tree.iter().filter(|filter| filter.share_group().is_some());
            prop_assert_eq!(shared, expected.collect::<Vec<_>>());
            prop_assert!(set.take().into_iter().eq(tree));
            prop_assert_eq!((set.len(), set.bytes()), (0, 0));
        }
    }
}
