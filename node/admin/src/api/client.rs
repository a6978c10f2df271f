//! Admin API types for MQTT clients, routes and bans.
//!
//! Lists are paginated. A request's `from` query parameter names the entry at which its page
//! starts.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One page of the cluster's MQTT clients, sorted by client ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientPage {
    /// The clients on this page.
    pub clients: Vec<ClientInfo>,
    /// Total number of clients across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// An MQTT client and the node that serves it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientInfo {
    /// MQTT client ID.
    pub id: String,
    /// Name of the node that owns the client's session.
    pub node: String,
    /// Session details; null if the owning node did not report them.
    pub session: Option<SessionInfo>,
}

/// A client's session, as reported by the node that owns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionInfo {
    /// Whether the client is currently connected.
    pub connected: bool,
    /// Remote address and port; null if the client is offline.
    pub address: Option<String>,
    /// Authenticated user name; null for an anonymous client.
    pub user: Option<String>,
    /// MQTT protocol version, such as `5.0`.
    pub protocol: String,
    /// Seconds of inactivity after which the client is disconnected; 0 means no timeout.
    pub keepalive_timeout_s: u32,
    /// Session expiry interval: seconds for which the session outlives its connection.
    pub expiry_s: u32,
    /// Number of subscriptions.
    pub subscriptions: u64,
    /// Number of messages queued for delivery to the client.
    pub queued: u64,
    /// Number of messages sent to the client but not yet acknowledged.
    pub inflight: u64,
    /// Subscribed topic filters, possibly truncated. Only populated for a single client.
    pub filters: Vec<String>,
}

/// One page of the cluster's routes, sorted by topic filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoutePage {
    /// The routes on this page.
    pub routes: Vec<RouteInfo>,
    /// Total number of routes across all pages, counting each filter once per node.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A topic filter and the nodes that matching messages are forwarded to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RouteInfo {
    /// MQTT topic filter.
    pub filter: String,
    /// Names of the nodes that have subscribers for this filter.
    pub nodes: Vec<String>,
}

/// One page of the active bans, sorted by subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BanPage {
    /// The bans on this page.
    pub bans: Vec<BanInfo>,
    /// Total number of active bans across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A ban that prevents matching clients from connecting to any node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BanInfo {
    /// What is banned: `client:ID`, `user:NAME` or `address:IP`.
    pub subject: String,
    /// Reason given by the operator; may be empty.
    pub reason: String,
    /// Expiry time in RFC 3339 format; null if the ban lasts until it is removed.
    pub until: Option<String>,
}

/// Request to add a ban.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BanRequest {
    /// What to ban: `client:ID`, `user:NAME` or `address:IP`.
    pub subject: String,
    /// Free-form reason, shown when bans are listed.
    #[serde(default)]
    pub reason: String,
    /// Duration of the ban in seconds. If omitted, it lasts until it is removed.
    pub ttl_s: Option<u64>,
}
