//! Nodes do not fall over.

use super::{CheckResult, seconds};
use crate::story::IndexedHistory;

/// A node whose disk fails ends as well, and is no crash in the history.
pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult {
        checked: 1,
        ..CheckResult::default()
    };
    for (at, node, how) in &story.crashes {
        let what = format!("{node} ended by itself at {}: {how}.", seconds(*at));
        judgement.fault(*at..*at, &[node], what);
    }
    judgement
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn a_node_that_ends_by_itself_is_found_also_at_the_end() {
        let early = Script::new().crash("core1").over();
        let late = Script::new().over().crash("core1");
        for (script, expected) in [(early, 1), (late, 1), (Script::new().over(), 0)] {
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), expected);
        }
    }
}
