//! Checks that nodes report the same digest of their replicated state (their *view*) whenever they
//! are at the same revision.

use std::collections::BTreeMap;

use super::{CheckResult, Tolerance, format_seconds};
use crate::indexed::{IndexedHistory, View};

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let mut first_by_revision = BTreeMap::<u64, &View>::new();
    for view in &history.views {
        let first = *first_by_revision.entry(view.revision).or_insert(view);
        // Only a comparison between two different nodes counts as a checked case.
        result.checked += u64::from(first.node != view.node);
        if first.digest != view.digest {
            let revision = format!("revision {}", view.revision);
            let at = format_seconds(view.at);
            let description = format!(
                "{} and {} have different states at {revision}: {} and {}, seen at {at}.",
                first.node, view.node, first.digest, view.digest
            );
            let subjects = [first.node.as_str(), &view.node, &revision];
            result.add_violation(first.at..view.at, &subjects, description);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn different_digests_at_one_revision_are_a_violation() {
        for (digest, expected) in [("a", 0), ("b", 1)] {
            let script = Script::new().view("core1", 7, "a").view("rep1", 7, digest);
            let result = script.view("rep1", 8, "c").check(check);
            assert_eq!((result.checked, result.violations.len()), (1, expected));
        }
    }
}
