//! The records into which a test run's history is grouped: connections, sessions, subscriptions,
//! messages and faults. All times are as observed by the clients, and connections are referred to
//! by a `u32` ID.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::history::{FaultEffect, Message, Micros, ReceivedMessage};
use crate::objects::Source;
use crate::topics;

/// One connection attempt of a client, whether or not it succeeded.
#[derive(Debug, Default)]
pub struct Connection {
    pub client: String,
    pub user: Option<String>,
    pub node: String,
    pub is_persistent: bool,
    pub connect_sent_at: Micros,
    /// When the CONNACK arrived.
    pub connected_at: Option<Micros>,
    pub closed: Option<(Micros, CloseReason)>,
    /// Index in `IndexedHistory::sessions`; set once the CONNACK has arrived.
    pub session: Option<usize>,
    /// The Session Present flag of the CONNACK.
    pub session_present: bool,
    /// The ID of the client's previous attempt.
    pub previous: Option<u32>,
    /// When the client sent its next CONNECT.
    pub replaced_at: Option<Micros>,
    /// How long the session certainly outlives the connection. `None` if it outlasts the run.
    pub min_session_expiry: Option<Micros>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    /// The client sent DISCONNECT.
    Disconnected,
    /// The client closed the connection without DISCONNECT.
    Aborted,
    /// The node or the network closed the connection.
    Lost,
}

/// An MQTT session, which may span several connections.
#[derive(Debug, Default)]
pub struct Session {
    pub client: String,
    pub user: Option<String>,
    /// The node of the most recent connection.
    pub node: String,
    pub is_persistent: bool,
    pub connections: Vec<u32>,
    /// The subscriptions that a SUBACK granted.
    pub subscriptions: Vec<Subscription>,
    /// Every filter that the client subscribed to, whether or not a SUBACK arrived.
    pub requested_filters: Vec<RequestedFilter>,
    /// Excludes the messages in the next two fields, which have properties of their own.
    pub received: Vec<(Micros, ReceivedMessage)>,
    pub from_object: Vec<ObjectDelivery>,
    pub delayed: Vec<(Micros, ReceivedMessage)>,
    /// When the client discarded this session or replaced it with a new one.
    pub ended_at: Option<Micros>,
    /// When the cluster was restored from a backup that had begun before this session was created.
    pub rolled_back_at: Option<Micros>,
}

/// A message from a stream or queue.
#[derive(Debug)]
pub struct ObjectDelivery {
    pub at: Micros,
    pub message: ReceivedMessage,
    pub source: Source,
}

/// The period in which a subscription was definitely active, so messages must arrive.
#[derive(Debug)]
pub struct Subscription {
    pub filter: String,
    pub qos: u8,
    /// When the SUBACK arrived.
    pub since: Micros,
    /// When the UNSUBSCRIBE was sent, or another subscription replaced this one.
    pub until: Option<Micros>,
}

/// The period in which a subscription was possibly active, so messages may arrive.
#[derive(Debug, Clone)]
pub struct RequestedFilter {
    pub filter: String,
    pub qos: u8,
    /// When the SUBSCRIBE was sent.
    pub since: Micros,
    /// When the UNSUBACK arrived.
    pub until: Option<Micros>,
}

/// A published message, or a will that was sent with a CONNECT.
#[derive(Debug)]
pub struct SentMessage {
    pub message: Message,
    pub first_connection: u32,
    /// The connection on which it was most recently sent.
    pub connection: u32,
    /// Position in the send order of all messages of the run.
    pub sequence: usize,
    pub sent_at: Micros,
    /// Always `None` for QoS 0.
    pub acknowledged_at: Option<Micros>,
    /// Orders the acknowledgements of the run, whose times may be equal.
    pub acknowledgement_sequence: usize,
    /// When the cluster rejected the message.
    pub rejected_at: Option<Micros>,
    pub is_will: bool,
    /// When the client last retransmitted the message.
    pub retransmitted_at: Option<Micros>,
}

