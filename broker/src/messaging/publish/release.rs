//! Releases the packet ID of a persistent session's QoS 2 publish. The PUBCOMP lets the client
//! reuse the ID, so it waits until nothing would mistake a new message for a retransmission: first
//! for the nodes that delivered the message, and then for the message log.

use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::AckToken;

use super::{PublishHandler, Waiter};
use crate::state::session::PendingRelease;
use crate::util::ids::{PendingAckId, SessionHandle, SessionKey};

impl PublishHandler<'_> {
    /// Handles a PUBREL. `reason` is the session's result of looking up the packet ID.
    pub(crate) fn release(&mut self, session: SessionKey, ack_token: AckToken, reason: ReasonCode) {
        let packet_id = ack_token.packet_id();
        let waiter = Waiter::Release(self.sessions.handle(session), packet_id);
        let persistent = self.sessions[session].persistent.as_mut();
        let forwarded = persistent.and_then(|persistent| persistent.forwarded.get_mut(packet_id));
        let Some(forwarded) = forwarded else {
            return self.append_handler().release(session, ack_token, reason);
        };
        if let Some(release) = &mut forwarded.release {
            // The client has repeated its PUBREL, usually on a new connection.
            release.ack_token = ack_token;
            release.reason = reason;
            return;
        }
        let id = forwarded.transmission.id;
        let peers = &forwarded.peers;
        let ack_id = self.publishes.pending_acks.add(waiter, peers.len(), false);
        forwarded.release = Some(PendingRelease {
            ack_id,
            ack_token,
            reason,
        });
        self.forwarder.release(self.shared, id, peers, Some(ack_id));
        self.confirm(ack_id);
    }

    /// Continues a release that all peers have confirmed, unless the packet ID is in use again.
    pub(super) fn on_released_by_peers(
        &mut self,
        session: SessionHandle,
        packet_id: PacketId,
        ack_id: PendingAckId,
    ) {
        let entry = self.sessions.resolve_mut(session);
        if let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut())
            && let Some(forwarded) = persistent.forwarded.get_mut(packet_id)
            && let Some(release) = forwarded.release.filter(|release| release.ack_id == ack_id)
        {
            persistent.forwarded.remove(packet_id);
            self.append_handler()
                .release(session.key, release.ack_token, release.reason);
        }
    }

    /// Releases a packet ID for which an error PUBREC has been sent. No PUBREL follows that.
    pub(super) fn release_rejected(&mut self, session: SessionKey, packet_id: PacketId) {
        let entry = &mut self.sessions[session];
        if let Some(persistent) = &mut entry.persistent {
            persistent.forwarded.on_id_freed(packet_id, entry.epoch);
            if let Some(forwarded) = persistent.forwarded.remove(packet_id) {
                let id = forwarded.transmission.id;
                let peers = forwarded.peers;
                self.forwarder.release(self.shared, id, &peers, None);
            }
        }
        self.append_handler().release_rejected(session, packet_id);
    }
}
