//! Checks that each message reaches exactly one member of every matching shared subscription group.
//!
//! A group is *persistent* once a member with a persistent session has subscribed with QoS 1 or 2.
//! The cluster then stores the group's messages, so a node fault is no excuse for losing them. A
//! member is *stable* if it was still subscribed and connected when the run finished. A member
//! whose right is revoked makes its group neither persistent nor stable.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, SECOND, Tolerance, format_seconds};
use crate::history::{Micros, Phase, ReceivedMessage};
use crate::indexed::{IndexedHistory, SentMessage, Session};

/// A message published within this time of a node fault may be duplicated or lost, unless the group
/// is persistent.
const FAULT_GRACE: Micros = 8 * SECOND;

/// The members of one shared subscription and what they received.
#[derive(Debug)]
pub struct Group<'a> {
    pub filter: &'a str,
    pub members: Vec<&'a Session>,
    /// By message ID.
    deliveries: BTreeMap<&'a str, Vec<(&'a Session, &'a ReceivedMessage)>>,
}

/// How many members of a group a message must reach.
#[derive(Debug, Clone, Copy)]
pub struct GroupExpectation {
    pub must_arrive: bool,
    /// Whether it may have more than one of the [`Group::first_deliveries`].
    pub may_repeat: bool,
}

impl<'a> Group<'a> {
    fn new(filter: &'a str, members: Vec<&'a Session>) -> Self {
        let mut deliveries = BTreeMap::<&str, Vec<_>>::new();
        for &member in &members {
            for (_, received) in &member.received {
                deliveries
                    .entry(&received.id)
                    .or_default()
                    .push((member, received));
            }
        }
        Self {
            filter,
            members,
            deliveries,
        }
    }

    /// The deliveries of `sent` without the DUP flag. A message that a member left unacknowledged
    /// goes to another member with that flag, which does not count as a second delivery.
    pub fn first_deliveries(&self, sent: &SentMessage) -> Vec<(&'a Session, &'a ReceivedMessage)> {
        let deliveries = self.deliveries.get(sent.message.id.as_str());
        let deliveries = deliveries.into_iter().flatten().copied();
        deliveries
            .filter(|(_, received)| !received.duplicate)
            .collect()
    }
}

pub(super) fn check(history: &IndexedHistory, tolerance: &dyn Tolerance) -> CheckResult {
    // The members of each group, by group name and filter.
    let mut groups = BTreeMap::<(&str, &str), Vec<&Session>>::new();
    for session in &history.sessions {
        let shared = session
            .subscriptions
            .iter()
            .filter_map(|subscription| Some((subscription.group()?, subscription.filter.as_str())));
        for key in shared.collect::<BTreeSet<_>>() {
            groups.entry(key).or_default().push(session);
        }
    }
    let mut result = CheckResult::default();
    for ((name, filter), members) in groups {
        let group = Group::new(filter, members);
        for sent in history.messages.values() {
            // A message may also arrive through a member's own subscription.
            if !is_only_for_group(sent, filter, &group.members) {
                continue;
            }
            let Some(expected) = tolerance.group_expectation(&group, sent) else {
                continue;
            };
            result.checked += 1;
            let deliveries = group.first_deliveries(sent).into_iter();
            let clients: Vec<&str> = deliveries
                .map(|(member, _)| member.client.as_str())
                .collect();
            let has_arrived = group.deliveries.contains_key(sent.message.id.as_str());
            if clients.len() > 1 && !expected.may_repeat || expected.must_arrive && !has_arrived {
                report_violation(&mut result, name, sent, &clients);
            }
        }
    }
    result
}

pub(super) fn expectation(
    history: &IndexedHistory,
    group: &Group<'_>,
    sent: &SentMessage,
) -> Option<GroupExpectation> {
    if sent.retransmitted_at.is_some() {
        return None;
    }
    // The node of each client that received the message.
    let receivers: BTreeMap<&str, &str> = group
        .first_deliveries(sent)
        .into_iter()
        .map(|(member, _)| (member.client.as_str(), member.node.as_str()))
        .collect();
    let nodes: Vec<&str> = match receivers.is_empty() {
        // It may have been in flight to any member.
        true => group.members.iter().map(|member| &*member.node).collect(),
        false => receivers.values().copied().collect(),
    };
    let mut members = group.members.clone();
    members.retain(|member| {
        let user = member.user.as_deref();
        !history.rights.may_be_suspended(user, group.filter)
    });
    // The cluster stores a message only if the group was already persistent and the QoS is 1 or 2.
    let is_persisted = sent.message.qos > 0
        && persistent_since(&members, group.filter).is_some_and(|since| since <= sent.sent_at);
    if !is_persisted && is_excused_by_fault(history, sent, nodes) {
        return None;
    }
    // A stored message waits for a member, so it must arrive even if the stable member subscribed
    // only after it was sent.
    let has_stable_member = stable_member_since(history, &members, group.filter)
        .is_some_and(|since| is_persisted || since <= sent.sent_at);
    Some(GroupExpectation {
        must_arrive: sent.acknowledged_at.is_some() && has_stable_member,
        // Repeats to one client are left to the `no duplicates` property.
        may_repeat: receivers.len() <= 1,
    })
}

/// Whether `sent` matches the group's filter and no member's non-shared subscription.
fn is_only_for_group(sent: &SentMessage, filter: &str, members: &[&Session]) -> bool {
    let subscriptions = members.iter().flat_map(|member| &member.subscriptions);
    let mut matching =
        subscriptions.filter(|subscription| subscription.matches(&sent.message.topic));
    let mut matches_group = false;
    let matches_non_shared = matching.any(|subscription| {
        matches_group |= subscription.filter == filter;
        subscription.group().is_none()
    });
    matches_group && !matches_non_shared
}

/// The time from which the group is persistent, if it is.
fn persistent_since(members: &[&Session], filter: &str) -> Option<Micros> {
    let persistent = members.iter().filter(|member| member.is_persistent);
    let subscriptions = persistent.flat_map(|member| member.active_subscriptions());
    let active = subscriptions.filter(|active| active.filter == filter && active.qos > 0);
    active.map(|subscription| subscription.since).min()
}

/// The earliest subscription time of any stable member. `None` if there is no such member or the
/// run did not finish.
fn stable_member_since(
    history: &IndexedHistory,
    members: &[&Session],
    filter: &str,
) -> Option<Micros> {
    history.phase(Phase::Finished)?;
    let still_connected = members.iter().filter(|member| history.is_connected(member));
    let subscriptions = still_connected.flat_map(|member| member.active_subscriptions());
    let active = subscriptions.filter(|active| active.filter == filter);
    active.map(|subscription| subscription.since).min()
}

/// Whether a fault disrupted the publisher's node or one of `nodes` while `sent` was in flight.
fn is_excused_by_fault<'a>(
    history: &'a IndexedHistory,
    sent: &SentMessage,
    mut nodes: Vec<&'a str>,
) -> bool {
    let publisher = history.publisher_connection(sent);
    nodes.extend(publisher.map(|connection| connection.node.as_str()));
    let accepted_at = sent.acknowledged_at.unwrap_or(sent.sent_at);
    history.is_disrupted(&nodes, sent.sent_at..accepted_at + FAULT_GRACE, FAULT_GRACE)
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
            "{}, published to {} at {}, reached {recipients} of group {group}.",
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
            (duplicated, 1),
        ] {
            assert_eq!(script.finish().violations(check), expected);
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
}
