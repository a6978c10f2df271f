//! Checks that nodes report the same digest of their replicated state (their *view*) whenever they
//! are at the same revision (Raft log index).

use std::collections::BTreeMap;

use super::{CheckResult, format_seconds};
use crate::indexed::{IndexedHistory, View};

pub(super) fn check(history: &IndexedHistory) -> CheckResult {
    let mut result = CheckResult::default();
    let mut first_by_revision = BTreeMap::<u64, &View>::new();
    for view in &history.views {
        let first = *first_by_revision.entry(view.revision).or_insert(view);
        // Only a comparison between two different nodes counts as a checked case.
        result.checked += u64::from(first.node != view.node);
        if first.digest != view.digest {
            // The arguments are the violation's time span, the search terms with which the report
            // finds related events, and the description.
            result.add_violation(
                first.at..view.at,
                &[
                    &first.node,
                    &view.node,
                    &format!("revision {}", view.revision),
                ],
                format!(
                    "{} and {} have different states at revision {}: {} and {}, seen at {}.",
                    first.node,
                    view.node,
                    view.revision,
                    first.digest,
                    view.digest,
                    format_seconds(view.at)
                ),
            );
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
            // `view` records the node, revision and digest of one report.
            let script = Script::new().view("core1", 7, "a").view("rep1", 7, digest);
            let result = check(&script.view("rep1", 8, "c").to_history());
            assert_eq!((result.checked, result.violations.len()), (1, expected));
        }
    }
}
