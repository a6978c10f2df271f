//! Clients of all nodes, what they want, and who may not be one.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Some of all clients, in the order of their ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientPage {
    pub clients: Vec<ClientInfo>,
    /// Of all pages.
    pub total: u64,
    /// What the next page begins with; none on the last one.
    pub next: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientInfo {
    pub id: String,
    /// The name of the node that serves it.
    pub node: String,
    /// None while that node does not answer.
    pub session: Option<SessionInfo>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionInfo {
    pub connected: bool,
    /// None for a client that is not connected.
    pub address: Option<String>,
    pub user: Option<String>,
    /// The version of MQTT.
    pub protocol: String,
    /// How long it may be silent while it is connected; 0 if for ever.
    pub keepalive_timeout_s: u32,
    /// How long the session outlives its connection.
    pub expiry_s: u32,
    pub subscriptions: u64,
    /// Messages that wait until the client takes them.
    pub queued: u64,
    /// Messages that it has not acknowledged.
    pub inflight: u64,
    /// The first of its topic filters; only where one client is shown.
    pub filters: Vec<String>,
}

/// Some of all topic filters that anybody has subscribed to, in their order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoutePage {
    pub routes: Vec<RouteInfo>,
    /// Routes of all pages, one for each filter and node.
    pub total: u64,
    /// What the next page begins with; none on the last one.
    pub next: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RouteInfo {
    pub filter: String,
    /// The nodes whose clients have subscribed to it.
    pub nodes: Vec<String>,
}

/// Some of all bans, in their order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BanPage {
    pub bans: Vec<BanInfo>,
    pub total: u64,
    /// What the next page begins with; none on the last one.
    pub next: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BanInfo {
    /// `client:ID`, `user:NAME` or `address:IP`.
    pub who: String,
    pub reason: String,
    /// RFC 3339; none if it holds until it is lifted.
    pub until: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BanRequest {
    /// `client:ID`, `user:NAME` or `address:IP`.
    pub who: String,
    #[serde(default)]
    pub reason: String,
    /// How long it holds, in seconds; without it until it is lifted.
    pub ttl_s: Option<u64>,
}
