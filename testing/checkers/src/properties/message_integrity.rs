//! Checks that every received message was really published, is unmodified, and matches a filter
//! that the receiver had subscribed to.

use super::{CheckResult, Tolerance, format_seconds};
use crate::history::{Micros, ReceivedMessage};
use crate::indexed::{IndexedHistory, Session};

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    for session in &history.sessions {
        for (received_at, received) in &session.received {
            result.checked += 1;
            if let Some(problem) = find_problem(history, session, *received_at, received) {
                let Session { client, node, .. } = session;
                let ReceivedMessage { id, topic, .. } = received;
                let at = format_seconds(*received_at);
                let description =
                    format!("{client} on {node} received {id} on {topic} at {at}, {problem}.");
                result.add_violation(*received_at..*received_at, &[id, client], description);
            }
        }
    }
    result
}

/// Returns what is wrong with a delivery, as a clause for the violation message.
fn find_problem(
    history: &IndexedHistory,
    session: &Session,
    received_at: Micros,
    received: &ReceivedMessage,
) -> Option<&'static str> {
    if received.value().is_none() {
        let mut earlier = session.received.iter();
        let has_value = earlier.any(|(at, earlier)| {
            *at <= received_at && earlier.topic == received.topic && earlier.value().is_some()
        });
        return (!has_value).then_some("but it had received no value on that topic");
    }
    let Some(sent) = history.messages.get(&received.id) else {
        return Some("but it was never published");
    };
    let message = &sent.message;
    // The filters are ordered by time, and a recent one is the most likely to match.
    let requested = &session.requested_filters;
    let earlier = &requested[..requested.partition_point(|filter| filter.since <= received_at)];
    let is_subscribed = earlier
        .iter()
        .rev()
        .any(|filter| filter.allows(sent, received_at));
    match () {
        () if message.topic != received.topic => Some("but it was published to a different topic"),
        () if received_at < sent.sent_at => Some("before it was published"),
        () if received.qos > message.qos => Some("with a higher QoS than it was published with"),
        () if received.retain && !message.retain => {
            Some("with the RETAIN flag, but it was not retained")
        }
        () if !is_subscribed => Some("without a matching subscription"),
        () => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn unpublished_or_unsubscribed_message_is_a_violation() {
        let script = || {
            Script::new()
                .connect(1, "subscriber", "rep1")
                .subscribe(1, "t", 1)
                .publish(1, "m1", "t", 1)
                .publish(1, "m2", "u", 1)
        };
        for (id, expected) in [("m1", 0), ("m2", 1), ("corrupt", 1)] {
            assert_eq!(
                script().receive(1, id).finish().violations(check),
                expected,
                "{id}"
            );
        }
        let unsubscribed = Script::new().connect(1, "client", "rep1");
        let unsubscribed = unsubscribed.publish(1, "m1", "t", 1).receive(1, "m1");
        assert_eq!(unsubscribed.violations(check), 1);
    }

    #[test]
    fn empty_retained_message_may_only_withdraw_a_value() {
        let script = Script::new()
            .connect(1, "client", "rep1")
            .subscribe(1, "r", 1)
            .publish_retained(1, "m1", "r");
        for (script, expected) in [(script.clone().receive(1, "m1"), 0), (script, 1)] {
            let script = script.receive_retained(1, "r", ReceivedMessage::NOTHING_RETAINED);
            assert_eq!(script.violations(check), expected);
        }
    }

    #[test]
    fn only_in_flight_messages_may_arrive_after_unsuback() {
        let script = Script::new()
            .connect(1, "client", "rep1")
            .subscribe(1, "t", 1)
            .publish(1, "m1", "t", 1)
            .unsubscribe(1, "t")
            .publish(1, "m2", "t", 1);
        for (id, expected) in [("m1", 0), ("m2", 1)] {
            let script = script.clone().receive(1, id);
            assert_eq!(script.violations(check), expected, "{id}");
        }
    }
}
