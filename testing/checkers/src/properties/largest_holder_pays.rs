//! Checks that a full message log drops only the oldest messages of its largest holders.
//!
//! Each case is an acknowledged message that a persistent session or a group missed, so a run in
//! which nothing was dropped leaves the property untested. `backlogs` decides whether the consumer
//! can have been large enough. A publish that is refused instead violates `availability`.
//!
//! `objects::floods` adds the cases of streams and queues.

use std::collections::{BTreeMap, BTreeSet};

use super::backlogs::{Backlogs, Consumer, Exposure, RunningTotal};
use super::missing_deliveries::{self, Missing};
use super::objects::floods;
use super::{
    CheckResult, SECOND, Tolerance, acknowledged_delivery, format_seconds, shared_delivery,
};
use crate::history::Micros;
use crate::indexed::{IndexedHistory, SentMessage, Session};

/// A message counts towards the limit once it is 2 s old, and the leader checks once a second.
const DROP_DELAY: Micros = 3 * SECOND;

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = floods::check(history, tolerance);
    let Some(limit) = history.log_limit else {
        return result;
    };
    let backlogs = Backlogs::new(history);
    let findings = missing_deliveries::find(history, tolerance, acknowledged_delivery::rule);
    let mut by_session = BTreeMap::<Consumer<'_>, Vec<&Missing<'_>>>::new();
    for missing in &findings.missing {
        let consumer = Consumer::session(missing.session());
        let sent = missing.sent();
        if let Some(exposure) = backlogs.exposure(consumer, sent, missing.gone_at) {
            check_size(&mut result, &missing.session().client, sent, exposure);
            by_session.entry(consumer).or_default().push(missing);
        }
    }
    for (filter, sent) in shared_delivery::lost_messages(history, tolerance) {
        if let Some(exposure) = backlogs.exposure(Consumer::Group(filter), sent, Micros::MAX) {
            check_size(&mut result, filter, sent, exposure);
        }
    }
    for missing in by_session.values() {
        let session = missing[0].session();
        let missed: Vec<&SentMessage> = missing.iter().map(|missing| missing.sent()).collect();
        for connection in &session.connections {
            let pending = pending_after(history, tolerance, session, *connection);
            check_order(&mut result, session, &pending, &missed, limit);
        }
    }
    result
}

fn check_size(result: &mut CheckResult, consumer: &str, sent: &SentMessage, exposure: Exposure) {
    result.checked += 1;
    if exposure.allows_drop() {
        return;
    }
    let message = &sent.message;
    let reason = match exposure.protected_bytes {
        u64::MAX => "the message log cannot have been full".to_owned(),
        protected_bytes => format!(
            "its backlog from that message on was at most {} bytes, and the largest holders keep \
             at least {protected_bytes}",
            exposure.backlog_bytes
        ),
    };
    result.add_violation(
        sent.sent_at..sent.acknowledged_at.unwrap_or(sent.sent_at),
        &[&message.id, consumer, &message.topic],
        format!(
            "{consumer} never received {}, published to {} at {}, although {reason}.",
            message.id,
            message.topic,
            format_seconds(sent.sent_at),
        ),
    );
}

/// The messages that were stored for the session while it was offline after `connection`, early
/// enough for the cluster to enforce its limit before the client returned. In sending order.
fn pending_after<'a>(
    history: &'a IndexedHistory,
    tolerance: &Tolerance,
    session: &Session,
    connection: u32,
) -> Vec<&'a SentMessage> {
    let connection = &history.connections[&connection];
    let Some(returned_at) = connection.replaced_at else {
        return Vec::new();
    };
    let offline_at = tolerance.done_by(connection.ended_at());
    let is_stored = |sent: &SentMessage| {
        session.active_subscriptions().any(|subscription| {
            subscription.qos > 0
                && subscription.group().is_none()
                && subscription.since <= sent.sent_at
                && subscription.matches(&sent.message.topic)
        })
    };
    // A fault can delay both the message's ageing and the drop.
    let is_enforced = |at| tolerance.done_by(tolerance.done_by(at) + DROP_DELAY) < returned_at;
    let mut pending: Vec<&SentMessage> = history
        .messages
        .values()
        .filter(|sent| offline_at < sent.sent_at && sent.acknowledged_at.is_some_and(is_enforced))
        .filter(|sent| is_stored(sent))
        .collect();
    pending.sort_unstable_by_key(|sent| sent.sequence);
    pending
}

