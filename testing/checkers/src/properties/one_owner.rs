//! Checks that only one connection per client ID is served at a time.
//!
//! Each client ID is modelled as a register that must be linearizable: a CONNECT writes its
//! connection ID, and every acknowledgement or delivery on a connection reads that ID.

use std::collections::BTreeMap;
use std::ops::Range;

use super::contradiction::RegisterHistory;
use super::limits::Row;
use super::{CheckResult, Tolerance, format_seconds};
use crate::history::Micros;
use crate::indexed::{Connection, IndexedHistory};
use crate::linearizable::unique::Access;

/// An acknowledgement or delivery that a node sent on a connection.
struct ServedMessage<'a> {
    connection: u32,
    /// From the publish until the client saw the acknowledgement or delivery.
    span: Range<Micros>,
    message_id: &'a str,
    is_ack: bool,
    qos: u8,
}

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let mut clients = BTreeMap::<&str, RegisterHistory<u32>>::new();
    for (id, connection) in &history.connections {
        let invoked = connection.connect_sent_at;
        let completed = connection.connected_at;
        let node = &connection.node;
        let description = match completed {
            Some(at) => format!("it connected to {node} at {}", format_seconds(at)),
            None => format!(
                "it tried to connect to {node} at {}",
                format_seconds(invoked)
            ),
        };
        let client = clients.entry(&connection.client).or_default();
        client.add(invoked, completed, Access::Write(*id), description);
    }
    // A client with only one connection cannot violate the property.
    clients.retain(|_, client| client.operation_count() > 1);
    for served in acknowledgements(history).chain(deliveries(history)) {
        if let Some(connection) = history.connections.get(&served.connection)
            && let Some(client) = clients.get_mut(connection.client.as_str())
        {
            if is_excused(tolerance, connection, &served) {
                result.excused += 1;
                continue;
            }
            let node = &connection.node;
            let id = served.message_id;
            let span = &served.span;
            let [start, end] = [span.start, span.end].map(format_seconds);
            let description = if served.is_ack {
                format!("at {end}, {node} acknowledged {id}, published at {start}")
            } else {
                format!("at {end}, {node} delivered {id}, published at {start}")
            };
            let read = Access::Read(served.connection);
            client.add(span.start, Some(span.end), read, description);
        }
    }
    for (name, client) in clients {
        let problem = format!("{name} was served on two connections at once");
        client.check(&mut result, name, &problem);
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
            qos: sent.message.qos,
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
            qos: received.qos,
        })
    })
}

/// Returns whether `served` is exempt from the check.
///
/// A node may not know of a newer connection while a fault affects it or the network is degraded,
/// so its deliveries are exempt then. Acknowledgements, and QoS 1 or 2 deliveries to persistent
/// sessions, need a lease and are never exempt.
fn is_excused(tolerance: &Tolerance, connection: &Connection, served: &ServedMessage<'_>) -> bool {
    let Range { start, end } = served.span;
    let needs_lease = served.is_ack || connection.is_persistent && served.qos > 0;
    !needs_lease
        && (tolerance.is_faulty(&connection.node, start, end)
            || tolerance.has_row(Row::DegradedNetwork, start, end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    #[test]
    fn serving_a_superseded_connection_is_a_violation() {
        let script = || Script::new().connect(1, "client", "rep1");
        let acknowledged = script()
            .connect(2, "client", "rep2")
            .publish(1, "m1", "t", 1)
            .acknowledge("m1");
        assert_eq!(acknowledged.violations(check), 1);
        let delivered = script()
            .subscribe(1, "t", 1)
            .connect(2, "client", "rep2")
            .connect(3, "other", "rep2")
            .publish(3, "m1", "t", 1)
            .receive(1, "m1");
        assert_eq!(delivered.violations(check), 1);
        // Allowed: the message was published before the second connection was made.
        let in_flight = script()
            .publish(1, "m1", "t", 1)
            .connect(2, "client", "rep2")
            .acknowledge("m1");
        assert_eq!(in_flight.violations(check), 0);
        let partitioned = script()
            .subscribe(1, "t", 1)
            .inject_fault("partition", &["rep1"], FaultEffect::Unreachable)
            .connect(2, "client", "rep2")
            .publish(1, "m1", "t", 1);
        assert_eq!(partitioned.clone().receive(1, "m1").violations(check), 0);
        assert_eq!(partitioned.acknowledge("m1").violations(check), 1);
    }

    #[test]
    fn node_that_is_ready_again_serves_no_superseded_connection() {
        let script = Script::new()
            .connect(1, "client", "rep1")
            .subscribe(1, "t", 1)
            .inject_fault("partition", &["rep1"], FaultEffect::Unreachable)
            .connect(2, "client", "rep2")
            .recover("rep1")
            .publish(2, "m1", "t", 1)
            .receive(1, "m1");
        assert_eq!(script.violations(check), 1);
    }
}
