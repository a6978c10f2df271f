//! Releases the packet ID of a persistent session's QoS 2 publish. The PUBCOMP lets the client
//! reuse the ID, so it waits until nothing would mistake a new message for a retransmission: first
//! for the nodes that delivered the message, and then for the message log.

use quorate_model::ids::NodeId;
use quorate_model::message_log::PublishId;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::AckToken;

use super::{PublishHandler, Waiter};
use crate::ids::{PendingAckId, SessionHandle, SessionKey};

/// A PUBREL that waits for its PUBCOMP.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pubrel {
    session: SessionHandle,
    ack_token: AckToken,
    reason: ReasonCode,
}

impl PublishHandler<'_> {
    /// Handles a PUBREL. `reason` is the session's result of looking up the packet ID.
    pub(crate) fn release(&mut self, session: SessionKey, ack_token: AckToken, reason: ReasonCode) {
        let persistent = self.sessions[session].persistent.as_mut();
        let release = match persistent.map(|persistent| &mut persistent.forwarded) {
            Some(forwarded) if forwarded.is_releasing(ack_token) => return,
            Some(forwarded) => forwarded.start_release(ack_token),
            None => None,
        };
        let Some((id, peers)) = release else {
            return self.append_handler().release(session, ack_token, reason);
        };
        let waiter = Waiter::Release(Pubrel {
            session: self.sessions.handle(session),
            ack_token,
            reason,
        });
        let ack_id = self.publishes.pending_acks.add(waiter, peers.len(), false);
        self.release_on_nodes(id, &peers, Some(ack_id));
        self.confirm(ack_id);
    }

    /// Continues a release that all peers have confirmed, unless a later PUBREL has replaced it.
    pub(super) fn on_released_by_peers(&mut self, pubrel: Pubrel) {
        let entry = self.sessions.resolve_mut(pubrel.session);
        if let Some(persistent) = entry.and_then(|entry| entry.persistent.as_mut())
            && persistent.forwarded.is_releasing(pubrel.ack_token)
        {
            persistent.forwarded.remove(pubrel.ack_token.packet_id());
            self.append_handler()
                .release(pubrel.session.key, pubrel.ack_token, pubrel.reason);
        }
    }

    /// Releases a packet ID for which an error PUBREC has been sent. No PUBREL follows that.
    pub(super) fn release_rejected(&mut self, session: SessionKey, packet_id: PacketId) {
        if let Some(persistent) = &mut self.sessions[session].persistent
            && let Some((id, peers)) = persistent.forwarded.remove(packet_id)
        {
            self.release_on_nodes(id, &peers, None);
        }
        self.append_handler().release_rejected(session, packet_id);
    }

    fn release_on_nodes(&mut self, id: PublishId, peers: &[NodeId], ack_id: Option<PendingAckId>) {
        self.shared.delivered_qos2.lock().release(id);
        self.forwarder.release(id, peers, ack_id);
    }
}
