//! Checks that each subscriber receives messages in publish order, per publisher connection, topic
//! and QoS.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, format_seconds};
use crate::indexed::{IndexedHistory, SentMessage, Session};

pub(super) fn check(history: &IndexedHistory) -> CheckResult {
    let mut result = CheckResult::default();
    for session in &history.sessions {
        let mut seen_ids = BTreeSet::new();
        // For each stream (publisher connection, topic and QoS): the most recently published
        // message received so far, and when it arrived.
        let mut latest = BTreeMap::<(u32, &str, u8), (&SentMessage, u64)>::new();
        for (received_at, received) in session
            .received
            .iter()
            .filter(|(_, received)| !received.retain)
        {
            let Some(sent) = history.messages.get(&received.id) else {
                continue;
            };
            let is_new = seen_ids.insert(received.id.as_str());
            // Only a message's first arrival is checked. Messages that the publisher retransmitted
            // are exempt, because a new subscriber may have missed the original. So are shared
            // subscriptions, where a member may be sent older messages that another member left.
            if !is_new
                || sent.retransmitted_at.is_some()
                || has_shared_subscription(session, &received.topic)
            {
                continue;
            }
            result.checked += 1;
            let stream = (sent.connection, &*sent.message.topic, sent.message.qos);
            let newest = latest.entry(stream).or_insert((sent, *received_at));
            if sent.sequence < newest.0.sequence {
                let (later, later_received_at) = *newest;
                // A violation has a time span, the messages and clients involved, and a
                // description.
                result.add_violation(
                    sent.sent_at..*received_at,
                    &[&sent.message.id, &later.message.id, &session.client],
                    format!(
                        "{} on {} received {} at {}, after {} at {}, which was published later to \
                         the same topic, {}.",
                        session.client,
                        session.node,
                        sent.message.id,
                        format_seconds(*received_at),
                        later.message.id,
                        format_seconds(later_received_at),
                        sent.message.topic,
                    ),
                );
            } else {
                *newest = (sent, *received_at);
            }
        }
    }
    result
}

fn has_shared_subscription(session: &Session, topic: &str) -> bool {
    let mut subscriptions = session.subscriptions.iter();
    subscriptions.any(|subscription| subscription.group().is_some() && subscription.matches(topic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn reordering_within_a_topic_is_a_violation() {
        // The first argument of each step is the connection, here to node `rep1`. The last argument
        // of `subscribe` and `publish` is the QoS, and `m1` to `m3` are message IDs.
        let script = || {
            Script::new()
                .connect(1, "subscriber", "rep1")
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
            let result = check(&script.finish().to_history());
            assert_eq!(result.violations.len(), expected, "{order:?}");
        }
    }
}
