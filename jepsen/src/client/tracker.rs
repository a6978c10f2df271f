//! Tracks the pending requests of one connection and records their outcomes in the history.
//!
//! A *read* fetches a topic's retained message by subscribing, waiting for the message and
//! unsubscribing. MQTT does not signal that there is none, so after the SUBACK the client reads the
//! topic's *marker*, which is always retained. A node replays a session's subscriptions one at a
//! time: if the marker arrives first, the topic is empty.

use std::collections::{BTreeMap, VecDeque};

use quorate_checkers::history::{Event, ReceivedMessage, Response};
use quorate_checkers::objects::{Source, published_topic};
use rumqttc::v5::mqttbytes::v5::{
    Packet, PubAckReason, PubRecReason, Publish, SubscribeReasonCode, UnsubAckReason,
};

use super::payload;
use crate::recorder::Recorder;

/// Sorts after every topic, because subscriptions that are made together are replayed by filter.
const MARKER_PREFIX: &str = "~marker/";

pub(super) fn marker_of(topic: &str) -> String {
    format!("{MARKER_PREFIX}{topic}")
}

pub(super) struct RequestTracker {
    pub(super) recorder: Recorder,
    connection_id: u32,
    /// Requests passed to the connection's driver task but not yet sent, in sending order.
    queued: VecDeque<PendingRequest>,
    /// Requests sent and awaiting acknowledgement, by packet ID.
    in_flight: BTreeMap<u16, PendingRequest>,
    /// Operation IDs of the reads that are waiting for a retained message, by topic.
    reads: BTreeMap<String, u64>,
    /// Whether the connection ended while a SUBSCRIBE was unacknowledged. If so, the tracker is
    /// never idle again, which tells the client to subscribe again after reconnecting.
    has_lost_subscribe: bool,
    /// Set once the end of the connection is accounted for in the history, so that `close` does not
    /// record it as lost.
    pub(super) is_closed: bool,
}

/// A request that has not completed. `operation` is its ID in the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PendingRequest {
    Publish {
        operation: u64,
        qos: u8,
    },
    Subscribe {
        operation: u64,
    },
    Unsubscribe {
        operation: u64,
    },
    /// A SUBSCRIBE that reads a retained message. It completes when the message arrives.
    ReadRetained {
        topic: String,
    },
    /// The UNSUBSCRIBE that follows a retained read. It is not recorded in the history.
    ReadCleanup {
        topic: String,
    },
}

impl PendingRequest {
    /// The operation that this request's acknowledgement completes, if any.
    const fn operation(&self) -> Option<u64> {
        match self {
            Self::Publish { operation, .. }
            | Self::Subscribe { operation }
            | Self::Unsubscribe { operation } => Some(*operation),
            Self::ReadRetained { .. } | Self::ReadCleanup { .. } => None,
        }
    }
}

/// Whether `ack` is a PUBACK or PUBREC that accepts the message.
pub(super) fn is_accepted(ack: &Packet) -> bool {
    match ack {
        Packet::PubAck(ack) => matches!(
            ack.reason,
            PubAckReason::Success | PubAckReason::NoMatchingSubscribers
        ),
        Packet::PubRec(ack) => matches!(
            ack.reason,
            PubRecReason::Success | PubRecReason::NoMatchingSubscribers
        ),
        _ => false,
    }
}

/// `None` unless the message comes from a stream or queue.
pub(super) fn source(publish: &Publish) -> Option<Source> {
    Source::parse(user_properties(publish))
}

fn user_properties(publish: &Publish) -> impl Iterator<Item = (&str, &str)> {
    let pairs = publish
        .properties
        .iter()
        .flat_map(|properties| &properties.user_properties);
    pairs.map(|(name, value)| (name.as_str(), value.as_str()))
}

impl RequestTracker {
    pub(super) const fn new(recorder: Recorder, connection_id: u32) -> Self {
        Self {
            recorder,
            connection_id,
            queued: VecDeque::new(),
            in_flight: BTreeMap::new(),
            reads: BTreeMap::new(),
            has_lost_subscribe: false,
            is_closed: false,
        }
    }

    pub(super) fn enqueue(&mut self, request: PendingRequest) {
        self.queued.push_back(request);
    }

