//! What goes into a session, and what it wants done.

use std::sync::Arc;

use quorate_model::retained::QoS;

use super::ack_order::AckSlot;
use super::delivery::{Delivery, DeliveryOutcome, Redispatch};
use super::log_progress::LogPosition;
use crate::message::Message;
use crate::packet::{Auth, Packet, Publish, Subscribe, Unsubscribe};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

#[derive(Debug)]
pub enum Input<'a> {
    /// From the client.
    Packet(Packet<'a>),
    /// How the broker decided about a message of the client: whether it is in the
    /// sessions of all its receivers, or why it will not be. A reason that no PUBACK
    /// may have reaches the client as an implementation specific error.
    Verdict(AckToken, Result<Accepted, ReasonCode>),
    /// In place of a verdict on a message to be retained: it is in the sessions of its
    /// receivers, and why nobody who subscribes later will get it.
    NotKept(AckToken, ReasonCode),
    /// A message for the client.
    Delivery(Delivery<'a>),
    /// The cluster has taken that [`note`](super::Session::note).
    Noted(u32),
    /// The id of a message that the client has released may be used again, wherever it goes.
    Released(AckToken),
    /// The connection took bytes, so there may be room for more.
    Room,
    /// The client is there, though no packet of it has come: it is in the middle of one,
    /// or takes what it is sent while nothing is read from it.
    SignOfLife,
    /// The time that [`Session::next_timeout`](super::Session::next_timeout) named has
    /// come, or any other.
    Tick,
    /// The broker ends the connection.
    Disconnect(DisconnectReason<'a>),
    /// The connection is gone, whoever ended it.
    Closed,
}

/// What the caller has to do. What a session has to say to its client goes into its
/// outbox instead.
#[derive(Debug)]
pub enum Output<'a> {
    Nothing,
    /// Pass the message on, and return the verdict if there is a ticket.
    Publish(InboundPublish<'a>),
    /// What became of a delivery, and how many older messages were dropped for it.
    Delivered {
        fate: DeliveryOutcome,
        dropped: usize,
    },
    /// The client has a message of QoS 2 for good. The cluster has to know before that is released.
    Received,
    /// Say [`Input::Released`] when that is so.
    Release(AckToken, ReasonCode),
    /// What was deferred may be delivered now.
    TakesMore,
    Subscribe(Subscribe<'a>),
    Unsubscribe(Unsubscribe<'a>),
    /// A step of an authentication that the client began anew.
    Authenticate(Auth<'a>),
    /// Publish the will now.
    Will(Arc<Message>),
    /// End the connection, after what is in the outbox, and say so.
    Close(ReasonCode),
    /// There is no connection any more; the session waits for its client.
    Detached {
        orphans: Vec<Redispatch>,
        /// The first of those in each shard of the message log that are deferred.
        deferred: Vec<LogPosition>,
    },
    /// The session is over: forget it.
    Ended {
        will: Option<Arc<Message>>,
        orphans: Vec<Redispatch>,
    },
}

/// A message from the client.
#[derive(Debug)]
pub struct InboundPublish<'a> {
    /// Its topic may be empty; see `topic`.
    pub publish: Publish<'a>,
    /// The topic that an alias stands for.
    pub aliased_topic: Option<Arc<str>>,
    /// None for QoS 0, which nobody waits for.
    pub ticket: Option<AckToken>,
    /// Its receivers have it from an earlier connection: it is only to be retained.
    pub was_handed_out: bool,
}

/// Ties a verdict to its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckToken {
    pub(super) packet_id: PacketId,
    pub(super) qos: QoS,
    /// Which connection of the session it came over.
    pub(super) connection: u32,
    /// Set for QoS 1. The session tracks QoS 2 slots, because a retransmission gets a new one.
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
    /// Whether anybody had subscribed to it.
    pub is_matched: bool,
}

/// Why the broker ends a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DisconnectReason<'a> {
    pub reason: ReasonCode,
    pub server_reference: Option<&'a str>,
    /// Whether the session ends with the connection whatever its expiry is.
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
