//! Keeps a retried dead letter from replacing a newer retained message.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use crate::contract::{Incoming, IncomingMessage};

/// Beyond this, all are forgotten.
const MAX_REJECTED: usize = 50_000;

/// Numbers the retained messages of the topics on which this worker has rejected one. A dead letter
/// that it does not know keeps its RETAIN flag.
#[derive(Default)]
pub(super) struct RetainedOrder {
    /// Keyed, so that a publisher cannot make two messages collide.
    hasher: RandomState,
    last_number: u64,
    /// By topic and payload, because the worker does not learn a dead letter's offset.
    rejected: HashMap<u64, u64>,
    /// The highest published number of each topic in `rejected`, or 0.
    published: HashMap<u64, u64>,
}

impl RetainedOrder {
    pub(super) fn on_rejected(&mut self, incoming: &Incoming) {
        let Some(message) = retained(incoming) else {
            return;
        };
        if self.rejected.len() == MAX_REJECTED {
            self.rejected.clear();
            self.published.clear();
        }
        self.last_number += 1;
        let key = self.message_key(message);
        self.rejected.insert(key, self.last_number);
        let topic = self.hasher.hash_one(&message.topic);
        self.published.entry(topic).or_default();
    }

    /// For messages that come straight from the server.
    pub(super) fn on_published(&mut self, batch: &[&Incoming]) {
        if self.published.is_empty() {
            return;
        }
        for message in batch.iter().copied().filter_map(retained) {
            self.last_number += 1;
            self.raise(&message.topic, self.last_number);
        }
    }

    pub(super) fn on_retried(&mut self, batch: &[&Incoming]) {
        for message in batch.iter().copied().filter_map(retained) {
            if let Some(number) = self.number_of(message) {
                self.raise(&message.topic, number);
            }
        }
    }

    /// Removes the RETAIN flag of a dead letter that a newer message has superseded.
    pub(super) fn prepare_retry(&self, incoming: &mut Incoming) {
        if let Incoming::Message(message) = incoming
            && message.retain
            && let Some(number) = self.number_of(message)
        {
            let topic = self.hasher.hash_one(&message.topic);
            let newest = self.published.get(&topic).copied().unwrap_or(0);
            message.retain = number >= newest;
        }
    }

    fn raise(&mut self, topic: &str, number: u64) {
        let topic = self.hasher.hash_one(topic);
        if let Some(newest) = self.published.get_mut(&topic) {
            *newest = number.max(*newest);
        }
    }

    fn number_of(&self, message: &IncomingMessage) -> Option<u64> {
        self.rejected.get(&self.message_key(message)).copied()
    }

    fn message_key(&self, message: &IncomingMessage) -> u64 {
        self.hasher.hash_one((&message.topic, &message.payload))
    }
}

fn retained(incoming: &Incoming) -> Option<&IncomingMessage> {
    match incoming {
        Incoming::Message(message) | Incoming::Invalid { message, .. } if message.retain => {
            Some(message)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::retained::QoS;

    use super::*;

    fn message(topic: &str, payload: &str) -> Incoming {
        Incoming::Message(IncomingMessage {
            topic: topic.to_owned(),
            key: None,
            payload: payload.into(),
            qos: QoS::AtLeastOnce,
            retain: true,
            properties: Vec::new(),
            expiry_s: None,
        })
    }

    /// Returns whether the dead letter is retained.
    fn retry(order: &mut RetainedOrder, topic: &str, payload: &str) -> bool {
        let mut letter = message(topic, payload);
        order.prepare_retry(&mut letter);
        order.on_retried(&[&letter]);
        retained(&letter).is_some()
    }

    #[test]
    fn dead_letter_is_retained_unless_a_newer_message_has_been_published() {
        let mut order = RetainedOrder::default();
        for (topic, payload) in [("cleared", "1"), ("t", "1"), ("t", "2"), ("t", "3")] {
            order.on_rejected(&message(topic, payload));
        }
        order.on_published(&[&message("cleared", "")]);
        order.on_rejected(&message("cleared", "2"));
        assert!(!retry(&mut order, "cleared", "1"));
        assert!(retry(&mut order, "cleared", "2"));

        assert!(retry(&mut order, "t", "1"));
        assert!(retry(&mut order, "t", "3"));
        assert!(!retry(&mut order, "t", "2"));
        assert!(retry(&mut order, "t", "of an earlier worker"));
    }
}
