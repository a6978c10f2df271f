//! Decides on which QUIC stream each outgoing MQTT packet is sent.
//!
//! Responses go to the stream that sent the request, messages to the data stream that subscribed,
//! and everything else to the control stream. Packets for a closed stream also go to the control
//! stream.
//!
//! A *request* is a client packet that expects a response: a QoS 1 or 2 PUBLISH, a PUBREL, a
//! SUBSCRIBE or an UNSUBSCRIBE. A *delivery* is a QoS 1 or 2 PUBLISH sent to the client.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::codec::decode;
use quorate_mqtt::codec::frame::Frame;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::version::Version;
use thiserror::Error;

use super::packet_head::{is_failure_ack, packet_id, publish_topic_and_id};
use super::subscriptions::{MAX_FILTERS, Subscriptions};

// MQTT packet types: the high four bits of the first byte.
const PUBLISH: u8 = 3;
const PUBACK: u8 = 4;
const PUBREC: u8 = 5;
const PUBREL: u8 = 6;
const PUBCOMP: u8 = 7;
const SUBSCRIBE: u8 = 8;
const SUBACK: u8 = 9;
const UNSUBSCRIBE: u8 = 10;
const UNSUBACK: u8 = 11;

/// Identifies a data stream. Keys are never reused within a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct StreamKey(pub(super) u64);

/// The stream that a packet came from or goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamRef {
    Control,
    Data(StreamKey),
}

/// A client's violation of the rules for data streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum StreamViolation {
    #[error("packet type {0} is only allowed on the control stream")]
    ControlOnlyPacket(u8),
    #[error("topic aliases are not allowed on data streams")]
    TopicAlias,
    #[error("packet ID {0} is in use on another stream")]
    PacketIdInUse(u16),
}

/// Routing state of one connection, learned from the packets in both directions.
pub(super) struct Demux {
    version: Version,
    /// Data streams that are open or still await responses.
    streams: HashMap<StreamKey, DataStream>,
    /// The stream that awaits the response for each of the client's packet IDs.
    requests: HashMap<u16, StreamRef>,
    /// The data stream of each unacknowledged delivery, by packet ID. Deliveries on the control
    /// stream are not tracked.
    deliveries: HashMap<u16, StreamKey>,
    /// The data stream on which each topic filter was subscribed.
    subscriptions: Subscriptions,
}

#[derive(Debug, Default)]
struct DataStream {
    /// Number of requests that await a response.
    pending_requests: usize,
    /// Number of deliveries sent on the stream and not yet acknowledged.
    unacked_deliveries: usize,
    /// The client has finished sending on the stream.
    is_half_closed: bool,
}

impl Demux {
    /// `hash_seed` prevents the client from choosing topic filters that collide in a hash table.
    pub(super) fn new(version: Version, hash_seed: u64) -> Self {
        Self {
            version,
            streams: HashMap::new(),
            requests: HashMap::new(),
            deliveries: HashMap::new(),
            subscriptions: Subscriptions::new(hash_seed),
        }
    }

    pub(super) fn open(&mut self, stream: StreamKey) {
        let previous = self.streams.insert(stream, DataStream::default());
        assert!(previous.is_none(), "{stream:?} is already open");
    }

    /// Records a packet from the client. A rejected packet changes no state, and a late packet on a
    /// closed stream is attributed to the control stream.
    pub(super) fn on_client_packet(
        &mut self,
        source: StreamRef,
        frame: Frame<'_>,
    ) -> Result<(), StreamViolation> {
        let packet_type = frame.first_byte >> 4;
        if let StreamRef::Data(_) = source
            && !matches!(
                packet_type,
                PUBLISH | PUBACK | PUBREC | PUBREL | PUBCOMP | SUBSCRIBE | UNSUBSCRIBE
            )
        {
            return Err(StreamViolation::ControlOnlyPacket(packet_type));
        }
        match packet_type {
            PUBLISH => self.on_publish(source, frame),
            PUBACK | PUBCOMP => {
                self.on_delivery_done(frame.body);
                Ok(())
            }
            PUBREC if is_failure_ack(frame.body) => {
                self.on_delivery_done(frame.body);
                Ok(())
            }
            // The PUBCOMP goes to the stream on which the client continued the QoS 2 flow.
            PUBREL => {
                if let Some(id) = packet_id(frame.body) {
                    self.set_request_stream(id, source);
                }
                Ok(())
            }
            SUBSCRIBE | UNSUBSCRIBE => self.on_subscription_change(source, frame),
            _ => Ok(()),
        }
    }