    /// Queues a request that will be sent ahead of all others.
    pub(super) fn enqueue_front(&mut self, request: PendingRequest) {
        self.queued.push_front(request);
    }

    /// Fails the most recently queued request, which the driver did not accept.
    pub(super) fn reject_last(&mut self) {
        let operation = match self.queued.pop_back() {
            Some(PendingRequest::ReadRetained { topic }) => self.reads.remove(&topic),
            request => request.and_then(|request| request.operation()),
        };
        if let Some(operation) = operation {
            let reason = "the connection's request queue is full or closed";
            self.recorder.fail(operation, reason);
        }
    }

    /// Until its UNSUBACK, the previous read's subscription may be sent the retained message again,
    /// which would pass for the answer to the next.
    pub(super) fn can_start_read(&self, topic: &str) -> bool {
        let cleanup = PendingRequest::ReadCleanup {
            topic: topic.to_owned(),
        };
        let mut pending = self.queued.iter().chain(self.in_flight.values());
        let is_subscribed = pending.any(|request| *request == cleanup);
        let is_reading =
            self.reads.contains_key(topic) || self.reads.contains_key(&marker_of(topic));
        !is_reading && !is_subscribed
    }

    /// The markers that are yet to be read, for the reads that have a SUBACK but no message.
    pub(super) fn due_markers(&self) -> Vec<String> {
        let has_suback = |topic: &String| {
            let topic = topic.clone();
            let subscribe = PendingRequest::ReadRetained { topic };
            let mut pending = self.queued.iter().chain(self.in_flight.values());
            pending.all(|request| *request != subscribe)
        };
        self.reads
            .keys()
            .filter(|topic| !topic.starts_with(MARKER_PREFIX) && has_suback(topic))
            .map(|topic| marker_of(topic))
            .filter(|marker| !self.reads.contains_key(marker))
            .collect()
    }

    pub(super) fn reads_complete(&self) -> bool {
        self.reads.is_empty()
    }

    pub(super) fn start_read(&mut self, topic: &str, operation: u64) {
        self.reads.insert(topic.to_owned(), operation);
    }

    /// Whether no request is pending and no SUBSCRIBE was lost. Pending publishes are ignored
    /// unless `include_publishes` is set.
    pub(super) fn is_idle(&self, include_publishes: bool) -> bool {
        let mut pending = self.queued.iter().chain(self.in_flight.values());
        let is_ignored =
            |request| !include_publishes && matches!(request, &PendingRequest::Publish { .. });
        !self.has_lost_subscribe && pending.all(is_ignored)
    }

    pub(super) fn pending_count(&self) -> usize {
        self.queued.len() + self.in_flight.len()
    }

    /// Marks the oldest queued request as sent. A QoS 0 publish completes immediately.
    pub(super) fn mark_sent(&mut self, packet_id: u16) {
        match self.queued.pop_front() {
            Some(PendingRequest::Publish { operation, qos: 0 }) => {
                self.recorder.ok(operation, Response::Done);
            }
            Some(request) => {
                self.in_flight.insert(packet_id, request);
            }
            None => {}
        }
    }

    /// Stops tracking the oldest queued request. Used for a QoS 1 or 2 publish that outlives the
    /// connection, whose acknowledgement the client's session state tracks instead.
    pub(super) fn untrack_oldest(&mut self) {
        self.queued.pop_front();
    }

    pub(super) const fn connection_id(&self) -> u32 {
        self.connection_id
    }

