//! Delays a publisher's PUBACK or PUBREC until the message has been confirmed by this node, by the
//! peers it was forwarded to and, if persistent sessions need it, by the message log.

use crate::util::Slab;
use crate::util::ids::PendingAckId;

/// Publishes that await confirmations. There is no timeout: a peer confirms, is bypassed or is
/// marked down by the cluster.
#[derive(Debug)]
pub(super) struct PendingAcks<P> {
    entries: Slab<PendingAck<P>>,
    /// Distinguishes reuses of a slot, so that a late confirmation cannot match a newer publish.
    last_generation: u32,
}

#[derive(Debug)]
struct PendingAck<P> {
    generation: u32,
    publisher: P,
    /// Confirmations still missing.
    remaining: usize,
}

impl<P> PendingAcks<P> {
    pub(super) const fn new() -> Self {
        Self {
            entries: Slab::new(),
            last_generation: 0,
        }
    }

    /// Registers a publish that needs this node's confirmation and `remote_acks` more from peers or
    /// the message log.
    pub(super) fn add(&mut self, publisher: P, remote_acks: usize) -> PendingAckId {
        self.last_generation = self.last_generation.wrapping_add(1);
        let ack_id = PendingAckId {
            index: self.entries.next_index(),
            generation: self.last_generation,
        };
        self.entries.insert(PendingAck {
            generation: ack_id.generation,
            publisher,
            remaining: 1 + remote_acks,
        });
        ack_id
    }

    /// Records one confirmation, after requiring `extra` further ones. Returns the publisher if it
    /// was the last.
    pub(super) fn confirm(&mut self, ack_id: PendingAckId, extra: usize) -> Option<P> {
        let pending = self.find(ack_id)?;
        pending.remaining = pending.remaining + extra - 1;
        (pending.remaining == 0).then(|| self.entries.remove(ack_id.index).publisher)
    }

    /// Requires `count` further confirmations.
    pub(super) fn require(&mut self, ack_id: PendingAckId, count: usize) {
        if let Some(pending) = self.find(ack_id) {
            pending.remaining += count;
        }
    }

    /// Stops tracking a publish so that the caller can answer it. Returns `None` if it has already
    /// been answered.
    pub(super) fn remove(&mut self, ack_id: PendingAckId) -> Option<P> {
        self.find(ack_id)?;
        Some(self.entries.remove(ack_id.index).publisher)
    }

    /// Whether only one confirmation is missing.
    pub(super) fn is_last(&mut self, ack_id: PendingAckId) -> bool {
        self.find(ack_id)
            .is_some_and(|pending| pending.remaining == 1)
    }

    pub(super) fn get_mut(&mut self, ack_id: PendingAckId) -> Option<&mut P> {
        Some(&mut self.find(ack_id)?.publisher)
    }

    fn find(&mut self, ack_id: PendingAckId) -> Option<&mut PendingAck<P>> {
        let pending = self.entries.get_mut(ack_id.index)?;
        (pending.generation == ack_id.generation).then_some(pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_waits_for_this_node_and_each_destination() {
        let mut acks = PendingAcks::new();
        let id = acks.add("publisher", 1);
        // This node, a peer that went down, and the peer that replaced it.
        for extra in [0, 1] {
            assert_eq!(acks.confirm(id, extra), None);
        }
        assert_eq!(acks.confirm(id, 0), Some("publisher"));
    }

    #[test]
    fn late_confirmation_does_not_match_a_newer_publish() {
        let mut acks = PendingAcks::new();
        let old = acks.add("old", 1);
        assert_eq!(acks.remove(old), Some("old"));
        let new = acks.add("new", 0);
        assert_eq!((new.index, acks.confirm(old, 0)), (old.index, None));
        assert_eq!(acks.confirm(new, 0), Some("new"));
    }
}
