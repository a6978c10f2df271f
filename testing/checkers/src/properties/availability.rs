//! Checks, from the recorded history of a fault-injection run, that clients of healthy nodes are
//! unaffected by faults elsewhere: they stay connected, and their CONNECT, SUBSCRIBE and PUBLISH
//! packets are answered in time.
//!
//! A node is *disrupted*, and so excused, while it is crashed or unreachable and for
//! `DISCONNECT_GRACE` afterwards, the time it may take to notice what it missed.

use std::collections::BTreeMap;

use super::{CheckResult, DISCONNECT_GRACE, SECOND, format_seconds};
use crate::history::Micros;
use crate::indexed::{CloseReason, Connection, IndexedHistory};

/// Longest acceptable wait for a CONNACK, SUBACK or publish acknowledgement. It leaves time for the
/// cluster to mark an unreachable node down.
const RESPONSE_TIMEOUT: Micros = 15 * SECOND;

/// How long nodes may keep rejecting messages after a full disk has space again.
const DISK_FULL_GRACE: Micros = 5 * SECOND;

/// A PUBLISH or SUBSCRIBE that the client's node must answer.
struct ClientRequest<'a> {
    connection: u32,
    /// What the node was asked to do, as worded in the violation message.
    verb: &'static str,
    /// The message ID or topic filter.
    object: &'a str,
    sent_at: Micros,
    answered_at: Option<Micros>,
}

pub(super) fn check(history: &IndexedHistory) -> CheckResult {
    let mut result = CheckResult::default();
    for (connection_id, connection) in &history.connections {
        let Some(connected_at) = connection.connected_at else {
            continue;
        };
        result.checked += 1;
        // `Lost` means that the node or the network closed the connection, not the client.
        let Some((closed_at, CloseReason::Lost)) = connection.closed else {
            continue;
        };
        let is_disrupted = history.is_disrupted(
            &[&connection.node],
            closed_at..closed_at + 1,
            DISCONNECT_GRACE,
        );
        if !is_disrupted && !is_taken_over(history, *connection_id, connection, closed_at) {
            result.add_violation(
                connected_at..closed_at,
                &[&connection.client, &connection.node],
                format!(
                    "{} was disconnected from {} at {}, although no fault affected that node.",
                    connection.client,
                    connection.node,
                    format_seconds(closed_at)
                ),
            );
        }
    }
    for request in client_requests(history) {
        check_response_time(&mut result, history, &request);
    }
    check_connect_time(&mut result, history);
    result
}

/// Whether the same client had started a newer connection by `closed_at`, in which case MQTT
/// requires the old one to be closed. Connection IDs increase in the order of the attempts.
fn is_taken_over(
    history: &IndexedHistory,
    connection_id: u32,
    connection: &Connection,
    closed_at: Micros,
) -> bool {
    let later = history
        .connections
        .range(connection_id + 1..)
        .map(|(_, later)| later);
    let mut later = later.take_while(|later| later.connect_sent_at <= closed_at);
    later.any(|later| later.client == connection.client)
}

/// The subscribes, and the QoS 1 and 2 publishes that were sent only once. Wills are not
/// acknowledged, so they are left out.
fn client_requests(history: &IndexedHistory) -> impl Iterator<Item = ClientRequest<'_>> {
    let messages = history.messages.values();
    let messages = messages
        .filter(|sent| sent.message.qos > 0 && !sent.is_will && sent.retransmitted_at.is_none())
        .map(|sent| ClientRequest {
            connection: sent.connection,
            verb: "acknowledge",
            object: &sent.message.id,
            sent_at: sent.sent_at,
            // A rejection counts as an answer only while a disk is full.
            answered_at: sent.acknowledged_at.or_else(|| {
                let is_excused = |time: &Micros| history.has_full_disk(*time, DISK_FULL_GRACE);
                sent.rejected_at.filter(is_excused)
            }),
        });
    let subscribes = history
        .subscribe_requests
        .iter()
        .map(|request| ClientRequest {
            connection: request.connection,
            verb: "grant a subscription to",
            object: &request.filter,
            sent_at: request.sent_at,
            answered_at: request.granted_at,
        });
    messages.chain(subscribes)
}

