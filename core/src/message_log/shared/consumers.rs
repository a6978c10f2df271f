//! Tracks the *consumers* of a shared subscription: the nodes that poll one shard for its messages.
//!
//! Messages are partitioned among the consumers by an *affinity key*, such as the publisher's
//! client ID or the topic. Each consumer has its own *cursor*, an offset in the shard, and skips
//! the other consumers' messages, so a slow node does not delay the rest. Adding or removing a
//! consumer reassigns keys and resets all cursors.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_model::ids::{NodeId, Offset};
use quorate_model::message_log::{FetchedMessage, GroupFetchRequest, Record};
use tokio::time::Instant;

/// A node with no unacknowledged messages stops being a consumer after this long without a poll.
const CONSUMER_EXPIRY: Duration = Duration::from_secs(2);

/// The consumers of one shared subscription. Empty if its dispatch strategy uses no affinity key.
#[derive(Default)]
pub(crate) struct Consumers {
    last_poll: BTreeMap<NodeId, Instant>,
    /// All of a node's messages before its cursor have been dispatched.
    cursors: BTreeMap<NodeId, Offset>,
}

impl Consumers {
    /// Records a poll by `node`, which becomes a consumer if it was not one.
    pub(crate) fn refresh(&mut self, node: NodeId, now: Instant) {
        if self.last_poll.insert(node, now).is_none() {
            self.cursors.clear();
        }
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        if self.last_poll.remove(&node).is_some() {
            self.cursors.clear();
        }
    }

    /// Removes nodes that stopped polling, except those for which `is_busy` reports unacknowledged
    /// messages.
    pub(crate) fn expire(&mut self, now: Instant, is_busy: impl Fn(NodeId) -> bool) {
        let before = self.last_poll.len();
        self.last_poll
            .retain(|node, polled| now < *polled + CONSUMER_EXPIRY || is_busy(*node));
        if self.last_poll.len() < before {
            self.cursors.clear();
        }
    }

    pub(crate) fn cursor(&self, node: NodeId) -> Offset {
        self.cursors.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn max_cursor(&self) -> Offset {
        self.cursors.values().max().copied().unwrap_or_default()
    }

    /// Whether `message` may be dispatched to the node that sent `request`. A node that is not a
    /// consumer, or that asks for no affinity, may receive any message.
    pub(crate) fn is_assigned(
        &self,
        request: &GroupFetchRequest,
        message: &FetchedMessage<'_>,
    ) -> bool {
        let is_consumer = self.last_poll.contains_key(&request.origin.node);
        let Some(affinity) = request.fetch.affinity.filter(|_| is_consumer) else {
            return true;
        };
        let publisher = Record::decode(message.body).and_then(|content| content.publisher);
        let key = affinity.key(request.fetch.group.as_str(), message.topic, publisher);
        // Rendezvous hashing maps each key to exactly one consumer.
        key.select_node(self.last_poll.keys().copied()) == Some(request.origin.node)
    }

    /// Records that the shard has been scanned for `node` up to `end`. Returns an offset before
    /// which the messages of all consumers have been dispatched.
    pub(crate) fn advance(&mut self, node: NodeId, end: Offset) -> Offset {
        // A node that is not a consumer accepts any message, so its scan skipped none.
        if !self.last_poll.contains_key(&node) {
            return end;
        }
        self.cursors.insert(node, end);
        let cursors = self.last_poll.keys().map(|node| self.cursor(*node));
        cursors.fold(end, Offset::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_node_expires_unless_busy() {
        let [active, idle] = [1, 2].map(NodeId::new);
        let (start, end) = (Offset::default(), Offset::new(9));
        let now = Instant::now();
        let later = now + CONSUMER_EXPIRY;
        let mut consumers = Consumers::default();
        consumers.refresh(idle, now);
        consumers.refresh(active, later);
        consumers.expire(later, |_| true);
        assert_eq!(consumers.advance(active, end), start);
        assert_eq!(consumers.cursor(active), end);
        consumers.expire(later, |_| false);
        assert_eq!(consumers.cursor(active), start);
        assert_eq!(consumers.advance(active, end), end);
    }
}
