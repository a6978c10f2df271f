//! Active alarms: `/api/v1/cluster/alarms`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A condition that needs an operator's attention. It is listed for as long as it holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// The kind of condition, such as `no_quorum` or `node_down`.
    pub name: String,
    /// How urgent it is.
    pub severity: Severity,
    /// Name of the node that it concerns; null if it concerns the whole cluster.
    pub node: Option<String>,
    /// What is wrong.
    pub summary: String,
    /// What to do about it. Commands and configuration keys are in backquotes.
    pub action: String,
}

/// Whether clients are affected now (`critical`), or may be if nothing is done (`warning`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Critical,
    Warning,
}
