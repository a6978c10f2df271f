//! Sessions that the cluster keeps for clients that come back.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Some of all sessions that outlive their connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PersistentSessionPage {
    pub sessions: Vec<PersistentSessionInfo>,
    /// Of all pages.
    pub total: u64,
    /// What the next page begins with; none on the last one.
    pub next: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PersistentSessionInfo {
    /// The id of its client.
    pub client: String,
    /// The node that its client is connected to; none if it is away.
    pub node: Option<String>,
    /// When the session is over if its client stays away, by RFC 3339; none while it is connected.
    pub ends: Option<String>,
    /// How many messages the cluster keeps that it is not past. Not all of them are for it.
    pub behind: u64,
    /// Those that are for it; none if that was not counted, or for a group.
    pub waiting: Option<BacklogInfo>,
    pub subscriptions: u64,
    /// The first of its topic filters; only where one session is shown.
    pub filters: Vec<String>,
}

/// Messages that wait for a client, or that it has not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BacklogInfo {
    pub messages: u64,
    pub bytes: u64,
    /// Not if there may be more.
    pub is_all: bool,
}
