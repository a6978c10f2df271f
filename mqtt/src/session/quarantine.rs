//! The packet IDs of log messages for which a second PUBACK may arrive.
//!
//! After a reconnect, a client may acknowledge both a message and its retransmission. The first
//! PUBACK frees the ID, and the second would acknowledge a later message that had taken it.

use std::collections::{BTreeMap, BTreeSet};

use super::log_progress::LogPosition;
use crate::packet_id::PacketId;

/// One connection's quarantined IDs. It relies on PUBACKs arriving in order (MQTT-4.6.0-2).
#[derive(Debug, Default)]
pub(super) struct Quarantine {
    by_shard: BTreeMap<u8, BTreeSet<PacketId>>,
}

impl Quarantine {
    pub(super) fn contains(&self, position: LogPosition) -> bool {
        let ids = self.by_shard.get(&position.shard);
        ids.is_some_and(|ids| ids.contains(&position.packet_id))
    }

    /// Only the first `send_quota` PUBACKs can be left over from the previous connection.
    pub(super) fn on_redelivery_acked(&mut self, position: LogPosition, send_quota: usize) {
        let ids = self.by_shard.entry(position.shard).or_default();
        if ids.len() < send_quota {
            ids.insert(position.packet_id);
        }
    }

    /// A shard's redeliveries precede its new messages, so all their PUBACKs have now arrived.
    pub(super) fn on_first_delivery_acked(&mut self, shard: u8) {
        self.by_shard.remove(&shard);
    }
}
