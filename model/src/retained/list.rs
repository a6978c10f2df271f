//! Paginated listing of the retained messages.

use crate::ids::TenantId;
use crate::retained::{Retained, RetainedMessages, scan};
use crate::table::Table;
use crate::text::contains_ignore_case;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// A point-in-time copy of the retained messages that can be scanned without holding a lock.
#[derive(Clone)]
pub struct RetainedList(pub(crate) Table<RetainedMessages>);

impl RetainedList {
    pub fn get(&self, topic: &TopicName) -> Option<&Retained> {
        self.0.get(topic)
    }

    /// The topics whose message the principal `user` has stored.
    pub fn topics_of(&self, user: &str) -> Vec<TopicName> {
        let messages = self.0.of_tenant(TenantId::of(user), "");
        let owned = messages.filter(|(_, retained)| retained.owner.user() == Some(user));
        owned.map(|(topic, _)| topic.clone()).collect()
    }

    /// The tenant's topics that begin with the stored text `start`.
    pub fn starting_with(&self, tenant: TenantId, start: &str) -> impl Iterator<Item = &TopicName> {
        let topics = self.0.of_tenant(tenant, start).map(|(topic, _)| topic);
        topics.take_while(move |topic| topic.as_str().starts_with(start))
    }

    /// Returns up to `limit` of a tenant's topics in order, from the stored text `from` on.
    pub fn first_topics(&self, tenant: TenantId, from: &str, limit: usize) -> Vec<TopicName> {
        let rows = self.0.of_tenant(tenant, from).take(limit);
        rows.map(|(topic, _)| topic.clone()).collect()
    }

    /// Returns up to `limit` of a tenant's topics in order, from the stored text `from` on, that
    /// match `filter` and contain `search`. Also returns the total number of such topics.
    pub fn page(
        &self,
        tenant: TenantId,
        (filter, search): (Option<&TopicFilter>, &str),
        from: &str,
        limit: usize,
    ) -> (Vec<TopicName>, usize) {
        if filter.is_none() && search.is_empty() {
            let page = self.first_topics(tenant, from, limit);
            return (page, self.0.count_of_tenant(tenant));
        }
        let mut page = Vec::new();
        let mut total = 0;
        let mut visit = |topic: &TopicName| {
            // A filter for a stream or queue is not qualified, so it does not confine the scan.
            if topic.tenant() == tenant && contains_ignore_case(topic.plain(), search) {
                total += 1;
                if page.len() < limit && topic.as_str() >= from {
                    page.push(topic.clone());
                }
            }
            true
        };
        match filter {
            Some(filter) => _ = scan::scan(&self.0, filter, None, usize::MAX, |t, _| visit(t)),
            None => {
                for (topic, _) in self.0.of_tenant(tenant, "") {
                    visit(topic);
                }
            }
        }
        (page, total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Revision;
    use crate::retained::RetainedOwner;
    use crate::samples::{message, topic};

    const OTHER: TenantId = TenantId::new(1);

    #[test]
    fn page_starts_at_from_and_total_counts_all_pages_of_its_tenant() {
        let mut list = RetainedList(Table::default());
        for name in ["$x/heat", "a/Heat", "a/light", "b/heat", "b/light"] {
            let retained = Retained {
                revision: Revision::new(1),
                message: message("x"),
                owner: RetainedOwner::default(),
            };
            let foreign = TopicName::in_tenant(OTHER, name).unwrap();
            list.0.insert(foreign, retained.clone());
            list.0.insert(topic(name), retained);
        }
        for (pattern, search, from, expected, total) in [
            (None, "", "", &["$x/heat", "a/Heat"][..], 5),
            (None, "", "b/light", &["b/light"], 5),
            (None, "0", "", &[], 0),
            (None, "HEAT", "a", &["a/Heat", "b/heat"], 3),
            (Some("#"), "", "a/light", &["a/light", "b/heat"], 4),
            (Some("b/+"), "heat", "", &["b/heat"], 1),
            (Some("a/#"), "", "b", &[], 2),
        ] {
            for tenant in [TenantId::DEFAULT, OTHER] {
                let filter = pattern.map(|text| TopicFilter::in_tenant(tenant, text).unwrap());
                let start = match from {
                    "" => from.into(),
                    _ => tenant.qualify_topic(from),
                };
                let page = list.page(tenant, (filter.as_ref(), search), &start, 2);
                let in_tenant = |name: &&str| TopicName::in_tenant(tenant, name).unwrap();
                let expected: Vec<_> = expected.iter().map(in_tenant).collect();
                assert_eq!(page, (expected, total), "{pattern:?} {search} {from}");
            }
        }
    }
}
