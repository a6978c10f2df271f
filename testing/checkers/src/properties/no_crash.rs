//! Checks that no node exits unexpectedly.

use super::{CheckResult, Tolerance, format_seconds};
use crate::indexed::IndexedHistory;

/// An exit caused by an injected disk failure is expected, and is not recorded as a crash.
pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    // The whole run counts as one check.
    let mut result = CheckResult {
        checked: 1,
        ..CheckResult::default()
    };
    for (at, node, cause) in &history.crashes {
        let description = format!("{node} crashed at {}: {cause}.", format_seconds(*at));
        result.add_violation(*at..*at, &[node], description);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn crash_is_a_violation_even_after_the_run_finished() {
        let during_run = Script::new().crash("core1").finish();
        let during_shutdown = Script::new().finish().crash("core1");
        for (script, expected) in [
            (during_run, 1),
            (during_shutdown, 1),
            (Script::new().finish(), 0),
        ] {
            assert_eq!(script.violations(check), expected);
        }
    }
}
