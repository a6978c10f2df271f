//! The progress of this core's join or leave, as the admin API reports it to operators.

use std::fmt;

use quorate_model::cluster::node_name::NodeName;
use tokio::sync::watch;

use crate::membership::join_error::JoinError;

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
    CancellingJoin,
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

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaveError {
    #[error("this node is not in a cluster")]
    NotInCluster,
    #[error("this node is already joining or leaving a cluster")]
    Busy,
    #[error("{0}")]
    NotAllowed(String),
    #[error("there is no node {0} in the cluster")]
    UnknownNode(NodeName),
    #[error("the cluster is unavailable: {0}")]
    Unavailable(String),
    /// The removal is committed, but waiting for it timed out. The leader will complete it.
    #[error(
        "the node's removal is still in progress; other cores may have to replicate its messages \
         first"
    )]
    StillInProgress,
    /// A local failure, such as a disk error.
    #[error("{0}")]
    Node(String),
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

/// The running or most recent join or leave. Decides which of the two takes precedence.
#[derive(Clone, Default)]
pub(crate) struct OperationStatus(watch::Sender<Option<MembershipOperation>>);

impl OperationStatus {
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<MembershipOperation>> {
        self.0.subscribe()
    }

    pub(crate) fn get(&self) -> Option<MembershipOperation> {
        self.0.borrow().clone()
    }

    pub(crate) fn begin(&self, step: OperationStep) {
        self.0.send_replace(Some(MembershipOperation::new(step)));
    }

    /// Begins another request for admission. The previous attempt's error stays visible.
    pub(crate) fn begin_attempt(&self) {
        self.0.send_modify(|operation| {
            let last_error = operation.take().and_then(|operation| operation.last_error);
            *operation = Some(MembershipOperation {
                last_error,
                ..MembershipOperation::new(OperationStep::RequestingAdmission)
            });
        });
    }

    /// A leave may replace a running join, but not a running leave. Returns whether it has begun.
    pub(crate) fn try_begin_leave(&self, step: OperationStep) -> bool {
        self.replace_unless(MembershipOperation::new(step), |current| {
            current.outcome.is_none() && !current.step.is_joining()
        })
    }

    /// Reports a join that has succeeded without requesting admission, unless an operation is
    /// running. Returns whether it has.
    pub(crate) fn try_skip_join(&self, message: String) -> bool {
        let skipped = MembershipOperation {
            outcome: Some(Ok(message)),
            ..MembershipOperation::new(OperationStep::RequestingAdmission)
        };
        self.replace_unless(skipped, |current| current.outcome.is_none())
    }

    /// Publishes join progress, unless a leave has started since.
    pub(crate) fn publish_join_progress(&self, next: MembershipOperation) {
        self.replace_unless(next, |current| !current.step.is_joining());
    }

    /// Records why a join attempt failed. Returns whether that differs from the previous error.
    pub(crate) fn record_retry(&self, error: &JoinError) -> bool {
        let error = Some(error.to_string());
        self.0.send_if_modified(|operation| {
            let step = OperationStep::RequestingAdmission;
            let operation = operation.get_or_insert(MembershipOperation::new(step));
            let is_changed = operation.last_error != error;
            operation.last_error = error;
            is_changed
        })
    }

    pub(crate) fn finish(&self, outcome: Result<String, OperationError>) {
        self.0.send_modify(|operation| {
            if let Some(operation) = operation {
                operation.outcome = Some(outcome);
            }
        });
    }

    pub(crate) fn cancel_join(&self, message: String) {
        self.0.send_replace(Some(MembershipOperation {
            outcome: Some(Ok(message)),
            ..MembershipOperation::new(OperationStep::CancellingJoin)
        }));
    }

    /// Ends a join that is still running with `error`.
    pub(crate) fn abort_join(&self, error: JoinError) {
        self.0.send_if_modified(|operation| match operation {
            Some(operation) if operation.outcome.is_none() && operation.step.is_joining() => {
                operation.outcome = Some(Err(error.into()));
                true
            }
            _ => false,
        });
    }

    fn replace_unless(
        &self,
        next: MembershipOperation,
        keep: fn(&MembershipOperation) -> bool,
    ) -> bool {
        self.0.send_if_modified(|operation| {
            let is_replaced = !operation.as_ref().is_some_and(keep);
            if is_replaced {
                *operation = Some(next);
            }
            is_replaced
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leave_takes_precedence_over_a_running_join() {
        let status = OperationStatus::default();
        status.begin(OperationStep::CatchingUp);
        assert!(status.try_begin_leave(OperationStep::Leaving));
        assert!(!status.try_begin_leave(OperationStep::TransferringLeadership));
        status.publish_join_progress(MembershipOperation::new(OperationStep::Promoting));
        status.abort_join(JoinError::Removed);
        assert_eq!(
            status.get(),
            Some(MembershipOperation::new(OperationStep::Leaving))
        );
        status.finish(Err(LeaveError::StillInProgress.into()));
        assert!(status.try_begin_leave(OperationStep::Leaving));
    }

    #[test]
    fn repeated_error_is_not_new_in_the_next_attempt() {
        let status = OperationStatus::default();
        assert!(status.record_retry(&JoinError::Busy));
        status.begin_attempt();
        assert!(!status.record_retry(&JoinError::Busy));
        assert!(status.record_retry(&JoinError::Removed));
    }
}
