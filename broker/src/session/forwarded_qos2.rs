//! Tracks which nodes remember a persistent session's QoS 2 publishes, so that they can be told
//! when the client releases a packet ID. See ADR 0050.

use std::collections::BTreeMap;

use quorate_model::ids::{Epoch, NodeId};
use quorate_model::message_log::PublishId;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::session::AckToken;

use crate::peers::Transmission;

#[derive(Debug)]
pub(crate) struct ForwardedQos2 {
    publishes: BTreeMap<PacketId, Forwarded>,
    /// See `SessionCheckpoint::dedup_since`.
    dedup_since: Epoch,
    /// The value that `dedup_since` replaced. It still applies to the connection that replaced it,
    /// whose retransmissions were all first sent before the client could reuse any packet ID.
    previous_dedup_since: Epoch,
}

#[derive(Debug)]
struct Forwarded {
    transmission: Transmission,
    peers: Vec<NodeId>,
    /// The PUBREL whose PUBCOMP waits for the peers.
    pubrel: Option<AckToken>,
}

impl ForwardedQos2 {
    pub(crate) const fn new(dedup_since: Epoch) -> Self {
        Self {
            publishes: BTreeMap::new(),
            dedup_since,
            previous_dedup_since: dedup_since,
        }
    }

    pub(crate) const fn dedup_since(&self) -> Epoch {
        self.dedup_since
    }

    /// Describes a PUBLISH that has arrived as `id`, with or without the DUP flag.
    pub(crate) fn transmission(&self, id: PublishId, is_duplicate: bool) -> Transmission {
        let since = match is_duplicate {
            false => id.epoch,
            true if self.dedup_since == id.epoch => self.previous_dedup_since,
            true => self.dedup_since,
        };
        Transmission { id, since }
    }

    pub(crate) fn insert(&mut self, id: PacketId, transmission: Transmission, peers: Vec<NodeId>) {
        let forwarded = Forwarded {
            transmission,
            peers,
            pubrel: None,
        };
        self.publishes.insert(id, forwarded);
    }

    /// Handles a PUBREL in `epoch`. If an earlier owner may have forwarded the message, unknown
    /// nodes may remember it, so `dedup_since` advances. Returns whether it has changed.
    pub(crate) fn on_pubrel(&mut self, id: PacketId, epoch: Epoch) -> bool {
        let forwarded = self.publishes.get(&id);
        let is_original = forwarded.is_some_and(|forwarded| forwarded.transmission.is_original());
        if is_original || self.dedup_since == epoch {
            return false;
        }
        self.previous_dedup_since = self.dedup_since;
        self.dedup_since = epoch;
        true
    }

    /// Whether the PUBCOMP for an equal PUBREL is already waiting for peers.
    pub(crate) fn is_releasing(&self, pubrel: AckToken) -> bool {
        let forwarded = self.publishes.get(&pubrel.packet_id());
        forwarded.is_some_and(|forwarded| forwarded.pubrel == Some(pubrel))
    }

    /// Returns what to release, and on which peers. The record is kept until `remove`, in case the
    /// client reconnects and repeats its PUBREL.
    pub(crate) fn start_release(&mut self, pubrel: AckToken) -> Option<(PublishId, Vec<NodeId>)> {
        let forwarded = self.publishes.get_mut(&pubrel.packet_id())?;
        forwarded.pubrel = Some(pubrel);
        Some((forwarded.transmission.id, forwarded.peers.clone()))
    }

    pub(crate) fn remove(&mut self, id: PacketId) -> Option<(PublishId, Vec<NodeId>)> {
        let forwarded = self.publishes.remove(&id)?;
        Some((forwarded.transmission.id, forwarded.peers))
    }
}
