//! One connection of a client is served at a time. Coming in writes who that is, and everything
//! that is granted on a connection reads it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::contradiction::contradiction;
use super::{CheckResult, SECOND, seconds};
use crate::history::{FaultEffect, Micros};
use crate::linearizable::Span;
use crate::linearizable::unique::Access;
use crate::story::{Connection, IndexedHistory};

/// A node that is cut off learns so late that a client is elsewhere.
const LEASE: Micros = 6 * SECOND;

#[derive(Default)]
struct Client {
    spans: Vec<Span<Access<u32>>>,
    tales: Vec<String>,
}

/// Something that a node has done for a client.
struct Service<'a> {
    connection: u32,
    /// From when it could be done until it was seen.
    span: Range<Micros>,
    id: &'a str,
    is_grant: bool,
}

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut clients = BTreeMap::<&str, Client>::new();
    for (number, connection) in &story.connections {
        let client = clients.entry(&connection.client).or_default();
        client.spans.push(Span {
            invoked: connection.asked,
            completed: connection.entered,
            step: Access::Write(*number),
        });
        let node = &connection.node;
        client.tales.push(match connection.entered {
            Some(at) => format!("it came in on {node} at {}", seconds(at)),
            None => format!(
                "it tried to come in on {node} at {}",
                seconds(connection.asked)
            ),
        });
    }
    // Who has come once alone can't be served twice.
    clients.retain(|_, client| client.spans.len() > 1);
    for service in grants(story).chain(deliveries(story)) {
        if let Some(connection) = story.connections.get(&service.connection)
            && let Some(client) = clients.get_mut(connection.client.as_str())
            && !is_excused(story, connection, &service)
        {
            let Service { span, id, .. } = &service;
            client.spans.push(Span {
                invoked: span.start,
                completed: Some(span.end),
                step: Access::Read(service.connection),
            });
            let (node, began, ended) = (&connection.node, seconds(span.start), seconds(span.end));
            client.tales.push(match service.is_grant {
                true => format!("{node} granted it {id} at {ended}, which it had sent at {began}"),
                false => format!("{node} gave it {id} at {ended}, which was sent at {began}"),
            });
        }
    }
    let mut judgement = CheckResult::default();
    for (name, client) in clients {
        judgement.checked += client.spans.len() as u64;
        if let Some((span, tale)) = contradiction(&client.spans, &client.tales) {
            let what = format!("{name} was served on two connections at once: {tale}.");
            judgement.fault(span, &[name], what);
        }
    }
    judgement
}

/// What clients have sent, and the cluster has said yes to.
fn grants(story: &IndexedHistory) -> impl Iterator<Item = Service<'_>> {
    story.messages.values().filter_map(|sent| {
        Some(Service {
            connection: sent.connection,
            span: sent.began..sent.acknowledged?,
            id: &sent.message.id,
            is_grant: true,
        })
    })
}

fn deliveries(story: &IndexedHistory) -> impl Iterator<Item = Service<'_>> {
    let receipts = story.sessions.iter().flat_map(|session| &session.receipts);
    receipts.filter_map(|(at, receipt)| {
        let sent = story.messages.get(&receipt.id)?;
        // When a will is sent is not for its client to say.
        (!sent.is_will).then(|| Service {
            connection: receipt.connection,
            span: sent.began..*at,
            id: &receipt.id,
            is_grant: false,
        })
    })
}

/// Whether the node could not know better.
fn is_excused(story: &IndexedHistory, connection: &Connection, service: &Service<'_>) -> bool {
    let Range { start, end } = service.span;
    let nodes = [connection.node.as_str()];
    let mut troubles = story.troubles(&nodes, start..end + 1, LEASE);
    troubles.any(|it| {
        // By then it knows that it may not know, and grants nothing until it does.
        let is_fenced = it.span.start + LEASE < start;
        it.harm == FaultEffect::Silence && !(service.is_grant && is_fenced)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn an_old_connection_that_is_served_on_is_found() {
        let script = || Script::new().enter(1, "roamer", "rep1");
        let late = script()
            .enter(2, "roamer", "rep2")
            .publish(1, "m1", "t", 1)
            .acknowledge("m1");
        let judgement = check(&late.story());
        assert_eq!(judgement.violations.len(), 1);
        let delivered = script()
            .subscribe(1, "t", 1)
            .enter(2, "roamer", "rep2")
            .enter(3, "other", "rep2")
            .publish(3, "m1", "t", 1)
            .receive(1, "m1");
        let judgement = check(&delivered.story());
        assert_eq!(judgement.violations.len(), 1);
        let under_way = script()
            .publish(1, "m1", "t", 1)
            .enter(2, "roamer", "rep2")
            .acknowledge("m1");
        let judgement = check(&under_way.story());
        assert_eq!(judgement.violations.len(), 0);
        let cut_off = script()
            .fault("cut off", &["rep1"], FaultEffect::Silence)
            .enter(2, "roamer", "rep2")
            .publish(1, "m1", "t", 1)
            .acknowledge("m1");
        let judgement = check(&cut_off.story());
        assert_eq!(judgement.violations.len(), 0);
        let not_fenced = script()
            .fault("cut off", &["rep1"], FaultEffect::Silence)
            .enter(2, "roamer", "rep2")
            .wait(LEASE)
            .publish(1, "m1", "t", 1)
            .acknowledge("m1")
            .heal();
        let judgement = check(&not_fenced.story());
        assert_eq!(judgement.violations.len(), 1);
    }
}
