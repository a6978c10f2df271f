//! Checks that an acknowledged message reaches one member of every matching shared subscription.
//!
//! The message is owed if the group has a *stable* member: one that subscribed at QoS 1 or 2 before
//! the publish, kept its right, and had the same session, connected, when the run finished.

use std::collections::{BTreeMap, BTreeSet};

use super::backlogs::{Backlogs, Consumer};
use super::limits::Row;
use super::{CheckResult, Delivery, Tolerance, format_seconds};
use crate::history::{Access, Micros};
use crate::indexed::{CloseReason, IndexedHistory, MessagesByTopic, SentMessage, Session};

/// The sessions that ever requested one shared subscription.
struct Group<'a> {
    history: &'a IndexedHistory,
    tolerance: &'a Tolerance,
    filter: &'a str,
    members: Vec<&'a Session>,
}

/// Messages that were owed to a group and reached no member, each with the group's filter.
type LostMessages<'a> = Vec<(&'a str, &'a SentMessage)>;

pub(super) fn check(history: &IndexedHistory, tolerance: &Tolerance) -> CheckResult {
    let (mut result, lost) = check_groups(history, tolerance);
    let backlogs = Backlogs::new(history);
    for (filter, sent) in lost {
        if !backlogs.may_have_dropped(Consumer::Group(filter), sent, Micros::MAX) {
            result.checked += 1;
            report_violation(&mut result, filter, sent, &[]);
        }
    }
    result
}

/// Includes the messages that a full message log may have dropped.
pub(super) fn lost_messages<'a>(
    history: &'a IndexedHistory,
    tolerance: &'a Tolerance,
) -> LostMessages<'a> {
    let (_, lost) = check_groups(history, tolerance);
    lost
}

/// Checks the messages that were delivered, and returns the lost ones separately.
fn check_groups<'a>(
    history: &'a IndexedHistory,
    tolerance: &'a Tolerance,
) -> (CheckResult, LostMessages<'a>) {
    let mut groups = BTreeMap::<&str, Vec<&Session>>::new();
    for session in &history.sessions {
        for filter in session.shared_filters() {
            groups.entry(filter).or_default().push(session);
        }
    }
    let messages = MessagesByTopic::new(history.messages.values().filter(|sent| !sent.is_will));
    let mut result = CheckResult::default();
    let mut lost = Vec::new();
    for (filter, members) in groups {
        let group = Group {
            history,
            tolerance,
            filter,
            members,
        };
        lost.extend(group.check(&messages, &mut result));
    }
    (result, lost)
}

