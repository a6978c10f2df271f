//! A SUBACK means that all nodes know of the subscription. What one promises for acknowledged
//! messages and faults, this does for all messages while nothing is broken.

use super::{CheckResult, SECOND, owed};
use crate::history::{FaultEffect, Micros};
use crate::story::IndexedHistory;

/// By then a node has read what a client has sent.
const READ: Micros = SECOND;
/// So long after a fault, what has no acknowledgement may still get lost.
const AFTERMATH: Micros = 10 * SECOND;

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    owed::check(story, |sent, session, subscription| {
        let began = sent.began;
        let publisher = story.connection_of(sent)?;
        let is_read = publisher.left.is_none_or(|(at, _)| began + READ < at);
        // What a node can't acknowledge yet, it may hold back for as long as the client stays.
        let may_be_held = sent.message.qos > 0 && sent.acknowledged.is_none();
        let is_dropped = may_be_held && publisher.left.is_some() || sent.refused.is_some();
        let mut connections = session.connections.iter();
        let there = connections.find_map(|number| {
            let connection = &story.connections[number];
            let stayed = connection.left.is_none_or(|(at, _)| began + READ < at);
            let was_there = stayed && connection.entered.is_some_and(|at| at <= began);
            was_there.then_some(connection)
        })?;
        // What was acknowledged has to arrive, however slow everything is.
        let taken = sent.acknowledged.filter(|_| subscription.qos > 0);
        let is_calm = || {
            let nodes = [publisher.node.as_str(), &there.node];
            let mut troubles = story.troubles(&nodes, began..began + READ, AFTERMATH);
            troubles.all(|it| it.harm == FaultEffect::Delay && taken.is_some())
        };
        (is_read && !is_dropped && is_calm()).then(|| taken.unwrap_or(began + READ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn even_qos_0_arrives_while_nothing_fails() {
        let script = |fails: bool| {
            let script = Script::new()
                .enter(1, "listener", "rep1")
                .enter(2, "speaker", "rep2")
                .subscribe(1, "t", 0);
            let script = match fails {
                true => script.fault("cut", &["rep1"], FaultEffect::Silence).heal(),
                false => script,
            };
            script.publish(2, "m1", "t", 0).over()
        };
        for (fails, expected) in [(false, 1), (true, 0)] {
            let judgement = check(&script(fails).story());
            assert_eq!(judgement.violations.len(), expected, "{judgement:?}");
        }
    }

    #[test]
    fn what_nobody_acknowledged_arrives_if_its_publisher_stays() {
        let script = Script::new()
            .enter(1, "listener", "rep1")
            .enter(2, "speaker", "rep2")
            .subscribe(1, "t", 1)
            .publish(2, "m1", "t", 1)
            .wait(2 * READ);
        for (script, expected) in [(script.clone(), 1), (script.break_off(2), 0)] {
            let judgement = check(&script.over().story());
            assert_eq!(judgement.violations.len(), expected, "{judgement:?}");
        }
    }
}
