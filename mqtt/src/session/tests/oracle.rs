//! Reference model for the session property test. It observes only the session's inputs and
//! outputs, and panics on a violation of MQTT's ordering, flow control or QoS rules.
//!
//! The test reports every event that bypasses the session's `Outbox` through the `on_*` methods.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use quorate_model::retained::QoS;

use crate::codec::PublishHead;
use crate::message::MessageRef;
use crate::packet::Packet;
use crate::reason::ReasonCode;
use crate::session::{InboundPublish, Outbox};
use crate::time::MonotonicTime;

/// An `Outbox` that checks every packet sent to the client. Each message's payload starts with a
/// sequence number that increases in delivery order.
#[derive(Debug, Default)]
pub(super) struct Oracle {
    /// How many more messages the outbox accepts; `usize::MAX` means unlimited.
    pub(super) capacity: usize,
    pub(super) now_ms: u64,
    /// Whether the client is connected.
    pub(super) is_open: bool,
    /// The most QoS 1 and 2 messages that may be in flight on the current connection.
    pub(super) send_quota: usize,
    pub(super) max_packet_bytes: usize,
    pub(super) topic_alias_maximum: u16,
    aliases: BTreeMap<NonZeroU16, String>,
    /// The last sequence number sent on the current connection, per topic and QoS.
    last_seq_on_connection: BTreeMap<(String, u8), u32>,
    /// The last sequence number sent without DUP on any connection, per topic and QoS.
    last_new_seq: BTreeMap<(String, u8), u32>,
    /// Messages sent but not yet fully acknowledged, by packet ID.
    pub(super) inflight: BTreeMap<u16, InflightMessage>,
    /// The in-flight packet IDs whose PUBLISH was sent on the current connection.
    pub(super) sent_on_connection: BTreeSet<u16>,
    /// QoS 1 and 2 messages that must still reach the client, by sequence number. The test adds
    /// each one when it gives the message to the session, and checks at the end that none was lost.
    pub(super) expected: BTreeMap<u32, ExpectedMessage>,
    /// Packet IDs of the client's unreleased QoS 2 publishes, and whether the broker has accepted
    /// each.
    inbound_qos2: BTreeMap<u16, bool>,
    /// The IDs in `inbound_qos2` whose message reached connected subscribers but could not be
    /// stored as a retained message. A retransmission is passed to the broker again, only to be
    /// stored.
    delivered_not_stored: BTreeSet<u16>,
    /// The QoS and packet ID of every PUBLISH from the client on the current connection.
    published: BTreeSet<(QoS, u16)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct InflightMessage {
    seq: u32,
    pub(super) qos: QoS,
    /// Whether the client has sent PUBREC.
    pub(super) is_received: bool,
    /// The session may have dropped the message because it was too large for a later connection.
    may_be_dropped: bool,
}

/// A message that must be delivered unless it expires or is too large.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpectedMessage {
    pub(super) expires: MonotonicTime,
    pub(super) payload_len: usize,
    /// The message exceeded the client's Maximum Packet Size on some connection.
    pub(super) was_too_large: bool,
}

impl Oracle {
    /// Resets the per-connection state, and notes which messages exceed the new connection's
    /// `max_packet_bytes`, as the session may drop those.
    pub(super) fn on_connect(&mut self) {
        self.is_open = true;
        self.aliases.clear();
        self.last_seq_on_connection.clear();
        self.sent_on_connection.clear();
        self.published.clear();
        for expected in self.expected.values_mut() {
            expected.was_too_large |= expected.payload_len > self.max_packet_bytes;
        }
        for message in self.inflight.values_mut() {
            let expected = self.expected.get(&message.seq);
            message.may_be_dropped |= expected.is_some_and(|expected| expected.was_too_large);
        }
    }

    pub(super) fn on_puback(&mut self, id: u16) {
        if self.is_open
            && let Some(message) = self.inflight.get(&id)
            && message.qos == QoS::AtLeastOnce
        {
            self.remove_inflight(id);
        }
    }

