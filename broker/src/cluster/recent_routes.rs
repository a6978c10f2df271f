//! Remembers when this node's routes were added, until every node has applied them. A subscription
//! that shares an existing route then waits only for that route, and not for later entries.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_model::ids::Revision;
use quorate_model::topic::filter::TopicFilter;

/// Holds the routes that were added since the visibility watermark, which trails by at most the
/// time that it takes to mark a node down.
#[derive(Debug, Default)]
pub(crate) struct RecentRoutes(Mutex<Index>);

#[derive(Debug, Default)]
struct Index {
    /// Each filter is also listed in `by_revision`, under this revision.
    by_filter: BTreeMap<TopicFilter, Revision>,
    by_revision: BTreeMap<Revision, Vec<TopicFilter>>,
}

impl RecentRoutes {
    /// Records that an `AddRoute` has committed. Reactors may report revisions out of order.
    pub(crate) fn record(&self, filter: &TopicFilter, revision: Revision, watermark: Revision) {
        let mut index = self.0.lock();
        let latest = index.by_filter.entry(filter.clone()).or_default();
        *latest = revision.max(*latest);
        let added = index.by_revision.entry(revision).or_default();
        added.push(filter.clone());
        drop(index);
        self.forget_visible(watermark);
    }

    pub(crate) fn forget_visible(&self, watermark: Revision) {
        let mut index = self.0.lock();
        let Index {
            by_filter,
            by_revision,
        } = &mut *index;
        while let Some(oldest) = by_revision.first_entry()
            && *oldest.key() <= watermark
        {
            let (revision, filters) = oldest.remove_entry();
            for filter in filters {
                if by_filter.get(&filter) == Some(&revision) {
                    by_filter.remove(&filter);
                }
            }
        }
        debug_assert!(
            !by_revision.is_empty() || by_filter.is_empty(),
            "a visible route is still remembered"
        );
    }

    /// The revision at which the route was last added, or zero if it is known to be visible.
    pub(crate) fn revision(&self, filter: &TopicFilter) -> Revision {
        let index = self.0.lock();
        index.by_filter.get(filter).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_is_remembered_until_its_latest_addition_is_visible() {
        let routes = RecentRoutes::default();
        let filter = TopicFilter::new("t").unwrap();
        let [early, late] = [3, 5].map(Revision::new);
        for revision in [late, early] {
            routes.record(&filter, revision, Revision::default());
        }
        routes.forget_visible(early);
        assert_eq!(routes.revision(&filter), late);
        routes.forget_visible(late);
        assert_eq!(routes.revision(&filter), Revision::default());
    }
}
