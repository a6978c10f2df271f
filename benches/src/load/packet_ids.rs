//! Packet identifier allocation and acknowledgement tracking for a QoS 1 or QoS 2 publisher.

use std::collections::VecDeque;

use quorate_mqtt::packet_id::PacketId;
use thiserror::Error;

/// One publisher's packet IDs, and the acknowledgement that each is waiting for.
#[derive(Clone, Debug)]
pub struct PacketIds {
    free: VecDeque<PacketId>,
    /// Indexed by packet ID minus one.
    states: Vec<AckState>,
}

/// The acknowledgement that a packet ID is waiting for, or `Free` if the ID is unused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckState {
    Free,
    PubAck,
    PubRec,
    PubComp,
}

/// The broker sent an acknowledgement that its packet ID was not waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("an unexpected {received:?} for packet ID {packet_id}")]
pub struct UnexpectedAck {
    pub packet_id: u16,
    pub received: AckState,
}

impl PacketIds {
    pub fn new(max_inflight: u16) -> Self {
        Self {
            free: (1..=max_inflight).filter_map(PacketId::new).collect(),
            states: vec![AckState::Free; usize::from(max_inflight)],
        }
    }

    /// Lowers the in-flight limit to the broker's Receive Maximum. Call before the first
    /// `allocate`.
    pub fn limit(&mut self, max_inflight: u16) {
        self.free.truncate(usize::from(max_inflight));
    }

    pub fn in_flight(&self) -> usize {
        let used = self.states.iter().filter(|state| **state != AckState::Free);
        used.count()
    }

    pub fn available(&self) -> usize {
        self.free.len()
    }

    /// Allocates an ID in the given state. Returns `None` if all IDs are in flight.
    pub fn allocate(&mut self, state: AckState) -> Option<PacketId> {
        let id = self.free.pop_front()?;
        self.states[usize::from(id.get()) - 1] = state;
        Some(id)
    }

    /// Moves `id` from state `from` to state `to`; `Free` releases it. Fails if `id` is not in
    /// state `from`.
    pub fn advance(
        &mut self,
        id: PacketId,
        from: AckState,
        to: AckState,
    ) -> Result<(), UnexpectedAck> {
        let state = self.states.get_mut(usize::from(id.get()) - 1);
        let Some(state) = state.filter(|state| **state == from) else {
            return Err(UnexpectedAck {
                packet_id: id.get(),
                received: from,
            });
        };
        *state = to;
        if to == AckState::Free {
            self.free.push_back(id);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_respects_inflight_limit() {
        let mut ids = PacketIds::new(3);
        ids.limit(2);
        let first = ids.allocate(AckState::PubAck).unwrap();
        ids.allocate(AckState::PubAck).unwrap();
        assert_eq!((ids.allocate(AckState::PubAck), ids.in_flight()), (None, 2));
        ids.advance(first, AckState::PubAck, AckState::Free)
            .unwrap();
        assert_eq!(ids.allocate(AckState::PubAck), Some(first));
    }

    #[test]
    fn unexpected_ack_is_rejected() {
        let mut ids = PacketIds::new(1);
        let id = ids.allocate(AckState::PubRec).unwrap();
        assert!(ids.advance(id, AckState::PubComp, AckState::Free).is_err());
        ids.advance(id, AckState::PubRec, AckState::PubComp)
            .unwrap();
        ids.advance(id, AckState::PubComp, AckState::Free).unwrap();
        assert!(ids.advance(id, AckState::PubComp, AckState::Free).is_err());
        let unknown = PacketId::new(2).unwrap();
        assert!(
            ids.advance(unknown, AckState::PubAck, AckState::Free)
                .is_err()
        );
    }
}
