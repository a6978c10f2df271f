//! Checks that no session receives a message twice.
//!
//! Below QoS 2, a second copy is allowed if it has the DUP flag, or if a retransmission or a fault
//! of a node on its way explains it. At any QoS, it is allowed if the client read the original only
//! after it had reconnected. Wills are left to the `will delivery` property.

use std::collections::BTreeMap;

use super::{CheckResult, Delivery, SECOND, Tolerance, format_seconds};
use crate::history::Micros;
use crate::indexed::IndexedHistory;

const EXACTLY_ONCE: u8 = 2;
/// How long after reconnecting a client may still read messages from its previous connection.
const LATE_READ_GRACE: Micros = SECOND;

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for session in &history.sessions {
        // For each message, when its latest copy arrived, and whether a fault excuses another.
        let mut copies = BTreeMap::new();
        // A retained message may be sent again with the RETAIN flag.
        for (received_at, received) in session.live_messages() {
            // `message integrity` reports a message that was never sent.
            let sent = history.messages.get(&received.id);
            let Some(sent) = sent.filter(|sent| !sent.is_will) else {
                continue;
            };
            let delivery = Delivery {
                session,
                sent,
                received,
                received_at: *received_at,
            };
            let may_repeat = may_repeat_after_fault(history, tolerance, delivery);
            result.count(may_repeat);
            let previous = copies.insert(received.id.as_str(), (*received_at, may_repeat));
            let Some((previous_at, is_due_to_fault)) = previous else {
                continue;
            };
            let is_retransmitted = received.qos < EXACTLY_ONCE && sent.retransmitted_at.is_some();
            let is_excused =
                is_due_to_fault || is_retransmitted || delivery.may_be_rerouted(history, tolerance);
            let is_marked_duplicate = received.duplicate && received.qos == 1;
            // `session.received` is ordered by connection, not by time. If the previous copy has
            // the later time, the client read it from its old connection only after this copy had
            // arrived on the new one. The client had not acknowledged it, so the broker was right
            // to send the message again.
            let connection = history.connections.get(&received.connection);
            let connected_at = connection.and_then(|connection| connection.connected_at);
            let is_late_read = previous_at > *received_at
                && connected_at
                    .is_some_and(|connected_at| previous_at < connected_at + LATE_READ_GRACE);
            if !is_excused && !is_marked_duplicate && !is_late_read {
                result.add_violation(
                    previous_at.min(*received_at)..previous_at.max(*received_at),
                    &[&received.id, &session.client],
                    format!(
                        "{} on {} received {} with QoS {} twice: at {} and at {}.",
                        session.client,
                        session.node,
                        received.id,
                        received.qos,
                        format_seconds(previous_at),
                        format_seconds(*received_at),
                    ),
                );
            }
        }
    }
    result
}

fn may_repeat_after_fault(
    history: &IndexedHistory,
    tolerance: &Tolerance,
    delivery: Delivery<'_>,
) -> bool {
    let Delivery {
        sent, received_at, ..
    } = delivery;
    // A backup lacks the latest progress of sessions, and their QoS 2 exchanges.
    let is_restored = tolerance.is_rolled_back(received_at, tolerance.drained_by(received_at))
        || sent
            .retransmitted_at
            .is_some_and(|at| tolerance.is_rolled_back(sent.sent_at, at));
    is_restored
        || delivery.received.qos < EXACTLY_ONCE && delivery.may_be_forgotten(history, tolerance)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    #[test]
    fn restore_excuses_only_the_repetition_of_recent_deliveries() {
        for (age, expected) in [(0, 0), (10 * SECOND, 1)] {
            let script = Script::new()
                .connect_persistent(1, "subscriber", "rep1")
                .subscribe(1, "t", 2)
                .publish(1, "m1", "t", 2)
                .receive(1, "m1")
                .wait(age)
                .inject_fault("restore", &["rep1"], FaultEffect::Rollback)
                .heal();
            assert_eq!(script.receive(1, "m1").violations(check), expected);
        }
    }

    #[test]
    fn duplicate_is_a_violation_unless_redelivery_is_allowed() {
        for (qos, has_dup_flag, expected) in
            [(2, false, 1), (1, false, 1), (1, true, 0), (2, true, 1)]
        {
            let script = Script::new()
                .connect(1, "subscriber", "rep1")
                .subscribe(1, "t", 2)
                .publish(1, "m1", "t", qos)
                .receive(1, "m1");
            let script = if has_dup_flag {
                script.receive_duplicate(1, "m1")
            } else {
                script.receive(1, "m1")
            };
            assert_eq!(
                script.finish().violations(check),
                expected,
                "{qos} {has_dup_flag}"
            );
        }
        // The publisher reconnects `times` times and retransmits a QoS 2 message.
        for (is_persistent, effect, times, expected) in [
            (false, FaultEffect::None, 2, 1),
            (false, FaultEffect::Crash, 1, 1),
            (false, FaultEffect::Crash, 2, 1),
            (true, FaultEffect::Crash, 2, 1),
        ] {
            let script = if is_persistent {
                Script::new().connect_persistent(1, "subscriber", "rep1")
            } else {
                Script::new().connect(1, "subscriber", "rep1")
            };
            let script = script
                .subscribe(1, "t", 2)
                .connect_persistent(2, "publisher", "rep3")
                .publish(2, "m1", "t", 2)
                .inject_fault("fault", &["rep3"], effect)
                .receive(1, "m1");
            let script = (2..2 + times).fold(script, |script, connection| {
                script
                    .abort(connection)
                    .resume(connection + 1, "publisher", "rep2")
                    .retransmit(connection + 1, "m1")
            });
            assert_eq!(
                script.receive(1, "m1").violations(check),
                expected,
                "{is_persistent} {effect:?} {times}"
            );
        }
        // The subscriber reconnects and gets a redelivery, before or after it reads the original.
        for (qos, expected) in [(1, 0), (2, 1)] {
            let script = Script::new()
                .connect_persistent(1, "subscriber", "rep1")
                .subscribe(1, "t", qos)
                .publish(1, "m1", "t", qos)
                .resume(2, "subscriber", "rep1");
            let late_read = script.clone().receive_duplicate(2, "m1").receive(1, "m1");
            assert_eq!(late_read.violations(check), 0);
            let redelivered = script.receive(1, "m1").receive_duplicate(2, "m1");
            assert_eq!(redelivered.violations(check), expected, "{qos}");
        }
    }

    #[test]
    fn retained_message_may_be_repeated_only_with_the_retain_flag() {
        let script = Script::new()
            .connect(1, "subscriber", "rep1")
            .subscribe(1, "r", 1)
            .publish_retained(1, "m1", "r")
            .receive(1, "m1")
            .receive_retained(1, "r", "m1");
        assert_eq!(script.clone().finish().violations(check), 0);
        assert_eq!(script.receive(1, "m1").finish().violations(check), 1);
    }

    #[test]
    fn only_a_fault_on_its_way_excuses_an_unmarked_duplicate() {
        for (node, is_excused) in [
            ("rep1", true),
            ("rep2", true),
            ("rep3", false),
            ("core1", false),
        ] {
            let once = Script::new()
                .connect(1, "subscriber", "rep1")
                .subscribe(1, "t", 1)
                .connect(2, "publisher", "rep2")
                .inject_fault("partition", &[node], FaultEffect::Unreachable)
                .publish(2, "m1", "t", 1)
                .receive(1, "m1");
            let twice = once.clone().receive(1, "m1");
            assert_eq!(twice.violations(check) == 0, is_excused, "{node}");
            assert_eq!(once.check(check).excused == 1, is_excused, "{node}");
        }
    }
}