    /// Handles an incoming packet. If it completes retained reads, returns the filters that the
    /// caller must unsubscribe from.
    pub(super) fn handle_packet(&mut self, packet: &Packet) -> Vec<String> {
        match packet {
            Packet::Publish(publish) => return self.handle_publish(publish),
            Packet::PubAck(ack) => match ack.reason {
                PubAckReason::QuotaExceeded => self.fail_quota_exceeded(ack.pkid),
                _ => self.complete(ack.pkid, is_accepted(packet), &ack.reason),
            },
            Packet::PubRec(ack) => match ack.reason {
                PubRecReason::QuotaExceeded => self.fail_quota_exceeded(ack.pkid),
                _ => self.complete(ack.pkid, is_accepted(packet), &ack.reason),
            },
            Packet::SubAck(ack) => {
                let is_granted = |code| matches!(code, &SubscribeReasonCode::Success(_));
                let is_granted = ack.return_codes.iter().all(is_granted);
                self.complete(ack.pkid, is_granted, &ack.return_codes);
            }
            Packet::UnsubAck(ack) => {
                let is_success = |reason| {
                    matches!(
                        reason,
                        &UnsubAckReason::Success | &UnsubAckReason::NoSubscriptionExisted
                    )
                };
                let is_success = ack.reasons.iter().all(is_success);
                self.complete(ack.pkid, is_success, &ack.reasons);
            }
            _ => {}
        }
        Vec::new()
    }

    /// Records a publish rejected with Quota Exceeded, which definitely had no effect.
    fn fail_quota_exceeded(&mut self, packet_id: u16) {
        if let Some(PendingRequest::Publish { operation, .. }) = self.in_flight.remove(&packet_id) {
            self.recorder.fail(operation, "quota exceeded");
        }
    }

    /// Records the outcome of the in-flight request that `packet_id` acknowledges. A successful
    /// SUBACK does not complete a read, which still waits for its message.
    fn complete(&mut self, packet_id: u16, is_success: bool, reason: &dyn std::fmt::Debug) {
        let operation = match self.in_flight.remove(&packet_id) {
            Some(PendingRequest::ReadRetained { topic }) if !is_success => {
                self.reads.remove(&topic)
            }
            request => request.and_then(|request| request.operation()),
        };
        match operation {
            Some(operation) if is_success => self.recorder.ok(operation, Response::Done),
            // The node may have timed out on a request that still takes effect later.
            Some(operation) => self.recorder.info(operation, format!("{reason:?}")),
            None => {}
        }
    }

    /// Records a received message. Returns the topics of the reads that it completes.
    fn handle_publish(&mut self, publish: &Publish) -> Vec<String> {
        let topic = String::from_utf8_lossy(&publish.topic).into_owned();
        let message_id = if publish.retain && publish.payload.is_empty() {
            ReceivedMessage::NOTHING_RETAINED.to_owned()
        } else {
            payload::decode(&publish.payload)
        };
        let message = ReceivedMessage {
            connection: self.connection_id,
            id: message_id.clone(),
            topic: published_topic(&topic, user_properties(publish)).to_owned(),
            qos: publish.qos as u8,
            retain: publish.retain,
            duplicate: publish.dup,
        };
        let has_value = message.value().is_some();
        self.recorder
            .record(Event::received(message, source(publish)));
        let Some(operation) = self.reads.remove(&topic) else {
            return Vec::new();
        };
        if !has_value {
            self.recorder.ok(operation, Response::NothingRetained);
        } else if publish.retain {
            self.recorder
                .ok(operation, Response::Retained { message_id });
        } else {
            // A live message, not a retained one: it reveals nothing about the retained value.
            self.recorder.ok(operation, Response::Done);
        }
        if let Some(marked) = topic.strip_prefix(MARKER_PREFIX)
            && let Some(operation) = self.reads.remove(marked)
        {
            self.recorder.ok(operation, Response::NothingRetained);
            return vec![marked.to_owned(), topic];
        }
        vec![topic]
    }

    /// Records all pending operations as `info` (outcome unknown), and the connection as lost
    /// unless `is_closed` is already set.
    pub(super) fn close(&mut self, reason: &str) {
        let queued = std::mem::take(&mut self.queued).into_iter();
        let in_flight = std::mem::take(&mut self.in_flight).into_values();
        for request in queued.chain(in_flight) {
            self.has_lost_subscribe |= matches!(request, PendingRequest::Subscribe { .. });
            if let Some(operation) = request.operation() {
                self.recorder.info(operation, reason);
            }
        }
        for (_, operation) in std::mem::take(&mut self.reads) {
            self.recorder.info(operation, reason);
        }
        if !self.is_closed {
            self.is_closed = true;
            self.recorder.record(Event::ConnectionLost {
                connection: self.connection_id,
                reason: reason.to_owned(),
            });
        }
    }
}
