//! Full-cluster simulation invariant: a message for a shared subscription reaches exactly one
//! member of the group. If that member's node fails, another member may receive it too. If a member
//! has a persistent session, such a redelivery is marked with DUP and no message is lost.
//!
//! A run has at most one group; its *members* are the sessions with a shared subscription. A
//! *machine* is the simulated host of one node, identified by number. A node *fails* when it
//! crashes, is marked down or rejoins the cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::retained::QoS;

use super::{Invariant, RunSummary};
use crate::full_cluster::history::{History, Micros};

#[derive(Debug)]
pub(super) struct SharedDelivery;

impl Invariant for SharedDelivery {
    fn name(&self) -> &'static str {
        "shared delivery"
    }

    fn check_final(&mut self, history: &History, summary: &RunSummary) -> Result<(), String> {
        // The cluster never recovered from the faults, so deliveries may still be outstanding.
        if summary.settle_time.is_none() {
            return Ok(());
        }
        // The `(client, machine)` of each delivery that cannot be excused as a redelivery, by
        // message ID.
        let mut receivers: BTreeMap<u32, Vec<(u32, u64)>> = BTreeMap::new();
        // IDs of the messages with a delivery that is, or may be, a redelivery.
        let mut redelivered = BTreeSet::new();
        for session in history
            .sessions
            .values()
            .filter(|session| session.is_group_member())
        {
            for (_, delivery) in &session.deliveries {
                let published_qos = history
                    .messages
                    .get(&delivery.message_id)
                    .map(|message| message.qos);
                // A message downgraded to QoS 0 cannot carry DUP, so it may be a redelivery.
                let is_downgraded =
                    delivery.qos == QoS::AtMostOnce && published_qos != Some(delivery.qos);
                if delivery.is_duplicate || is_downgraded {
                    redelivered.insert(delivery.message_id);
                    continue;
                }
                let receivers = receivers.entry(delivery.message_id).or_default();
                receivers.push((
                    session.client,
                    history.connections[&delivery.connection].machine,
                ));
            }
        }
        let stable_member_since = stable_member_since(history);
        let persistent_since = persistent_since(history);
        for (message_id, message) in &history.messages {
            if !message.is_for_group() {
                continue;
            }
            let receivers = receivers.get(message_id).map_or(&[][..], Vec::as_slice);
            // Whether a receiver's node has failed since the publish, which excuses a duplicate.
            let node_failed =
                |(_, machine): &(u32, u64)| !history.is_up_since(*machine, message.published_at);
            // If the publisher retransmitted the message, it may be delivered twice. At QoS 2, that
            // is allowed only if a fault may have sent the retransmission to a node without the
            // publisher's session state (`is_republished`).
            let is_republished = history.may_have_been_republished(message);
            let may_repeat =
                message.is_retransmitted && message.qos != QoS::ExactlyOnce || is_republished;
            if receivers.len() > 1 && !may_repeat && !receivers.iter().any(node_failed) {
                return Err(format!(
                    "message {message_id} reached several members {receivers:?}: {message:?}"
                ));
            }
            let had_stable_member =
                stable_member_since.is_some_and(|since| since <= message.published_at);
            // Whether the cluster must have stored the message for a persistent member, and a
            // stable member exists to receive it. That member may have subscribed after the
            // publish.
            let is_stored = message.qos != QoS::AtMostOnce
                && stable_member_since.is_some()
                && persistent_since.is_some_and(|since| since <= message.published_at);
            // Unless the message is stored, it can be lost with a node that has just accepted it.
            let is_expected =
                is_stored || had_stable_member && !history.node_failed_in_flight(message);
            let was_delivered = !receivers.is_empty() || redelivered.contains(message_id);
            if !was_delivered && is_expected && message.was_accepted() {
                return Err(format!(
                    "message {message_id} reached no member: {message:?}"
                ));
            }
        }
        Ok(())
    }
}

/// The time from which the cluster stores the group's messages for a persistent member. `None` if
/// there is no such member, or if any member subscribes with QoS 0 and so may lose messages.
fn persistent_since(history: &History) -> Option<Micros> {
    let members = history.sessions.values().flat_map(|session| {
        let shared = session
            .subscriptions
            .iter()
            .filter(|subscription| subscription.is_shared());
        shared.map(move |subscription| (session, subscription))
    });
    if members
        .clone()
        .any(|(_, subscription)| subscription.qos == QoS::AtMostOnce)
    {
        return None;
    }
    let persistent = members.filter(|(session, subscription)| {
        session.is_persistent && subscription.unsubscribed_at.is_none()
    });
    persistent
        .map(|(_, subscription)| subscription.subscribed_at)
        .min()
}

/// The earliest subscription time of a *stable* member: one that is connected at the end of the
/// run, and whose node has not failed since it subscribed.
fn stable_member_since(history: &History) -> Option<Micros> {
    let members = history
        .connected_sessions()
        .filter(|session| session.is_group_member());
    let subscriptions = members.flat_map(|session| {
        let machine = session.machine;
        let subscriptions = session.subscriptions.iter();
        subscriptions.map(move |subscription| (machine, subscription.subscribed_at))
    });
    let stable = subscriptions.filter(|(machine, since)| history.is_up_since(*machine, *since));
    stable.map(|(_, since)| since).min()
}
