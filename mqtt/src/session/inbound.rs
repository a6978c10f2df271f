//! What a client has sent and is not done with.
//!
//! ```text
//! PUBLISH QoS 2 --> undecided --verdict--> decided --PUBREL--> gone
//!                    |   ^ |                                    ^
//!     not kept, and  |   | `------------- refused -------------'
//!     nobody to tell v   | again
//!                    handed out
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::sync::Arc;

use super::ack_order::{AckSlot, AckWindow, ReorderBuffer};
use crate::packet_id::PacketId;

#[derive(Debug, Default)]
pub(super) struct Inbound {
    /// What the aliases of this connection stand for; alias 1 is at 0.
    aliases: Vec<Option<Arc<str>>>,
    /// Messages of QoS 2 that were taken and not released: as many as there are ids, if the
    /// client is of version 3.
    unreleased: BTreeMap<PacketId, Taken>,
    /// How many of them count against the receive maximum.
    counting: usize,
    pub(super) early_acks: ReorderBuffer,
    /// See [`super::Session::take_sent_refusals`].
    pub(super) sent_refusals: BTreeSet<PacketId>,
}

#[derive(Clone, Copy, Debug)]
struct Taken {
    fate: Qos2State,
    /// Its PUBLISH came over this connection, so it waits for an answer there and
    /// takes a place in the quota.
    counts: bool,
    /// Reserved for the PUBREC while this connection awaits the verdict.
    slot: Option<AckSlot>,
}

/// What has become of a message of QoS 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Qos2State {
    /// Nobody has decided about it yet.
    Undecided,
    Decided,
    /// Its receivers have it, and later subscribers are not to get it. The client does not
    /// know, and will send it again.
    HandedOut,
    /// The client has sent it to another node, which has handed it out, and may know that.
    Elsewhere,
}

/// What a PUBREL found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    Done,
    Unknown,
    /// It comes before the PUBREC that it answers.
    TooEarly,
}

impl Inbound {
    pub(super) fn set_alias(&mut self, alias: NonZeroU16, topic: &str) {
        let at = usize::from(alias.get()) - 1;
        if self.aliases.len() <= at {
            self.aliases.resize(at + 1, None);
        }
        if self.aliases[at].as_deref() != Some(topic) {
            self.aliases[at] = Some(topic.into());
        }
    }

    pub(super) fn topic_of(&self, alias: NonZeroU16) -> Option<&Arc<str>> {
        self.aliases.get(usize::from(alias.get()) - 1)?.as_ref()
    }

    /// Takes note that a message came again. None if it is a new one, else what had become
    /// of it; one that was handed out is undecided again.
    pub(super) fn repeat(&mut self, id: PacketId, acks: &mut AckWindow) -> Option<Qos2State> {
        let taken = self.unreleased.get_mut(&id)?;
        self.counting += usize::from(!taken.counts);
        taken.counts = true;
        let fate = taken.fate;
        if matches!(fate, Qos2State::HandedOut | Qos2State::Elsewhere) {
            taken.fate = Qos2State::Undecided;
        }
        if taken.fate == Qos2State::Undecided && taken.slot.is_none() {
            taken.slot = Some(acks.reserve());
        }
        Some(fate)
    }

    pub(super) fn take(&mut self, id: PacketId, slot: AckSlot) {
        let taken = Taken {
            fate: Qos2State::Undecided,
            counts: true,
            slot: Some(slot),
        };
        let before = self.unreleased.insert(id, taken);
        assert!(before.is_none(), "{id:?} is taken twice");
        self.counting += 1;
    }

    /// Returns the slot for the PUBREC, or `None` if the PUBLISH came over an earlier connection
    /// and has not been retransmitted yet.
    pub(super) fn decide(&mut self, id: PacketId, is_accepted: bool) -> Option<AckSlot> {
        let taken = self.unreleased.get_mut(&id)?;
        let slot = taken.slot.take();
        match is_accepted {
            true => taken.fate = Qos2State::Decided,
            // The client may use the id for another message at once.
            false => self.remove(id),
        }
        slot
    }

    /// Prevents a retransmission from being delivered again. Returns the slot like `decide`.
    pub(super) fn note_handed_out(&mut self, id: PacketId) -> Option<AckSlot> {
        let taken = self.unreleased.get_mut(&id)?;
        taken.fate = Qos2State::HandedOut;
        taken.slot.take()
    }

    /// An error PUBREC was sent, so the client may reuse the ID for a new message.
    pub(super) fn on_refusal_sent(&mut self, id: PacketId) {
        let taken = self.unreleased.get(&id);
        if taken.is_some_and(|taken| taken.fate == Qos2State::HandedOut) {
            self.remove(id);
        }
    }

    pub(super) fn release(&mut self, id: PacketId) -> Release {
        match self.unreleased.get(&id) {
            None => Release::Unknown,
            Some(taken) if matches!(taken.fate, Qos2State::Undecided | Qos2State::HandedOut) => {
                Release::TooEarly
            }
            Some(_) => {
                self.remove(id);
                Release::Done
            }
        }
    }

    /// The client has sent it to another node.
    pub(super) fn resume(&mut self, id: PacketId) {
        let taken = Taken {
            fate: Qos2State::Elsewhere,
            counts: false,
            slot: None,
        };
        self.unreleased.insert(id, taken);
    }

    /// What its client has not released, without what is on its way to the receivers.
    pub(super) fn taken(&self) -> impl Iterator<Item = PacketId> {
        let taken = self.unreleased.iter();
        let taken = taken.filter(|(_, it)| it.fate != Qos2State::Undecided);
        taken.map(|(id, _)| *id)
    }

    pub(super) fn has_undecided(&self) -> bool {
        let mut taken = self.unreleased.values();
        taken.any(|it| it.fate == Qos2State::Undecided)
    }

    /// Messages that this connection has seen and that were not released.
    pub(super) const fn counting(&self) -> usize {
        self.counting
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unreleased.is_empty()
    }

    /// Aliases end with their connection.
    pub(super) fn disconnect(&mut self) {
        self.aliases = Vec::new();
        self.counting = 0;
        self.early_acks = ReorderBuffer::default();
        for taken in self.unreleased.values_mut() {
            taken.counts = false;
            taken.slot = None;
        }
    }

    fn remove(&mut self, id: PacketId) {
        if let Some(taken) = self.unreleased.remove(&id) {
            self.counting -= usize::from(taken.counts);
        }
    }

    pub(super) fn validate(&self) {
        let counting = self.unreleased.values().filter(|taken| taken.counts);
        assert_eq!(counting.count(), self.counting);
    }
}
