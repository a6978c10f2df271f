//! Checks that a will is published if its connection ends without DISCONNECT: at least once, and
//! exactly once if no node fails. It is never published after a DISCONNECT, or while its client is
//! still connected.

use std::collections::{BTreeMap, BTreeSet};

use super::limits::Row;
use super::tolerance::DRAIN;
use super::{CheckResult, Tolerance, format_seconds};
use crate::history::{Access, Micros, Phase};
use crate::indexed::{
    CloseReason, Connection, IndexedHistory, MessagesByTopic, SentMessage, Session,
};

#[derive(Debug, Clone, Copy)]
enum Expectation {
    Never,
    /// A fault may have kept the DISCONNECT from cancelling the will, from this time on.
    Excused(Micros),
    /// The will may or may not be published, from this time on.
    Optional(Micros),
    /// The will must be published, at this time or later.
    Due(Micros),
}

/// The copies of one will that arrived on one connection.
struct Copies {
    /// How many lacked the DUP flag.
    unmarked: usize,
    first_at: Micros,
}

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    // If the run did not finish, wills may still have been outstanding.
    if history.phase(Phase::Finished).is_none() {
        return result;
    }
    let wills = || history.messages.values().filter(|sent| sent.is_will);
    let expectations: BTreeMap<&str, (&SentMessage, &Connection, Expectation)> = wills()
        .filter_map(|will| {
            let owner = history.publisher_connection(will)?;
            let expectation = expectation(history, tolerance, will, owner);
            Some((will.message.id.as_str(), (will, owner, expectation)))
        })
        .collect();
    let by_topic = MessagesByTopic::new(wills());
    for session in &history.sessions {
        let mut copies = BTreeMap::<(&str, u32), Copies>::new();
        for (at, received) in session.live_messages() {
            if expectations.contains_key(received.id.as_str()) {
                let key = (received.id.as_str(), received.connection);
                let copies = copies.entry(key).or_insert(Copies {
                    unmarked: 0,
                    first_at: *at,
                });
                copies.unmarked += usize::from(!received.duplicate);
            }
        }
        for (&(id, _), copies) in &copies {
            let (will, owner, expectation) = expectations[id];
            let is_allowed = match expectation {
                Expectation::Never => false,
                Expectation::Excused(since)
                | Expectation::Optional(since)
                | Expectation::Due(since) => {
                    let may_repeat = may_repeat(tolerance, owner, since, copies.first_at);
                    result.count(may_repeat);
                    copies.unmarked <= 1 || may_repeat
                }
            };
            if !is_allowed {
                report_violation(&mut result, session, owner, will, copies.unmarked.max(1));
            }
        }
        let received: BTreeSet<&str> = copies.keys().map(|(id, _)| *id).collect();
        for subscription in session.active_subscriptions() {
            // Another member of a group may receive the will.
            let is_reliable = subscription.qos > 0 && subscription.group().is_none();
            if !is_reliable || !history.has_drained(session) {
                continue;
            }
            let matching = by_topic.matching(&subscription.filter).into_iter();
            for will in matching.flat_map(|(_, wills)| wills) {
                let id = will.message.id.as_str();
                let topic = &will.message.topic;
                let user = session.user.as_deref();
                let held = history.rights.held(user, Access::Subscribe, topic);
                match expectations.get(id) {
                    Some((_, _, Expectation::Never)) => result.checked += 1,
                    Some((_, _, Expectation::Excused(_))) => result.excused += 1,
                    Some((_, owner, Expectation::Due(since)))
                        if subscription.since.max(held.start) <= *since
                            && held.end == Micros::MAX =>
                    {
                        result.checked += 1;
                        if !received.contains(id) {
                            report_violation(&mut result, session, owner, will, 0);
                        }
                    }
                    _ => {}
                }
            }
        }
    }
    result
}

/// Whether the node that published a will may have failed before the cluster had removed that will.
/// That is the owner's node, or any node that serves clients.
fn may_repeat(tolerance: &Tolerance, owner: &Connection, due_at: Micros, first_at: Micros) -> bool {
    let from = due_at.min(first_at);
    let to = tolerance.committed_by(&[&owner.node], first_at);
    let may_be_publisher = tolerance.is_faulty(&owner.node, from, to)
        || tolerance.has_failover(Row::Replicant, from, to);
    may_be_publisher && tolerance.has_node_failure(from, to)
}

