//! No message twice.

use std::collections::BTreeMap;

use super::{CheckResult, SECOND, seconds};
use crate::history::Micros;
use crate::story::IndexedHistory;

const EXACTLY_ONCE: u8 = 2;
/// A client that has come to another node reads no longer than that what the first one had sent.
const READ_LATE: Micros = SECOND;

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    for session in &story.sessions {
        let mut first = BTreeMap::new();
        // What was kept for subscribers comes again with each subscription.
        for (at, receipt) in session.receipts.iter().filter(|(_, it)| !it.retain) {
            judgement.checked += 1;
            let Some(former) = first.insert(receipt.id.as_str(), *at) else {
                continue;
            };
            let sent = story.messages.get(&receipt.id);
            let is_sent_again = sent.is_some_and(|it| {
                // What a node that is dead or slow had passed on, the next one does not know. Those
                // who get it out of the message log have it once all the same.
                let is_forgotten = it.has_moved && !session.is_lasting;
                it.repeated.is_some() && (it.message.qos != EXACTLY_ONCE || is_forgotten)
            });
            let says_so = receipt.duplicate && receipt.qos == 1;
            // Out of a connection that it had left: it had not seen that one when this one came.
            let entered = story.connections.get(&receipt.connection);
            let entered = entered.and_then(|connection| connection.entered);
            let is_read_late =
                former > *at && entered.is_some_and(|entered| former < entered + READ_LATE);
            if !is_sent_again && !says_so && !is_read_late {
                judgement.fault(
                    former.min(*at)..former.max(*at),
                    &[&receipt.id, &session.client],
                    format!(
                        "{} on {} got {} with QoS {} twice: at {} and at {}.",
                        session.client,
                        session.node,
                        receipt.id,
                        receipt.qos,
                        seconds(former),
                        seconds(*at),
                    ),
                );
            }
        }
    }
    judgement
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn a_second_copy_is_found_unless_it_says_what_it_is() {
        for (qos, is_marked, expected) in [(2, false, 1), (1, false, 1), (1, true, 0), (2, true, 1)]
        {
            let script = Script::new()
                .enter(1, "listener", "rep1")
                .subscribe(1, "t", 2)
                .publish(1, "m1", "t", qos)
                .receive(1, "m1");
            let script = match is_marked {
                true => script.receive_again(1, "m1"),
                false => script.receive(1, "m1"),
            };
            let judgement = check(&script.over().story());
            assert_eq!(judgement.violations.len(), expected, "{qos} {is_marked}");
        }
        for (is_lasting, node, expected) in
            [(false, "rep1", 1), (false, "rep2", 0), (true, "rep2", 1)]
        {
            let script = match is_lasting {
                true => Script::new().begin_anew(1, "listener", "rep1"),
                false => Script::new().enter(1, "listener", "rep1"),
            };
            let script = script
                .subscribe(1, "t", 2)
                .begin_anew(2, "teller", "rep1")
                .publish(2, "m1", "t", 2)
                .receive(1, "m1")
                .break_off(2)
                .resume(4, "teller", node)
                .publish_again(4, "m1");
            let judgement = check(&script.receive(1, "m1").story());
            assert_eq!(judgement.violations.len(), expected, "{is_lasting} {node}");
        }
        for (qos, expected) in [(1, 0), (2, 1)] {
            let script = Script::new()
                .begin_anew(1, "listener", "rep1")
                .subscribe(1, "t", qos)
                .publish(1, "m1", "t", qos)
                .resume(2, "listener", "rep1");
            let read_late = script.clone().receive_again(2, "m1").receive(1, "m1");
            assert_eq!(check(&read_late.story()).violations.len(), 0);
            let sent_again = script.receive(1, "m1").receive_again(2, "m1");
            assert_eq!(
                check(&sent_again.story()).violations.len(),
                expected,
                "{qos}"
            );
        }
    }
}
