//! Checks that every admin command in the history succeeded, such as a join, leave or removal of a
//! node. The test harness issues them only while no other fault is active.

use super::{CheckResult, Tolerance, format_seconds};
use crate::indexed::IndexedHistory;

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for (at, command, error) in &history.admin_commands {
        result.checked += 1;
        if let Some(reason) = error {
            let description = format!("At {}, {command} failed: {reason}.", format_seconds(*at));
            result.add_violation(*at..*at, &[], description);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn failed_command_is_a_violation() {
        let script = Script::new().admin_command("a join", None);
        let script = script.admin_command("a leave", Some("there is no leader"));
        let result = script.check(check);
        assert_eq!((result.checked, result.violations.len()), (2, 1));
    }
}
