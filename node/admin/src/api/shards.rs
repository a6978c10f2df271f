//! The number of the message log's session shards: `/api/v1/cluster/shards`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The shards that store messages for persistent sessions and shared groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionShards {
    /// The numbers of the shards that take new messages.
    pub current: Vec<u8>,
    /// The numbers of those that a resize has replaced. They keep what is yet to be consumed.
    pub closed: Vec<u8>,
    /// The shards that store streams, queues and sinks. A resize adds to them, up to 16.
    #[serde(default)]
    pub objects: Vec<u8>,
    /// How many more shards this cluster can create. A resize to N creates N.
    pub available: u8,
    /// Null unless a resize is in progress.
    pub resize: Option<ResizeProgress>,
}

/// How far a resize has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ResizeProgress {
    /// The number of new shards.
    pub target: u8,
    /// What the cluster is doing.
    pub stage: ResizeStage,
    /// The cores that have yet to create or hand over a replica of a new shard.
    pub awaited: Vec<String>,
}

/// Whether the new shards are being created (`replicating`), or the publishers move to them
/// (`switching`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ResizeStage {
    Replicating,
    Switching,
}

/// A new number of session shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResizeRequest {
    /// How many shards are to take new messages.
    pub shards: u8,
}