    fn on_publish(&mut self, source: StreamRef, frame: Frame<'_>) -> Result<(), StreamViolation> {
        // Malformed packets are reported later, by the broker's own decoder.
        let Ok(Packet::Publish(publish)) = decode(self.version, frame) else {
            return Ok(());
        };
        // Streams are not ordered relative to each other, so one stream could use an alias before
        // another has defined it.
        if publish.topic_alias.is_some() && source != StreamRef::Control {
            return Err(StreamViolation::TopicAlias);
        }
        match publish.packet_id {
            Some(id) => self.track_request(id.get(), source),
            None => Ok(()),
        }
    }

    fn on_subscription_change(
        &mut self,
        source: StreamRef,
        frame: Frame<'_>,
    ) -> Result<(), StreamViolation> {
        match decode(self.version, frame) {
            Ok(Packet::Subscribe(subscribe)) => {
                self.track_request(subscribe.packet_id.get(), source)?;
                for request in subscribe.requests.iter().take(MAX_FILTERS) {
                    self.route_filter(source, request.filter);
                }
            }
            Ok(Packet::Unsubscribe(unsubscribe)) => {
                self.track_request(unsubscribe.packet_id.get(), source)?;
                for filter in unsubscribe.filters.iter() {
                    // This forgets the data stream that the filter was routed to, if any.
                    self.route_filter(StreamRef::Control, filter);
                }
            }
            Ok(_) | Err(_) => {}
        }
        Ok(())
    }

    /// Routes messages for `filter` to `target`. Only data stream filters are stored, because the
    /// control stream is the default.
    fn route_filter(&mut self, target: StreamRef, filter: &str) {
        let Ok(filter) = TopicFilter::new(filter) else {
            return;
        };
        match target.or_control_if_closed(&self.streams) {
            StreamRef::Data(key) => {
                self.subscriptions.add(filter, key);
            }
            StreamRef::Control => self.subscriptions.remove(&filter),
        }
    }

    /// Returns the stream for an outgoing packet. Final responses (PUBACK, PUBCOMP, SUBACK,
    /// UNSUBACK, a failed PUBREC) complete their request; PUBREL follows its PUBLISH.
    pub(super) fn route(&mut self, frame: Frame<'_>) -> StreamRef {
        // `packet_id` just reads the first two bytes of the body. They are not an ID in a PUBLISH,
        // so `route_message` parses that packet itself.
        let Some(id) = packet_id(frame.body) else {
            return StreamRef::Control;
        };
        match frame.first_byte >> 4 {
            PUBLISH => self.route_message(frame),
            PUBACK | PUBCOMP | SUBACK | UNSUBACK => self.complete_request(id),
            PUBREC if is_failure_ack(frame.body) => self.complete_request(id),
            PUBREC => self
                .requests
                .get(&id)
                .map_or(StreamRef::Control, |target| *target),
            PUBREL => self
                .deliveries
                .get(&id)
                .map_or(StreamRef::Control, |key| StreamRef::Data(*key)),
            _ => return StreamRef::Control,
        }
        .or_control_if_closed(&self.streams)
    }

