//! Full-cluster simulation invariant: a session receives a QoS 2 message at most once. Other
//! messages are duplicated only by a retransmission, which the broker must mark with DUP, or, at
//! QoS 0, by a reconnect.
//!
//! This holds under any fault for messages that a persistent session reads from the replicated
//! message log. Any other delivery may be duplicated, even at QoS 2, if the publisher left a failed
//! node and retransmitted the message to another one.

use std::collections::BTreeSet;

use quorate_model::retained::QoS;

use super::Invariant;
use crate::full_cluster::event::{ClientEvent, Event, Observation};
use crate::full_cluster::history::{History, Message};

#[derive(Debug, Default)]
pub(super) struct NoDuplicates {
    /// The `(session, message)` ID pairs delivered so far.
    received: BTreeSet<(u32, u32)>,
}

impl Invariant for NoDuplicates {
    fn name(&self) -> &'static str {
        "no duplicates"
    }

    fn observe(&mut self, event: &Event, history: &History) -> Result<(), String> {
        let Observation::Client {
            client,
            client_event: ClientEvent::Received(delivery),
        } = &event.observation
        else {
            return Ok(());
        };
        // A retained message may repeat, because it is sent for every new subscription. Any other
        // message needs an excuse only from its second delivery on.
        if delivery.is_retained
            || self
                .received
                .insert((delivery.session, delivery.message_id))
        {
            return Ok(());
        }
        let published = history.messages.get(&delivery.message_id);
        // Persistent sessions read from the replicated message log, which stores a message only
        // once.
        let is_from_log = history.is_from_log(delivery);
        // A publisher's retransmission can create a second copy at QoS 1. At QoS 2 it can do so
        // only if, after a fault, it went to another node that treated the message as new;
        // `may_have_been_republished` says whether that is possible.
        let was_published_twice = |message: &Message| {
            let is_republished = !is_from_log && history.may_have_been_republished(message);
            message.is_retransmitted && message.qos != QoS::ExactlyOnce || is_republished
        };
        let is_marked_redelivery = delivery.is_duplicate && delivery.qos == QoS::AtLeastOnce;
        // A QoS 0 message may be forwarded to both the old and the new node of a reconnecting
        // client.
        let may_arrive_via_two_nodes = delivery.qos == QoS::AtMostOnce
            && published.is_some_and(|message| {
                history.has_reconnected_since(delivery.session, message.published_at)
            });
        if is_marked_redelivery
            || may_arrive_via_two_nodes
            || published.is_some_and(was_published_twice)
        {
            return Ok(());
        }
        Err(format!(
            "client {client} received {delivery:?} twice: {published:?}"
        ))
    }
}
