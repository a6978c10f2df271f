//! Checks that once the faults have ended and the cluster has converged, all nodes return the same
//! retained message for a topic, and no acknowledged message has been replaced by an older one.
//! A message that was acknowledged but not stored thus counts as lost.
//!
//! A session that has received that message and stays subscribed must also end with it, once the
//! topic has been quiet. Whether a session should have received it is left to other properties.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, SECOND, Tolerance, format_seconds};
use crate::history::{Access, Micros, Phase, ReceivedMessage};
use crate::indexed::{IndexedHistory, RetainedRead, SentMessage, Session};

/// How long an unacknowledged PUBLISH may take to be applied, since its node may be partitioned.
const MAX_WRITE_DELAY: Micros = 30 * SECOND;

/// A topic on whose retained message all nodes agree.
struct SettledTopic<'a> {
    name: &'a str,
    retained_id: Option<&'a str>,
    /// When the topic is next written, or else the end of the history.
    quiet_until: Micros,
}

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let Some(converged_at) = history.phase(Phase::Converged) else {
        return result;
    };
    let mut final_reads = BTreeMap::<&str, Vec<&RetainedRead>>::new();
    for read in history
        .reads
        .iter()
        .filter(|read| read.sent_at >= converged_at)
    {
        final_reads.entry(&read.topic).or_default().push(read);
    }
    let mut writes_by_topic = BTreeMap::<&str, Vec<&SentMessage>>::new();
    for sent in history.messages.values().filter(|sent| sent.message.retain) {
        writes_by_topic
            .entry(&sent.message.topic)
            .or_default()
            .push(sent);
    }
    for (topic, reads) in final_reads {
        result.checked += reads.len() as u64;
        let values: BTreeSet<Option<&str>> = reads.iter().map(|read| returned_id(read)).collect();
        let observations = reads.iter().map(|read| {
            let (_, node) = history.client_and_node(read.connection);
            format!("{node} has {}", returned_id(read).unwrap_or("nothing"))
        });
        let first_read_at = reads[0].sent_at;
        if values.len() > 1 {
            let observations: Vec<String> = observations.collect();
            let description = format!(
                "Nodes disagree on the retained message of {topic}: {}.",
                observations.join(", ")
            );
            result.add_violation(first_read_at..history.end, &[topic], description);
            continue;
        }
        let writes = writes_by_topic.get(topic).map_or(&[][..], Vec::as_slice);
        let retained_id = returned_id(reads[0]);
        if let Some(lost) = find_lost_write(writes, retained_id, first_read_at) {
            let id = &lost.message.id;
            let at = format_seconds(lost.sent_at);
            let retained_id = retained_id.unwrap_or("nothing");
            let description = format!(
                "All nodes retain {retained_id} on {topic}, although {id} was published later, at \
                 {at}, and acknowledged."
            );
            result.add_violation(
                lost.sent_at..history.end,
                &[topic, id, retained_id],
                description,
            );
            continue;
        }
        let write_times = writes.iter().map(|sent| sent.sent_at);
        let next_write_at = write_times.filter(|at| *at > first_read_at).min();
        let settled = SettledTopic {
            name: topic,
            retained_id,
            quiet_until: next_write_at.unwrap_or(history.end),
        };
        check_subscribers(history, tolerance, &settled, &mut result);
    }
    result
}

