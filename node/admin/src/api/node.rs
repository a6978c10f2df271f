//! Admin API type for making a node join a cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Secret;

/// Request to join another core's cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// A core of the cluster to join, as `name@host` or `name@host:port`.
    pub core: String,
    /// Join token created on that cluster. Not needed with a shared cookie or external CA.
    #[schema(value_type = Option<String>)]
    pub token: Option<Secret>,
    /// Allow the join to discard data that this node stored as a single-node cluster.
    #[serde(default)]
    pub wipe: bool,
}
