//! Routes: `/api/v1/routes`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::BacklogInfo;

/// One page of the cluster's routes, sorted by topic filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoutePage {
    /// The routes on this page.
    pub routes: Vec<RouteInfo>,
    /// Total number of filters across all pages.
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

/// One page of the shared subscription groups, sorted by filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupPage {
    /// The groups on this page.
    pub groups: Vec<GroupInfo>,
    /// Total number of selected groups across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A shared subscription group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupInfo {
    /// The full filter, `$share/GROUP/FILTER`.
    pub filter: String,
    /// Names of the nodes that have members.
    pub nodes: Vec<String>,
    /// Number of members on the nodes that responded.
    pub members: u64,
    /// Whether the group's messages are stored in the message log until they are acknowledged.
    pub stored: bool,
    /// The stored messages that no member has acknowledged; null unless they could be counted.
    #[serde(default)]
    pub backlog: Option<BacklogInfo>,
    /// Number of messages in the members' queues, for any of their subscriptions.
    #[serde(default)]
    pub queued: u64,
    /// Number of messages sent to members or queued for them. A node counts from 0 again when its
    /// last member has left.
    #[serde(default)]
    pub delivered: u64,
}
