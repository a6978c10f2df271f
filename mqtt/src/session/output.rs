//! The interface between a session and the broker: the events that the session handles ([`Input`]),
//! the actions that it requests ([`Output`]) and the send buffer for its packets ([`Outbox`]).

use std::sync::Arc;

use quorate_model::retained::QoS;

use super::ack_order::AckSlot;
use super::delivery::{Delivery, DeliveryOutcome, Redispatch};
use super::log_progress::LogPosition;
use crate::codec::PublishHead;
use crate::message::{Message, MessageRef};
use crate::packet::{Auth, Packet, Publish, Subscribe, Unsubscribe};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

#[derive(Debug)]
pub enum Input<'a> {
    Packet(Packet<'a>),
    /// The result of an [`Output::Publish`]: either the message has reached the sessions of all its
    /// subscribers, or it was rejected. Server Busy means that the failure is temporary: the
    /// connection is closed without an ack, so that the client retransmits. Any other reason code
    /// that is not allowed in a PUBACK is sent as Implementation Specific Error.
    PublishResult(AckToken, Result<Accepted, ReasonCode>),
    /// Replaces `PublishResult` for a message that reached the current subscribers but could not
    /// be retained or written to the message log.
    DeliveredNotStored(AckToken, ReasonCode),
    Delivery(Delivery<'a>),
    /// The cluster has committed the [`checkpoint`](super::Session::checkpoint) with this sequence
    /// number.
    CheckpointCommitted(u32),
    /// The response to [`Output::Release`]: the packet ID can be reused on any node, so the PUBCOMP
    /// may be sent.
    ReleaseCommitted(AckToken),
    /// Data was written to the connection, so the outbox may have room again.
    Writable,
    /// Restarts the keep-alive timer without a complete packet: part of one has arrived, or the
    /// client is consuming data while reads from it are paused.
    Activity,
    /// Fires an expired timer, if any. The caller must send this at
    /// [`Session::next_timeout`](super::Session::next_timeout); it is harmless at other times.
    Tick,
    /// The broker wants to close the connection.
    Disconnect(DisconnectReason<'a>),
    /// The connection has been closed, by either side.
    Closed,
}

/// An action that the caller must take. Packets for the client go to the outbox instead.
#[derive(Debug)]
pub enum Output<'a> {
    Nothing,
    /// Route the message and, if it has an ack token, respond with [`Input::PublishResult`].
    Publish(InboundPublish<'a>),
    /// The session has refused a message whose payload is not the UTF-8 that it is declared to be.
    /// Only for reports: it has no ack token, and needs no response.
    PayloadRefused(InboundPublish<'a>),
    /// The outcome of a delivery, and the number of older queued messages evicted for it.
    Delivered {
        outcome: DeliveryOutcome,
        dropped: usize,
    },
    /// The client sent PUBREC for a message from the message log. Commit a checkpoint, then respond
    /// with [`Input::CheckpointCommitted`]. The PUBREL waits for that, so that a node that resumes
    /// the session does not send the PUBLISH again.
    CheckpointNeeded,
    /// A persistent session received a PUBREL. The cluster remembers the packet ID to detect
    /// retransmissions through other nodes: release it there, then respond with
    /// [`Input::ReleaseCommitted`]. The reason code is `Success` if the session knew the packet ID.
    Release(AckToken, ReasonCode),
    /// The queue has room again: redeliver the messages that were deferred to the message log.
    ResumeDelivery,
    Subscribe(Subscribe<'a>),
    Unsubscribe(Unsubscribe<'a>),
    /// Process a step of a re-authentication that the client started.
    Authenticate(Auth<'a>),
    /// Publish the will now.
    Will(Arc<Message>),
    /// Flush the outbox, close the connection, then respond with [`Input::Closed`].
    Close(ReasonCode),
    /// The connection is closed, and the session waits for the client to reconnect.
    Detached {
        /// Shared subscription messages to deliver to other members of their groups.
        redispatch: Vec<Redispatch>,
        /// For each shard of the message log, the first message that was removed from the queue and
        /// must be read again.
        deferred: Vec<LogPosition>,
    },
    /// The session has ended. Publish the will, deliver the messages in `redispatch` to other
    /// members of their shared subscriptions, and drop the session.
    Ended {
        will: Option<Arc<Message>>,
        redispatch: Vec<Redispatch>,
    },
}

/// A validated PUBLISH from the client.
#[derive(Debug)]
pub struct InboundPublish<'a> {
    /// Its topic is empty if the client used an alias; use the `topic` method.
    pub publish: Publish<'a>,
    /// The topic that the packet's alias resolved to, if its own topic is empty.
    pub aliased_topic: Option<Arc<str>>,
    /// `None` for QoS 0, which is not acknowledged.
    pub ack_token: Option<AckToken>,
    /// This is a retransmission of a message that subscribers already received. Store it if
    /// necessary, but do not deliver it again.
    pub already_delivered: bool,
}

/// Identifies the packet to acknowledge when the broker reports a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckToken {
    pub(super) packet_id: PacketId,
    pub(super) qos: QoS,
    /// Which of the session's connections the packet arrived on.
    pub(super) connection_seq: u32,
    /// The packet's place in the order in which acks must be sent; set only for QoS 1. The session
    /// tracks the places of QoS 2 packets itself, because a retransmission gets a new one.
    pub(super) slot: Option<AckSlot>,
}

impl AckToken {
    pub const fn packet_id(&self) -> PacketId {
        self.packet_id
    }

    pub const fn qos(&self) -> QoS {
        self.qos
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    pub has_subscribers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DisconnectReason<'a> {
    pub reason: ReasonCode,
    pub server_reference: Option<&'a str>,
    /// Whether to end the session too, regardless of its expiry interval.
    pub ends_session: bool,
}

impl InboundPublish<'_> {
    pub fn topic(&self) -> &str {
        self.aliased_topic.as_deref().unwrap_or(self.publish.topic)
    }
}

impl DisconnectReason<'_> {
    pub const fn new(reason: ReasonCode) -> Self {
        Self {
            reason,
            server_reference: None,
            ends_session: false,
        }
    }
}

/// The send buffer of one client connection.
///
/// Sending never fails or blocks. For backpressure, the session checks `has_room` before sending a
/// message, and keeps the message in its own queue while the buffer is full.
pub trait Outbox {
    /// Whether the buffer can accept more messages now.
    fn has_room(&self) -> bool;
    /// Sends a packet other than PUBLISH, dropping its Reason String and User Properties if it
    /// would exceed the client's Maximum Packet Size.
    fn send(&mut self, packet: &Packet<'_>);
    /// Sends a PUBLISH that consists of `head` and the payload of `message`.
    fn send_message(&mut self, head: &PublishHead<'_>, message: &MessageRef<'_>);
}
