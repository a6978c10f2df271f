//! Checks the route and client tables that nodes list at the end of a test run: they must contain
//! every connected client and its subscriptions, and nothing left over from disconnected clients.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, Tolerance};
use crate::history::Micros;
use crate::indexed::{IndexedHistory, Session};

/// A table entry: (topic filter, node) or (client ID, node).
type TableEntry<'a> = (&'a str, &'a str);

/// The expected contents of one table.
struct Expected<'a> {
    /// "route" or "client", for violation messages.
    kind: &'static str,
    /// Entries that must be listed.
    required: BTreeSet<TableEntry<'a>>,
    /// Entries that may be listed. Any other entry is stale.
    allowed: BTreeSet<TableEntry<'a>>,
    /// The time of the last SUBSCRIBE to each filter, or the last CONNECT with each client ID. A
    /// violation is reported for the period from then to the end of the run.
    requested_at: BTreeMap<&'a str, Micros>,
}

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let routes = expected_routes(history);
    let clients = expected_clients(history);
    for dump in &history.state_dumps {
        let listed = dump.routes.iter().flat_map(|(filter, nodes)| {
            let nodes = nodes.iter();
            nodes.map(move |node| (filter.as_str(), node.as_str()))
        });
        routes.compare(&mut result, history, &dump.node, &listed.collect());
        let listed = dump.clients.iter();
        let listed = listed.map(|(client, node)| (client.as_str(), node.as_str()));
        clients.compare(&mut result, history, &dump.node, &listed.collect());
    }
    result
}

fn expected_clients(history: &IndexedHistory) -> Expected<'_> {
    fn entry(session: &Session) -> TableEntry<'_> {
        (&session.client, &session.node)
    }
    Expected {
        kind: "client",
        required: history.connected_sessions().map(entry).collect(),
        allowed: remaining_sessions(history).map(entry).collect(),
        requested_at: history
            .connections
            .values()
            .map(|connection| (connection.client.as_str(), connection.connect_sent_at))
            .collect(),
    }
}

/// The connected sessions, and the persistent sessions of removed users, which cannot reconnect.
fn remaining_sessions(history: &IndexedHistory) -> impl Iterator<Item = &Session> {
    history.sessions.iter().filter(|session| {
        let user = session.user.as_deref();
        history.is_connected(session)
            || session.is_persistent && history.rights.may_be_removed(user, history.end)
    })
}

fn expected_routes(history: &IndexedHistory) -> Expected<'_> {
    let granted = history.connected_sessions().flat_map(|session| {
        let granted = session.active_subscriptions().filter(move |subscription| {
            let user = session.user.as_deref();
            !history.rights.may_be_suspended(user, &subscription.filter)
        });
        granted.map(|subscription| (subscription.filter.as_str(), session.node.as_str()))
    });
    // A subscription may be in effect even if its SUBACK was lost.
    let requested = remaining_sessions(history).flat_map(|session| {
        let requested = session
            .requested_filters
            .iter()
            .filter(|requested| requested.until.is_none());
        requested.map(|requested| (requested.filter.as_str(), session.node.as_str()))
    });
    Expected {
        kind: "route",
        required: granted.collect(),
        allowed: requested.collect(),
        requested_at: history
            .subscribe_requests
            .iter()
            .map(|request| (request.filter.as_str(), request.sent_at))
            .collect(),
    }
}

impl Expected<'_> {
    /// Reports each stale or missing entry in `listed`, the table as `node` lists it.
    fn compare(
        &self,
        result: &mut CheckResult,
        history: &IndexedHistory,
        node: &str,
        listed: &BTreeSet<TableEntry<'_>>,
    ) {
        result.checked += self.required.union(listed).count() as u64;
        let kind = self.kind;
        let stale = listed.difference(&self.allowed);
        let stale = stale.map(|entry| (entry, format!("lists a stale {kind}:")));
        let missing = self.required.difference(listed);
        let missing = missing.map(|entry| (entry, format!("is missing the {kind}")));
        for ((name, owner), problem) in stale.chain(missing) {
            let requested_at = self.requested_at.get(*name).copied();
            let span = requested_at.unwrap_or(history.end)..history.end;
            let description = format!("{node} {problem} {name} on {owner}.");
            result.add_violation(span, &[name, owner], description);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn stale_and_missing_entries_are_violations() {
        let script = || {
            Script::new()
                .connect(1, "online", "rep1")
                .subscribe(1, "a", 1)
                .connect(2, "offline", "rep1")
                .subscribe(2, "b", 1)
                .abort(2)
        };
        for (routes, clients, expected) in [
            (&["a"][..], &["online"][..], 0),
            (&["a", "b"], &["online"], 1),
            (&["a"], &["online", "offline"], 1),
            (&[], &["online"], 1),
        ] {
            // Node `core1` lists these routes and clients as belonging to node `rep1`.
            let script = script().state_dump("core1", "rep1", routes, clients);
            assert_eq!(script.violations(check), expected, "{routes:?} {clients:?}");
        }
    }
}
