//! The progress of a core (a node that runs Raft) in joining or leaving a cluster, as the admin API
//! reports it to operators.

use std::fmt;

use crate::membership::join_error::JoinError;
use crate::membership::leave::LeaveError;

/// The state of a running or finished join or leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipOperation {
    pub step: OperationStep,
    /// Raft log entries applied so far, while the node is catching up.
    pub progress: Option<OperationProgress>,
    /// Why the current step's last attempt failed.
    pub last_error: Option<String>,
    /// A success message or an error; `None` while the operation is running.
    pub outcome: Option<Result<String, OperationError>>,
}

/// The current step of an operation. A join takes the first four steps in order; a leave takes the
/// last two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationStep {
    /// Asking a core of the target cluster to admit this node.
    RequestingAdmission,
    /// Shutting down the cluster that this node had formed on its own, if any, and restarting as a
    /// member of the target cluster.
    SwitchingCluster,
    /// Replicating the cluster state as a learner.
    CatchingUp,
    /// Caught up, and waiting to be promoted to voter.
    Promoting,
    /// Cancelling a pending join.
    CancellingJoin,
    /// Transferring leadership to another core before leaving.
    TransferringLeadership,
    /// Waiting for the other cores to remove this node.
    Leaving,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperationProgress {
    pub done: u64,
    pub total: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Leave(#[from] LeaveError),
}

impl MembershipOperation {
    pub(crate) const fn new(step: OperationStep) -> Self {
        Self {
            step,
            progress: None,
            last_error: None,
            outcome: None,
        }
    }
}

impl OperationStep {
    pub const fn is_joining(self) -> bool {
        matches!(
            self,
            Self::RequestingAdmission | Self::SwitchingCluster | Self::CatchingUp | Self::Promoting
        )
    }
}

impl fmt::Display for OperationStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RequestingAdmission => "requesting admission",
            Self::SwitchingCluster => "switching to the new cluster",
            Self::CatchingUp => "catching up",
            Self::Promoting => "waiting for promotion to voter",
            Self::CancellingJoin => "cancelling the join",
            Self::TransferringLeadership => "transferring leadership",
            Self::Leaving => "leaving",
        })
    }
}
