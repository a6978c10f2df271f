//! What a tenant uses of the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Rate;

/// What a tenant uses, on all nodes together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TenantUsage {
    pub connections: u64,
    /// Persistent sessions, whether or not their clients are connected.
    pub sessions: u64,
    pub users: u64,
    pub rules: u64,
    pub retained_messages: u64,
    /// Streams, queues, sinks and sources.
    pub objects: u64,
    pub stored_bytes: StoredBytes,
    /// What its clients publish.
    pub published: Rate,
    /// What its clients are sent.
    pub delivered: Rate,
}

/// What counts towards `max_stored_bytes`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoredBytes {
    /// The sum of the other fields.
    pub total: u64,
    pub retained: u64,
    /// Persistent sessions, their subscriptions, and shared subscriptions.
    pub sessions: u64,
    pub wills: u64,
    /// The messages that wait for those. The newest are not counted yet.
    pub backlog: u64,
    pub delayed: u64,
    /// What streams, queues, sinks and sources reserve with their size limits.
    pub objects: u64,
}
