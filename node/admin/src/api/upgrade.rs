//! Rolling upgrades: `/api/v1/cluster/upgrade`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How far a rolling upgrade has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UpgradeStatus {
    /// The version of the formats and features in use. Only finalizing raises it.
    pub cluster_version: u16,
    /// The newest cluster version that any member supports.
    pub target_version: u16,
    /// What remains to be done.
    pub state: UpgradeState,
    /// All members, sorted by name.
    pub nodes: Vec<UpgradeNode>,
    /// What finalizing will make the cluster refuse, as far as the answering core's own disk shows.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Whether there is nothing to finalize (`current`), some nodes have yet to be upgraded
/// (`in_progress`), or all have been (`ready_to_finalize`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeState {
    Current,
    InProgress,
    ReadyToFinalize,
}

/// The release that a member ran when it last registered with the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UpgradeNode {
    /// Node name, as `name@host`.
    pub name: String,
    /// Quorate version of the node.
    pub version: String,
    /// The newest cluster version that it supports.
    pub max_cluster_version: u16,
    /// Whether it must be upgraded before the upgrade can be finalized.
    pub is_blocking: bool,
}
