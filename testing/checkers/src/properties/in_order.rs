//! Checks that each subscriber receives messages in publish order, per publisher connection, topic
//! and QoS.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, Delivery, Tolerance, format_seconds};
use crate::indexed::{IndexedHistory, SentMessage, Session};
use crate::topics;

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let fault_free = tolerance.without_faults();
    for session in &history.sessions {
        let shared = session.shared_filters();
        let mut seen_ids = BTreeSet::new();
        // For each stream (publisher connection, topic and QoS): the most recently published
        // message received so far, and when it arrived.
        let mut latest = BTreeMap::<(u32, &str, u8), (&SentMessage, u64)>::new();
        for (received_at, received) in session.live_messages() {
            let Some(sent) = history.messages.get(&received.id) else {
                continue;
            };
            let is_new = seen_ids.insert(received.id.as_str());
            let delivery = Delivery {
                session,
                sent,
                received,
                received_at: *received_at,
            };
            // Only a message's first arrival is checked. Shared subscriptions are exempt, because a
            // member may be sent older messages that another member left.
            if !is_new
                || may_be_reordered(history, &fault_free, delivery)
                || shared
                    .iter()
                    .any(|filter| topics::matches(filter, &received.topic))
            {
                continue;
            }
            if delivery.may_be_rerouted(history, tolerance) {
                result.excused += 1;
                continue;
            }
            result.checked += 1;
            let stream = (
                sent.first_connection,
                &*sent.message.topic,
                sent.message.qos,
            );
            let newest = latest.entry(stream).or_insert((sent, *received_at));
            if sent.sequence < newest.0.sequence {
                let (later, later_received_at) = *newest;
                let Session { client, node, .. } = session;
                let id = &sent.message.id;
                let later_id = &later.message.id;
                let [at, later_at] = [*received_at, later_received_at].map(format_seconds);
                let description = format!(
                    "{client} on {node} received {id} at {at}, after {later_id} at {later_at}, \
                     which was published later to the same topic, {}.",
                    sent.message.topic
                );
                let span = sent.sent_at..*received_at;
                result.add_violation(span, &[id, later_id, client], description);
            } else {
                *newest = (sent, *received_at);
            }
        }
    }
    result
}

/// At QoS 2 the broker discards a retransmission, so only a client that subscribed after the
/// original was published can receive it late.
fn may_be_reordered(
    history: &IndexedHistory,
    tolerance: &Tolerance,
    delivery: Delivery<'_>,
) -> bool {
    let sent = delivery.sent;
    let was_subscribed = || {
        delivery.session.subscriptions.iter().any(|subscription| {
            subscription.since <= sent.sent_at
                && subscription
                    .until
                    .is_none_or(|until| delivery.received_at < until)
                && subscription.matches(&sent.message.topic)
        })
    };
    delivery.may_be_rerouted(history, tolerance)
        || sent.retransmitted_at.is_some() && (delivery.received.qos < 2 || !was_subscribed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    #[test]
    fn reordering_within_a_topic_is_a_violation() {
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
            assert_eq!(script.finish().violations(check), expected, "{order:?}");
        }
    }

    #[test]
    fn fault_of_an_uninvolved_node_excuses_no_reordering_long_after_a_move() {
        let script = Script::new()
            .connect_persistent(1, "subscriber", "rep1")
            .subscribe(1, "t", 0)
            .inject_fault("killed", &["rep3"], FaultEffect::Crash)
            .resume(2, "subscriber", "rep2")
            .wait(5_000_000)
            .publish(2, "m1", "t", 0)
            .publish(2, "m2", "t", 0)
            .receive(2, "m2")
            .receive(2, "m1");
        assert_eq!(script.violations(check), 1);
    }
}
