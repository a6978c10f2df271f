//! Helper for the delivery invariants of the full-cluster simulation: finds messages that a
//! subscriber should have received but did not.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;

use crate::full_cluster::history::{History, Message, Micros, Session, Subscription};

/// Checks every active non-shared subscription of the sessions connected at the end against the
/// matching messages published after its SUBACK.
///
/// A message must have been delivered if both `is_delivery_guaranteed` and `is_expected` hold.
/// `is_expected` is the calling invariant's own condition; it receives the message and the time of
/// the SUBACK.
pub(super) fn check(
    history: &History,
    is_expected: impl Fn(&Message, Micros) -> bool,
) -> Result<(), String> {
    for session in history.connected_sessions() {
        let received = session
            .deliveries
            .iter()
            .map(|(_, delivery)| delivery.message_id);
        let received: BTreeSet<u32> = received.collect();
        let subscriptions = session.subscriptions.iter();
        for subscription in subscriptions.filter(|subscription| {
            subscription.unsubscribed_at.is_none() && !subscription.is_shared()
        }) {
            let missing = history.messages.iter().find(|(message_id, message)| {
                subscription.subscribed_at <= message.published_at
                    && !received.contains(message_id)
                    && subscription.filter.matches(&message.topic)
                    && is_delivery_guaranteed(history, session, message, subscription)
                    && is_expected(message, subscription.subscribed_at)
            });
            if let Some((message_id, message)) = missing {
                return Err(format!(
                    "client {} on machine {} subscribed to {} at {:.3} s but did not receive \
                     message {message_id}: {message:?}",
                    session.client,
                    session.machine,
                    subscription.filter,
                    subscription.subscribed_at as f64 / 1e6
                ));
            }
        }
    }
    Ok(())
}

/// Whether the subscriber must receive the message despite any faults on its own node or
/// connection. *Acknowledged* means that the publisher got a successful PUBACK or PUBREC
/// (`was_accepted`). Delivery is guaranteed in any of these cases:
///
/// - The message was published after the cluster had recovered from all faults.
/// - The session is persistent and the message was acknowledged and is deliverable at QoS 1 or 2.
/// - The subscriber's node has not failed since the SUBACK, and either the client stayed connected
///   or the QoS is 1 or 2.
/// - The client stayed connected and the message was acknowledged and is deliverable at QoS 1 or 2.
///   This holds even if the Raft leader declared the node down, because a node that may have missed
///   messages must disconnect its clients.
fn is_delivery_guaranteed(
    history: &History,
    session: &Session,
    message: &Message,
    subscription: &Subscription,
) -> bool {
    let published_after_recovery = history
        .settled_at
        .is_some_and(|at| message.published_at >= at);
    if published_after_recovery {
        return true;
    }
    let is_reliable_qos = message.qos.min(subscription.qos) != QoS::AtMostOnce;
    if session.is_persistent && is_reliable_qos && message.was_accepted() {
        return true;
    }
    let stayed_connected = session.connections.last().is_some_and(|connection| {
        let connected_at = history.connections[connection].connected_at;
        connected_at.is_some_and(|connected_at| connected_at <= subscription.subscribed_at)
    });
    let node_stayed_up = history.is_up_since(session.machine, subscription.subscribed_at);
    (is_reliable_qos || stayed_connected) && node_stayed_up
        || stayed_connected && is_reliable_qos && message.was_accepted()
}
