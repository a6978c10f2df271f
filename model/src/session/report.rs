//! What the admin API shows of a persistent session.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{NodeId, Timestamp};
use crate::session::client_id::ClientId;
use crate::topic::filter::TopicFilter;

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionReport {
    pub client: ClientId,
    /// The node that the client is connected to, if any.
    pub node: Option<NodeId>,
    /// When the session expires unless the client reconnects.
    pub expires: Option<Timestamp>,
    /// The number of messages in the message log beyond the session's read positions, whether or
    /// not they match its subscriptions.
    pub lag: u64,
    /// The unconsumed messages that match its subscriptions. `None` if they have not been counted.
    pub backlog: Option<SessionBacklog>,
    pub subscriptions: u64,
    /// The first few topic filters. Filled only when a single session was requested.
    pub filters: Vec<TopicFilter>,
}

/// The messages in the log that are waiting for one session.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionBacklog {
    pub messages: u64,
    pub bytes: u64,
    /// If false, the counts are lower bounds.
    pub complete: bool,
}
