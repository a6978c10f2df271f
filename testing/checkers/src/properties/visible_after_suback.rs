//! Checks that a subscription is in effect on all nodes once its SUBACK is sent: while no fault is
//! active, every later message must arrive, even at QoS 0 or without an acknowledgement.

use super::{CheckResult, SECOND, Tolerance, missing_deliveries};
use crate::history::{FaultEffect, Micros};
use crate::indexed::{IndexedHistory, SentMessage, Session, Subscription};

/// Time allowed for a node to read a PUBLISH from its socket.
const READ_GRACE: Micros = SECOND;
/// How long after a fault messages may still be lost without violating this property.
const FAULT_GRACE: Micros = 10 * SECOND;

pub(super) fn check(history: &IndexedHistory, tolerance: &dyn Tolerance) -> CheckResult {
    missing_deliveries::check(history, tolerance, |sent, session, subscription| {
        tolerance.owed_since(sent, session, subscription)
    })
}

pub(super) fn owed_since(
    history: &IndexedHistory,
    sent: &SentMessage,
    session: &Session,
    subscription: &Subscription,
) -> Option<Micros> {
    let sent_at = sent.sent_at;
    let publisher = history.publisher_connection(sent)?;
    // The node is assumed to have read the PUBLISH if the publisher's connection stayed open
    // for `READ_GRACE` after sending it.
    let was_read_by_node = publisher.outlives(sent_at + READ_GRACE);
    // A node may hold back a message that it cannot acknowledge yet, and drop it when the
    // publisher disconnects.
    let may_be_held = sent.message.qos > 0 && sent.acknowledged_at.is_none();
    let may_be_dropped = may_be_held && publisher.closed.is_some() || sent.rejected_at.is_some();
    // Find the subscriber's connection that was open when the message was sent and for
    // `READ_GRACE` afterwards. If there is none, the delivery is not required.
    let mut connections = session.connections.iter();
    let subscriber = connections.find_map(|id| {
        let connection = &history.connections[id];
        let was_connected = connection.connected_at.is_some_and(|at| at <= sent_at);
        (was_connected && connection.outlives(sent_at + READ_GRACE)).then_some(connection)
    })?;
    // Faults that only cause delay do not excuse the loss of an acknowledged message. The
    // acknowledgement guarantees nothing to a QoS 0 subscription, so it is ignored there.
    let acknowledged_at = sent.acknowledged_at.filter(|_| subscription.qos > 0);
    let is_fault_free = || {
        let nodes = [publisher.node.as_str(), &subscriber.node];
        let mut faults =
            history.faults_affecting(&nodes, sent_at..sent_at + READ_GRACE, FAULT_GRACE);
        faults.all(|fault| fault.effect == FaultEffect::Delay && acknowledged_at.is_some())
    };
    (was_read_by_node && !may_be_dropped && is_fault_free())
        .then(|| acknowledged_at.unwrap_or(sent_at + READ_GRACE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn lost_qos_0_message_is_a_violation_unless_a_fault_preceded_it() {
        let script = |has_fault: bool| {
            let script = Script::new()
                .connect(1, "subscriber", "rep1")
                .connect(2, "publisher", "rep2")
                .subscribe(1, "t", 0);
            let script = match has_fault {
                true => script
                    .inject_fault("partition", &["rep1"], FaultEffect::Unreachable)
                    .heal(),
                false => script,
            };
            script.publish(2, "m1", "t", 0).finish()
        };
        for (has_fault, expected) in [(false, 1), (true, 0)] {
            assert_eq!(script(has_fault).violations(check), expected, "{has_fault}");
        }
    }

    #[test]
    fn unacknowledged_message_must_arrive_if_publisher_stays_connected() {
        let script = Script::new()
            .connect(1, "subscriber", "rep1")
            .connect(2, "publisher", "rep2")
            .subscribe(1, "t", 1)
            .publish(2, "m1", "t", 1)
            .wait(2 * READ_GRACE);
        for (script, expected) in [(script.clone(), 1), (script.abort(2), 0)] {
            assert_eq!(script.finish().violations(check), expected);
        }
    }
}
