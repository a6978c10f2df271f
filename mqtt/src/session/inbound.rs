//! Session state for messages from the client: topic aliases, acks that are ready out of order, and
//! the QoS 2 packet IDs that await PUBREL, which are used to detect retransmissions.
//!
//! ```text
//! QoS 2 PUBLISH --> Pending --accepted--> Accepted --PUBREL--> removed
//!                    |   ^ |                                      ^
//!     delivered but  |   | `------------- rejected ---------------'
//!     not stored     v   | retransmitted
//!               DeliveredNotStored
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::sync::Arc;

use super::ack_order::{AckSlot, AckWindow, ReorderBuffer};
use crate::packet_id::PacketId;

#[derive(Debug, Default)]
pub(super) struct Inbound {
    /// This connection's topic aliases, indexed by alias minus 1.
    aliases: Vec<Option<Arc<str>>>,
    /// QoS 2 messages that have been received but not yet released. For an MQTT 3 client, only the
    /// number of packet IDs bounds this map.
    unreleased: BTreeMap<PacketId, Qos2Entry>,
    /// Number of entries that count against the Receive Maximum.
    quota_used: usize,
    pub(super) early_acks: ReorderBuffer,
    /// `early_acks` holds a failure that closes the connection once the earlier acks are sent.
    pub(super) is_close_pending: bool,
    /// The IDs whose latest PUBLISH on a persistent session's connection got an error PUBREC.
    pub(super) refused: BTreeSet<PacketId>,
}

#[derive(Clone, Copy, Debug)]
struct Qos2Entry {
    state: Qos2State,
    /// Whether the PUBLISH arrived on the current connection and so counts against the Receive
    /// Maximum.
    uses_quota: bool,
    /// The PUBREC's place in the order of acks, reserved while this connection awaits the publish
    /// result.
    slot: Option<AckSlot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Qos2State {
    /// The broker has not yet reported the publish result.
    Pending,
    /// The broker accepted the message; only the PUBREL is outstanding.
    Accepted,
    /// Current subscribers received the message, but storing it failed. Unless the client is sent
    /// an error PUBREC, it retransmits the message.
    DeliveredNotStored,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReleaseOutcome {
    Released,
    UnknownId,
    /// The PUBREL arrived before a successful PUBREC was sent.
    TooEarly,
}

impl Inbound {
    pub(super) fn memory_size(&self) -> usize {
        let topics = self.aliases.iter().flatten().map(|topic| topic.len());
        topics.sum::<usize>() + self.unreleased.len() * size_of::<(PacketId, Qos2Entry)>()
    }

    pub(super) fn set_alias(&mut self, alias: NonZeroU16, topic: &str) {
        let index = usize::from(alias.get()) - 1;
        if self.aliases.len() <= index {
            self.aliases.resize(index + 1, None);
        }
        if self.aliases[index].as_deref() != Some(topic) {
            self.aliases[index] = Some(topic.into());
        }
    }

    pub(super) fn resolve_alias(&self, alias: NonZeroU16) -> Option<&Arc<str>> {
        self.aliases.get(usize::from(alias.get()) - 1)?.as_ref()
    }

    /// Returns the previous state if `id` is in use, which makes the PUBLISH a retransmission, or
    /// `None` for a new message.
    ///
    /// A `DeliveredNotStored` entry becomes `Pending` again, because the caller
    /// passes the message to the broker once more, to be stored but not delivered. A `Pending`
    /// entry reserves an ack slot if it has none.
    pub(super) fn check_retransmission(
        &mut self,
        id: PacketId,
        acks: &mut AckWindow,
    ) -> Option<Qos2State> {
        let entry = self.unreleased.get_mut(&id)?;
        self.quota_used += usize::from(!entry.uses_quota);
        entry.uses_quota = true;
        let state = entry.state;
        if state == Qos2State::DeliveredNotStored {
            entry.state = Qos2State::Pending;
        }
        if entry.state == Qos2State::Pending && entry.slot.is_none() {
            entry.slot = Some(acks.reserve());
        }
        Some(state)
    }

    /// Records a new QoS 2 message as `Pending`, with the slot reserved for its PUBREC.
    pub(super) fn insert(&mut self, id: PacketId, slot: AckSlot) {
        let entry = Qos2Entry {
            state: Qos2State::Pending,
            uses_quota: true,
            slot: Some(slot),
        };
        self.refused.remove(&id);
        let previous = self.unreleased.insert(id, entry);
        assert!(previous.is_none(), "{id:?} is already awaiting PUBREL");
        self.quota_used += 1;
    }

    /// Whether the current connection has sent this PUBLISH, which has no result yet.
    pub(super) fn awaits_pubrec(&self, id: PacketId) -> bool {
        self.unreleased
            .get(&id)
            .is_some_and(|entry| entry.slot.is_some())
    }

    /// Records the publish result. Returns the slot for the PUBREC, or `None` if the PUBLISH
    /// arrived on an earlier connection and has not been retransmitted yet.
    pub(super) fn record_result(&mut self, id: PacketId, is_accepted: bool) -> Option<AckSlot> {
        let entry = self.unreleased.get_mut(&id)?;
        let slot = entry.slot.take();
        if is_accepted {
            entry.state = Qos2State::Accepted;
        } else {
            // After a rejection, the client may immediately reuse the ID for a new message.
            self.remove(id);
        }
        slot
    }

    /// Records that the message was delivered but not stored, so that a retransmission is not
    /// delivered again. Returns the slot as `record_result` does.
    pub(super) fn mark_delivered_not_stored(&mut self, id: PacketId) -> Option<AckSlot> {
        let entry = self.unreleased.get_mut(&id)?;
        entry.state = Qos2State::DeliveredNotStored;
        entry.slot.take()
    }

    /// Called once an error PUBREC has been sent, after which the client may reuse the ID for a new
    /// message. Only a `DeliveredNotStored` entry is still present then; `record_result` has
    /// already removed a rejected one.
    pub(super) fn on_rejection_sent(&mut self, id: PacketId) {
        let entry = self.unreleased.get(&id);
        if entry.is_some_and(|entry| entry.state == Qos2State::DeliveredNotStored) {
            self.remove(id);
        }
    }

    pub(super) fn release(&mut self, id: PacketId) -> ReleaseOutcome {
        match self.unreleased.get(&id).map(|entry| entry.state) {
            None => ReleaseOutcome::UnknownId,
            Some(Qos2State::Pending | Qos2State::DeliveredNotStored) => ReleaseOutcome::TooEarly,
            Some(Qos2State::Accepted) => {
                self.remove(id);
                ReleaseOutcome::Released
            }
        }
    }

    /// Number of unreleased messages that count against this connection's Receive Maximum.
    pub(super) const fn quota_used(&self) -> usize {
        self.quota_used
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unreleased.is_empty()
    }

    /// Resets per-connection state: aliases, quota and ack slots. Unreleased IDs are kept.
    pub(super) fn disconnect(&mut self) {
        self.aliases = Vec::new();
        self.quota_used = 0;
        self.early_acks = ReorderBuffer::default();
        self.is_close_pending = false;
        self.refused.clear();
        for entry in self.unreleased.values_mut() {
            entry.uses_quota = false;
            entry.slot = None;
        }
    }

    fn remove(&mut self, id: PacketId) {
        if let Some(entry) = self.unreleased.remove(&id) {
            self.quota_used -= usize::from(entry.uses_quota);
        }
    }

    pub(super) fn validate(&self) {
        let entries_using_quota = self.unreleased.values().filter(|entry| entry.uses_quota);
        assert_eq!(entries_using_quota.count(), self.quota_used);
    }
}
