//! Checks that a will is delivered exactly once if its connection ends without DISCONNECT, and
//! never if the client sent DISCONNECT or is still connected.

use std::collections::BTreeMap;

use super::{CheckResult, SECOND, Tolerance, format_seconds};
use crate::history::{Micros, Phase};
use crate::indexed::{CloseReason, Connection, IndexedHistory, SentMessage, Session};

/// Time allowed for the cluster to learn of a DISCONNECT or to publish a will. A node fault this
/// close to the end of a connection makes the outcome undefined.
const FAULT_GRACE: Micros = 8 * SECOND;

pub(super) fn check(history: &IndexedHistory, tolerance: &dyn Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    // If the run did not finish, wills may still have been outstanding.
    if history.phase(Phase::Finished).is_none() {
        return result;
    }
    let deliveries = count_deliveries(history);
    let sessions = history.sessions.iter().enumerate();
    let stable_sessions: Vec<(usize, &Session)> = sessions
        .filter(|(_, session)| stayed_connected(history, session))
        .collect();
    for will in history.messages.values().filter(|sent| sent.is_will) {
        let Some(connection) = history.publisher_connection(will) else {
            continue;
        };
        let Some(must_publish) = tolerance.must_publish_will(will.connection, connection) else {
            continue;
        };
        result.checked += 1;
        let counts = deliveries.get(will.message.id.as_str());
        // Report each session that received the will although it was not due, or more than once.
        for (index, count) in counts.into_iter().flatten() {
            let session = &history.sessions[*index];
            if !must_publish || *count > 1 && !tolerance.may_miss_or_repeat_will(will, session) {
                report_violation(&mut result, session, connection, will, *count);
            }
        }
        // Report each subscriber that stayed connected throughout but missed a will that was due.
        let has_received = |index| counts.is_some_and(|counts| counts.contains_key(index));
        for (index, session) in stable_sessions.iter().filter(|_| must_publish) {
            if !has_received(index)
                && is_subscribed(session, connection, will)
                && !tolerance.may_miss_or_repeat_will(will, session)
            {
                report_violation(&mut result, session, connection, will, 0);
            }
        }
    }
    result
}

/// Counts deliveries by will ID and session index.
fn count_deliveries(history: &IndexedHistory) -> BTreeMap<&str, BTreeMap<usize, usize>> {
    let mut deliveries = BTreeMap::<&str, BTreeMap<usize, usize>>::new();
    for (index, session) in history.sessions.iter().enumerate() {
        for (_, received) in session.live_messages() {
            let sent = history.messages.get(&received.id);
            if sent.is_some_and(|sent| sent.is_will) {
                let sessions = deliveries.entry(&received.id).or_default();
                *sessions.entry(index).or_default() += 1;
            }
        }
    }
    deliveries
}

pub(super) fn must_publish_will(
    history: &IndexedHistory,
    connection_id: u32,
    connection: &Connection,
) -> Option<bool> {
    let connected_at = connection.connected_at?;
    // Whether the client's node was crashed or unreachable during `window` or just before it.
    let is_disrupted = |window| history.is_disrupted(&[&connection.node], window, FAULT_GRACE);
    match connection.closed {
        None => Some(false),
        // The client sent DISCONNECT. The will may still be published if the rest of the cluster
        // does not learn of the DISCONNECT in time, or before the client reaches another node.
        Some((closed_at, CloseReason::Disconnected)) => {
            let deadline = closed_at + FAULT_GRACE;
            let mut reconnections = history.reconnections(connection_id, deadline);
            let is_certain = !is_disrupted(closed_at..deadline)
                && reconnections.all(|later| later.node == connection.node);
            is_certain.then_some(false)
        }
        // The client closed the connection without DISCONNECT.
        Some((closed_at, CloseReason::Aborted)) => {
            (!is_disrupted(connected_at..closed_at + FAULT_GRACE)).then_some(true)
        }
        // The node or the network closed the connection. The node may have crashed, or may have
        // published the will.
        Some((_, CloseReason::Lost)) => None,
    }
}

/// Whether the session had a single connection, which stayed open until the end.
fn stayed_connected(history: &IndexedHistory, session: &Session) -> bool {
    session.connections.len() == 1 && history.is_connected(session)
}

/// Whether `session` subscribed to the will's topic before the will was due, and never
/// unsubscribed. Shared subscriptions do not count, because another member may receive the will.
/// `will_owner` is the connection that registered the will.
fn is_subscribed(session: &Session, will_owner: &Connection, will: &SentMessage) -> bool {
    let due_at = will_owner
        .closed
        .map_or(Micros::MAX, |(closed_at, _)| closed_at);
    session.active_subscriptions().any(|subscription| {
        subscription.since <= due_at
            && subscription.group().is_none()
            && subscription.matches(&will.message.topic)
    })
}

fn report_violation(
    result: &mut CheckResult,
    session: &Session,
    will_owner: &Connection,
    will: &SentMessage,
    count: usize,
) {
    let (at, event) = match will_owner.closed {
        Some((at, CloseReason::Disconnected)) => (at, "sent DISCONNECT"),
        Some((at, _)) => (at, "lost its connection without DISCONNECT"),
        None => (will.sent_at, "is still on the connection it opened"),
    };
    result.add_violation(
        will.sent_at..at,
        &[&will.message.id, &will_owner.client, &session.client],
        format!(
            "{} {event} at {}, and {} on {} received its will {} {count} times.",
            will_owner.client,
            format_seconds(at),
            session.client,
            session.node,
            will.message.id
        ),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn missing_duplicate_or_unexpected_will_is_a_violation() {
        let script = || {
            Script::new()
                .connect(1, "subscriber", "rep1")
                .subscribe(1, "w/#", 1)
                .connect_with_will(2, "device", "rep2", "w1", "w/device")
        };
        let aborted = || script().abort(2);
        let disconnected = || script().disconnect(2);
        let reconnected = |node| disconnected().connect(3, "device", node);
        for (case, script, deliveries, expected) in [
            ("aborted", aborted(), 1, 0),
            ("aborted", aborted(), 0, 1),
            ("aborted", aborted(), 2, 1),
            ("disconnected", disconnected(), 0, 0),
            ("disconnected", disconnected(), 1, 1),
            ("back on the same node", reconnected("rep2"), 1, 1),
            ("back on another node", reconnected("rep1"), 1, 0),
            ("still connected", script(), 1, 1),
        ] {
            let script = (0..deliveries).fold(script, |script, _| script.receive(1, "w1"));
            let violations = script.finish().violations(check);
            assert_eq!(violations, expected, "{case}, {deliveries} deliveries");
        }
    }
}
