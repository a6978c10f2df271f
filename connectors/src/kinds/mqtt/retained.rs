//! Keeps an older retained message from replacing a newer one of another publisher.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::mem;

use quorate_model::ids::Offset;

/// The most recently used topics that are certain to be remembered. At most twice as many are.
const TOPICS: usize = 50_000;

/// The newest retained message of each remote topic.
#[derive(Default)]
pub(super) struct RetainedOrder {
    /// Keyed, so that a publisher cannot make two topics collide.
    hasher: RandomState,
    recent: HashMap<u64, Newest>,
    earlier: HashMap<u64, Newest>,
}

/// `accepted <= sent`.
#[derive(Default)]
struct Newest {
    accepted: Offset,
    sent: Offset,
}

impl RetainedOrder {
    /// Returns whether the message keeps its RETAIN flag.
    pub(super) fn on_send(&mut self, topic: &str, offset: Offset) -> bool {
        let newest = self.entry(topic);
        newest.sent = newest.sent.max(offset);
        newest.sent == offset
    }

    pub(super) fn on_accepted(&mut self, topic: &str, offset: Offset) {
        let newest = self.entry(topic);
        newest.accepted = newest.accepted.max(offset);
        newest.sent = newest.sent.max(offset);
    }

    /// The message is either sent again or never stored, so older ones need not yield to it.
    pub(super) fn on_failed(&mut self, topic: &str, offset: Offset) {
        let newest = self.entry(topic);
        if newest.sent == offset {
            newest.sent = newest.accepted;
        }
    }

    fn entry(&mut self, topic: &str) -> &mut Newest {
        let key = self.hasher.hash_one(topic);
        let earlier = self.earlier.remove(&key);
        if self.recent.len() == TOPICS && !self.recent.contains_key(&key) {
            self.earlier = mem::take(&mut self.recent);
        }
        self.recent
            .entry(key)
            .or_insert(earlier.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_retained_message_yields_to_a_newer_one_unless_that_failed() {
        let [first, second, third] = [1, 2, 3].map(Offset::new);
        let mut order = RetainedOrder::default();
        assert!(order.on_send("t", third));
        assert!(!order.on_send("t", first));
        assert!(order.on_send("u", first));
        order.on_failed("t", third);
        assert!(order.on_send("t", second));
        order.on_accepted("t", second);
        assert!(order.on_send("t", third));
        order.on_failed("t", third);
        assert!(!order.on_send("t", first));
    }
}
