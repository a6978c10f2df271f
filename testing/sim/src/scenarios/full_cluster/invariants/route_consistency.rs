//! At the end of a run, the cluster state holds exactly the routes that the active subscriptions
//! need, none of them from an earlier incarnation, and exactly the connected clients have an owner.

use std::collections::BTreeSet;

use super::{FullClusterPlan, Invariant, Route, RouteTarget, RunSummary};

#[derive(Debug)]
pub(super) struct RouteConsistency;

impl Invariant<FullClusterPlan> for RouteConsistency {
    fn name(&self) -> &'static str {
        "route consistency"
    }

    fn check_final(&mut self, summary: &RunSummary) -> Result<(), String> {
        // The run never reached its last phase, in which retained messages are read back, so routes
        // may still be changing.
        if summary.retained_check_at.is_none() {
            return Ok(());
        }
        let mut expected_routes = BTreeSet::new();
        let mut expected_clients = BTreeSet::new();
        for session in summary.history.connected_sessions() {
            expected_clients.insert(session.client.clone());
            let mut expect = |target: RouteTarget, filter: &str| {
                expected_routes.insert(Route {
                    target,
                    node: (target != RouteTarget::Log).then(|| session.node.clone()),
                    filter: filter.to_owned(),
                    is_alive: true,
                });
            };
            let subscriptions = session.subscriptions.iter();
            for subscription in subscriptions.filter(|subscription| subscription.until.is_none()) {
                let filter = subscription.filter.as_str();
                let uses_log = session.is_persistent && subscription.qos > 0;
                match (uses_log, subscription.group()) {
                    (false, _) => expect(RouteTarget::Clients, filter),
                    (true, None) => {
                        expect(RouteTarget::LogReaders, filter);
                        expect(RouteTarget::Log, filter);
                    }
                    // The log route for the `$share/` filter marks the group as served from the
                    // log; the one without that prefix makes publishers write to it.
                    (true, Some(group)) => {
                        let prefix = format!("$share/{group}/");
                        expect(RouteTarget::Clients, filter);
                        expect(RouteTarget::Log, filter);
                        expect(RouteTarget::Log, &filter[prefix.len()..]);
                    }
                }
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
