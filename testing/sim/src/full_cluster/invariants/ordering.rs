//! Full-cluster simulation invariant: messages that one connection publishes to one topic with one
//! QoS arrive in the order in which they were sent.
//!
//! Duplicates and retained messages are exempt, as are shared subscriptions, where a member may
//! receive older messages that another member left unacknowledged.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::retained::QoS;
use quorate_model::topic::name::TopicName;

use super::Invariant;
use crate::full_cluster::event::{ClientEvent, Event, Observation};
use crate::full_cluster::history::History;

/// The unit of ordering: the publisher's connection ID, the topic and the QoS.
type Stream = (u32, TopicName, QoS);

#[derive(Debug, Default)]
pub(super) struct MessageOrdering {
    /// The highest message ID received so far, keyed by receiving session and stream.
    latest: BTreeMap<(u32, Stream), u32>,
    /// The `(session, message)` ID pairs delivered so far.
    received: BTreeSet<(u32, u32)>,
}

impl Invariant for MessageOrdering {
    fn name(&self) -> &'static str {
        "message ordering"
    }

    fn observe(&mut self, event: &Event, history: &History) -> Result<(), String> {
        let Observation::Client {
            client,
            client_event: ClientEvent::Received(delivery),
        } = &event.observation
        else {
            return Ok(());
        };
        let Some(message) = history.messages.get(&delivery.message_id) else {
            return Err(format!(
                "client {client} received {delivery:?}, which was never published"
            ));
        };
        let is_new = self
            .received
            .insert((delivery.session, delivery.message_id));
        // A message that its publisher sent more than once may arrive after newer ones. At QoS 2
        // the broker discards the repeat, so this is allowed only if the client subscribed after
        // the original was published: that client may receive just the retransmission.
        let was_subscribed = history.was_subscribed_at(delivery, message.published_at);
        let may_be_retransmission =
            message.is_retransmitted && (message.qos != QoS::ExactlyOnce || !was_subscribed);
        // If the subscriber has reconnected, a QoS 0 message may have travelled through its
        // previous node and been overtaken by newer ones.
        let may_be_rerouted = delivery.qos == QoS::AtMostOnce
            && history.has_reconnected_since(delivery.session, message.published_at);
        // `is_for_group` identifies the topics that are used for shared subscriptions.
        let may_be_reordered = may_be_retransmission || may_be_rerouted || message.is_for_group();
        if delivery.is_retained || may_be_reordered || !is_new {
            return Ok(());
        }
        let stream = (message.connection, message.topic.clone(), message.qos);
        let latest = self.latest.entry((delivery.session, stream)).or_default();
        // Each client assigns message IDs in sending order.
        if delivery.message_id < *latest {
            return Err(format!(
                "client {client} received message {} after message {latest}: {message:?}",
                delivery.message_id
            ));
        }
        *latest = delivery.message_id;
        Ok(())
    }
}
