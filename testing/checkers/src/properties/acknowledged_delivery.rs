//! Checks, in the recorded history of a test run, that every acknowledged message reached all
//! matching QoS 1 and QoS 2 subscriptions.

use super::{CheckResult, Tolerance, missing_deliveries};
use crate::indexed::IndexedHistory;

pub(super) fn check(history: &IndexedHistory, tolerance: &dyn Tolerance) -> CheckResult {
    missing_deliveries::check(history, tolerance, |sent, session, subscription| {
        sent.acknowledged_at
            .filter(|_| subscription.qos > 0 || tolerance.is_reachable(sent, session, subscription))
    })
}

#[cfg(test)]
mod tests {
    use super::super::SECOND;
    use super::*;
    use crate::history::FaultEffect;
    use crate::properties::BlackBox;
    use crate::script::Script;

    fn check(history: &IndexedHistory) -> CheckResult {
        super::check(history, &BlackBox(history))
    }

    /// Checks a hand-written history. In a `Script`, the leading number of a step identifies a
    /// connection, the trailing one is a QoS, and `rep1` and `rep2` are broker nodes.
    fn violation_count(script: &Script) -> usize {
        let result = check(&script.to_history());
        result.violations.len()
    }

    #[test]
    fn lost_acknowledged_message_is_a_violation() {
        let script = || {
            Script::new()
                .connect(1, "subscriber", "rep1")
                .subscribe(1, "t/#", 1)
                .connect(2, "publisher", "rep2")
        };
        let lost = script()
            .publish(2, "m1", "t/1", 1)
            .acknowledge("m1")
            .finish();
        assert_eq!(violation_count(&lost), 1);
        let delivered = script()
            .publish(2, "m1", "t/1", 1)
            .acknowledge("m1")
            .receive(1, "m1")
            .finish();
        assert_eq!(violation_count(&delivered), 0);
        let unacknowledged = script().publish(2, "m1", "t/1", 1).finish();
        assert_eq!(violation_count(&unacknowledged), 0);
        let other_topic = script().publish(2, "m1", "u", 1).acknowledge("m1").finish();
        assert_eq!(violation_count(&other_topic), 0);
    }

    #[test]
    fn gap_before_last_received_message_is_a_violation_despite_disconnect() {
        // The subscriber's connection ends early, which excuses missing messages unless a later one
        // has arrived: receiving `m3` shows that `m2` was lost.
        for (last_received, expected) in [("m1", 0), ("m3", 1)] {
            let script = Script::new()
                .connect(1, "subscriber", "rep1")
                .subscribe(1, "t", 1)
                .connect(2, "publisher", "rep2");
            let script = ["m1", "m2", "m3"].iter().fold(script, |script, id| {
                script.publish(2, id, "t", 2).acknowledge(id)
            });
            let script = script.receive(1, "m1").receive(1, last_received).abort(1);
            assert_eq!(violation_count(&script.finish()), expected);
        }
    }

    #[test]
    fn resumed_session_must_receive_messages_published_during_partition() {
        let script = Script::new()
            .connect(1, "subscriber", "rep1")
            .subscribe(1, "t", 1)
            .connect(2, "publisher", "rep2")
            .abort(1)
            .inject_fault("partition", &["rep1"], FaultEffect::Unreachable)
            .wait(7 * SECOND)
            .publish(2, "m1", "t", 1)
            .acknowledge("m1")
            .heal()
            .resume(3, "subscriber", "rep1")
            .finish();
        assert_eq!(violation_count(&script), 1);
    }
}
