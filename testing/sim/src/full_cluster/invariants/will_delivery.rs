//! Full-cluster simulation invariant: a will is published exactly once if its client's connection
//! breaks or its node crashes, and not at all if the client sends a DISCONNECT.

use super::{Invariant, RunSummary};
use crate::full_cluster::event::CloseReason;
use crate::full_cluster::history::{History, Message, Micros};

/// Time for a DISCONNECT to be committed to the replicated cluster state, which holds the wills.
const DISCONNECT_COMMIT_DELAY: Micros = 100_000;

#[derive(Debug)]
pub(super) struct WillDelivery;

impl Invariant for WillDelivery {
    fn name(&self) -> &'static str {
        "will delivery"
    }

    fn check_final(&mut self, history: &History, summary: &RunSummary) -> Result<(), String> {
        // If the cluster never recovered from the faults, wills may still be pending.
        if summary.settle_time.is_none() {
            return Ok(());
        }
        let wills = history
            .messages
            .iter()
            .filter(|(_, message)| message.is_will);
        for (message_id, will) in wills {
            let connection = &history.connections[&will.connection];
            // A will is registered only if its CONNECT was accepted.
            let Some(connected_at) = connection.connected_at else {
                continue;
            };
            // Whether the will must be published; `None` if either outcome is allowed.
            let is_due = match connection.closed {
                // The connection is still open.
                None => Some(false),
                // The client reconnected to a node that closed the socket before sending a CONNACK.
                // That node may have taken over the will and then crashed.
                Some(_) if history.reconnected_to_failing_node(will) => None,
                // A DISCONNECT cancels the will. During a fault, however, the cluster may learn of
                // the DISCONNECT only after the client has connected to another node, or never, and
                // may then publish the will.
                Some((closed_at, CloseReason::Graceful)) => {
                    let is_fault_free = summary.is_fault_free_at(closed_at)
                        && summary.is_fault_free_at(closed_at + DISCONNECT_COMMIT_DELAY);
                    is_fault_free.then_some(false)
                }
                // The client closed the socket without a DISCONNECT, and its node stayed up.
                Some((closed_at, CloseReason::Abrupt))
                    if history.is_up_since(will.machine, connected_at) =>
                {
                    check_delivered_once(history, *message_id, will, closed_at)?;
                    Some(true)
                }
                // The broker closed the socket without a reason code, and its node had just failed.
                // Another node publishes the will instead, and could lose it by failing too. The
                // will is therefore required only if no other node failed then or later.
                Some((closed_at, CloseReason::ByBroker(None)))
                    if history.is_only_failure(will.machine, closed_at) =>
                {
                    check_delivered_once(history, *message_id, will, closed_at)?;
                    Some(true)
                }
                Some(_) => None,
            };
            let deliveries = count_deliveries(history, *message_id);
            if is_due == Some(false) && deliveries > 0 {
                return Err(format!(
                    "will {message_id} was delivered but was not due: {will:?}"
                ));
            }
        }
        Ok(())
    }
}

fn count_deliveries(history: &History, message_id: u32) -> usize {
    let deliveries = history
        .sessions
        .values()
        .flat_map(|session| &session.deliveries);
    let deliveries = deliveries.filter(|(_, delivery)| delivery.message_id == message_id);
    deliveries.count()
}

/// Checks that every client that subscribed to the will's topic before `closed_at`, and was never
/// disconnected, received the will exactly once.
fn check_delivered_once(
    history: &History,
    message_id: u32,
    will: &Message,
    closed_at: Micros,
) -> Result<(), String> {
    for session in history.connected_sessions() {
        let is_subscribed = session.subscriptions.iter().any(|subscription| {
            subscription.unsubscribed_at.is_none()
                && subscription.subscribed_at <= closed_at
                && subscription.filter.matches(&will.topic)
                && history.is_up_since(session.machine, subscription.subscribed_at)
        });
        let stayed_connected = session.connections.len() == 1;
        let deliveries = session
            .deliveries
            .iter()
            .filter(|(_, delivery)| delivery.message_id == message_id);
        if is_subscribed && stayed_connected && deliveries.count() != 1 {
            return Err(format!(
                "client {} did not receive will {message_id} exactly once: {will:?}",
                session.client
            ));
        }
    }
    Ok(())
}
