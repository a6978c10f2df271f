//! Client-side MQTT session state in the full-cluster simulation: packet IDs and unacknowledged
//! packets, kept across connections.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use quorate_checkers::objects::Reaction;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{
    Acknowledgement, FilterRequest, Packet, Publish, PublishProperties, Subscribe,
    SubscribeRequests, SubscriptionOptions, Unsubscribe, UnsubscribeFilters,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::scenarios::full_cluster::client::payload;
use crate::scenarios::full_cluster::client::socket::PacketSocket;
use crate::scenarios::full_cluster::plan::SubscriptionPlan;

/// Longer than a run and shorter than most clock jumps, so that a message which expires by a wrong
/// clock is reported as lost.
const MESSAGE_EXPIRY_S: u32 = 1_800;

#[derive(Debug, Default)]
pub(super) struct ClientSession {
    /// Outgoing QoS 1 and 2 messages that are not fully acknowledged, in sending order.
    in_flight: Vec<InFlightPublish>,
    /// Incoming QoS 2 messages whose PUBREL has not arrived.
    awaiting_rel: BTreeSet<PacketId>,
    /// Subscriptions whose SUBACK has not arrived.
    pending_subscribes: BTreeMap<PacketId, Vec<SubscriptionPlan>>,
    /// Subscriptions whose UNSUBACK has not arrived. The client subscribes again afterwards.
    pending_unsubscribes: BTreeMap<PacketId, SubscriptionPlan>,
}

/// An outgoing message.
#[derive(Debug)]
pub(super) struct Publication {
    pub message_id: u32,
    pub topic: String,
    pub qos: QoS,
    pub is_retained: bool,
    pub padding: u32,
}

#[derive(Debug)]
struct InFlightPublish {
    id: PacketId,
    publication: Publication,
    /// Whether the PUBREC has arrived and the PUBREL was sent.
    is_released: bool,
}