fn check_subscribers(
    history: &IndexedHistory,
    tolerance: &Tolerance,
    topic: &SettledTopic<'_>,
    result: &mut CheckResult,
) {
    for session in &history.sessions {
        let mut messages = session
            .received
            .iter()
            .filter(|(at, received)| received.topic == topic.name && *at < topic.quiet_until);
        let Some((last_at, last)) = messages.clone().next_back() else {
            continue;
        };
        let has_received_retained = topic
            .retained_id
            .is_none_or(|id| messages.any(|(_, received)| received.id == id));
        if !has_received_retained || !is_listening(history, session, topic, *last_at, last) {
            continue;
        }
        let is_due = |tolerance: &Tolerance| {
            let connection = history.connection_at(session, topic.quiet_until);
            let connected_at = connection.and_then(|connection| connection.connected_at);
            let committed_at = tolerance.done_by(connected_at.unwrap_or(0).max(*last_at));
            tolerance.drained_by(committed_at) <= topic.quiet_until
        };
        if !is_due(tolerance) {
            result.excused += u64::from(is_due(&tolerance.without_faults()));
            continue;
        }
        result.checked += 1;
        if last.value() != topic.retained_id {
            let Session { client, node, .. } = session;
            let last_id = last.value().unwrap_or("nothing");
            let retained_id = topic.retained_id.unwrap_or("nothing");
            let description = format!(
                "{client} on {node} was left with {last_id} on {} at {}, although all nodes \
                 retain {retained_id}.",
                topic.name,
                format_seconds(*last_at),
            );
            result.add_violation(
                *last_at..topic.quiet_until,
                &[last_id, retained_id, client],
                description,
            );
        }
    }
}

/// Whether the session can have missed nothing on the topic since its `last` message.
fn is_listening(
    history: &IndexedHistory,
    session: &Session,
    topic: &SettledTopic<'_>,
    last_at: Micros,
    last: &ReceivedMessage,
) -> bool {
    let until = topic.quiet_until;
    let Some(connection) = history.connection_at(session, until) else {
        return false;
    };
    let has_reconnected =
        connection.connected_at > history.connections[&last.connection].connected_at;
    let retained = topic.retained_id.and_then(|id| history.messages.get(id));
    let retained_qos = retained.map_or(0, |sent| sent.message.qos);
    let is_subscribed = session.subscriptions.iter().any(|subscription| {
        let is_active =
            subscription.since <= last_at && subscription.until.is_none_or(|end| until <= end);
        let may_have_missed = has_reconnected && retained_qos.min(subscription.qos) == 0;
        let is_matching = subscription.group().is_none() && subscription.matches(topic.name);
        is_active && is_matching && !may_have_missed
    });
    let user = session.user.as_deref();
    let allowed = history.rights.held(user, Access::Subscribe, topic.name);
    is_subscribed && until <= allowed.end && until <= connection.ended_at()
}

/// The ID of the retained message that `read` received, or `None` if it received none.
fn returned_id(read: &RetainedRead) -> Option<&str> {
    read.response.as_ref().and_then(|(_, id)| id.as_deref())
}

