//! A message for a group of shared subscribers reaches one of them. If that one's node is
//! lost, another may get it, too. If the cluster keeps the session of a member, it says so then,
//! and nothing is lost.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::retained::QoS;

use super::{Invariant, Record};
use crate::mesh::history::{History, Micros};

#[derive(Debug)]
pub(super) struct OneOfAGroup;

impl Invariant for OneOfAGroup {
    fn name(&self) -> &'static str {
        "one of a group"
    }

    fn conclude(&mut self, history: &History, record: &Record) -> Result<(), String> {
        if record.settled.is_none() {
            return Ok(());
        }
        let mut receivers: BTreeMap<u32, Vec<(u32, u64)>> = BTreeMap::new();
        let mut again = BTreeSet::new();
        for session in history.sessions.values().filter(|it| it.is_member()) {
            for (_, receipt) in &session.receipts {
                let sent = history.messages.get(&receipt.message).map(|it| it.qos);
                // With QoS 0, nobody can say that it comes again.
                let is_lowered = receipt.qos == QoS::AtMostOnce && sent != Some(receipt.qos);
                if receipt.is_duplicate || is_lowered {
                    again.insert(receipt.message);
                    continue;
                }
                let receivers = receivers.entry(receipt.message).or_default();
                receivers.push((session.client, history.visits[&receipt.visit].machine));
            }
        }
        let first_member = first_member(history);
        let kept_since = kept_since(history);
        for (number, message) in &history.messages {
            if !message.is_for_group() {
                continue;
            }
            let receivers = receivers.get(number).map_or(&[][..], Vec::as_slice);
            let is_lost = |(_, machine): &(u32, u64)| !history.lives_since(*machine, message.began);
            let is_new_elsewhere = history.may_be_new_elsewhere(message);
            let may_repeat =
                message.is_repeated && message.qos != QoS::ExactlyOnce || is_new_elsewhere;
            if receivers.len() > 1 && !may_repeat && !receivers.iter().any(is_lost) {
                return Err(format!("{number} has reached {receivers:?}: {message:?}"));
            }
            let had_member = first_member.is_some_and(|since| since <= message.began);
            let is_kept = message.qos != QoS::AtMostOnce
                && first_member.is_some()
                && kept_since.is_some_and(|since| since <= message.began);
            // A node may take what it has just accepted along.
            let is_owed = is_kept || had_member && !history.lost_somebody_with(message);
            let has_come = !receivers.is_empty() || again.contains(number);
            if !has_come && is_owed && message.was_taken() {
                return Err(format!("{number} has reached no member: {message:?}"));
            }
        }
        Ok(())
    }
}

/// Since when the cluster keeps messages for the group. None if a member may lose some, since it
/// takes them with QoS 0.
fn kept_since(history: &History) -> Option<Micros> {
    let members = history.sessions.values().flat_map(|session| {
        let shared = session.subscriptions.iter().filter(|it| it.is_shared());
        shared.map(move |subscription| (session, subscription))
    });
    if members.clone().any(|(_, it)| it.qos == QoS::AtMostOnce) {
        return None;
    }
    let kept = members.filter(|(session, it)| session.is_kept && it.until.is_none());
    kept.map(|(_, it)| it.since).min()
}

/// Since when there has been a member that stayed.
fn first_member(history: &History) -> Option<Micros> {
    let members = history.present_sessions().filter(|it| it.is_member());
    let subscriptions = members.flat_map(|session| {
        let machine = session.machine;
        let subscriptions = session.subscriptions.iter();
        subscriptions.map(move |subscription| (machine, subscription.since))
    });
    let stayed = subscriptions.filter(|(machine, since)| history.lives_since(*machine, *since));
    stayed.map(|(_, since)| since).min()
}