impl ClientSession {
    pub(super) fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether no outgoing packet awaits an acknowledgement.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
            && self.pending_subscribes.is_empty()
            && self.pending_unsubscribes.is_empty()
    }

    /// Returns the lowest free packet ID, so that IDs are deliberately reused soon.
    fn next_packet_id(&self) -> PacketId {
        let is_free = |id: &PacketId| {
            let is_pending = self.pending_subscribes.contains_key(id)
                || self.pending_unsubscribes.contains_key(id);
            !is_pending && self.in_flight.iter().all(|entry| entry.id != *id)
        };
        let mut ids = (1..).filter_map(PacketId::new);
        ids.find(is_free)
            .unwrap_or_else(|| panic!("all packet IDs are in use"))
    }

    pub(super) fn subscribe(
        &mut self,
        socket: &mut PacketSocket,
        subscriptions: &[SubscriptionPlan],
    ) {
        let id = self.next_packet_id();
        let requests = subscriptions.iter().map(|subscription| FilterRequest {
            filter: &subscription.filter,
            options: SubscriptionOptions::from_qos(subscription.qos),
        });
        let mut bytes = Vec::new();
        SubscribeRequests::write(requests, Version::V5, &mut bytes);
        socket.send(&Packet::Subscribe(Subscribe {
            packet_id: id,
            subscription_id: None,
            user_properties: Default::default(),
            requests: SubscribeRequests::from_encoded(&bytes),
        }));
        self.pending_subscribes.insert(id, subscriptions.to_vec());
    }

    pub(super) fn on_suback(&mut self, id: PacketId) -> Vec<SubscriptionPlan> {
        self.pending_subscribes.remove(&id).unwrap_or_default()
    }

    pub(super) fn unsubscribe(
        &mut self,
        socket: &mut PacketSocket,
        subscription: &SubscriptionPlan,
    ) {
        let id = self.next_packet_id();
        let mut bytes = Vec::new();
        UnsubscribeFilters::write([&*subscription.filter], &mut bytes);
        socket.send(&Packet::Unsubscribe(Unsubscribe {
            packet_id: id,
            user_properties: Default::default(),
            filters: UnsubscribeFilters::from_encoded(&bytes),
        }));
        self.pending_unsubscribes.insert(id, subscription.clone());
    }

    pub(super) fn on_unsuback(&mut self, id: PacketId) -> Option<SubscriptionPlan> {
        self.pending_unsubscribes.remove(&id)
    }

    pub(super) fn publish(&mut self, socket: &mut PacketSocket, publication: Publication) {
        let id = (publication.qos != QoS::AtMostOnce).then(|| self.next_packet_id());
        send_publish(socket, &publication, id, false);
        self.in_flight.extend(id.map(|id| InFlightPublish {
            id,
            publication,
            is_released: false,
        }));
    }

    /// Retransmits unacknowledged packets on a new connection. Returns the IDs of the messages
    /// whose PUBLISH was sent again, and the subscriptions that the client must request again.
    pub(super) fn resume(
        &mut self,
        socket: &mut PacketSocket,
    ) -> (Vec<u32>, Vec<SubscriptionPlan>) {
        let mut retransmitted = Vec::new();
        for entry in &self.in_flight {
            if entry.is_released {
                socket.send(&Packet::PubRel(success_ack(entry.id)));
            } else {
                send_publish(socket, &entry.publication, Some(entry.id), true);
                retransmitted.push(entry.publication.message_id);
            }
        }
        // A SUBSCRIBE or UNSUBSCRIBE from the old connection will never be acknowledged. Subscribe
        // again in both cases, because this client always resubscribes after an UNSUBACK.
        let pending_subscribes = mem::take(&mut self.pending_subscribes)
            .into_values()
            .flatten();
        let pending_unsubscribes = mem::take(&mut self.pending_unsubscribes).into_values();
        (
            retransmitted,
            pending_subscribes.chain(pending_unsubscribes).collect(),
        )
    }

    /// Handles a PUBACK, a PUBCOMP or a PUBREC with an error code. Returns the message ID.
    pub(super) fn finish_publish(&mut self, id: PacketId) -> Option<u32> {
        let index = self.in_flight.iter().position(|entry| entry.id == id)?;
        Some(self.in_flight.remove(index).publication.message_id)
    }

    /// Handles a successful PUBREC by sending the PUBREL. Returns the message ID.
    pub(super) fn on_pubrec(&mut self, socket: &mut PacketSocket, id: PacketId) -> Option<u32> {
        socket.send(&Packet::PubRel(success_ack(id)));
        let entry = self.in_flight.iter_mut().find(|entry| entry.id == id)?;
        entry.is_released = true;
        Some(entry.publication.message_id)
    }

    /// Responds to an incoming message. Returns `false` if it is a QoS 2 retransmission.
    pub(super) fn on_publish(
        &mut self,
        socket: &mut PacketSocket,
        publish: &Publish<'_>,
        reaction: Reaction,
    ) -> bool {
        let Some(id) = publish.packet_id else {
            return true;
        };
        if publish.qos == QoS::AtLeastOnce {
            let reason = match reaction {
                Reaction::Acknowledge => ReasonCode::Success,
                Reaction::Reject => ReasonCode::UnspecifiedError,
                Reaction::Ignore => return true,
            };
            socket.send(&Packet::PubAck(Acknowledgement::new(id, reason)));
            return true;
        }
        socket.send(&Packet::PubRec(success_ack(id)));
        self.awaiting_rel.insert(id)
    }

    pub(super) fn on_pubrel(&mut self, socket: &mut PacketSocket, id: PacketId) {
        self.awaiting_rel.remove(&id);
        socket.send(&Packet::PubComp(success_ack(id)));
    }
}

fn success_ack(id: PacketId) -> Acknowledgement<'static> {
    Acknowledgement::new(id, ReasonCode::Success)
}

pub(super) fn send_publish(
    socket: &mut PacketSocket,
    publication: &Publication,
    id: Option<PacketId>,
    duplicate: bool,
) {
    let payload = payload::encode(publication.message_id, publication.padding);
    socket.send(&Packet::Publish(Publish {
        duplicate,
        qos: publication.qos,
        retain: publication.is_retained,
        topic: &publication.topic,
        packet_id: id,
        topic_alias: None,
        subscription_ids: Default::default(),
        properties: PublishProperties {
            expiry_s: Some(MESSAGE_EXPIRY_S),
            ..PublishProperties::default()
        },
        payload: &payload,
    }));
}