/// Reports a missed message if the session received an older pending one of the same publisher.
///
/// A drop that races the client's return legitimately leaves a gap behind the messages that are
/// already on their way. The missed message therefore counts only if more than the whole limit
/// followed it, which proves that it was dropped while the client was offline.
fn check_order(
    result: &mut CheckResult,
    session: &Session,
    pending: &[&SentMessage],
    missed: &[&SentMessage],
    limit: u64,
) {
    let received = session.received.iter();
    let received: BTreeSet<&str> = received.map(|(_, message)| &*message.id).collect();
    let missed: BTreeSet<usize> = missed.iter().map(|sent| sent.sequence).collect();
    let sizes = pending
        .iter()
        .map(|sent| (sent.sent_at, u64::from(sent.message.padding)));
    let totals = RunningTotal::new(sizes);
    // By publisher connection. A retransmitted message may be stored out of order.
    let mut oldest_received = BTreeMap::<u32, &SentMessage>::new();
    for sent in pending
        .iter()
        .filter(|sent| sent.retransmitted_at.is_none())
    {
        if received.contains(sent.message.id.as_str()) {
            oldest_received.entry(sent.connection).or_insert(sent);
        }
        let acknowledged_at = sent.acknowledged_at.unwrap_or(Micros::MAX);
        let later_bytes = totals.before(Micros::MAX) - totals.before(acknowledged_at);
        if missed.contains(&sent.sequence)
            && later_bytes > limit
            && let Some(older) = oldest_received.get(&sent.connection)
        {
            let client = &session.client;
            let id = &sent.message.id;
            let older_id = &older.message.id;
            let description = format!(
                "{client} lost {id} while it was offline, but kept {older_id}, an older message of \
                 the same publisher."
            );
            let span = older.sent_at..acknowledged_at;
            result.add_violation(span, &[id, older_id, client], description);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::super::{Checker, availability, visible_after_suback};
    use super::*;
    use crate::script::Script;

    /// Holds 10 messages of a flood. A single hog must keep 4, and each of two hogs 2.
    const LIMIT: u64 = 1_000_000;
    const PADDING: u32 = 100_000;
    const PUBLISHER: u32 = 1;

    fn limited() -> Script {
        Script::new()
            .log_limit(LIMIT)
            .connect(PUBLISHER, "publisher", "rep1")
    }

    fn offline(script: Script, connection: u32, client: &str, filter: &str) -> Script {
        script
            .connect_persistent(connection, client, "rep2")
            .subscribe(connection, filter, 1)
            .disconnect(connection)
            .wait(2 * SECOND)
    }

    /// The messages are named after the topic, and numbered from 0.
    fn flood(script: Script, topic: &str, count: u32) -> Script {
        (0..count).fold(script, |script, number| {
            let id = format!("{topic}{number}");
            script
                .publish_padded(PUBLISHER, &id, topic, PADDING)
                .acknowledge(&id)
        })
    }

    fn resume(script: Script, connection: u32, client: &str) -> Script {
        script.wait(10 * SECOND).resume(connection, client, "rep2")
    }

    fn receive(script: Script, connection: u32, topic: &str, numbers: Range<u32>) -> Script {
        numbers.fold(script, |script, number| {
            script.receive(connection, &format!("{topic}{number}"))
        })
    }

    /// A hog that has returned on connection 3, after 30 messages.
    fn flooded_hog(filter: &str) -> Script {
        let script = flood(offline(limited(), 2, "hog", filter), "a", 30);
        resume(script, 3, "hog")
    }

    #[test]
    fn hog_may_lose_its_oldest_messages_without_violating_any_delivery_property() {
        for filter in ["a", "$share/g/a"] {
            let script = receive(flooded_hog(filter), 3, "a", 22..30).finish();
            let result = script.check(check);
            assert_eq!(result.checked, 22, "{filter}");
            assert!(result.violations.is_empty(), "{result:?}");
            assert_eq!(script.violations(acknowledged_delivery::check), 0);
            assert_eq!(script.violations(visible_after_suback::check), 0);
            assert_eq!(script.violations(shared_delivery::check), 0);
        }
    }

    #[test]
    fn property_is_untested_if_nothing_was_dropped() {
        let script = receive(flooded_hog("a"), 3, "a", 0..30).finish();
        assert!(script.check(check).is_untested());
    }

    #[test]
    fn nothing_may_be_dropped_without_a_limit_or_below_it() {
        let unlimited = Script::new().connect(PUBLISHER, "publisher", "rep1");
        for (script, count, expected) in [(unlimited, 30, 0), (limited(), 8, 1)] {
            let script = flood(offline(script, 2, "hog", "a"), "a", count);
            let script = receive(resume(script, 3, "hog"), 3, "a", 1..count).finish();
            assert_eq!(script.violations(check), expected);
            assert_eq!(script.violations(acknowledged_delivery::check), 1);
        }
    }

    #[test]
    fn small_holder_must_not_pay_for_a_hog() {
        for (filter, delivery_check) in [
            ("b", acknowledged_delivery::check as Checker),
            ("$share/g/b", shared_delivery::check),
        ] {
            let script = offline(offline(limited(), 2, "hog", "a"), 3, "small", filter);
            let script = flood(flood(script, "b", 2), "a", 30);
            let script = receive(resume(script, 4, "hog"), 4, "a", 24..30);
            let script = receive(resume(script, 5, "small"), 5, "b", 1..2).finish();
            assert_eq!(script.violations(check), 1, "{filter}");
            assert_eq!(script.violations(delivery_check), 1, "{filter}");
        }
    }

    #[test]
    fn hog_must_keep_its_newest_messages() {
        let script = receive(flooded_hog("a"), 3, "a", 22..29).finish();
        assert_eq!(script.violations(check), 1);
    }

    #[test]
    fn second_hog_halves_what_a_hog_must_keep() {
        for (other_count, expected) in [(0, 2), (30, 0)] {
            let script = offline(offline(limited(), 2, "hog", "a"), 3, "other", "b");
            let script = flood(flood(script, "a", 30), "b", other_count);
            let script = receive(resume(script, 4, "hog"), 4, "a", 28..30).finish();
            assert_eq!(script.violations(check), expected, "{other_count}");
        }
    }

    #[test]
    fn sessions_of_one_principal_pay_together() {
        for (users, expected) in [(["alice", "alice"], 0), (["alice", "bob"], 1)] {
            let script = offline(limited(), 2, "hog", "a");
            let script = offline(script.login(users[0]), 3, "first", "b");
            let script = offline(script.login(users[1]), 4, "second", "c");
            let script = flood(flood(flood(script, "a", 30), "b", 30), "c", 30);
            // As one of three holders, the session must keep 135 kB; as half of one of two, 101 kB.
            let script = script
                .publish_padded(PUBLISHER, "last", "b", 10_000)
                .acknowledge("last");
            let script = resume(script, 5, "first").receive(5, "last").finish();
            assert_eq!(script.violations(check), expected, "{users:?}");
        }
    }

    #[test]
    fn subscriber_that_keeps_up_must_not_lose_a_message() {
        let script = limited()
            .connect_persistent(2, "subscriber", "rep2")
            .subscribe(2, "a", 1);
        let script = (0..30).fold(script, |script, number| {
            let id = format!("a{number}");
            let script = script
                .publish_padded(PUBLISHER, &id, "a", PADDING)
                .acknowledge(&id);
            if number == 3 {
                script
            } else {
                script.receive(2, &id)
            }
        });
        assert_eq!(script.finish().violations(check), 1);
    }

    #[test]
    fn gap_is_a_violation_unless_the_drop_may_have_raced_the_resume() {
        // More than the limit follows each of the messages before `a19`.
        for (kept, expected) in [(16..17, 2), (21..22, 0)] {
            let script = receive(flooded_hog("a"), 3, "a", kept.clone());
            let script = receive(script, 3, "a", 24..30).finish();
            assert_eq!(script.violations(check), expected, "{kept:?}");
        }
    }

    #[test]
    fn refusing_a_publish_to_a_hog_violates_availability() {
        let script = flood(offline(limited(), 2, "hog", "a"), "a", 30);
        assert_eq!(script.clone().finish().violations(availability::check), 0);
        let refused = script.publish(PUBLISHER, "m", "a", 1).reject("m");
        assert_eq!(refused.finish().violations(availability::check), 1);
    }
}
