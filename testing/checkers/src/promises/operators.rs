//! What operators say is done.

use super::{CheckResult, seconds};
use crate::story::IndexedHistory;

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    for (at, what, refusal) in &story.commands {
        judgement.checked += 1;
        if let Some(why) = refusal {
            let what = format!("At {}, {what} did not work: {why}.", seconds(*at));
            judgement.fault(*at..*at, &[], what);
        }
    }
    judgement
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn a_join_that_fails_is_found() {
        let script = Script::new().command("a join", None);
        let script = script.command("a leave", Some("there is no leader"));
        let judgement = check(&script.story());
        assert_eq!((judgement.checked, judgement.violations.len()), (2, 1));
    }
}
