//! Full-cluster simulation invariant: at the end of a run, the cluster state holds exactly the
//! routes that the active subscriptions need, none of them left over from before a node restarted
//! or rejoined. Also, exactly the connected clients are *owned*: the state records which node
//! serves them.
//!
//! A *route* directs messages that match a topic filter to a machine, or into the *message log*,
//! the replicated store from which persistent sessions read their QoS 1 and 2 messages. A route to
//! a machine is *alive* if that node is up and the route is not such a leftover.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;

use super::{Invariant, Route, RouteTarget, RunSummary};
use crate::full_cluster::history::History;

#[derive(Debug)]
pub(super) struct RouteConsistency;

impl Invariant for RouteConsistency {
    fn name(&self) -> &'static str {
        "route consistency"
    }

    fn check_final(&mut self, history: &History, summary: &RunSummary) -> Result<(), String> {
        // The run never reached its last phase, in which retained messages are read back, so routes
        // may still be changing.
        if summary.retained_check_at.is_none() {
            return Ok(());
        }
        let mut expected_routes = BTreeSet::new();
        let mut expected_clients = BTreeSet::new();
        for session in history.connected_sessions() {
            expected_clients.insert(format!("client-{}", session.client));
            let subscriptions = session.subscriptions.iter();
            for subscription in
                subscriptions.filter(|subscription| subscription.unsubscribed_at.is_none())
            {
                let filter = subscription.filter.as_str().to_owned();
                let (target, machine) = (RouteTarget::Clients, session.machine);
                // A persistent session that reads from the message log needs one route to its
                // machine, with the target `LogReaders` instead of the usual `Clients`, and one
                // into the log, which has no machine (0).
                let log_targets = [(RouteTarget::LogReaders, machine), (RouteTarget::Log, 0)];
                let targets = match session.is_persistent && subscription.uses_log() {
                    true => &log_targets[..],
                    false => &[(target, machine)],
                };
                if session.is_persistent
                    && subscription.is_shared()
                    && subscription.qos != QoS::AtMostOnce
                {
                    // A persistent member of a shared subscription also needs routes into the
                    // message log. The route for the `$share/` filter marks the group as served
                    // from the log; the one without that prefix makes publishers write to it.
                    let filters = [subscription.filter.clone(), subscription.filter.unshared()];
                    expected_routes.extend(filters.map(|filter| Route {
                        target: RouteTarget::Log,
                        machine: 0,
                        filter: filter.as_str().to_owned(),
                        is_alive: true,
                    }));
                }
                expected_routes.extend(targets.iter().map(|(target, machine)| Route {
                    target: *target,
                    machine: *machine,
                    filter: filter.clone(),
                    is_alive: true,
                }));
            }
        }
        let (unexpected, missing) = differences(&summary.routes, &expected_routes);
        if !unexpected.is_empty() || !missing.is_empty() {
            return Err(format!(
                "unexpected routes: {unexpected:?}; missing routes: {missing:?}"
            ));
        }
        let (unexpected, missing) = differences(&summary.owned_clients, &expected_clients);
        if !unexpected.is_empty() || !missing.is_empty() {
            return Err(format!(
                "disconnected clients with an owner: {unexpected:?}; connected without: {missing:?}"
            ));
        }
        Ok(())
    }
}

/// Returns the elements that are only in `actual` and those that are only in `expected`.
fn differences<'a, T: Ord>(
    actual: &'a BTreeSet<T>,
    expected: &'a BTreeSet<T>,
) -> (Vec<&'a T>, Vec<&'a T>) {
    (
        actual.difference(expected).collect(),
        expected.difference(actual).collect(),
    )
}
