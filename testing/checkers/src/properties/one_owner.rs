//! Checks, from the recorded history of a fault-injection run, that only one connection per client
//! ID is served at a time.
//!
//! Each client ID is modelled as a register that must be linearizable: a CONNECT writes its
//! connection ID, and every acknowledgement or delivery on a connection reads that ID.

use std::collections::BTreeMap;
use std::ops::Range;

use super::contradiction::find_contradiction;
use super::{CheckResult, SECOND, format_seconds};
use crate::history::{FaultEffect, Micros};
use crate::indexed::{Connection, IndexedHistory};
use crate::linearizable::Span;
use crate::linearizable::unique::Access;

/// How long a node may serve clients without contact with the cluster's leader. A partitioned node
/// may keep acknowledging for this long before it stops.
const LEASE_DURATION: Micros = 6 * SECOND;

/// The register operations of one client ID, each with a description for reports.
#[derive(Default)]
struct ClientRegister {
    /// Each operation with the times at which it was invoked and completed. The value written or
    /// read is a connection ID.
    spans: Vec<Span<Access<u32>>>,
    /// `descriptions[i]` describes `spans[i]`.
    descriptions: Vec<String>,
}

/// An acknowledgement or delivery that a node sent on a connection.
struct ServedMessage<'a> {
    connection: u32,
    /// From the publish until the client saw the acknowledgement or delivery.
    span: Range<Micros>,
    message_id: &'a str,
    is_ack: bool,
}

pub(super) fn check(history: &IndexedHistory) -> CheckResult {
    let mut clients = BTreeMap::<&str, ClientRegister>::new();
    for (connection_id, connection) in &history.connections {
        let client = clients.entry(&connection.client).or_default();
        client.spans.push(Span {
            invoked: connection.connect_sent_at,
            completed: connection.connected_at,
            step: Access::Write(*connection_id),
        });
        let node = &connection.node;
        client.descriptions.push(match connection.connected_at {
            Some(connected_at) => {
                format!("it connected to {node} at {}", format_seconds(connected_at))
            }
            None => format!(
                "it tried to connect to {node} at {}",
                format_seconds(connection.connect_sent_at)
            ),
        });
    }
    // A client with only one connection cannot violate the property.
    clients.retain(|_, client| client.spans.len() > 1);
    for served in acknowledgements(history).chain(deliveries(history)) {
        if let Some(connection) = history.connections.get(&served.connection)
            && let Some(client) = clients.get_mut(connection.client.as_str())
            && !is_excused(history, connection, &served)
        {
            let ServedMessage {
                span, message_id, ..
            } = &served;
            client.spans.push(Span {
                invoked: span.start,
                completed: Some(span.end),
                step: Access::Read(served.connection),
            });
            let (node, start, end) = (
                &connection.node,
                format_seconds(span.start),
                format_seconds(span.end),
            );
            client.descriptions.push(match served.is_ack {
                true => format!("at {end}, {node} acknowledged {message_id}, published at {start}"),
                false => format!("at {end}, {node} delivered {message_id}, published at {start}"),
            });
        }
    }
    let mut result = CheckResult::default();
    for (name, client) in clients {
        result.checked += client.spans.len() as u64;
        // A contradiction is a small set of operations that cannot be linearized.
        if let Some((span, counterexample)) =
            find_contradiction(&client.spans, &client.descriptions)
        {
            let description =
                format!("{name} was served on two connections at once: {counterexample}.");
            result.add_violation(span, &[name], description);
        }
    }
    result
}

fn acknowledgements(history: &IndexedHistory) -> impl Iterator<Item = ServedMessage<'_>> {
    history.messages.values().filter_map(|sent| {
        Some(ServedMessage {
            connection: sent.connection,
            span: sent.sent_at..sent.acknowledged_at?,
            message_id: &sent.message.id,
            is_ack: true,
        })
    })
}

fn deliveries(history: &IndexedHistory) -> impl Iterator<Item = ServedMessage<'_>> {
    let all_received = history
        .sessions
        .iter()
        .flat_map(|session| &session.received);
    all_received.filter_map(|(received_at, received)| {
        let sent = history.messages.get(&received.id)?;
        // Skip wills: the history does not record when a node published them.
        (!sent.is_will).then(|| ServedMessage {
            connection: received.connection,
            span: sent.sent_at..*received_at,
            message_id: &received.id,
            is_ack: false,
        })
    })
}

/// Whether `served` is exempt from the check because its node was cut off from other nodes and so
/// could not have known about a newer connection. A fault counts until `LEASE_DURATION` after it
/// was healed.
fn is_excused(
    history: &IndexedHistory,
    connection: &Connection,
    served: &ServedMessage<'_>,
) -> bool {
    let Range { start, end } = served.span;
    let nodes = [connection.node.as_str()];
    let mut faults = history.faults_affecting(&nodes, start..end + 1, LEASE_DURATION);
    faults.any(|fault| {
        // Once its lease has expired, the node must stop acknowledging until it rejoins, so only
        // its deliveries remain excused.
        let lease_has_expired = fault.span.start + LEASE_DURATION < start;
        fault.effect == FaultEffect::Unreachable && !(served.is_ack && lease_has_expired)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn serving_a_superseded_connection_is_a_violation() {
        // `connect` and `publish` start with a connection ID; `rep1` and `rep2` are broker nodes.
        // `m1` is a message ID and `t` a topic; the number after it is the QoS.
        let script = || Script::new().connect(1, "client", "rep1");
        let acknowledged = script()
            .connect(2, "client", "rep2")
            .publish(1, "m1", "t", 1)
            .acknowledge("m1");
        let result = check(&acknowledged.to_history());
        assert_eq!(result.violations.len(), 1);
        let delivered = script()
            .subscribe(1, "t", 1)
            .connect(2, "client", "rep2")
            .connect(3, "other", "rep2")
            .publish(3, "m1", "t", 1)
            .receive(1, "m1");
        let result = check(&delivered.to_history());
        assert_eq!(result.violations.len(), 1);
        // Allowed: the message was published before the second connection was made.
        let in_flight = script()
            .publish(1, "m1", "t", 1)
            .connect(2, "client", "rep2")
            .acknowledge("m1");
        let result = check(&in_flight.to_history());
        assert_eq!(result.violations.len(), 0);
        // Allowed: `rep1` cannot know of the second connection, and its lease is still valid.
        let partitioned = script()
            .inject_fault("partition", &["rep1"], FaultEffect::Unreachable)
            .connect(2, "client", "rep2")
            .publish(1, "m1", "t", 1)
            .acknowledge("m1");
        let result = check(&partitioned.to_history());
        assert_eq!(result.violations.len(), 0);
        let lease_expired = script()
            .inject_fault("partition", &["rep1"], FaultEffect::Unreachable)
            .connect(2, "client", "rep2")
            .wait(LEASE_DURATION)
            .publish(1, "m1", "t", 1)
            .acknowledge("m1")
            .heal();
        let result = check(&lease_expired.to_history());
        assert_eq!(result.violations.len(), 1);
    }
}
