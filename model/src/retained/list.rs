//! Paginated listing of the retained messages.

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
        let owned = self
            .0
            .iter()
            .filter(|(_, retained)| retained.owner.user() == Some(user));
        owned.map(|(topic, _)| topic.clone()).collect()
    }

    /// Returns up to `limit` topics in order, starting at `from`, that match `filter` and contain
    /// `search`. Also returns the total number of such topics.
    pub fn page(
        &self,
        (filter, search): (Option<&TopicFilter>, &str),
        from: &str,
        limit: usize,
    ) -> (Vec<TopicName>, usize) {
        if filter.is_none() && search.is_empty() {
            let page = self.0.range(TopicName::unchecked(from)..).take(limit);
            return (page.map(|(topic, _)| topic.clone()).collect(), self.0.len());
        }
        let mut page = Vec::new();
        let mut total = 0;
        let mut visit = |topic: &TopicName| {
            if contains_ignore_case(topic.as_str(), search) {
                total += 1;
                if page.len() < limit && topic.as_str() >= from {
                    page.push(topic.clone());
                }
            }
            true
        };
        match filter {
            Some(filter) => _ = scan::scan(&self.0, filter, None, usize::MAX, |t, _| visit(t)),
            None => self.0.iter().for_each(|(topic, _)| _ = visit(topic)),
        }
        (page, total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Revision;
    use crate::retained::RetainedOwner;
    use crate::samples::{filter, message, topic};

    #[test]
    fn page_starts_at_from_and_total_counts_all_pages() {
        let mut list = RetainedList(Table::default());
        for name in ["$x/heat", "a/Heat", "a/light", "b/heat", "b/light"] {
            let retained = Retained {
                revision: Revision::new(1),
                message: message("x"),
                owner: RetainedOwner::default(),
            };
            list.0.insert(topic(name), retained);
        }
        for (pattern, search, from, expected, total) in [
            (None, "", "", &["$x/heat", "a/Heat"][..], 5),
            (None, "", "b/light", &["b/light"], 5),
            (None, "HEAT", "a", &["a/Heat", "b/heat"], 3),
            (Some("#"), "", "a/light", &["a/light", "b/heat"], 4),
            (Some("b/+"), "heat", "", &["b/heat"], 1),
            (Some("a/#"), "", "b", &[], 2),
        ] {
            let page = list.page((pattern.map(filter).as_ref(), search), from, 2);
            let expected: Vec<_> = expected.iter().copied().map(topic).collect();
            assert_eq!(page, (expected, total), "{pattern:?} {search} {from}");
        }
    }
}
