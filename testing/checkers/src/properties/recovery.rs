//! Checks that the cluster converges in time once all faults are healed, and then accepts every
//! connection and message.

use super::{CheckResult, SECOND, Tolerance, format_seconds};
use crate::history::{Access, Micros, Phase};
use crate::indexed::IndexedHistory;

const RECOVERY_TIMEOUT: Micros = 30 * SECOND;

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let Some(healed_at) = history.phase(Phase::Healed) else {
        return result;
    };
    result.checked = 1;
    let converged_at = history.phase(Phase::Converged);
    let end = converged_at.unwrap_or(history.end);
    // A run that was aborted before the timeout is inconclusive.
    if end > healed_at + RECOVERY_TIMEOUT {
        let outcome = match converged_at {
            Some(_) => "The cluster recovered only",
            None => "The cluster had still not recovered",
        };
        let elapsed = format_seconds(end - healed_at);
        result.add_violation(
            healed_at..end,
            &[],
            format!("{outcome} {elapsed} after the load ended and all faults were healed."),
        );
    }
    // In an aborted run, requests may be unanswered only because the run was cut short.
    if let Some(converged_at) = converged_at.filter(|_| history.phase(Phase::Finished).is_some()) {
        check_requests_after_recovery(&mut result, history, converged_at);
    }
    result
}

/// After convergence, every CONNECT must succeed and every QoS 1 or 2 PUBLISH be acknowledged,
/// unless its right has been revoked.
fn check_requests_after_recovery(
    result: &mut CheckResult,
    history: &IndexedHistory,
    converged_at: Micros,
) {
    let connections = history.connections.values();
    for connection in connections.filter(|connection| converged_at <= connection.connect_sent_at) {
        let user = connection.user.as_deref();
        if history.rights.may_be_removed(user, history.end) {
            continue;
        }
        result.checked += 1;
        if connection.connected_at.is_none() {
            let client = &connection.client;
            let node = &connection.node;
            let at = format_seconds(connection.connect_sent_at);
            let description =
                format!("After recovery, {node} did not accept a CONNECT from {client} at {at}.");
            result.add_violation(
                connection.connect_sent_at..history.end,
                &[client, node],
                description,
            );
        }
    }
    let messages = history.messages.values();
    let final_messages = messages
        .filter(|sent| converged_at <= sent.sent_at && sent.message.qos > 0 && !sent.is_will);
    for sent in final_messages {
        let user = history.publisher_user(sent);
        let topic = &sent.message.topic;
        let held = history.rights.held(user, Access::Publish, topic);
        if sent.sent_at < held.start || held.end < history.end {
            continue;
        }
        result.checked += 1;
        if sent.acknowledged_at.is_none() {
            let (client, node) = history.client_and_node(sent.connection);
            let id = &sent.message.id;
            let at = format_seconds(sent.sent_at);
            let description = format!(
                "After recovery, {node} never acknowledged {id}, which {client} published \
                 at {at}."
            );
            result.add_violation(sent.sent_at..history.end, &[id, client], description);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn slow_or_missing_recovery_is_a_violation() {
        for (elapsed, final_phase, expected) in [
            (5 * SECOND, Phase::Converged, 0),
            (40 * SECOND, Phase::Converged, 1),
            (40 * SECOND, Phase::Finished, 1),
            (5 * SECOND, Phase::Aborted, 0),
        ] {
            let script = Script::new()
                .phase(Phase::Healed)
                .wait(elapsed)
                .phase(final_phase);
            assert_eq!(script.violations(check), expected);
        }
    }
}