fn check_response_time(
    result: &mut CheckResult,
    history: &IndexedHistory,
    request: &ClientRequest<'_>,
) {
    let deadline = request.sent_at + RESPONSE_TIMEOUT;
    let Some(connection) = history.connections.get(&request.connection) else {
        return;
    };
    let outlives_deadline = connection
        .closed
        .is_none_or(|(closed_at, _)| deadline < closed_at)
        && deadline < history.end;
    // No answer is owed if the connection or the run ended before the deadline, or if the node was
    // disrupted.
    if !outlives_deadline
        || history.is_disrupted(
            &[&connection.node],
            request.sent_at..deadline,
            DISCONNECT_GRACE,
        )
    {
        return;
    }
    result.checked += 1;
    if request.answered_at.is_none_or(|time| time > deadline) {
        let (client, node) = (&connection.client, &connection.node);
        let ClientRequest { verb, object, .. } = request;
        let outcome = match request.answered_at {
            Some(time) => format!("did so only at {}", format_seconds(time)),
            None => "never did".to_owned(),
        };
        let sent_at = format_seconds(request.sent_at);
        let description = format!(
            "{client} asked {node} at {sent_at} to {verb} {object}. Although no fault affected \
             that node, it {outcome}."
        );
        result.add_violation(request.sent_at..deadline, &[object, client], description);
    }
}

/// Checks how long each client took to connect, counting all its retries on any node.
fn check_connect_time(result: &mut CheckResult, history: &IndexedHistory) {
    // For each client that is still trying: the time of its first attempt and the nodes it tried.
    let mut connecting = BTreeMap::<&str, (Micros, Vec<&str>)>::new();
    for connection in history.connections.values() {
        let client = connection.client.as_str();
        let (first_attempt_at, nodes) = connecting
            .entry(client)
            .or_insert_with(|| (connection.connect_sent_at, Vec::new()));
        nodes.push(&connection.node);
        let Some(connected_at) = connection.connected_at else {
            continue;
        };
        result.checked += 1;
        let first_attempt_at = *first_attempt_at;
        if first_attempt_at + RESPONSE_TIMEOUT < connected_at
            && !history.is_disrupted(nodes, first_attempt_at..connected_at, DISCONNECT_GRACE)
        {
            let (last_node, attempts) = (&connection.node, nodes.len());
            let (start, end) = (
                format_seconds(first_attempt_at),
                format_seconds(connected_at),
            );
            let description = format!(
                "{client} started connecting at {start} but was accepted by {last_node} only at {end}, \
                 on attempt {attempts}, although no fault affected the nodes it tried."
            );
            result.add_violation(
                first_attempt_at..connected_at,
                &[client, last_node],
                description,
            );
        }
        connecting.remove(client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    // A `Script` builds a history step by step. The first argument of `connect`, `publish` and the
    // like is a connection ID; `publish` then takes the message ID, topic and QoS.

    #[test]
    fn disconnect_without_fault_or_takeover_is_a_violation() {
        // `expected` is the number of violations. The client is connected to the node `rep1`.
        for (faulty_node, expected) in [("core1", 1), ("rep1", 0)] {
            let script = Script::new()
                .connect(1, "client", "rep1")
                .inject_fault("killed", &[faulty_node], FaultEffect::Crash)
                .lose_connection(1);
            let result = check(&script.to_history());
            assert_eq!(result.violations.len(), expected, "{faulty_node}");
        }
        let taken_over = Script::new()
            .connect(1, "client", "rep1")
            .connect(2, "client", "rep2")
            .lose_connection(1);
        let result = check(&taken_over.to_history());
        assert_eq!(result.violations.len(), 0);
    }

    #[test]
    fn rejection_is_a_violation_unless_a_disk_is_full() {
        // A full disk is recognised by a fault description that ends with "is full".
        for (description, expected) in [("core1 is killed", 1), ("the disk of core1 is full", 0)] {
            let script = Script::new()
                .connect(1, "client", "rep1")
                .inject_fault(description, &["core1"], FaultEffect::Crash)
                .publish(1, "m1", "t", 1)
                .reject("m1")
                .wait(RESPONSE_TIMEOUT)
                .finish();
            let result = check(&script.to_history());
            assert_eq!(result.violations.len(), expected, "{description}");
        }
    }

    #[test]
    fn missing_response_is_a_violation_unless_own_node_is_faulty() {
        // Three violations: the publish, the subscribe and the late connect.
        for (faulty_node, expected) in [("rep2", 3), ("rep1", 0)] {
            let script = Script::new()
                .connect(1, "client", "rep1")
                .inject_fault("partition", &[faulty_node], FaultEffect::Unreachable)
                .publish(1, "m1", "t", 1)
                .subscribe_unanswered(1, "t")
                .connect_unanswered(2, "other", "rep1")
                .wait(RESPONSE_TIMEOUT)
                .connect(3, "other", "rep1")
                .finish();
            let result = check(&script.to_history());
            assert_eq!(result.violations.len(), expected, "{faulty_node}");
        }
    }
}
