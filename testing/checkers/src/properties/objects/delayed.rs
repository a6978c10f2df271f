//! Checks that a delayed message is published at least once, and never early.

use std::collections::BTreeSet;

use super::{count_rolled_back, must_be_stored};
use crate::indexed::IndexedHistory;
use crate::objects::split_delayed;
use crate::properties::{CheckResult, Tolerance, format_seconds};

pub(crate) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let messages = history.messages.values();
    let delayed = messages.filter(|sent| split_delayed(&sent.message.topic).is_some());
    result.excused = count_rolled_back(delayed, tolerance);
    let mut required = Vec::new();
    for sent in history.messages.values() {
        if let Some((_, topic)) = split_delayed(&sent.message.topic)
            && must_be_stored(sent, tolerance)
        {
            required.push((sent, topic));
        }
    }
    for session in &history.sessions {
        let client = &session.client;
        let mut received = BTreeSet::new();
        for (at, message) in &session.delayed {
            result.checked += 1;
            let id = &message.id;
            received.insert(id);
            let sent = &history.messages[id];
            let is_correct = split_delayed(&sent.message.topic).is_some_and(|(delay, topic)| {
                sent.sent_at + delay <= *at && topic == message.topic
            });
            if !is_correct {
                let description = format!(
                    "{client} received {id} on {}, {} after it was sent to {}.",
                    message.topic,
                    format_seconds(at - sent.sent_at),
                    sent.message.topic
                );
                result.add_violation(sent.sent_at..*at, &[id, client], description);
            }
        }
        if !history.has_drained(session) {
            continue;
        }
        for (sent, topic) in &required {
            let id = &sent.message.id;
            let is_subscribed = session.active_subscriptions().any(|subscription| {
                subscription.qos > 0
                    && subscription.since < sent.sent_at
                    && subscription.matches(topic)
            });
            if is_subscribed && !received.contains(id) {
                let description =
                    format!("{client} never received the acknowledged delayed message {id}.");
                result.add_violation(sent.sent_at..history.end, &[id, client], description);
            }
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::SECOND;
    use crate::script::Script;

    #[test]
    fn early_or_missing_message_is_a_violation() {
        let script = Script::new()
            .connect(1, "client", "rep1")
            .subscribe(1, "t", 1)
            .publish(1, "m", "$delayed/2/t", 1)
            .acknowledge("m");
        let after = |delay| script.clone().wait(delay).receive(1, "m").finish();
        assert_eq!(after(2 * SECOND).violations(check), 0);
        assert_eq!(after(SECOND).violations(check), 1);
        assert_eq!(script.finish().violations(check), 1);
    }
}
