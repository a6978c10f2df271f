//! Closes the race between publishing a retained message and subscribing on another node.
//!
//! A *reactor* (broker thread) forwards a retained message to the subscribed nodes at once, and
//! also commits it to the replicated cluster state. A node that subscribes between the two misses
//! the live copy and may not find the retained one. After the commit, the message is forwarded to
//! such nodes.

use std::sync::Arc;

use quorate_model::retained::QoS;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::{MessageMeta, MessageRef};

use super::Reactor;
use crate::pending_retained::content_hash;
use crate::proposals::ForwardedTo;

impl Reactor {
    /// Forwards the newly committed retained messages to nodes that have subscribed since they were
    /// published.
    pub(super) fn forward_to_late_subscribers(&mut self) {
        for (topic, forwarded_to) in self.forwarding.take_committed_retains() {
            // If this node is committing a newer message on the topic, that message is forwarded
            // instead.
            if !self.shared.proposals.is_retain_pending(&topic) {
                self.forward_late_retained(&topic, &forwarded_to);
            }
        }
    }

    /// `forwarded_to` describes the original forwarding: the nodes it reached, and a hash of its
    /// payload, or `None` if it cleared the retained message.
    fn forward_late_retained(&mut self, topic_name: &TopicName, forwarded_to: &ForwardedTo) {
        let shared = Arc::clone(&self.shared);
        let topic = topic_name.as_str();
        // Read the committed message from this node's copy of the cluster state.
        let mut retained = None;
        shared
            .control
            .view(&mut |view| retained = view.retained(topic_name).cloned());
        let message = retained.map(|retained| retained.message);
        if message
            .as_ref()
            .map(|message| content_hash(&message.payload))
            != forwarded_to.payload_hash
        {
            // Another node has since replaced the message, and forwards the replacement itself.
            return;
        }
        // If the retained message was cleared, an empty message is forwarded.
        let (qos, expires) = message.as_ref().map_or((QoS::AtMostOnce, None), |message| {
            (message.qos, message.expires)
        });
        // Find the nodes that subscribe now, then keep those that have not received the message.
        // The last argument, the publishing client, is not known here.
        self.forwarding
            .find_destinations(&shared, &shared.router(), (topic, qos), None);
        if !self.forwarding.keep_late_destinations(forwarded_to) {
            return;
        }
        let meta = MessageMeta {
            qos,
            retain: true,
            expires: self.monotonic_expiry(expires),
            publisher: None,
        };
        let (properties, payload) = message.as_ref().map_or((&[][..], &[][..]), |message| {
            (&message.properties, &message.payload)
        });
        let message_ref = MessageRef::new(meta, topic, properties, payload);
        // No acknowledgement waits for this copy, and there is no publisher to pause.
        self.forward(&message_ref, None, None);
    }
}
