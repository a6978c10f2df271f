//! What the admin API shows of clients and persistent sessions.

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::UserName;
use crate::ids::{NodeId, Timestamp};
use crate::session::Subscription;
use crate::session::client_id::ClientId;
use crate::session::reader_id::ReaderId;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;
use crate::topic::reserved::object_topic;

/// Restricts a list of clients. The default selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClientSelector {
    /// Text that the client ID or the user name must contain.
    pub search: String,
    pub node: Option<NodeId>,
    pub is_connected: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClientReports {
    /// Each client with the node that owns it.
    pub clients: Vec<(ClientId, NodeId)>,
    /// The number of selected clients in the tenant, not only on this page.
    pub total: u64,
}

/// Describes a persistent session, or a logged group in the same terms.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionReport {
    pub reader: ReaderId,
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
    /// The first few subscriptions. Filled only when a single session was requested.
    pub filters: Vec<Subscription>,
    pub user: Option<UserName>,
    /// When the client was released because its node was down, unless it has connected since.
    pub node_down_at: Option<Timestamp>,
}

/// The messages in the log that are waiting for one session.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SessionBacklog {
    pub messages: u64,
    pub bytes: u64,
    /// If false, the counts are lower bounds.
    pub complete: bool,
}

/// Selects subscriptions by their filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubscriptionSelector {
    Matching(TopicName),
    /// `$queue/NAME` or `$stream/NAME` selects every subscription to that object.
    Exactly(TopicFilter),
}

impl SubscriptionSelector {
    pub fn selects(&self, filter: &TopicFilter) -> bool {
        match self {
            Self::Matching(topic) => filter.matches(topic),
            Self::Exactly(selected) => {
                selected == filter || object_topic(filter.as_str()) == Some(selected.as_str())
            }
        }
    }
}