    /// Returns the stream for an outgoing PUBLISH, and tracks the delivery if it has a packet ID.
    /// If several data streams have a matching subscription, the oldest subscription wins.
    fn route_message(&mut self, frame: Frame<'_>) -> StreamRef {
        let Some((topic, id)) = publish_topic_and_id(frame) else {
            return StreamRef::Control;
        };
        let key = self.subscriptions.stream_for_topic(topic);
        if let Some(id) = id {
            self.remove_delivery(id);
            if let Some(key) = key
                && let Some(stream) = self.streams.get_mut(&key)
            {
                stream.unacked_deliveries += 1;
                self.deliveries.insert(id, key);
            }
        }
        key.map_or(StreamRef::Control, StreamRef::Data)
    }

    /// Records that the client has finished sending on the stream. Its subscriptions move to the
    /// control stream.
    pub(super) fn half_close(&mut self, key: StreamKey) {
        let Some(stream) = self.streams.get_mut(&key) else {
            return;
        };
        stream.is_half_closed = true;
        self.subscriptions.remove_stream(key);
    }

    /// Whether the stream is closed, or half-closed with no responses outstanding.
    pub(super) fn is_done(&self, key: StreamKey) -> bool {
        let stream = self.streams.get(&key);
        stream.is_none_or(|stream| stream.is_half_closed && stream.pending_requests == 0)
    }

    /// Removes the stream. Returns whether it had unanswered requests or unacknowledged deliveries,
    /// which the client may never receive.
    pub(super) fn close(&mut self, key: StreamKey) -> bool {
        self.half_close(key);
        let stream = self.streams.remove(&key);
        stream.is_some_and(|stream| stream.pending_requests + stream.unacked_deliveries > 0)
    }

    /// Records that `source` awaits the response for packet ID `id`. Fails if another stream that
    /// is not closed already awaits a response for that ID.
    fn track_request(&mut self, id: u16, source: StreamRef) -> Result<(), StreamViolation> {
        let previous = self.requests.get(&id).copied();
        let is_in_use_elsewhere = previous.is_some_and(|previous| {
            previous != source && previous == previous.or_control_if_closed(&self.streams)
        });
        if is_in_use_elsewhere {
            return Err(StreamViolation::PacketIdInUse(id));
        }
        self.set_request_stream(id, source);
        Ok(())
    }

    /// Makes `target` the stream that awaits the response for `id`, replacing any earlier request
    /// with that ID.
    fn set_request_stream(&mut self, id: u16, target: StreamRef) {
        let target = target.or_control_if_closed(&self.streams);
        self.complete_request(id);
        self.requests.insert(id, target);
        if let Some(stream) = self.stream_mut(target) {
            stream.pending_requests += 1;
        }
    }

    /// Forgets the request with this packet ID and returns the stream that sent it, or the control
    /// stream if the ID is unknown.
    fn complete_request(&mut self, id: u16) -> StreamRef {
        let target = self.requests.remove(&id).unwrap_or(StreamRef::Control);
        if let Some(stream) = self.stream_mut(target) {
            stream.pending_requests -= 1;
        }
        target
    }

    fn on_delivery_done(&mut self, body: &[u8]) {
        if let Some(id) = packet_id(body) {
            self.remove_delivery(id);
        }
    }

    fn remove_delivery(&mut self, id: u16) {
        if let Entry::Occupied(entry) = self.deliveries.entry(id)
            && let Some(stream) = self.streams.get_mut(&entry.remove())
        {
            stream.unacked_deliveries -= 1;
        }
    }

    fn stream_mut(&mut self, target: StreamRef) -> Option<&mut DataStream> {
        match target {
            StreamRef::Control => None,
            StreamRef::Data(key) => self.streams.get_mut(&key),
        }
    }
}

impl StreamRef {
    fn or_control_if_closed(self, streams: &HashMap<StreamKey, DataStream>) -> Self {
        match self {
            Self::Data(key) if streams.contains_key(&key) => self,
            Self::Data(_) | Self::Control => Self::Control,
        }
    }
}

#[cfg(test)]
#[path = "demux_tests.rs"]
mod tests;
