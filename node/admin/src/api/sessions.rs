//! Persistent sessions: `/api/v1/sessions`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::SubscriptionInfo;

/// One page of the cluster's persistent sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PersistentSessionPage {
    /// The sessions on this page.
    pub sessions: Vec<PersistentSessionInfo>,
    /// Total number of selected sessions across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A persistent session, or a shared subscription group whose messages are stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PersistentSessionInfo {
    /// MQTT client ID, or the `$share/GROUP/FILTER` of a group.
    pub client: String,
    /// Name of the node that the client is connected to; null if it is offline.
    pub node: Option<String>,
    /// When the session expires unless the client reconnects, in RFC 3339 format; null if the
    /// client is connected or the session never expires.
    pub expires: Option<String>,
    /// Number of messages in the message log after the session's cursors, including those that do
    /// not match its subscriptions. A key that is confined to a tenant gets only those that match.
    pub lag: u64,
    /// The unconsumed messages that match its subscriptions; null if they were not counted.
    pub backlog: Option<BacklogInfo>,
    /// Number of subscriptions.
    pub subscriptions: u64,
    /// Subscribed topic filters, possibly truncated. Only populated for a single session.
    pub filters: Vec<String>,
    /// The subscriptions of `filters`, with their options.
    pub subscription_details: Vec<SubscriptionInfo>,
    /// Name of the user that the session belongs to; null if it is anonymous.
    pub user: Option<String>,
    /// When the client was found to be offline because its node had gone down, in RFC 3339 format;
    /// null if its latest connection did not end that way.
    pub node_down_at: Option<String>,
}

/// Gives a persistent session to another principal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SessionTransfer {
    /// MQTT client ID, which stays the same.
    pub client: String,
    /// Name of a stored user, or from a certificate, a JWT or the HTTP backend.
    pub to_user: String,
}

/// The outcome of dropping the persistent sessions of a principal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionsDropped {
    /// Name of the principal.
    pub user: String,
    /// Number of sessions that it had when the request arrived.
    pub dropped: u64,
    /// False if the cluster is still deleting them. None of them can be resumed meanwhile.
    pub complete: bool,
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
}

/// Messages that are undelivered to, or unacknowledged by, a persistent session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BacklogInfo {
    /// Number of messages.
    pub messages: u64,
    /// Total size of the messages, in bytes.
    pub bytes: u64,
    /// False if a shard did not respond in time, so that `messages` and `bytes` are lower bounds.
    pub complete: bool,
}
