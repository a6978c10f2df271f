//! Checks that every acknowledged message reached all matching QoS 1 and QoS 2 subscriptions.

use super::{CheckResult, Tolerance, missing_deliveries};
use crate::history::Micros;
use crate::indexed::{IndexedHistory, SentMessage, Session, Subscription};

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    missing_deliveries::check(history, tolerance, rule)
}

/// A message is owed from its acknowledgement on.
pub(super) fn rule(
    _: &Tolerance,
    sent: &SentMessage,
    _: &Session,
    subscription: &Subscription,
) -> Option<Micros> {
    sent.acknowledged_at.filter(|_| subscription.qos > 0)
}

#[cfg(test)]
mod tests {
    use super::super::SECOND;
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    #[test]
    fn lost_acknowledged_message_is_a_violation() {
        let script = Script::new()
            .connect(1, "subscriber", "rep1")
            .subscribe(1, "t/#", 1)
            .connect(2, "publisher", "rep2");
        let unacknowledged = script.clone().publish(2, "m1", "t/1", 1);
        let lost = unacknowledged.clone().acknowledge("m1");
        let delivered = lost.clone().receive(1, "m1");
        let other_topic = script.publish(2, "m1", "u", 1).acknowledge("m1");
        assert_eq!(lost.finish().violations(check), 1);
        assert_eq!(delivered.finish().violations(check), 0);
        assert_eq!(unacknowledged.finish().violations(check), 0);
        assert_eq!(other_topic.finish().violations(check), 0);
    }

    #[test]
    fn restore_excuses_only_messages_acknowledged_since_its_backup_began() {
        let send = |script: Script| {
            script
                .wait(SECOND)
                .publish(2, "m1", "t", 1)
                .acknowledge("m1")
                .wait(SECOND)
        };
        let back_up = |script: Script| {
            script.inject_fault("restore", &["rep1", "rep2"], FaultEffect::Rollback)
        };
        let script = Script::new()
            .connect_persistent(1, "subscriber", "rep1")
            .subscribe(1, "t", 1)
            .connect(2, "publisher", "rep2");
        for (script, expected) in [
            (back_up(send(script.clone())).heal(), 1),
            (send(back_up(script.clone())).heal(), 0),
            (send(back_up(script).heal()), 1),
        ] {
            assert_eq!(script.finish().violations(check), expected);
        }
    }

    #[test]
    fn restore_may_lose_only_a_subscription_made_since_its_backup_began() {
        let back_up =
            |script: Script| script.inject_fault("restore", &["rep1"], FaultEffect::Rollback);
        let subscribe = |script: Script| script.subscribe(1, "t", 1);
        let restore = |script: Script| script.abort(1).heal().resume(2, "subscriber", "rep1");
        let script = Script::new().connect_persistent(1, "subscriber", "rep1");
        let undone = restore(subscribe(back_up(script.clone())));
        for (script, expected) in [
            (restore(back_up(subscribe(script))), 1),
            (undone.clone(), 0),
            (undone.subscribe(2, "t", 1), 1),
        ] {
            let script = script.connect(3, "publisher", "rep2");
            let lost = script.publish(3, "m1", "t", 1).acknowledge("m1");
            assert_eq!(lost.finish().violations(check), expected);
        }
    }

    #[test]
    fn gap_before_last_received_message_is_a_violation_despite_disconnect() {
        // The subscriber's connection ends early, which excuses missing messages unless a later one
        // has arrived: receiving `m3` shows that `m2` was lost.
        for (last_received, expected) in [("m1", 0), ("m3", 1)] {
            let script = Script::new()
                .connect(1, "subscriber", "rep1")
                .subscribe(1, "t", 2)
                .connect(2, "publisher", "rep2");
            let script = ["m1", "m2", "m3"].iter().fold(script, |script, id| {
                script.publish(2, id, "t", 2).acknowledge(id)
            });
            let script = script.receive(1, "m1").receive(1, last_received).abort(1);
            assert_eq!(script.finish().violations(check), expected);
        }
    }

    #[test]
    fn subscriber_that_leaves_is_excused_only_while_the_message_may_be_on_its_way() {
        for (faulty_node, stays_for, expected) in [
            ("core1", 0, 0),
            ("core1", 2 * SECOND, 1),
            ("rep1", 2 * SECOND, 0),
            ("rep2", 2 * SECOND, 0),
            ("rep2", 10 * SECOND, 1),
        ] {
            let script = Script::new()
                .connect(1, "subscriber", "rep1")
                .subscribe(1, "t", 1)
                .connect(2, "publisher", "rep2")
                .inject_fault("partition", &[faulty_node], FaultEffect::Unreachable)
                .publish(2, "m1", "t", 1)
                .acknowledge("m1")
                .heal()
                .wait(stays_for)
                .abort(1);
            let violations = script.finish().violations(check);
            assert_eq!(violations, expected, "{faulty_node} {stays_for}");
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
        assert_eq!(script.violations(check), 1);
    }

    #[test]
    fn failed_core_holds_up_a_stored_message_for_only_one_failover() {
        for (stays_for, violations, excused) in [(5 * SECOND, 1, 0), (2 * SECOND, 0, 1), (0, 0, 0)]
        {
            let script = Script::new()
                .connect_persistent(1, "subscriber", "rep1")
                .subscribe(1, "t", 1)
                .inject_fault("killed", &["core1"], FaultEffect::Crash)
                .publish(1, "m1", "t", 1)
                .acknowledge("m1")
                .wait(stays_for)
                .abort(1);
            let result = script.finish().check(check);
            assert_eq!(result.violations.len(), violations);
            assert_eq!(result.excused, excused);
        }
    }
}
