//! Nothing is invented, damaged, or sent to the wrong client.

use super::{CheckResult, seconds};
use crate::history::{Micros, Receipt};
use crate::story::{IndexedHistory, Session};

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    for session in &story.sessions {
        for (at, receipt) in &session.receipts {
            judgement.checked += 1;
            if let Some(wrong) = wrong(story, session, *at, receipt) {
                judgement.fault(
                    *at..*at,
                    &[&receipt.id, &session.client],
                    format!(
                        "{} on {} got {} on {} at {}, {wrong}.",
                        session.client,
                        session.node,
                        receipt.id,
                        receipt.topic,
                        seconds(*at)
                    ),
                );
            }
        }
    }
    judgement
}

fn wrong(
    story: &IndexedHistory,
    session: &Session,
    at: Micros,
    receipt: &Receipt,
) -> Option<&'static str> {
    let Some(sent) = story.messages.get(&receipt.id) else {
        return Some("which nobody has sent");
    };
    let message = &sent.message;
    let is_wanted = session.wishes.iter().any(|wish| wish.covers(sent, at));
    match () {
        () if message.topic != receipt.topic => Some("which was sent to another topic"),
        () if at < sent.began => Some("before it was sent"),
        () if receipt.qos > message.qos => Some("with a higher QoS than it was sent with"),
        () if receipt.retain && !message.retain => Some("as if it had been retained"),
        () if !is_wanted => Some("which it did not want when it was sent"),
        () => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn what_nobody_sent_or_asked_for_is_found() {
        let script = || {
            Script::new()
                .enter(1, "listener", "rep1")
                .subscribe(1, "t", 1)
                .publish(1, "m1", "t", 1)
                .publish(1, "m2", "u", 1)
        };
        for (id, expected) in [("m1", 0), ("m2", 1), ("damaged", 1)] {
            let judgement = check(&script().receive(1, id).over().story());
            assert_eq!(judgement.violations.len(), expected, "{id}");
        }
        let nothing = Script::new().enter(1, "silent", "rep1");
        let nothing = nothing.publish(1, "m1", "t", 1).receive(1, "m1");
        let judgement = check(&nothing.story());
        assert_eq!(judgement.violations.len(), 1);
    }

    #[test]
    fn who_unsubscribes_gets_what_was_under_way_and_nothing_new() {
        let script = Script::new()
            .enter(1, "hasty", "rep1")
            .subscribe(1, "t", 1)
            .publish(1, "m1", "t", 1)
            .unsubscribe(1, "t")
            .publish(1, "m2", "t", 1);
        for (id, expected) in [("m1", 0), ("m2", 1)] {
            let script = script.clone().receive(1, id);
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), expected, "{id}");
        }
    }
}
