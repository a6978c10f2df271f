//! Builds an alarm.

use quorate_admin::api::{Alarm, Severity};

/// The alarm concerns the whole cluster until a node is set.
pub(super) fn alarm(
    name: &str,
    severity: Severity,
    summary: impl Into<String>,
    action: impl Into<String>,
) -> Alarm {
    Alarm {
        name: name.to_owned(),
        severity,
        node: None,
        summary: summary.into(),
        action: action.into(),
    }
}
