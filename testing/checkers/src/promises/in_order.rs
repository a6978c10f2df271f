//! No message overtakes another.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, seconds};
use crate::story::{IndexedHistory, Sent, Session};

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    for session in &story.sessions {
        let mut received = BTreeSet::new();
        let mut latest = BTreeMap::<(u32, &str, u8), (&Sent, u64)>::new();
        for (at, receipt) in session.receipts.iter().filter(|(_, it)| !it.retain) {
            let Some(sent) = story.messages.get(&receipt.id) else {
                continue;
            };
            let is_new = received.insert(receipt.id.as_str());
            // Who has come between a message and its repetition gets that alone, and members of
            // a group get what others may have left.
            if !is_new || sent.repeated.is_some() || is_shared(session, &receipt.topic) {
                continue;
            }
            judgement.checked += 1;
            let stream = (sent.connection, &*sent.message.topic, sent.message.qos);
            let former = latest.entry(stream).or_insert((sent, *at));
            if sent.number < former.0.number {
                let (later, since) = *former;
                judgement.fault(
                    sent.began..*at,
                    &[&sent.message.id, &later.message.id, &session.client],
                    format!(
                        "{} on {} got {} at {}, after {} at {}, which was sent later to the same \
                         topic, {}.",
                        session.client,
                        session.node,
                        sent.message.id,
                        seconds(*at),
                        later.message.id,
                        seconds(since),
                        sent.message.topic,
                    ),
                );
            } else {
                *former = (sent, *at);
            }
        }
    }
    judgement
}

fn is_shared(session: &Session, topic: &str) -> bool {
    let mut subscriptions = session.subscriptions.iter();
    subscriptions.any(|it| it.group().is_some() && it.wants(topic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn what_overtakes_is_found() {
        let script = || {
            Script::new()
                .enter(1, "listener", "rep1")
                .subscribe(1, "#", 1)
                .publish(1, "m1", "t", 1)
                .publish(1, "m2", "t", 1)
                .publish(1, "m3", "u", 1)
        };
        for (order, expected) in [
            (["m1", "m2", "m3"], 0),
            (["m3", "m1", "m2"], 0),
            (["m2", "m1", "m3"], 1),
        ] {
            let script = order
                .iter()
                .fold(script(), |script, id| script.receive(1, id));
            let judgement = check(&script.over().story());
            assert_eq!(judgement.violations.len(), expected, "{order:?}");
        }
    }
}