/// Finds a write that should have replaced the retained message `retained_id`: one that is
/// definitely newer than that message and was acknowledged before `read_at`.
fn find_lost_write<'a>(
    writes: &[&'a SentMessage],
    retained_id: Option<&str>,
    read_at: u64,
) -> Option<&'a SentMessage> {
    let retained = writes
        .iter()
        .find(|sent| Some(&*sent.message.id) == retained_id);
    // If nothing is retained, every acknowledged write counts as lost.
    let applied_by = retained.map_or(0, |retained| {
        let last_sent_at = retained.retransmitted_at.unwrap_or(retained.sent_at);
        let responded_at = retained.acknowledged_at.or(retained.rejected_at);
        responded_at.unwrap_or(last_sent_at + MAX_WRITE_DELAY)
    });
    let mut lost_writes = writes.iter().filter(|sent| {
        sent.acknowledged_at.is_some_and(|at| at < read_at) && applied_by < sent.sent_at
    });
    lost_writes.next().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    /// Connection 3 subscribes, and `m1` and `m2` race on its topic.
    fn race(is_persistent: bool) -> Script {
        let script = if is_persistent {
            Script::new().connect_persistent(3, "subscriber", "rep1")
        } else {
            Script::new().connect(3, "subscriber", "rep1")
        };
        script
            .subscribe(3, "r", 1)
            .connect(1, "first", "rep1")
            .connect(2, "second", "rep2")
            .publish_retained(1, "m1", "r")
            .publish_retained(2, "m2", "r")
    }

    fn settle_on_m2(script: Script) -> Script {
        let script = script.wait(3 * SECOND).phase(Phase::Converged);
        script.read(1, "r", "m2")
    }

    #[test]
    fn subscriber_must_end_with_the_retained_message() {
        for is_persistent in [false, true] {
            let race = race(is_persistent);
            let crossed = race.clone().receive(3, "m2").receive(3, "m1");
            let cases = [
                (
                    "in order",
                    race.clone().receive(3, "m1").receive(3, "m2"),
                    0,
                ),
                ("missed", race.receive(3, "m1"), 0),
                (
                    "repeated",
                    crossed.clone().receive_retained(3, "r", "m2"),
                    0,
                ),
                ("unsubscribed", crossed.clone().unsubscribe(3, "r"), 0),
                ("disconnected", crossed.clone().disconnect(3), 0),
                (
                    "stale repeat",
                    crossed.clone().receive_retained(3, "r", "m1"),
                    1,
                ),
                ("crossed", crossed, 1),
            ];
            for (name, script, expected) in cases {
                assert_eq!(settle_on_m2(script).violations(check), expected, "{name}");
            }
        }
        let moved = race(true).receive(3, "m2").receive(3, "m1");
        let moved = moved.resume(4, "subscriber", "rep2");
        assert_eq!(settle_on_m2(moved).violations(check), 1);
    }

    #[test]
    fn subscriber_is_judged_only_by_the_quiet_period_around_the_read() {
        let crossed = race(false).receive(3, "m2").receive(3, "m1");
        let too_early = crossed.clone().phase(Phase::Converged).read(1, "r", "m2");
        assert_eq!(too_early.violations(check), 0);
        let repeated = crossed.clone().receive_retained(3, "r", "m2");
        for (script, expected) in [(repeated, 0), (crossed, 1)] {
            let script = settle_on_m2(script).publish_retained(1, "m3", "r");
            assert_eq!(script.receive(3, "m3").finish().violations(check), expected);
        }
    }

    #[test]
    fn value_that_was_never_stored_must_be_withdrawn() {
        let received = race(false).receive(3, "m1");
        let nothing = ReceivedMessage::NOTHING_RETAINED;
        let withdrawn = received.clone().receive_retained(3, "r", nothing);
        for (script, expected) in [(withdrawn, 0), (received, 1)] {
            let script = script.phase(Phase::Converged).read_nothing(1, "r");
            assert_eq!(script.finish().violations(check), expected);
        }
    }

    #[test]
    fn disagreement_or_lost_write_is_a_violation() {
        let script = || {
            Script::new()
                .connect(1, "first", "rep1")
                .connect(2, "second", "rep2")
                .publish_retained(1, "m1", "r")
                .acknowledge("m1")
                .publish_retained(1, "m2", "r")
                .acknowledge("m2")
                .phase(Phase::Converged)
        };
        for (reads, expected) in [(["m2", "m2"], 0), (["m1", "m2"], 1), (["m1", "m1"], 1)] {
            let script = script().read(1, "r", reads[0]).read(2, "r", reads[1]);
            assert_eq!(script.violations(check), expected, "{reads:?}");
        }
        // `m1` is never acknowledged, so it may overwrite `m2`, but only within `MAX_WRITE_DELAY`.
        for (delay, expected) in [(SECOND, 0), (MAX_WRITE_DELAY, 1)] {
            let script = Script::new()
                .connect(1, "first", "rep1")
                .publish_retained(1, "m1", "r")
                .wait(delay)
                .publish_retained(1, "m2", "r")
                .acknowledge("m2")
                .phase(Phase::Converged)
                .read(1, "r", "m1");
            assert_eq!(script.violations(check), expected, "{delay}");
        }
        let nothing_retained = script().read_nothing(1, "r").read_nothing(2, "r");
        assert_eq!(nothing_retained.violations(check), 1);
    }
}
