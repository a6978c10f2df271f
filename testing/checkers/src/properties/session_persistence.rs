//! Checks, in the recorded history of a test run, that a client reconnecting to its persistent
//! session always gets Session Present, on any node and after any fault.

use std::collections::BTreeMap;

use super::{CheckResult, Tolerance, format_seconds};
use crate::indexed::{Connection, IndexedHistory};

pub(super) fn check(history: &IndexedHistory, tolerance: &dyn Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let mut last_connection = BTreeMap::<&str, &Connection>::new();
    for connection in history
        .connections
        .values()
        .filter(|connection| connection.is_persistent)
    {
        // Skip connection attempts that were never accepted.
        let Some(connected_at) = connection.connected_at else {
            continue;
        };
        // A client's first connection has no session to resume.
        let Some(previous) = last_connection.insert(&connection.client, connection) else {
            continue;
        };
        if tolerance.may_have_expired(previous, connected_at) {
            continue;
        }
        let previous_at = previous.connected_at.unwrap_or(previous.connect_sent_at);
        result.checked += 1;
        if !connection.session_present {
            let (client, node) = (&connection.client, &connection.node);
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
    use crate::properties::BlackBox;
    use crate::script::Script;

    fn check(history: &IndexedHistory) -> CheckResult {
        super::check(history, &BlackBox(history))
    }

    #[test]
    fn lost_session_is_a_violation_even_if_its_node_crashed() {
        // `core1` is a Raft member and `rep1` the client's node. `resume` records a CONNACK with
        // Session Present, and `connect_persistent` one without. The numbers identify connections;
        // `abort` closes one without a DISCONNECT.
        for faulty_node in ["core1", "rep1"] {
            let script = Script::new()
                .resume(1, "client", "rep1")
                .abort(1)
                .inject_fault("killed", &[faulty_node], FaultEffect::Crash)
                .connect_persistent(2, "client", "rep1");
            let result = check(&script.to_history());
            assert_eq!(result.violations.len(), 1, "{faulty_node}");
        }
        let resumed = Script::new().resume(1, "client", "rep1").abort(1);
        let resumed = resumed.resume(2, "client", "rep1");
        let result = check(&resumed.to_history());
        assert_eq!((result.checked, result.violations.len()), (1, 0));
    }
}
