//! Checks that a client reconnecting to its persistent session always gets Session Present, on any
//! node and after any fault.

use std::collections::BTreeMap;

use super::{CheckResult, Tolerance, format_seconds};
use crate::indexed::{Connection, IndexedHistory};

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let mut last_connection = BTreeMap::<&str, &Connection>::new();
    for connection in history
        .connections
        .values()
        .filter(|connection| connection.is_persistent)
    {
        let Some(connected_at) = connection.connected_at else {
            continue;
        };
        // A client's first connection has no session to resume.
        let Some(previous) = last_connection.insert(&connection.client, connection) else {
            continue;
        };
        let offline = connected_at.saturating_sub(previous.ended_at());
        if previous
            .min_session_expiry
            .is_some_and(|expiry| offline >= expiry)
        {
            continue;
        }
        let previous_at = previous.connected_at.unwrap_or(previous.connect_sent_at);
        result.checked += 1;
        if !connection.session_present {
            let client = &connection.client;
            let node = &connection.node;
            let description = format!(
                "{client} reconnected to {node} at {} and found no session, although it had one \
                 on {} since {}.",
                format_seconds(connected_at),
                previous.node,
                format_seconds(previous_at)
            );
            result.add_violation(previous_at..connected_at, &[client], description);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    #[test]
    fn lost_session_is_a_violation_even_if_its_node_crashed() {
        for faulty_node in ["core1", "rep1"] {
            let script = Script::new()
                .resume(1, "client", "rep1")
                .abort(1)
                .inject_fault("killed", &[faulty_node], FaultEffect::Crash)
                .connect_persistent(2, "client", "rep1");
            assert_eq!(script.violations(check), 1, "{faulty_node}");
        }
        let resumed = Script::new().resume(1, "client", "rep1").abort(1);
        let resumed = resumed.resume(2, "client", "rep1");
        let result = resumed.check(check);
        assert_eq!((result.checked, result.violations.len()), (1, 0));
    }
}
