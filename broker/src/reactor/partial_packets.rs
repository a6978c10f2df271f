//! Limits the memory that partially received packets use in a reactor, a broker thread with its own
//! connections.
//!
//! Clients that have not completed CONNECT have a budget of their own, so that they cannot cause
//! connected clients to be evicted.

use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input};

use super::Reactor;
use super::read::SMALL_REMAINDER_BYTES;
use crate::connection::{ConnectionKey, Phase};

impl Reactor {
    /// Records the connection's buffered input, then closes the connections with the most buffered
    /// input while a budget is exceeded. Small buffers of connected clients are not counted.
    pub(super) fn update_partial_packet_usage(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        // Protocol layers below MQTT, such as TLS and WebSocket, buffer input of their own.
        let layers = connection.layers.as_ref();
        let buffered = connection.input.len() + layers.map_or(0, |layers| layers.buffered_bytes());
        let (pre_connect_bytes, connected_bytes) = match connection.phase {
            Phase::Closing { .. } => (0, 0),
            Phase::Connected(_) if buffered <= SMALL_REMAINDER_BYTES => (0, 0),
            Phase::Connected(_) => (0, buffered),
            // No CONNACK yet: the CONNECT is incomplete, or the connection is still being moved to
            // another reactor, authenticated or registered with the cluster.
            Phase::AwaitingConnect { .. }
            | Phase::Migrating { .. }
            | Phase::Authenticating(_)
            | Phase::Claiming(_) => (buffered, 0),
        };
        self.pre_connect_budget.set(key.slot, pre_connect_bytes);
        self.connected_budget.set(key.slot, connected_bytes);
        while let Some(slot) = self.pre_connect_budget.largest_above_limit() {
            let largest = self.report_eviction(slot, "pre-connect");
            self.drop_connection(largest);
        }
        while let Some(slot) = self.connected_budget.largest_above_limit() {
            let largest = self.report_eviction(slot, "connected");
            if let Some(session) = self.connections[slot].session() {
                let disconnect = DisconnectReason::new(ReasonCode::QuotaExceeded);
                let output = self.drive_session(session, Input::Disconnect(disconnect));
                self.on_session_output(session, output);
            }
            self.clear_partial_packet_usage(largest);
        }
    }

    /// Logs, with rate limiting, that the connection in `slot` is being evicted, and returns its
    /// key.
    fn report_eviction(&self, slot: u32, budget: &str) -> ConnectionKey {
        let largest = &self.connections[slot];
        let peer = largest.peer;
        if self.shared.partial_packet_throttle.should_log(self.now) {
            tracing::warn!(%peer, budget, "partial packet budget exceeded; closing connection");
        }
        largest.key
    }

    pub(super) fn clear_partial_packet_usage(&mut self, key: ConnectionKey) {
        self.pre_connect_budget.set(key.slot, 0);
        self.connected_budget.set(key.slot, 0);
    }
}
