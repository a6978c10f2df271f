//! The health probes: `/livez`, `/readyz` and `/api/v1/node/safe-to-stop`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of one readiness check, shown as one line of `/readyz?verbose`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    pub name: String,
    pub ok: bool,
    pub detail: Option<String>,
}

/// What stopping a node would do to the Raft groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StopSafety {
    /// The verdict for all groups together.
    pub verdict: StopVerdict,
    /// The groups in which the node votes.
    pub groups: Vec<GroupSafety>,
}

/// Whether the other voters have a majority that has caught up (`safe`), will have one
/// (`catching_up`), or are too few (`no_majority`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StopVerdict {
    Safe,
    CatchingUp,
    NoMajority,
}

/// The other voters of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupSafety {
    /// The shard of the message log, or null for the metadata group.
    pub shard: Option<u8>,
    /// The verdict for this group.
    pub verdict: StopVerdict,
    /// The voters that have applied every committed entry.
    pub caught_up: Vec<String>,
    /// The voters that run, but have not.
    pub catching_up: Vec<String>,
    /// The voters with the alarm `store_damaged`, which must be rebuilt first.
    pub damaged: Vec<String>,
    /// The voters that do not respond, or are stopping.
    pub absent: Vec<String>,
}
