//! Recovery from a lost quorum: `/api/v1/cluster/recovery`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub const RECOVERY_PATH: &str = "/api/v1/cluster/recovery";

/// What a recovery would do now, or how far a running one has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecoveryStatus {
    /// Null while a recovery is running.
    pub plan: Option<RecoveryPlan>,
    /// The bytes that a running recovery has copied; null if none is running.
    pub copied_bytes: Option<u64>,
}

/// What a recovery would keep and lose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecoveryPlan {
    /// Whether any Raft group has lost its majority.
    pub is_needed: bool,
    /// Names of the cores that respond.
    pub survivors: Vec<String>,
    /// Names of the cores that do not respond, and would be removed for good.
    pub lost: Vec<String>,
    /// The cluster state, followed by the shards of the message log.
    pub groups: Vec<RecoveryGroup>,
}

/// What is left of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecoveryGroup {
    /// Number of the shard; null for the cluster state.
    pub shard: Option<u8>,
    /// Whether a majority has survived, in which case nothing is lost.
    pub has_quorum: bool,
    /// Name of the survivor with the most complete copy; null if no survivor has one.
    pub source: Option<String>,
    /// Time of the last write that this copy is known to include, in RFC 3339 format.
    pub complete_until: Option<String>,
}

/// Request to recover without the cores that are lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoveryRequest {
    /// The `lost` cores of the plan. The request is refused if that set has changed.
    pub lost: Vec<String>,
}

/// How much data a backup or a recovered cluster holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataSummary {
    /// Number of MQTT users.
    pub users: u64,
    /// Number of ACL rules.
    pub rules: u64,
    /// Number of retained messages.
    pub retained: u64,
    /// Number of persistent sessions.
    pub sessions: u64,
    /// Number of streams, queues, sinks and sources.
    pub objects: u64,
    /// Number of messages in the message log.
    pub messages: u64,
}
