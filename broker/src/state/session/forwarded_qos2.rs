//! Tracks which nodes remember a persistent session's QoS 2 publishes, so that they can be told
//! when the client releases a packet ID. Messages that earlier owners forwarded may be remembered
//! by unknown nodes; `dedup_since` makes those nodes ignore them instead. See ADR 0050.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use quorate_model::ids::{Epoch, NodeId};
use quorate_model::message_log::PublishId;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::AckToken;

use crate::internode::peers::Transmission;
use crate::util::ids::PendingAckId;

#[derive(Debug)]
pub(crate) struct ForwardedQos2 {
    publishes: BTreeMap<PacketId, Forwarded>,
    /// See `SessionCheckpoint::dedup_since`.
    dedup_since: Epoch,
    /// The highest `dedup_since` that a checkpoint has committed. PUBCOMPs are withheld while this
    /// value is lower than `dedup_since`.
    committed_dedup_since: Epoch,
    /// The value that `dedup_since` replaced. It applies for the rest of that epoch, because a
    /// client that resumes its session may send PUBRELs before it retransmits messages.
    previous_dedup_since: Epoch,
    /// The packet IDs from earlier epochs that have become free in this one. A message that uses
    /// one of them is new, even if it has the DUP flag.
    freed: BTreeSet<PacketId>,
}

/// An unreleased QoS 2 publish, and the peers that it was sent to.
#[derive(Debug)]
pub(crate) struct Forwarded {
    pub(crate) transmission: Transmission,
    pub(crate) peers: Vec<NodeId>,
    /// The client's PUBREL, from its arrival until all of `peers` have confirmed the release.
    pub(crate) release: Option<PendingRelease>,
}

/// A PUBREL whose PUBCOMP waits for peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRelease {
    pub(crate) ack_id: PendingAckId,
    pub(crate) ack_token: AckToken,
    pub(crate) reason: ReasonCode,
}

impl ForwardedQos2 {
    pub(crate) const fn new(dedup_since: Epoch) -> Self {
        Self {
            publishes: BTreeMap::new(),
            dedup_since,
            committed_dedup_since: dedup_since,
            previous_dedup_since: dedup_since,
            freed: BTreeSet::new(),
        }
    }

    pub(crate) const fn dedup_since(&self) -> Epoch {
        self.dedup_since
    }

    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.committed_dedup_since < self.dedup_since
    }

    pub(crate) fn on_checkpoint_committed(&mut self, dedup_since: Epoch) {
        self.committed_dedup_since = self.committed_dedup_since.max(dedup_since);
    }

    /// Describes a PUBLISH that has arrived as `id`.
    pub(crate) fn transmission(&self, id: PublishId, has_dup_flag: bool) -> Transmission {
        let is_freed = PacketId::new(id.unreleased.packet_id)
            .is_some_and(|packet_id| self.freed.contains(&packet_id));
        let earliest_epoch = if !has_dup_flag {
            id.epoch
        } else if self.dedup_since == id.epoch && !is_freed {
            self.previous_dedup_since
        } else {
            self.dedup_since
        };
        Transmission { id, earliest_epoch }
    }

    /// Records that the client is about to be allowed to reuse `id`, in `epoch`.
    pub(crate) fn on_id_freed(&mut self, id: PacketId, epoch: Epoch) {
        if self.dedup_since < epoch {
            self.previous_dedup_since = mem::replace(&mut self.dedup_since, epoch);
            self.freed.clear();
        }
        let forwarded = self.publishes.get(&id);
        if forwarded.is_none_or(|forwarded| forwarded.transmission.earliest_epoch < epoch) {
            self.freed.insert(id);
        }
    }

    pub(crate) fn insert(&mut self, id: PacketId, transmission: Transmission, peers: Vec<NodeId>) {
        let forwarded = Forwarded {
            transmission,
            peers,
            release: None,
        };
        self.publishes.insert(id, forwarded);
    }

    pub(crate) fn get_mut(&mut self, id: PacketId) -> Option<&mut Forwarded> {
        self.publishes.get_mut(&id)
    }

    pub(crate) fn remove(&mut self, id: PacketId) -> Option<Forwarded> {
        self.publishes.remove(&id)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::{Revision, SessionId};
    use quorate_model::message_log::UnreleasedId;

    use super::*;

    const fn epoch(revision: u64) -> Epoch {
        Epoch::new(Revision::new(revision))
    }

    fn transmission(state: &ForwardedQos2, packet_id: u16, now: u64, dup: bool) -> Transmission {
        let session = SessionId::new(1);
        let unreleased = UnreleasedId { session, packet_id };
        let epoch = epoch(now);
        state.transmission(PublishId { unreleased, epoch }, dup)
    }

    #[test]
    fn freed_id_never_matches_a_message_from_an_earlier_epoch() {
        let mut state = ForwardedQos2::new(epoch(10));
        assert_eq!(transmission(&state, 1, 20, false).earliest_epoch, epoch(20));
        assert_eq!(transmission(&state, 1, 20, true).earliest_epoch, epoch(10));
        state.on_id_freed(PacketId::new(1).unwrap(), epoch(20));
        assert_eq!(transmission(&state, 1, 20, true).earliest_epoch, epoch(20));
        assert_eq!(transmission(&state, 2, 20, true).earliest_epoch, epoch(10));
        assert_eq!(transmission(&state, 2, 30, true).earliest_epoch, epoch(20));
    }

    /// A client that has lost its own state reuses a packet ID without the DUP flag.
    #[test]
    fn first_release_in_a_resumed_session_needs_a_checkpoint() {
        let mut state = ForwardedQos2::new(epoch(10));
        let id = PacketId::new(1).unwrap();
        for (now, needs_checkpoint) in [(10, false), (20, true), (20, false)] {
            state.insert(id, transmission(&state, 1, now, false), Vec::new());
            state.on_id_freed(id, epoch(now));
            assert_eq!(state.needs_checkpoint(), needs_checkpoint, "{now}");
            state.on_checkpoint_committed(state.dedup_since());
        }
        assert!(state.freed.is_empty());
    }
}
