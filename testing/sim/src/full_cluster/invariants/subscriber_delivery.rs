//! Full-cluster simulation invariant: a message published on any node after a SUBACK reaches that
//! subscriber, provided that it stays connected.
//!
//! A node failure suspends the guarantee, both for messages that the node's clients had just sent
//! and for messages addressed to them. It applies again once the cluster has recovered.

use quorate_model::retained::QoS;

use super::{Invariant, RunSummary, expected_delivery};
use crate::full_cluster::history::{History, Message, Micros};

/// Time within which a running broker reads what a client has sent.
const MAX_READ_DELAY: Micros = 1_000_000;

#[derive(Debug)]
pub(super) struct SubscriberDelivery;

impl Invariant for SubscriberDelivery {
    fn name(&self) -> &'static str {
        "subscriber delivery"
    }

    fn check_final(&mut self, history: &History, summary: &RunSummary) -> Result<(), String> {
        // The cluster never recovered from the faults, so messages may still be on their way.
        if summary.settle_time.is_none() {
            return Ok(());
        }
        // For each message published after a matching SUBACK (at `subscribed_at`), the closure
        // decides whether it must have been delivered. A message was *accepted* if the broker
        // acknowledged it with a success code.
        expected_delivery::check(history, |message, subscribed_at| {
            let reached_broker = !message.is_will && was_read_by_broker(history, summary, message);
            // A message that was not accepted may be lost if the publisher's node failed. At QoS 2,
            // it may also be dropped if its publisher loses its session.
            reached_broker
                && (is_publisher_node_stable(history, message, subscribed_at)
                    || message.was_accepted())
                && (message.qos != QoS::ExactlyOnce || message.was_accepted())
        })
    }
}

/// Whether the broker must have read the message before the publisher's connection closed. A paused
/// node reads nothing, and unread data may be lost with the connection.
fn was_read_by_broker(history: &History, summary: &RunSummary, message: &Message) -> bool {
    let closed = history.connections[&message.connection].closed;
    closed.is_none_or(|(closed_at, _)| {
        let read_window = message.published_at..message.published_at + MAX_READ_DELAY;
        let was_paused = summary.was_paused(message.machine, &read_window);
        closed_at > read_window.end && (!was_paused || message.was_accepted())
    })
}

/// Whether the publisher's node has not failed since the subscription, or the message was published
/// after the cluster had recovered.
fn is_publisher_node_stable(history: &History, message: &Message, subscribed_at: Micros) -> bool {
    let published_after_recovery = history
        .settled_at
        .is_some_and(|settled_at| message.published_at >= settled_at);
    published_after_recovery || history.is_up_since(message.machine, subscribed_at)
}
