//! Members of a group share their messages.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, SECOND, seconds};
use crate::history::{Micros, Phase};
use crate::story::{IndexedHistory, Sent, Session};

/// What a node had when it was lost may get to another member as well, or to none.
const AFTERMATH: Micros = 8 * SECOND;

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut groups = BTreeMap::<(&str, &str), Vec<&Session>>::new();
    for session in &story.sessions {
        for subscription in &session.subscriptions {
            if let Some(group) = subscription.group() {
                let members = groups.entry((group, &subscription.filter)).or_default();
                members.push(session);
            }
        }
    }
    let mut judgement = CheckResult::default();
    for ((group, filter), members) in groups {
        let mut receivers = BTreeMap::<&str, BTreeMap<&str, &str>>::new();
        // What a member has left behind comes to another one, and says so.
        let mut again = BTreeSet::<&str>::new();
        for member in &members {
            for (_, receipt) in &member.receipts {
                if receipt.duplicate {
                    again.insert(&receipt.id);
                    continue;
                }
                let receivers = receivers.entry(&receipt.id).or_default();
                receivers.insert(&member.client, &member.node);
            }
        }
        let kept_since = kept_since(&members, filter);
        let since = first_that_stayed(story, &members, filter);
        for sent in story.messages.values() {
            if !is_for(sent, filter, &members) || sent.repeated.is_some() {
                continue;
            }
            let is_owed =
                sent.acknowledged.is_some() && since.is_some_and(|since| since <= sent.began);
            let receivers = receivers.get(sent.message.id.as_str());
            let (clients, nodes): (Vec<&str>, Vec<&str>) = match receivers {
                Some(receivers) => receivers.iter().unzip(),
                // It may have been on its way to any of them.
                None => (Vec::new(), members.iter().map(|it| &*it.node).collect()),
            };
            let is_kept = kept_since.is_some_and(|since| since <= sent.began);
            let is_kept = is_kept && sent.message.qos > 0;
            if !is_kept && may_be_lost(story, sent, nodes) {
                continue;
            }
            // Whoever was there at last has had all that waited.
            let is_owed = is_owed || is_kept && sent.acknowledged.is_some() && since.is_some();
            let has_come = !clients.is_empty() || again.contains(sent.message.id.as_str());
            judgement.checked += 1;
            if clients.len() > 1 || is_owed && !has_come {
                report(&mut judgement, group, sent, &clients);
            }
        }
    }
    judgement
}

/// Whether it is for the group, and not for one of the members anyway.
fn is_for(sent: &Sent, filter: &str, members: &[&Session]) -> bool {
    let subscriptions = members.iter().flat_map(|member| &member.subscriptions);
    let mut wanted = subscriptions.filter(|it| it.wants(&sent.message.topic));
    let mut is_of_group = false;
    let is_of_one = wanted.any(|it| {
        is_of_group |= it.filter == filter;
        it.group().is_none()
    });
    is_of_group && !is_of_one
}

/// Since when the cluster keeps the messages of the group: one of its members has a session that
/// outlives its connection.
fn kept_since(members: &[&Session], filter: &str) -> Option<Micros> {
    let lasting = members.iter().filter(|member| member.is_lasting);
    let subscriptions = lasting.flat_map(|member| &member.subscriptions);
    let held = subscriptions.filter(|it| it.filter == filter && it.qos > 0 && it.until.is_none());
    held.map(|it| it.since).min()
}

/// Since when somebody has been in the group who was there to the end.
fn first_that_stayed(story: &IndexedHistory, members: &[&Session], filter: &str) -> Option<Micros> {
    story.phase(Phase::Over)?;
    let stayed = members.iter().filter(|member| {
        let last = member.connections.last();
        let last = last.and_then(|number| story.connections.get(number));
        member.ended.is_none() && last.is_some_and(|it| it.left.is_none())
    });
    let subscriptions = stayed.flat_map(|member| &member.subscriptions);
    let held = subscriptions.filter(|it| it.filter == filter && it.until.is_none());
    held.map(|it| it.since).min()
}

fn may_be_lost<'a>(story: &'a IndexedHistory, sent: &Sent, mut nodes: Vec<&'a str>) -> bool {
    let publisher = story.connection_of(sent);
    nodes.extend(publisher.map(|it| it.node.as_str()));
    let certain = sent.acknowledged.unwrap_or(sent.began);
    story.is_struck(&nodes, sent.began..certain + AFTERMATH, AFTERMATH)
}

fn report(judgement: &mut CheckResult, group: &str, sent: &Sent, receivers: &[&str]) {
    let message = &sent.message;
    let who = match receivers {
        [] => "no member".to_owned(),
        all => all.join(" and "),
    };
    judgement.fault(
        sent.began..sent.acknowledged.unwrap_or(sent.began),
        &[&message.id, &message.topic],
        format!(
            "{}, published to {} at {}, has reached {who} of the group {group}.",
            message.id,
            message.topic,
            seconds(sent.began)
        ),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    #[test]
    fn a_group_whose_messages_are_kept_gets_them_whatever_happens() {
        let script = || {
            Script::new()
                .begin_anew(1, "first", "rep1")
                .subscribe(1, "$share/g/s", 1)
                .enter(2, "second", "rep2")
                .subscribe(2, "$share/g/s", 1)
                .publish(2, "m1", "s", 1)
                .acknowledge("m1")
                .fault("killed", &["rep1"], FaultEffect::Silence)
                .heal()
        };
        let none = script();
        let again = script().receive_again(2, "m1");
        let both = script().receive(1, "m1").receive_again(2, "m1");
        let twice = script().receive(1, "m1").receive(2, "m1");
        for (script, expected) in [(none, 1), (again, 0), (both, 0), (twice, 1)] {
            let judgement = check(&script.over().story());
            assert_eq!(judgement.violations.len(), expected);
        }
    }

    #[test]
    fn a_message_for_two_members_or_for_none_is_found() {
        let script = || {
            Script::new()
                .enter(1, "first", "rep1")
                .subscribe(1, "$share/g/s", 1)
                .enter(2, "second", "rep2")
                .subscribe(2, "$share/g/s", 1)
                .publish(1, "m1", "s", 1)
                .acknowledge("m1")
        };
        let none = script();
        let one = script().receive(2, "m1");
        let two = script().receive(2, "m1").receive(1, "m1");
        for (script, expected) in [(none, 1), (one, 0), (two, 1)] {
            let judgement = check(&script.over().story());
            assert_eq!(judgement.violations.len(), expected);
        }
    }
}