    pub(super) fn on_pubrec(&mut self, id: u16, is_error: bool) {
        if !self.is_open {
            return;
        }
        let Some(message) = self.inflight.get_mut(&id) else {
            return;
        };
        if message.qos != QoS::ExactlyOnce || message.is_received {
            return;
        }
        if is_error {
            return self.remove_inflight(id);
        }
        message.is_received = true;
        self.expected.remove(&message.seq);
    }

    pub(super) fn on_pubcomp(&mut self, id: u16) {
        if self.is_open
            && let Some(message) = self.inflight.get(&id)
            && message.is_received
        {
            self.remove_inflight(id);
        }
    }

    fn remove_inflight(&mut self, id: u16) {
        self.sent_on_connection.remove(&id);
        if let Some(message) = self.inflight.remove(&id) {
            self.expected.remove(&message.seq);
        }
    }

    /// Records a PUBLISH from the client, whether or not the session passes it to the broker.
    pub(super) fn on_published(&mut self, qos: QoS, id: u16) {
        if self.is_open {
            self.published.insert((qos, id));
        }
    }

    /// Checks a PUBLISH that the session passes to the broker. A QoS 2 message may be passed on
    /// again only if it was not stored.
    pub(super) fn on_inbound_publish(&mut self, inbound: &InboundPublish<'_>) {
        assert!(self.is_open, "PUBLISH accepted after the connection closed");
        if inbound.publish.qos == QoS::ExactlyOnce {
            let id = inbound.publish.packet_id.unwrap().get();
            let was_delivered = self.delivered_not_stored.remove(&id);
            assert_eq!(inbound.already_delivered, was_delivered, "{id}");
            // The packet ID must be free, unless this is the retransmission of a message that was
            // not stored. That message is still listed as not accepted.
            let previous = self.inbound_qos2.insert(id, false);
            assert_eq!(
                previous,
                was_delivered.then_some(false),
                "QoS 2 publish {id} was passed on twice"
            );
        }
    }

    /// Records the broker's verdict on a PUBLISH from the client. A rejection frees the packet ID.
    pub(super) fn on_publish_result(&mut self, qos: QoS, id: u16, is_accepted: bool) {
        if qos != QoS::ExactlyOnce {
            return;
        }
        if is_accepted {
            *self.inbound_qos2.get_mut(&id).unwrap() = true;
        } else {
            self.inbound_qos2.remove(&id);
        }
    }

    /// Records that the broker delivered the client's PUBLISH to connected subscribers but could
    /// not store it as a retained message. The client either gets an error PUBREC or retransmits.
    pub(super) fn on_delivered_not_stored(&mut self, qos: QoS, id: u16) {
        if qos == QoS::ExactlyOnce {
            self.delivered_not_stored.insert(id);
        }
    }

    pub(super) fn on_pubrel(&mut self, id: u16) {
        if self.is_open && self.inbound_qos2.get(&id) == Some(&true) {
            self.inbound_qos2.remove(&id);
        }
    }

    /// Records that a shared subscription message was handed to another group member.
    pub(super) fn on_redispatch(&mut self, seq: u32) {
        assert!(
            self.expected.remove(&seq).is_some(),
            "redispatched message {seq} was not outstanding"
        );
        let message = self.inflight.values().find(|message| message.seq == seq);
        let qos = message.map(|message| message.qos);
        assert_ne!(
            qos,
            Some(QoS::ExactlyOnce),
            "QoS 2 message {seq} was redispatched after being sent"
        );
    }

    /// Checks that sequence numbers increase per topic and QoS. Retransmissions may repeat numbers
    /// from an earlier connection, but new messages may not.
    fn check_order(&mut self, topic: &str, head: &PublishHead<'_>, seq: u32) {
        let key = (topic.to_owned(), head.qos as u8);
        let previous = self.last_seq_on_connection.insert(key.clone(), seq);
        assert!(
            previous < Some(seq),
            "message {seq} sent out of order, after {previous:?}"
        );
        if !head.duplicate {
            let qos0 = self.last_new_seq.get(&(topic.to_owned(), 0)).copied();
            assert!(qos0 < Some(seq), "QoS 0 message {qos0:?} overtook {seq}");
            let previous = self.last_new_seq.insert(key, seq);
            assert!(
                previous < Some(seq),
                "new message {seq} sent out of order, after {previous:?}"
            );
        }
    }

