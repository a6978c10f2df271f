//! Sends PUBACKs and PUBRECs in the order in which their PUBLISH packets arrived, as MQTT requires,
//! even if the broker finishes processing them out of order.
//!
//! Each QoS 1 or 2 PUBLISH reserves a slot in the [`AckWindow`]. The ack for the oldest slot is
//! sent as soon as it is ready, so in-order acks need no allocation. Other acks wait in a
//! [`ReorderBuffer`].

use std::collections::VecDeque;

use quorate_model::retained::QoS;

use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

/// Position of a PUBLISH among those of its connection. Wraps around.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AckSlot(u16);

/// A PUBACK or PUBREC, depending on `qos`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ack {
    pub(super) packet_id: PacketId,
    pub(super) qos: QoS,
    pub(super) reason: ReasonCode,
}

/// The slots whose ack has not been sent.
#[derive(Debug, Default)]
pub(super) struct AckWindow {
    oldest: u16,
    len: u16,
}

impl AckWindow {
    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// A conforming client runs out of packet IDs before it overflows the window.
    pub(super) const fn is_full(&self) -> bool {
        self.len == u16::MAX
    }

    pub(super) fn reserve(&mut self) -> AckSlot {
        assert!(!self.is_full(), "ack window overflow");
        let slot = AckSlot(self.oldest.wrapping_add(self.len));
        self.len += 1;
        slot
    }

    /// Number of acks that must be sent before the one for `slot`.
    pub(super) fn offset(&self, slot: AckSlot) -> usize {
        let offset = slot.0.wrapping_sub(self.oldest);
        assert!(offset < self.len, "{slot:?} is not reserved");
        usize::from(offset)
    }

    /// Frees the oldest slot.
    pub(super) const fn advance(&mut self) {
        assert!(!self.is_empty(), "ack window underflow");
        self.oldest = self.oldest.wrapping_add(1);
        self.len -= 1;
    }
}

/// Acks that wait for an earlier one; `None` marks a slot whose ack is not ready. The ack for the
/// oldest slot never waits, so index 0 is the window's second slot.
#[derive(Debug, Default)]
pub(super) struct ReorderBuffer(VecDeque<Option<Ack>>);

impl ReorderBuffer {
    /// `offset` comes from [`AckWindow::offset`] and is not 0.
    pub(super) fn insert(&mut self, offset: usize, ack: Ack) {
        if self.0.len() < offset {
            self.0.resize(offset, None);
        }
        self.0[offset - 1] = Some(ack);
    }

    /// Call once after every [`AckWindow::advance`]. Returns the ack for the new oldest slot, if it
    /// is ready.
    pub(super) fn advance(&mut self) -> Option<Ack> {
        self.0.pop_front().flatten()
    }
}