impl<'a> Group<'a> {
    fn check(&self, messages: &MessagesByTopic<'a>, result: &mut CheckResult) -> LostMessages<'a> {
        let mut lost = Vec::new();
        let deliveries = self.deliveries();
        let stable_since = self.stable_since();
        // A delivery on one of these topics cannot be attributed to the group.
        let members = self.members.iter();
        let requested = members.flat_map(|member| &member.requested_filters);
        let mut other_filters: BTreeSet<&str> = requested.map(|other| &*other.filter).collect();
        other_filters.remove(self.filter);
        let ambiguous = other_filters.into_iter();
        let ambiguous = ambiguous.flat_map(|filter| messages.matching(filter));
        let ambiguous: BTreeSet<&str> = ambiguous.map(|(topic, _)| topic).collect();
        let mut matching = messages.matching(self.filter);
        matching.retain(|(topic, _)| !ambiguous.contains(topic));
        for sent in matching.into_iter().flat_map(|(_, messages)| messages) {
            if let Some(deliveries) = deliveries.get(sent.message.id.as_str()) {
                let may_repeat = deliveries
                    .iter()
                    .any(|copy| self.may_repeat_after_fault(copy));
                result.count(may_repeat);
                let receivers = self.unexplained_receivers(deliveries);
                if !may_repeat && receivers.len() > 1 {
                    report_violation(result, self.filter, sent, &receivers);
                }
            } else if let Some(acknowledged_at) = sent.acknowledged_at
                && stable_since.is_some_and(|since| since <= sent.sent_at)
                && self.was_allowed(sent, acknowledged_at)
                && !self.may_be_lost_by_member(sent, acknowledged_at)
            {
                lost.push((self.filter, *sent));
            }
        }
        lost
    }

    /// By message ID.
    fn deliveries(&self) -> BTreeMap<&'a str, Vec<Delivery<'a>>> {
        let history = self.history;
        let mut deliveries = BTreeMap::<&str, Vec<Delivery<'a>>>::new();
        for &session in &self.members {
            for (received_at, received) in &session.received {
                if let Some(sent) = history.messages.get(&received.id) {
                    deliveries.entry(&received.id).or_default().push(Delivery {
                        session,
                        sent,
                        received,
                        received_at: *received_at,
                    });
                }
            }
        }
        deliveries
    }

    /// The earliest SUBACK of a stable member.
    fn stable_since(&self) -> Option<Micros> {
        let rights = &self.history.rights;
        let stable = self.members.iter().filter(|member| {
            self.history.has_drained(member)
                && !rights.may_be_suspended(member.user.as_deref(), self.filter)
        });
        stable
            .flat_map(|member| member.active_subscriptions())
            .filter(|active| active.filter == self.filter && active.qos > 0)
            .map(|active| active.since)
            .min()
    }

    fn may_repeat_after_fault(&self, delivery: &Delivery<'_>) -> bool {
        let may_be_sent_twice =
            delivery.received.qos < 2 || delivery.sent.retransmitted_at.is_some();
        if may_be_sent_twice {
            return delivery.may_be_forgotten(self.history, self.tolerance);
        }
        let (_, node) = self.history.client_and_node(delivery.received.connection);
        self.tolerance.may_not_commit(node, delivery.received_at)
    }

    /// The clients that received a message as if for the first time. Empty if a retransmission can
    /// explain a second copy. Repeats to one client are left to `no duplicates`.
    fn unexplained_receivers(&self, deliveries: &[Delivery<'a>]) -> Vec<&'a str> {
        let mut receivers = BTreeSet::new();
        for delivery in deliveries {
            let sent = delivery.sent;
            let received = delivery.received;
            let (client, _) = self.history.client_and_node(received.connection);
            if sent.retransmitted_at.is_some() && received.qos < 2 {
                return Vec::new();
            }
            // A message that a member left unacknowledged goes to another with the DUP flag, which
            // a copy at QoS 0 cannot carry.
            if !received.duplicate && (received.qos > 0 || sent.message.qos == 0) {
                receivers.insert(client);
            }
        }
        receivers.into_iter().collect()
    }

    /// MQTT 3.1.1 also acknowledges a denied publish.
    fn was_allowed(&self, sent: &SentMessage, acknowledged_at: Micros) -> bool {
        let user = self.history.publisher_user(sent);
        let topic = &sent.message.topic;
        let held = self.history.rights.held(user, Access::Publish, topic);
        held.start <= sent.sent_at && acknowledged_at < held.end
    }

    /// Whether MQTT itself lets a member lose the message. A QoS 0 member does not acknowledge it.
    /// A QoS 2 message must not go to another member if its client ends the session (MQTT-4.8.2-5).
    fn may_be_lost_by_member(&self, sent: &SentMessage, acknowledged_at: Micros) -> bool {
        let from = sent.sent_at;
        let to = self.tolerance.done_by(acknowledged_at);
        self.members.iter().any(|member| {
            let has_qos = |qos: u8| {
                member.requested_filters.iter().any(|requested| {
                    requested.filter == self.filter && requested.qos.min(sent.message.qos) == qos
                })
            };
            member.connections.iter().any(|id| {
                let connection = &self.history.connections[id];
                // The node learns of the end of a connection with some delay.
                let ended_at = connection.ended_at();
                let is_in_use = connection.connect_sent_at <= to
                    && (from <= ended_at || from <= self.tolerance.done_by(ended_at));
                let has_left = ended_at <= to;
                let is_dropped = matches!(connection.closed, Some((_, CloseReason::Lost)));
                let is_cut_off = self.tolerance.is_faulty(&connection.node, from, to)
                    || self.tolerance.has_failover(Row::Replicant, from, to);
                is_in_use
                    && (has_qos(0) && (has_left || is_cut_off)
                        || has_qos(2) && has_left && !is_dropped && !member.is_persistent)
            })
        })
    }
}

fn report_violation(result: &mut CheckResult, group: &str, sent: &SentMessage, receivers: &[&str]) {
    let message = &sent.message;
    let recipients = match receivers {
        [] => "no member".to_owned(),
        clients => clients.join(" and "),
    };
    result.add_violation(
        sent.sent_at..sent.acknowledged_at.unwrap_or(sent.sent_at),
        &[&message.id, &message.topic],
        format!(
            "{}, published to {} at {}, reached {recipients} of {group}.",
            message.id,
            message.topic,
            format_seconds(sent.sent_at)
        ),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    #[test]
    fn persistent_group_must_receive_messages_despite_faults() {
        let script = || {
            Script::new()
                .connect_persistent(1, "first", "rep1")
                .subscribe(1, "$share/g/s", 1)
                .connect(2, "second", "rep2")
                .subscribe(2, "$share/g/s", 1)
                .publish(2, "m1", "s", 1)
                .acknowledge("m1")
                .inject_fault("killed", &["rep1"], FaultEffect::Unreachable)
                .heal()
        };
        let lost = script();
        let redelivered = script().receive_duplicate(2, "m1");
        let original_and_redelivered = script().receive(1, "m1").receive_duplicate(2, "m1");
        let duplicated = script().receive(1, "m1").receive(2, "m1");
        for (script, expected) in [
            (lost, 1),
            (redelivered, 0),
            (original_and_redelivered, 0),
            (duplicated, 0),
        ] {
            assert_eq!(script.finish().violations(check), expected);
        }
    }

    #[test]
    fn clean_group_may_lose_a_message_only_as_mqtt_allows() {
        for (qos, is_killed, expected) in [
            (1, true, 1),
            (2, true, 1),
            (1, false, 1),
            (2, false, 0),
            (0, true, 0),
        ] {
            let script = Script::new()
                .connect(1, "leaving", "rep1")
                .subscribe(1, "$share/g/s", qos)
                .connect(2, "staying", "rep2")
                .subscribe(2, "$share/g/s", 1)
                .publish(2, "m1", "s", 2)
                .acknowledge("m1");
            let script = if is_killed {
                script
                    .inject_fault("killed", &["rep1"], FaultEffect::Crash)
                    .lose_connection(1)
            } else {
                script.abort(1)
            };
            let violations = script.finish().violations(check);
            assert_eq!(violations, expected, "{qos} {is_killed}");
        }
    }

    #[test]
    fn delivery_to_zero_or_two_members_is_a_violation() {
        let script = || {
            Script::new()
                .connect(1, "first", "rep1")
                .subscribe(1, "$share/g/s", 1)
                .connect(2, "second", "rep2")
                .subscribe(2, "$share/g/s", 1)
                .publish(1, "m1", "s", 1)
                .acknowledge("m1")
        };
        let lost = script();
        let delivered_once = script().receive(2, "m1");
        let duplicated = script().receive(2, "m1").receive(1, "m1");
        for (script, expected) in [(lost, 1), (delivered_once, 0), (duplicated, 1)] {
            assert_eq!(script.finish().violations(check), expected);
        }
    }

    #[test]
    fn fault_of_an_uninvolved_node_excuses_no_delivery_to_two_members() {
        let script = Script::new()
            .connect(1, "first", "rep1")
            .subscribe(1, "$share/g/s", 1)
            .connect(2, "second", "rep2")
            .subscribe(2, "$share/g/s", 1)
            .inject_fault("killed", &["rep3"], FaultEffect::Crash)
            .wait(5_000_000)
            .publish(1, "m1", "s", 1)
            .receive(1, "m1")
            .receive(2, "m1");
        assert_eq!(script.finish().violations(check), 1);
    }
}
