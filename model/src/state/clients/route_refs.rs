//! Counts the subscriptions and groups that need each route of a pseudo node.
//!
//! A route's presence in the route table stands for its first reference. Most routes have no other,
//! so only the *extra* ones are counted here.

use std::collections::BTreeMap;

use crate::ids::{Digest, NodeId, Origin};
use crate::packed::{Counters, PackedMap};
use crate::routing::holders::digest_seed;
use crate::topic::filter::TopicFilter;

/// The extra references by holder and filter.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct RouteRefs(BTreeMap<NodeId, Counters>);

impl RouteRefs {
    fn counters(&mut self, holder: NodeId) -> &mut Counters {
        let new = || Counters::new(digest_seed(Origin::of_pseudo_node(holder)));
        self.0.entry(holder).or_insert_with(new)
    }

    pub(in crate::state) fn add_extra(&mut self, holder: NodeId, filter: &TopicFilter) {
        self.counters(holder).add(filter.as_str(), 1);
    }

    pub(in crate::state) fn has_extra(&self, holder: NodeId, filter: &TopicFilter) -> bool {
        self.extra(holder, filter) > 0
    }

    pub(in crate::state) fn extra(&self, holder: NodeId, filter: &TopicFilter) -> u64 {
        let counters = self.0.get(&holder);
        counters.map_or(0, |counters| counters.get(filter.as_str()))
    }

    /// Returns `false` if there is no extra reference.
    pub(in crate::state) fn remove_extra(&mut self, holder: NodeId, filter: &TopicFilter) -> bool {
        let has_extra = self.has_extra(holder, filter);
        if has_extra {
            self.counters(holder).subtract(filter.as_str(), 1);
        }
        has_extra
    }

    /// Forgets the references to the routes of `holder`, which the caller is about to drop.
    pub(in crate::state) fn remove_holder(&mut self, holder: NodeId) {
        self.0.remove(&holder);
    }

    /// Each extra reference adds as much as its route adds to the digest of the route table.
    pub(in crate::state) fn digest(&self) -> Digest {
        let digests = self.0.values().map(Counters::digest);
        digests.fold(Digest::EMPTY, Digest::with)
    }

    /// For each holder, the counters by the text of the filter.
    pub(in crate::state) fn maps(&self) -> impl Iterator<Item = (NodeId, &PackedMap)> {
        let holders = self.0.iter();
        holders.map(|(holder, counters)| (*holder, counters.rows()))
    }

    pub(super) fn append_page(&mut self, holder: NodeId, page: &[u8]) -> Option<()> {
        self.counters(holder).append_page(page)
    }
}
