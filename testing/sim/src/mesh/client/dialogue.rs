//! What a client remembers of its session from one connection to the next.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{
    Acknowledgement, FilterRequest, FilterTexts, Packet, Publish, PublishProperties, Subscribe,
    SubscribeRequests, SubscriptionOptions, Unsubscribe,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::mesh::client::wire::Wire;
use crate::mesh::event::Publication;
use crate::mesh::plan::Wanted;

#[derive(Debug, Default)]
pub(super) struct Dialogue {
    /// Of the session.
    pub number: u32,
    /// Messages that are not acknowledged to their end, in the order in which they were sent.
    flights: Vec<Flight>,
    /// Messages of QoS 2 whose PUBREL has not come.
    half_received: BTreeSet<PacketId>,
    /// Filters whose SUBACK has not come.
    asked: BTreeMap<PacketId, Vec<Wanted>>,
    /// The same of an UNSUBACK: wanted again after it.
    dropped: BTreeMap<PacketId, Wanted>,
}

#[derive(Debug)]
struct Flight {
    id: PacketId,
    publication: Publication,
    /// The PUBREC has come.
    is_released: bool,
}

impl Dialogue {
    pub(super) fn new(number: u32) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    pub(super) fn flights(&self) -> usize {
        self.flights.len()
    }

    /// Whether nothing waits for an answer.
    pub(super) fn is_idle(&self) -> bool {
        self.flights.is_empty() && self.asked.is_empty() && self.dropped.is_empty()
    }

    /// The lowest that is free: one id stands for many messages soon after each other.
    fn next_id(&self) -> PacketId {
        let is_free = |id: &PacketId| {
            let is_asked = self.asked.contains_key(id) || self.dropped.contains_key(id);
            !is_asked && self.flights.iter().all(|flight| flight.id != *id)
        };
        let mut ids = (1..).filter_map(PacketId::new);
        ids.find(is_free)
            .unwrap_or_else(|| panic!("all ids are in use"))
    }

    pub(super) fn subscribe(&mut self, wire: &mut Wire, wanted: &[Wanted]) {
        let id = self.next_id();
        let requests = wanted.iter().map(|it| FilterRequest {
            filter: &it.filter,
            options: SubscriptionOptions::of_qos(it.qos),
        });
        let mut bytes = Vec::new();
        SubscribeRequests::write(requests, Version::V5, &mut bytes);
        wire.send(&Packet::Subscribe(Subscribe {
            packet_id: id,
            subscription_id: None,
            user_properties: Default::default(),
            requests: SubscribeRequests::of(&bytes),
        }));
        self.asked.insert(id, wanted.to_vec());
    }

    pub(super) fn subscribed(&mut self, id: PacketId) -> Vec<Wanted> {
        self.asked.remove(&id).unwrap_or_default()
    }

    pub(super) fn unsubscribe(&mut self, wire: &mut Wire, wanted: &Wanted) {
        let id = self.next_id();
        let mut bytes = Vec::new();
        FilterTexts::write([&*wanted.filter], &mut bytes);
        wire.send(&Packet::Unsubscribe(Unsubscribe {
            packet_id: id,
            user_properties: Default::default(),
            filters: FilterTexts::of(&bytes),
        }));
        self.dropped.insert(id, wanted.clone());
    }

    pub(super) fn unsubscribed(&mut self, id: PacketId) -> Option<Wanted> {
        self.dropped.remove(&id)
    }

    pub(super) fn publish(&mut self, wire: &mut Wire, publication: Publication) {
        let id = (publication.qos != QoS::AtMostOnce).then(|| self.next_id());
        send(wire, &publication, id, false);
        self.flights.extend(id.map(|id| Flight {
            id,
            publication,
            is_released: false,
        }));
    }

    /// Goes on where the last connection ended. Returns the messages that are sent again.
    pub(super) fn resume(&mut self, wire: &mut Wire) -> Vec<u32> {
        let mut repeated = Vec::new();
        for flight in &self.flights {
            match flight.is_released {
                true => wire.send(&Packet::PubRel(success(flight.id))),
                false => {
                    send(wire, &flight.publication, Some(flight.id), true);
                    repeated.push(flight.publication.message);
                }
            }
        }
        // What was asked for and not answered, nobody answers any more.
        let asked = mem::take(&mut self.asked).into_values().flatten();
        let dropped = mem::take(&mut self.dropped).into_values();
        let wanted: Vec<Wanted> = asked.chain(dropped).collect();
        if !wanted.is_empty() {
            self.subscribe(wire, &wanted);
        }
        repeated
    }

    /// A PUBACK or PUBCOMP, or a PUBREC that refuses. Returns the message.
    pub(super) fn end_flight(&mut self, id: PacketId) -> Option<u32> {
        let place = self.flights.iter().position(|flight| flight.id == id)?;
        Some(self.flights.remove(place).publication.message)
    }

    /// A PUBREC. Returns the message.
    pub(super) fn release(&mut self, wire: &mut Wire, id: PacketId) -> Option<u32> {
        wire.send(&Packet::PubRel(success(id)));
        let flight = self.flights.iter_mut().find(|flight| flight.id == id)?;
        flight.is_released = true;
        Some(flight.publication.message)
    }

    /// Answers a message, and says whether it is a new one.
    pub(super) fn take(&mut self, wire: &mut Wire, publish: &Publish<'_>) -> bool {
        let Some(id) = publish.packet_id else {
            return true;
        };
        if publish.qos == QoS::AtLeastOnce {
            wire.send(&Packet::PubAck(success(id)));
            return true;
        }
        wire.send(&Packet::PubRec(success(id)));
        self.half_received.insert(id)
    }

    pub(super) fn complete(&mut self, wire: &mut Wire, id: PacketId) {
        self.half_received.remove(&id);
        wire.send(&Packet::PubComp(success(id)));
    }
}

fn success(id: PacketId) -> Acknowledgement<'static> {
    Acknowledgement::new(id, ReasonCode::Success)
}

pub(super) fn send(
    wire: &mut Wire,
    publication: &Publication,
    id: Option<PacketId>,
    is_again: bool,
) {
    let payload = publication.message.to_string();
    wire.send(&Packet::Publish(Publish {
        duplicate: is_again,
        qos: publication.qos,
        retain: publication.is_retained,
        topic: &publication.topic,
        packet_id: id,
        topic_alias: None,
        subscription_ids: Default::default(),
        properties: PublishProperties::default(),
        payload: payload.as_bytes(),
    }));
}
