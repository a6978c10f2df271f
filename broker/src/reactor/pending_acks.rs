//! Delays a publisher's PUBACK or PUBREC until the message has been confirmed by this node, by the
//! peers (other nodes) it was forwarded to and, if persistent sessions need it, by the replicated
//! message log. Each reactor (broker thread) tracks its own publishers.
//!
//! Also handles *fencing*. A node may serve clients only while it holds a lease from the cluster's
//! leader. While that lease may have expired, the node is fenced and withholds the acks of new
//! publishes.

use quorate_model::mutant::Mutant;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::Input;

use super::Reactor;
use crate::peers::PendingAckId;
use crate::proposals::Publisher;
use crate::slab::Slab;

/// Publishes that await confirmations. There is no timeout: a peer either confirms or is marked
/// down by the cluster.
#[derive(Debug, Default)]
pub(super) struct PendingAcks {
    entries: Slab<PendingAck>,
    /// Distinguishes reuses of a slot, so that a late confirmation cannot match a newer publish.
    last_generation: u32,
    /// Publishes received while this node was fenced.
    withheld: Vec<PendingAckId>,
}

#[derive(Debug)]
struct PendingAck {
    generation: u32,
    publisher: Publisher,
    /// Confirmations still missing.
    remaining: usize,
}

impl PendingAcks {
    /// Registers a publish that needs this node's confirmation and `remote_acks` more from peers or
    /// the message log, and stores its ID in `publisher`. If the node is fenced, the end of fencing
    /// counts as one more confirmation.
    pub(super) fn add(&mut self, publisher: &mut Publisher, remote_acks: usize, is_fenced: bool) {
        self.last_generation = self.last_generation.wrapping_add(1);
        let ack_id = PendingAckId {
            index: self.entries.next_index(),
            generation: self.last_generation,
        };
        publisher.pending_ack = Some(ack_id);
        self.entries.insert(PendingAck {
            generation: ack_id.generation,
            publisher: *publisher,
            remaining: 1 + remote_acks + usize::from(is_fenced),
        });
        if is_fenced {
            self.withheld.push(ack_id);
        }
    }

    /// Makes each of these publishes wait for one more peer.
    pub(super) fn require_extra_confirmation(&mut self, ack_ids: &[PendingAckId]) {
        for ack_id in ack_ids {
            if let Some(pending) = self.find(*ack_id) {
                pending.remaining += 1;
            }
        }
    }

    /// Stops tracking a publish so that the caller can answer it. Returns false if it has already
    /// been answered.
    pub(super) fn remove(&mut self, ack_id: PendingAckId) -> bool {
        let is_pending = self.find(ack_id).is_some();
        if is_pending {
            self.entries.remove(ack_id.index);
        }
        is_pending
    }

    fn find(&mut self, ack_id: PendingAckId) -> Option<&mut PendingAck> {
        let pending = self.entries.get_mut(ack_id.index)?;
        (pending.generation == ack_id.generation).then_some(pending)
    }
}

impl Reactor {
    /// Records one confirmation for each publish.
    pub(super) fn confirm_publishes(&mut self, ack_ids: Vec<PendingAckId>) {
        for ack_id in ack_ids {
            self.confirm_publish(ack_id);
        }
    }

    /// Records one confirmation, and acknowledges the publish if it was the last.
    pub(super) fn confirm_publish(&mut self, ack_id: PendingAckId) {
        let Some(pending) = self.pending_acks.find(ack_id) else {
            return;
        };
        pending.remaining -= 1;
        if pending.remaining == 0 {
            let pending = self.pending_acks.entries.remove(ack_id.index);
            self.ack_publish(&pending.publisher);
        }
    }

    /// Enters or leaves the fenced state. Leaving it releases the withheld acks and events.
    pub(super) fn set_fenced(&mut self, is_fenced: bool) {
        // Mutants are deliberate bugs that tests enable.
        let is_fenced = is_fenced && !self.shared.is_mutant(Mutant::NoFencing)
            || self.is_fenced && self.shared.is_mutant(Mutant::StayFenced);
        // Resume the connections whose queued packets waited for the lease.
        if self.is_fenced && !is_fenced {
            self.wake_all_backlogs();
        }
        self.is_fenced = is_fenced;
        if is_fenced {
            // Refuse the clients that are still connecting, so that they can try another node.
            self.refuse_pending_claims();
        } else {
            let withheld = std::mem::take(&mut self.pending_acks.withheld);
            self.confirm_publishes(withheld);
            // Deliver the messages that were read from the log for persistent sessions while this
            // node was fenced.
            for event in std::mem::take(&mut self.log.withheld_events) {
                self.on_mailbox_event(event);
            }
        }
    }

    /// Rejects the publishes received while fenced, because they may have missed subscribers on
    /// other nodes. Called when this node registers its clients with the cluster again.
    pub(super) fn reject_withheld_publishes(&mut self) {
        for ack_id in std::mem::take(&mut self.pending_acks.withheld) {
            self.reject_pending_publish(ack_id);
        }
    }

    /// Answers a publish with an error because its delivery cannot be confirmed.
    pub(super) fn reject_pending_publish(&mut self, ack_id: PendingAckId) {
        let pending = self.pending_acks.find(ack_id);
        let Some(publisher) = pending.map(|pending| pending.publisher) else {
            return;
        };
        if self.pending_acks.remove(ack_id) {
            let refusal = Err(ReasonCode::UnspecifiedError);
            self.notify_publisher(
                &publisher,
                Input::PublishResult(publisher.ack_token, refusal),
            );
        }
    }
}