impl SentMessage {
    pub(super) fn is_last_transmission_acknowledged(&self) -> bool {
        let last_sent_at = self.retransmitted_at.unwrap_or(self.sent_at);
        self.acknowledged_at.is_some_and(|at| at > last_sent_at)
    }
}

/// A SUBSCRIBE for one filter, and when its SUBACK granted it.
#[derive(Debug)]
pub struct SubscribeRequest {
    pub connection: u32,
    pub filter: String,
    pub qos: u8,
    pub sent_at: Micros,
    pub granted_at: Option<Micros>,
    /// When the request was refused, or its outcome became unknown.
    pub failed_at: Option<Micros>,
}

/// A subscription made in order to read a topic's retained message.
#[derive(Debug)]
pub struct RetainedRead {
    pub connection: u32,
    pub topic: String,
    pub sent_at: Micros,
    /// When the read completed, and the ID of the retained message if the topic had one.
    pub response: Option<(Micros, Option<String>)>,
}

#[derive(Debug)]
pub struct Fault {
    pub description: String,
    pub nodes: Vec<String>,
    pub effect: FaultEffect,
    pub span: Range<Micros>,
    /// The observation that confirmed that the fault took effect, if any.
    pub evidence: Option<String>,
}

/// A node's report of the digest of its replicated state at a revision.
#[derive(Debug)]
pub struct View {
    pub at: Micros,
    pub node: String,
    pub revision: u64,
    pub digest: String,
}

impl Connection {
    /// When the connection was closed or replaced. `Micros::MAX` if it is still in use.
    pub fn ended_at(&self) -> Micros {
        let closed_at = self.closed.map_or(Micros::MAX, |(at, _)| at);
        closed_at.min(self.replaced_at.unwrap_or(Micros::MAX))
    }
}

impl Session {
    /// The shared subscriptions that the session has requested. A member may be sent messages even
    /// if its SUBACK never arrives.
    pub(crate) fn shared_filters(&self) -> BTreeSet<&str> {
        let filters = self.requested_filters.iter();
        let filters = filters.map(|requested| requested.filter.as_str());
        filters
            .filter(|filter| topics::split_shared(filter).is_some())
            .collect()
    }

    /// The received messages without the RETAIN flag. Those with it report a topic's state, to a
    /// new subscription or to one whose copies have crossed.
    pub fn live_messages(&self) -> impl Iterator<Item = &(Micros, ReceivedMessage)> {
        self.received.iter().filter(|(_, message)| !message.retain)
    }

    /// The subscriptions that are still in effect at the end of the history.
    pub fn active_subscriptions(&self) -> impl Iterator<Item = &Subscription> {
        let subscriptions = self.subscriptions.iter();
        subscriptions.filter(|subscription| subscription.until.is_none())
    }

    /// Whether the client has sent a SUBSCRIBE for `filter` that no UNSUBACK has ended since.
    pub(super) fn has_requested(&self, filter: &str) -> bool {
        let mut filters = self.requested_filters.iter();
        filters.any(|requested| requested.filter == filter && requested.until.is_none())
    }

    pub(super) fn unsubscribe(&mut self, at: Micros, filter: &str) {
        let subscriptions = self.subscriptions.iter_mut();
        for subscription in subscriptions
            .filter(|subscription| subscription.filter == filter && subscription.until.is_none())
        {
            subscription.until = Some(at);
        }
    }
}

impl Subscription {
    /// The group name, if this is a shared subscription.
    pub fn group(&self) -> Option<&str> {
        topics::split_shared(&self.filter).map(|(group, _)| group)
    }

    pub fn matches(&self, topic: &str) -> bool {
        topics::matches(&self.filter, topic)
    }
}

impl RequestedFilter {
    /// Whether this filter justifies delivering `sent` at `received_at`. A message published before
    /// the UNSUBACK may still arrive after it.
    pub fn allows(&self, sent: &SentMessage, received_at: Micros) -> bool {
        let was_active =
            self.since <= received_at && self.until.is_none_or(|until| sent.sent_at <= until);
        was_active && topics::matches(&self.filter, &sent.message.topic)
    }
}
