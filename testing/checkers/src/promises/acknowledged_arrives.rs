//! The promise that an acknowledgement is.

use super::{CheckResult, owed};
use crate::story::IndexedHistory;

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    owed::check(story, |sent, _, subscription| {
        sent.acknowledged.filter(|_| subscription.qos > 0)
    })
}

#[cfg(test)]
mod tests {
    use super::super::SECOND;
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    fn judged(script: &Script) -> usize {
        let judgement = check(&script.story());
        judgement.violations.len()
    }

    #[test]
    fn a_message_that_was_acknowledged_and_never_came_is_found() {
        let script = || {
            Script::new()
                .enter(1, "listener", "rep1")
                .subscribe(1, "t/#", 1)
                .enter(2, "speaker", "rep2")
        };
        let lost = script().publish(2, "m1", "t/1", 1).acknowledge("m1").over();
        assert_eq!(judged(&lost), 1);
        let came = script()
            .publish(2, "m1", "t/1", 1)
            .acknowledge("m1")
            .receive(1, "m1")
            .over();
        assert_eq!(judged(&came), 0);
        let unanswered = script().publish(2, "m1", "t/1", 1).over();
        assert_eq!(judged(&unanswered), 0);
        let elsewhere = script().publish(2, "m1", "u", 1).acknowledge("m1").over();
        assert_eq!(judged(&elsewhere), 0);
    }

    #[test]
    fn who_has_left_is_owed_what_came_before_the_last_that_it_got() {
        for (last, expected) in [("m1", 0), ("m3", 1)] {
            let script = Script::new()
                .enter(1, "listener", "rep1")
                .subscribe(1, "t", 1)
                .enter(2, "speaker", "rep2");
            let script = ["m1", "m2", "m3"].iter().fold(script, |script, id| {
                script.publish(2, id, "t", 2).acknowledge(id)
            });
            let script = script.receive(1, "m1").receive(1, last).break_off(1);
            assert_eq!(judged(&script.over()), expected);
        }
    }

    #[test]
    fn a_lasting_session_gets_what_came_while_its_node_was_given_up() {
        let script = Script::new()
            .enter(1, "listener", "rep1")
            .subscribe(1, "t", 1)
            .enter(2, "speaker", "rep2")
            .break_off(1)
            .fault("cut off", &["rep1"], FaultEffect::Silence)
            .wait(7 * SECOND)
            .publish(2, "m1", "t", 1)
            .acknowledge("m1")
            .heal()
            .resume(3, "listener", "rep1")
            .over();
        assert_eq!(judged(&script), 1);
    }
}
