//! Checks that every acknowledged message reaches all matching QoS 1 and QoS 2 subscriptions.

use super::{CheckResult, missing_deliveries};
use crate::indexed::IndexedHistory;

pub(super) fn check(history: &IndexedHistory) -> CheckResult {
    missing_deliveries::check(history, |sent, _, subscription| {
        sent.acknowledged_at.filter(|_| subscription.qos > 0)
    })
}

#[cfg(test)]
mod tests {
    use super::super::SECOND;
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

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
