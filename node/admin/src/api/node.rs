//! The responding node's membership: `/api/v1/node`. A join or leave is started with one request,
//! and then polled as an [`Operation`].

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Code, Problem, Secret};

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

/// The running or most recently finished membership operation of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Operation {
    /// What the operation does.
    pub kind: OperationKind,
    /// Short human-readable name of the current step, such as `catching up`.
    pub step: String,
    /// Raft log entries replicated so far; null if the step does not report progress.
    pub done: Option<u64>,
    /// Raft log entries to replicate in total; null if the step does not report progress.
    pub total: Option<u64>,
    /// Why the last attempt at this step failed, if it did. The step is being retried.
    pub last_error: Option<String>,
    /// The outcome; null while the operation is running.
    pub finished: Option<OperationResult>,
}

/// The kind of a membership operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    /// Joining another core's cluster.
    Join,
    /// Leaving the cluster.
    Leave,
    /// Creating a new cluster.
    Init,
}

/// The outcome of a finished membership operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperationResult {
    /// Whether the operation succeeded.
    pub ok: bool,
    /// Human-readable summary of the outcome.
    pub message: String,
    /// Why the operation failed; null if it succeeded.
    pub error: Option<Problem>,
}

impl OperationResult {
    /// Returns the summary if the operation succeeded.
    pub fn into_result(self) -> Result<String, Problem> {
        if self.ok {
            return Ok(self.message);
        }
        let fallback = Problem::new(Code::Internal, self.message);
        Err(self.error.unwrap_or(fallback))
    }
}