    /// Checks the packet ID, DUP flag and send quota for an outgoing QoS 1 or 2 PUBLISH, and
    /// records the message as in flight.
    fn check_packet_id(&mut self, head: &PublishHead<'_>, seq: u32) {
        let id = head.packet_id.unwrap().get();
        let previous = self.inflight.get(&id);
        if head.duplicate {
            let previous = previous.expect("DUP set on a message that is not in flight");
            assert_eq!((previous.seq, previous.qos), (seq, head.qos));
            assert!(!previous.is_received, "packet {id} was resent after PUBREC");
        } else {
            let is_free = previous.is_none_or(|message| message.may_be_dropped);
            assert!(is_free, "packet ID {id} is already in use");
        }
        let message = InflightMessage {
            seq,
            qos: head.qos,
            is_received: false,
            may_be_dropped: false,
        };
        self.inflight.insert(id, message);
        assert!(
            self.sent_on_connection.insert(id),
            "packet {id} was sent twice on one connection"
        );
        assert!(
            self.sent_on_connection.len() <= self.send_quota,
            "{:?}",
            self.sent_on_connection
        );
    }
}

impl Outbox for Oracle {
    fn has_room(&self) -> bool {
        self.capacity > 0
    }

    fn send(&mut self, packet: &Packet<'_>) {
        assert!(self.is_open, "{packet:?} sent after the connection closed");
        match packet {
            Packet::PubAck(ack) => {
                let key = (QoS::AtLeastOnce, ack.packet_id.get());
                assert!(self.published.contains(&key), "{packet:?}");
            }
            Packet::PubRec(ack) => {
                let id = ack.packet_id.get();
                let key = (QoS::ExactlyOnce, id);
                assert!(self.published.contains(&key), "{packet:?}");
                if ack.reason.is_error() && self.delivered_not_stored.remove(&id) {
                    self.inbound_qos2.remove(&id);
                }
            }
            Packet::PubRel(ack) => {
                let message = self.inflight.get(&ack.packet_id.get());
                let is_success = ack.reason == ReasonCode::Success;
                // A PUBREL reports success if and only if its message is in flight and has had its
                // PUBREC. Either code is allowed for a message that the session may have dropped.
                let is_expected = match message {
                    Some(message) => message.may_be_dropped || message.is_received == is_success,
                    None => !is_success,
                };
                assert!(is_expected, "{packet:?}, {message:?}");
            }
            _ => {}
        }
    }

    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>) {
        assert!(self.is_open, "message sent after the connection closed");
        assert!(self.capacity > 0, "message sent to a full outbox");
        self.capacity -= usize::from(self.capacity < usize::MAX);
        assert!(head.packet_bytes() <= self.max_packet_bytes);
        let topic = match head.topic {
            "" => self.aliases[&head.topic_alias.unwrap()].clone(),
            topic => topic.to_owned(),
        };
        assert_eq!(topic, message.topic);
        if let Some(alias) = head.topic_alias {
            assert!(alias.get() <= self.topic_alias_maximum);
            self.aliases.insert(alias, topic.clone());
        }
        let expires = message.meta.expires.millis();
        assert!(
            head.duplicate || expires > self.now_ms,
            "expired message was sent"
        );
        let seq = payload_seq(message.payload);
        self.check_order(&topic, head, seq);
        if head.qos != QoS::AtMostOnce {
            self.check_packet_id(head, seq);
        }
    }
}

/// Reads the sequence number at the start of a payload.
pub(super) fn payload_seq(payload: &[u8]) -> u32 {
    u32::from_be_bytes(payload[..4].try_into().unwrap())
}
