//! All nodes follow one log.

use std::collections::BTreeMap;

use super::{CheckResult, seconds};
use crate::story::{IndexedHistory, View};

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    let mut first = BTreeMap::<u64, &View>::new();
    for view in &story.views {
        let other = *first.entry(view.revision).or_insert(view);
        judgement.checked += u64::from(other.node != view.node);
        if other.digest != view.digest {
            judgement.fault(
                other.at..view.at,
                &[
                    &other.node,
                    &view.node,
                    &format!("revision {}", view.revision),
                ],
                format!(
                    "{} and {} have different states at revision {}: {} and {}, seen at {}.",
                    other.node,
                    view.node,
                    view.revision,
                    other.digest,
                    view.digest,
                    seconds(view.at)
                ),
            );
        }
    }
    judgement
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn states_that_part_are_found() {
        for (digest, expected) in [("a", 0), ("b", 1)] {
            let script = Script::new().view("core1", 7, "a").view("rep1", 7, digest);
            let judgement = check(&script.view("rep1", 8, "c").story());
            assert_eq!(
                (judgement.checked, judgement.violations.len()),
                (1, expected)
            );
        }
    }
}
