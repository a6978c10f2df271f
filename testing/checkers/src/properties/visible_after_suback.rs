//! Checks that a subscription is in effect on all nodes once its SUBACK is sent.
//!
//! No fault excuses the loss of an acknowledged message that follows the SUBACK of a QoS 1 or 2
//! subscription. A QoS 0 delivery is required between healthy nodes, whatever the state of the
//! cores.

use super::limits::{FAILOVER, Row};
use super::{CheckResult, Tolerance, missing_deliveries};
use crate::history::Micros;
use crate::indexed::{Connection, IndexedHistory, SentMessage, Session, Subscription};

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    missing_deliveries::check(
        history,
        tolerance,
        |tolerance, sent, session, subscription| {
            if sent.message.qos.min(subscription.qos) == 0 {
                return qos_0_required_since(history, tolerance, sent, session, subscription);
            }
            // A node that lacks the route for longer is fenced. `acknowledged delivery` has the rest.
            sent.acknowledged_at
                .filter(|_| sent.sent_at < subscription.since + FAILOVER)
        },
    )
}

fn qos_0_required_since(
    history: &IndexedHistory,
    tolerance: &Tolerance,
    sent: &SentMessage,
    session: &Session,
    subscription: &Subscription,
) -> Option<Micros> {
    let sent_at = sent.sent_at;
    let publisher = history.connections.get(&sent.first_connection)?;
    let subscriber = history.connection_at(session, sent_at)?;
    let nodes = [publisher.node.as_str(), &subscriber.node];
    // The CONNACK of a resumed session does not wait until every node has its routes.
    let routed_at = if session.is_persistent {
        tolerance.committed_by(&nodes, subscription.since.max(subscriber.connected_at?))
    } else {
        subscription.since
    };
    // The message may wait behind a packet that needs the cores, and is lost with a connection.
    let done_at = tolerance.committed_by(&nodes, sent_at);
    let is_healthy = |connection: &Connection| {
        done_at < connection.ended_at() && !tolerance.is_faulty(&connection.node, sent_at, done_at)
    };
    let is_accepted = match sent.message.qos {
        0 => sent.rejected_at.is_none(),
        _ => sent.acknowledged_at.is_some(),
    };
    let is_required = is_accepted
        && routed_at <= sent_at
        && is_healthy(publisher)
        && is_healthy(subscriber)
        && !tolerance.has_row(Row::DegradedNetwork, sent_at, done_at);
    is_required.then_some(done_at.min(history.end))
}

#[cfg(test)]
mod tests {
    use super::super::SECOND;
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    fn connected() -> Script {
        Script::new()
            .connect(1, "subscriber", "rep1")
            .connect(2, "publisher", "rep2")
    }

    #[test]
    fn qos_0_flows_between_healthy_nodes() {
        for (faulty_nodes, expected) in [(&["core1", "core2"][..], 1), (&["rep1"], 0)] {
            let script = connected()
                .subscribe(1, "t", 0)
                .wait(2 * SECOND)
                .inject_fault("partition", faulty_nodes, FaultEffect::Unreachable)
                .publish(2, "m1", "t", 0)
                .heal();
            let violations = script.finish().violations(check);
            assert_eq!(violations, expected, "{faulty_nodes:?}");
        }
    }

    #[test]
    fn partitioned_node_must_not_acknowledge_without_the_route() {
        let script = connected()
            .inject_fault("partition", &["rep2"], FaultEffect::Unreachable)
            .subscribe(1, "t", 1)
            .publish(2, "m1", "t", 1)
            .acknowledge("m1")
            .heal();
        assert_eq!(script.finish().violations(check), 1);
    }

    #[test]
    fn qos_0_flows_again_once_the_node_is_ready() {
        let script = connected()
            .subscribe(1, "t", 0)
            .inject_fault("partition", &["rep1"], FaultEffect::Unreachable)
            .recover("rep1")
            .wait(2 * SECOND)
            .publish(2, "m1", "t", 0);
        assert_eq!(script.finish().violations(check), 1);
    }
}
