//! The number of connected members that one node has in each group, which weights the choice of a
//! node for a forwarded message.
//!
//! Nodes announce their counts on their links and not through Raft, because an outdated count only
//! makes the distribution uneven. Each new stream starts with all counts, followed by changes.

use std::collections::BTreeMap;

use quorate_model::topic::filter::TopicFilter;

/// A count is announced again once it is off by this fraction, so that the number of announcements
/// grows only logarithmically while a large group connects.
const TOLERANCE_DIVISOR: u32 = 32;

/// Holds only the counts above 1. A node with a route is assumed to have at least one member,
/// because it may have gained one since its last announcement.
#[derive(Debug, Default)]
pub(crate) struct MemberCounts(BTreeMap<TopicFilter, u32>);

impl MemberCounts {
    pub(crate) fn get(&self, group: &TopicFilter) -> u32 {
        self.0.get(group).copied().unwrap_or(1)
    }

    pub(crate) fn set(&mut self, group: TopicFilter, count: u32) {
        match count {
            0 | 1 => self.0.remove(&group),
            _ => self.0.insert(group, count),
        };
    }

    /// Stores the count if it is outside the tolerance, and returns whether it did.
    pub(crate) fn update(&mut self, group: &TopicFilter, count: u32) -> bool {
        let stored = self.get(group);
        let is_outdated = stored.abs_diff(count.max(1)) > stored / TOLERANCE_DIVISOR;
        if is_outdated {
            self.set(group.clone(), count);
        }
        is_outdated
    }

    pub(super) fn to_map(&self) -> BTreeMap<TopicFilter, u32> {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_counts_are_exact_and_large_ones_change_rarely() {
        let group = TopicFilter::new("$share/g/t").unwrap();
        let mut counts = MemberCounts::default();
        assert!(!counts.update(&group, 0) && !counts.update(&group, 1));
        assert!((2..=32).all(|count| counts.update(&group, count)));
        let updates = (33..100_000).filter(|count| counts.update(&group, *count));
        assert!(updates.count() < 300);
        assert!(counts.get(&group) > 96_000);
        assert!(counts.update(&group, 0) && counts.0.is_empty());
    }
}
