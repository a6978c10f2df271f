//! Checks that clients of healthy nodes are unaffected by faults elsewhere: they stay connected,
//! and their CONNECT, SUBSCRIBE and PUBLISH packets are answered in time.
//!
//! A node is *disrupted*, and so excused, while it is crashed or unreachable and for
//! `DISCONNECT_GRACE` afterwards, the time it may take to notice what it missed.

use std::collections::BTreeMap;

use super::{CheckResult, DISCONNECT_GRACE, SECOND, Tolerance, format_seconds};
use crate::history::{Access, Micros};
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
    /// The right that the request needs, and its topic or topic filter.
    needs: (Access, &'a str),
    sent_at: Micros,
    answered_at: Option<Micros>,
}

pub(super) fn check(history: &IndexedHistory, _: &dyn Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for (connection_id, connection) in &history.connections {
        let Some(connected_at) = connection.connected_at else {
            continue;
        };
        result.checked += 1;
        let Some((closed_at, CloseReason::Lost)) = connection.closed else {
            continue;
        };
        let is_disrupted = history.is_disrupted(
            &[&connection.node],
            closed_at..closed_at + 1,
            DISCONNECT_GRACE,
        );
        // MQTT requires the old connection to be closed when the client starts a new one.
        let mut takeovers = history.reconnections(*connection_id, closed_at);
        let user = connection.user.as_deref();
        let is_removed = history.rights.may_be_removed(user, closed_at);
        if !is_disrupted && !is_removed && takeovers.next().is_none() {
            let Connection { client, node, .. } = connection;
            let at = format_seconds(closed_at);
            let description = format!(
                "{client} was disconnected from {node} at {at}, although no fault affected that \
                 node."
            );
            result.add_violation(connected_at..closed_at, &[client, node], description);
        }
    }
    for request in client_requests(history) {
        check_response_time(&mut result, history, &request);
    }
    check_connect_time(&mut result, history);
    result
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
            needs: (Access::Publish, &sent.message.topic),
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
            needs: (Access::Subscribe, &request.filter),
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
    let outlives_deadline = connection.outlives(deadline) && deadline < history.end;
    let (user, (access, topic)) = (connection.user.as_deref(), request.needs);
    let held = history.rights.held(user, access, topic);
    let may_be_denied = request.sent_at < held.start || held.end < deadline;
    // No answer is required if the connection or the run ended before the deadline, or if the node
    // was disrupted. Nor is one required if the user may have lacked the right, because the history
    // does not record a denial as an answer.
    if !outlives_deadline
        || may_be_denied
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
            let [start, end] = [first_attempt_at, connected_at].map(format_seconds);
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

    #[test]
    fn disconnect_without_fault_or_takeover_is_a_violation() {
        for (faulty_node, expected) in [("core1", 1), ("rep1", 0)] {
            let script = Script::new()
                .connect(1, "client", "rep1")
                .inject_fault("killed", &[faulty_node], FaultEffect::Crash)
                .lose_connection(1);
            assert_eq!(script.violations(check), expected, "{faulty_node}");
        }
        let taken_over = Script::new()
            .connect(1, "client", "rep1")
            .connect(2, "client", "rep2")
            .lose_connection(1);
        assert_eq!(taken_over.violations(check), 0);
    }

    #[test]
    fn rejection_is_a_violation_unless_a_disk_is_full() {
        for (description, expected) in [("core1 is killed", 1), ("the disk of core1 is full", 0)] {
            let script = Script::new()
                .connect(1, "client", "rep1")
                .inject_fault(description, &["core1"], FaultEffect::Crash)
                .publish(1, "m1", "t", 1)
                .reject("m1")
                .wait(RESPONSE_TIMEOUT)
                .finish();
            assert_eq!(script.violations(check), expected, "{description}");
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
                .subscribe_unanswered(1, "t", 1)
                .connect_unanswered(2, "other", "rep1")
                .wait(RESPONSE_TIMEOUT)
                .connect(3, "other", "rep1")
                .finish();
            assert_eq!(script.violations(check), expected, "{faulty_node}");
        }
    }
}
