//! Admin API type for making a node join a cluster through one of its cores (the nodes that run
//! Raft).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Secret;

/// Request to join another core's cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// A core of the cluster to join, as `name@host` or `name@host:port`.
    pub core: String,
    /// Join token created on that cluster. Not needed if the nodes share a secret (`node.cookie`).
    #[schema(value_type = Option<String>)]
    pub token: Option<Secret>,
    /// Allow the join to discard data that this node stored as a single-node cluster.
    #[serde(default)]
    pub wipe: bool,
}