fn expectation(
    history: &IndexedHistory,
    tolerance: &Tolerance,
    will: &SentMessage,
    owner: &Connection,
) -> Expectation {
    let ended_at = owner.ended_at();
    if owner.connected_at.is_none() {
        return Expectation::Optional(owner.connect_sent_at);
    }
    if ended_at == Micros::MAX {
        return Expectation::Never;
    }
    // The cluster publishes the wills of a failed node before its clients notice the failure.
    let failed_at = tolerance.dropped_since(owner, ended_at, ended_at);
    let since = failed_at.map_or(ended_at, |failed_at| failed_at.min(ended_at));
    let since = match owner.closed {
        // A DISCONNECT has no effect if its node fails before it has been read and committed.
        Some((closed_at, CloseReason::Disconnected)) if closed_at == ended_at => {
            let committed_at = tolerance.committed_by(&[&owner.node], closed_at);
            let failed_at = tolerance.dropped_since(owner, closed_at, committed_at);
            return failed_at.map_or(Expectation::Never, |_| Expectation::Excused(since));
        }
        // The client notices a closed connection with some delay.
        Some((_, CloseReason::Lost)) => tolerance.noise.before(since, DRAIN),
        _ => since,
    };
    let user = owner.user.as_deref();
    let held = history
        .rights
        .held(user, Access::Publish, &will.message.topic);
    let is_due = will.message.qos > 0
        && held.end == Micros::MAX
        && tolerance.drained_by(ended_at) <= history.end;
    if is_due {
        Expectation::Due(since)
    } else {
        Expectation::Optional(since)
    }
}

fn report_violation(
    result: &mut CheckResult,
    session: &Session,
    will_owner: &Connection,
    will: &SentMessage,
    count: usize,
) {
    let (at, event) = match will_owner.closed {
        Some((at, CloseReason::Disconnected)) => (at, "sent DISCONNECT"),
        Some((at, _)) => (at, "lost its connection without DISCONNECT"),
        None => match will_owner.replaced_at {
            Some(at) => (at, "connected again"),
            None => (will.sent_at, "is still on the connection it opened"),
        },
    };
    result.add_violation(
        will.sent_at..at,
        &[&will.message.id, &will_owner.client, &session.client],
        format!(
            "{} {event} at {}, and {} on {} received its will {} {count} times.",
            will_owner.client,
            format_seconds(at),
            session.client,
            session.node,
            will.message.id
        ),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect::{Crash, Stop};
    use crate::script::Script;

    fn watched() -> Script {
        Script::new()
            .connect(1, "subscriber", "rep1")
            .subscribe(1, "w/#", 1)
            .wait(2_000_000)
            .connect_with_will(2, "device", "rep2", "w1", "w/device")
    }

    #[test]
    fn missing_duplicate_or_unexpected_will_is_a_violation() {
        let fail =
            |script: Script, node: &str, effect| script.inject_fault("fault", &[node], effect);
        let killed = || fail(watched(), "rep2", Crash).lose_connection(2);
        let stopped = || fail(watched(), "rep2", Stop).lose_connection(2);
        let aborted = || watched().abort(2);
        let disconnected = || watched().disconnect(2);
        let reconnected = |node| disconnected().connect(3, "device", node);
        for (case, script, deliveries, expected) in [
            ("aborted", aborted(), 1, 0),
            ("aborted", aborted(), 0, 1),
            ("aborted", aborted(), 2, 1),
            ("disconnected", disconnected(), 0, 0),
            ("disconnected", disconnected(), 1, 1),
            ("back on the same node", reconnected("rep2"), 1, 1),
            ("back on another node", reconnected("rep1"), 1, 1),
            ("still connected", watched(), 1, 1),
            ("taken over", watched().connect(3, "device", "rep1"), 0, 1),
            ("node killed", killed(), 0, 1),
            ("node killed", killed(), 2, 0),
            ("node stopped", stopped(), 0, 1),
            ("node stopped", stopped(), 2, 1),
            ("killed after abort", fail(aborted(), "rep2", Crash), 0, 1),
            (
                "killed at DISCONNECT",
                fail(disconnected(), "rep2", Crash),
                1,
                0,
            ),
            ("core killed", fail(disconnected(), "core1", Crash), 1, 1),
        ] {
            let script = (0..deliveries).fold(script, |script, _| script.receive(1, "w1"));
            let violations = script.finish().violations(check);
            assert_eq!(violations, expected, "{case}, {deliveries} deliveries");
        }
    }

    #[test]
    fn much_later_failure_of_its_node_excuses_no_will_after_a_disconnect() {
        let script = watched()
            .inject_fault("killed", &["core1"], Crash)
            .disconnect(2)
            .wait(10_000_000)
            .inject_fault("killed", &["rep2"], Crash)
            .receive(1, "w1");
        assert_eq!(script.finish().violations(check), 1);
    }

    #[test]
    fn node_that_failed_long_before_excuses_no_repeated_will() {
        let script = watched()
            .inject_fault("killed", &["rep3"], Crash)
            .wait(5_000_000)
            .abort(2)
            .receive(1, "w1")
            .receive(1, "w1");
        assert_eq!(script.finish().violations(check), 1);
    }
}
