//! Removes this core (a Raft node) from its cluster, and requests the forced removal of other nodes
//! (`quorate cluster force-leave`). The leader carries out both.
//!
//! A leaving core keeps taking part in Raft until the others have removed it: a group of two cannot
//! shrink to one without the leaving core's vote.
//!
//! `CoreNode` is the public handle and `NodeInner` the state behind it, whose `operation` channel
//! publishes progress to the operator. `ActiveMember` holds the parts that run only while the node
//! is in a cluster; its `core` field is the handle to Raft and the replicated state. Each
//! `fault_point` marks a step at which tests can crash the node.
//!
//! `ActiveMember::status` is an `IncarnationStatus`: whether the cluster still accepts this run of
//! the node. `read_stale` reads the local copy of the replicated state, which may lag.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::LeaveRefusal;
use quorate_model::ids::NodeId;
use quorate_model::protocol::control::{ControlRefusal, ControlRequest, ControlResponse};
use tokio::time::Instant;

use crate::api::control;
use crate::membership::admission;
use crate::membership::join_error::JoinError;
use crate::membership::operation::{MembershipOperation, OperationError, OperationStep};
use crate::node::active_member::ActiveMember;
use crate::node::core_node::{CoreNode, NodeInner};
use crate::node::identity::MemberStage;
use crate::node::incarnation::IncarnationStatus;
use crate::node::platform::FaultPoint;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const ABORT_JOIN_CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// Why a leave or forced leave failed.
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

impl CoreNode {
    /// Starts leaving the cluster, or cancels a pending join (one that has not yet switched this
    /// node to the target cluster). [`CoreNode::watch_operation`] reports progress.
    pub async fn leave(&self) -> Result<(), LeaveError> {
        let node = self.clone();
        // `run_to_completion` uses a separate task, so that a cancelled caller cannot leave the
        // change half done. It returns `None` if the node stops first.
        let result = self
            .inner
            .run_to_completion(async move { node.start_leave().await });
        let stopping = || LeaveError::Node(String::from("this node is stopping"));
        result.await.unwrap_or_else(|| Err(stopping()))
    }

    async fn start_leave(&self) -> Result<(), LeaveError> {
        let inner = Arc::clone(&self.inner);
        let identity = inner.identity();
        if identity.pending_join.is_some() {
            let result = self.cancel_join().await;
            return result.map_err(|error| match error {
                // The join ended before it could be cancelled. If it succeeded, the node is still
                // busy becoming a voter.
                JoinError::Busy => LeaveError::Busy,
                other => LeaveError::Node(other.to_string()),
            });
        }
        let active = inner.active_member().ok_or(LeaveError::NotInCluster)?;
        let stage = identity.membership().map(|membership| &membership.stage);
        let awaits_promotion = match stage {
            Some(MemberStage::Member) => false,
            Some(MemberStage::Joining) => true,
            // `Forming`: this node is still creating the cluster.
            Some(MemberStage::Forming(_)) | None => return Err(LeaveError::Busy),
        };
        // A node that is still joining may leave without a quorum; see `leave_before_promotion`.
        if !awaits_promotion {
            self.check_quorum().await?;
        }
        // A leave may replace a running join as the current operation, but not a running leave.
        let is_started = inner.operation.send_if_modified(|operation| {
            let is_already_leaving = operation.as_ref().is_some_and(|operation| {
                operation.outcome.is_none() && !operation.step.is_joining()
            });
            if !is_already_leaving {
                let step = if awaits_promotion {
                    OperationStep::Leaving
                } else {
                    OperationStep::TransferringLeadership
                };
                *operation = Some(MembershipOperation::new(step));
            }
            !is_already_leaving
        });
        if !is_started {
            return Err(LeaveError::Busy);
        }
        let task_inner = Arc::clone(&inner);
        inner.spawn(async move {
            let leave = async {
                if awaits_promotion {
                    task_inner.leave_before_promotion(&active).await
                } else {
                    task_inner.leave_as_member(&active).await
                }
            };
            let outcome = tokio::select! {
                biased;
                () = task_inner.stopping() => return,
                outcome = leave => outcome.map_err(OperationError::from),
            };
            task_inner.operation.send_modify(|operation| {
                let operation =
                    operation.get_or_insert(MembershipOperation::new(OperationStep::Leaving));
                operation.outcome = Some(outcome);
            });
        });
        Ok(())
    }

    /// Asks the leader to remove an unreachable node, and waits until it is removed.
    pub async fn force_leave(&self, name: NodeName) -> Result<(), LeaveError> {
        let active = self.inner.active_member().ok_or(LeaveError::NotInCluster)?;
        self.check_quorum().await?;
        let deadline = Instant::now() + active.core.config().timing.leave_timeout;
        let target = find_member_id(&active, &name);
        let request = ControlRequest::ForceLeave { name: name.clone() };
        call_leader(&active, &request, deadline).await?;
        // The removal is committed. Wait for the leader to complete it, which takes the node out of
        // the member table. If the local state did not list the node, there is nothing to watch.
        while let Some(node) = target {
            let is_removed = active
                .core
                .read_stale(|state| state.view().member(node).is_none())
                .value;
            if is_removed {
                break;
            }
            if Instant::now() >= deadline {
                return Err(LeaveError::StillInProgress);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }
}

impl CoreNode {
    /// Fails fast, with the voter counts, if there is no quorum, instead of waiting for a timeout.
    async fn check_quorum(&self) -> Result<(), LeaveError> {
        let status = self.status().await.ok_or(LeaveError::NotInCluster)?;
        let (alive, needed) = (status.voters_alive(), status.voters_needed());
        if alive >= needed {
            return Ok(());
        }
        let voters = status.metrics.voters.len();
        let refusal = LeaveRefusal::NoQuorum {
            alive,
            voters,
            needed,
        };
        Err(LeaveError::Unavailable(refusal.to_string()))
    }
}

fn find_member_id(active: &ActiveMember, name: &NodeName) -> Option<NodeId> {
    let read = active.core.read_stale(|state| {
        let mut members = state.view().members();
        members
            .find(|member| member.name == *name)
            .map(|member| member.id)
    });
    read.value
}

impl NodeInner {
    /// Leaves as a full member, transferring leadership first if necessary. Returns a message for
    /// the operator.
    async fn leave_as_member(
        self: &Arc<Self>,
        active: &Arc<ActiveMember>,
    ) -> Result<String, LeaveError> {
        let node = active.node;
        let deadline = Instant::now() + active.core.config().timing.leave_timeout;
        // Set once the leader has committed the removal. From then on, a timeout means only that
        // the removal has not finished yet.
        let mut is_accepted = false;
        loop {
            let request = ControlRequest::Leave { node };
            let response = match call_leader(active, &request, deadline).await {
                Err(LeaveError::Unavailable(_)) if is_accepted => {
                    return Err(LeaveError::StillInProgress);
                }
                response => response?,
            };
            match response {
                // `MustTransferLeader`: this node is the leader, and must step down before leaving.
                ControlResponse::MustTransferLeader if Instant::now() >= deadline => {
                    let reason = "timed out transferring leadership to another core";
                    return Err(LeaveError::Unavailable(reason.to_owned()));
                }
                ControlResponse::MustTransferLeader => {
                    if !active.core.transfer_leadership().await {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
                ControlResponse::Removed => break,
                // `Leaving`: the leader has committed the removal and is carrying it out.
                _ => {
                    is_accepted = true;
                    self.operation
                        .send_replace(Some(MembershipOperation::new(OperationStep::Leaving)));
                    if self.wait_for_removal(active, deadline).await {
                        break;
                    }
                    if Instant::now() >= deadline {
                        return Err(LeaveError::StillInProgress);
                    }
                }
            }
            // Leadership has been handed over, or the leave request is about to be repeated.
            self.context.platform.fault_point(FaultPoint::LeaveRetrying);
        }
        self.context.platform.fault_point(FaultPoint::LeaveRemoved);
        // Record the removal durably, stop Raft and delete the local stores.
        self.handle_removal(active).await;
        Ok(String::from("left the cluster"))
    }

    /// Leaves a cluster that has admitted this node but has not finished promoting it.
    ///
    /// The node may know no leader, so it asks every core. If no core responds and the node is not
    /// a voter, it leaves unilaterally. To the cluster, it then looks like a failed machine.
    async fn leave_before_promotion(
        self: &Arc<Self>,
        active: &Arc<ActiveMember>,
    ) -> Result<String, LeaveError> {
        let deadline = Instant::now() + active.core.config().timing.join_abort_timeout;
        let mut got_response = false;
        loop {
            let responses = self.broadcast_leave(active).await;
            got_response |= !responses.is_empty();
            let is_removed = *active.status.borrow() == IncarnationStatus::Removed;
            if is_removed || responses.contains(&ControlResponse::Removed) {
                break;
            }
            if responses.contains(&ControlResponse::Leaving)
                && self.wait_for_removal(active, deadline).await
            {
                break;
            }
            for response in &responses {
                if let ControlResponse::Refused(ControlRefusal::NotAllowed { detail }) = response {
                    return Err(LeaveError::NotAllowed(detail.clone()));
                }
            }
            if Instant::now() < deadline {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            let unavailable = |reason: &str| Err(LeaveError::Unavailable(reason.to_owned()));
            if got_response {
                return unavailable("its cores are reachable but have not removed this node yet");
            }
            if active.core.metrics().voters.contains(&active.node) {
                return unavailable("this node is already a voter and no other core is reachable");
            }
            self.handle_removal(active).await;
            let name = &self.context.settings.name;
            return Ok(format!(
                "join cancelled: no core of the cluster is reachable; if the cluster still exists, \
                 run on one of its cores: quorate cluster force-leave {name}"
            ));
        }
        self.handle_removal(active).await;
        Ok(String::from("left the cluster"))
    }

    /// Sends a leave request to every other core that is listed in this node's stored identity or
    /// in the replicated state, and returns the responses that arrive.
    async fn broadcast_leave(&self, active: &ActiveMember) -> Vec<ControlResponse> {
        let node = active.node;
        let identity = self.identity();
        let stored_peers = identity
            .membership()
            .map(|membership| membership.peers.clone());
        let current_peers = active
            .core
            .read_stale(|state| admission::core_peers(state, node));
        let cores = stored_peers
            .into_iter()
            .flatten()
            .chain(current_peers.value);
        let cores: BTreeSet<NodeId> = cores.map(|core| core.node).collect();
        let request = ControlRequest::Leave { node };
        let request = &request;
        let calls = cores.into_iter().map(|core| async move {
            let response =
                control::call(&active.transport, core, request, ABORT_JOIN_CALL_TIMEOUT).await;
            response.ok()
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Waits for up to a second, or until about `deadline`, and returns whether this node was
    /// removed.
    async fn wait_for_removal(&self, active: &Arc<ActiveMember>, deadline: Instant) -> bool {
        let mut status = active.status.clone();
        let wait_until =
            (Instant::now() + 5 * RETRY_DELAY).min(deadline.max(Instant::now() + RETRY_DELAY));
        let removal = status.wait_for(|status| *status == IncarnationStatus::Removed);
        matches!(
            tokio::time::timeout_at(wait_until, removal).await,
            Ok(Ok(_))
        )
    }
}

/// Sends `request` to the current leader, retrying transient failures until `deadline`.
pub(crate) async fn call_leader(
    active: &Arc<ActiveMember>,
    request: &ControlRequest,
    deadline: Instant,
) -> Result<ControlResponse, LeaveError> {
    loop {
        let leader = active.core.metrics().leader;
        let response = match leader {
            Some(leader) if leader == active.node => {
                active.control.serve(leader, request.clone()).await
            }
            Some(leader) => {
                let mut status = active.status.clone();
                let result = tokio::select! {
                    biased;
                    // A removed node gets no more responses, so stop waiting.
                    _ = status.wait_for(|status| *status == IncarnationStatus::Removed) => {
                        return Ok(ControlResponse::Removed);
                    }
                    result = control::call(&active.transport, leader, request, CALL_TIMEOUT) => result,
                };
                match result {
                    Ok(ControlResponse::Refused(refusal)) => Err(refusal),
                    Ok(response) => Ok(response),
                    Err(detail) => Err(ControlRefusal::Unavailable { detail }),
                }
            }
            None => Err(ControlRefusal::Unavailable {
                detail: String::from("no leader is known"),
            }),
        };
        let reason = match response {
            Ok(response) => return Ok(response),
            Err(ControlRefusal::NotAllowed { detail }) => {
                return Err(LeaveError::NotAllowed(detail));
            }
            Err(ControlRefusal::UnknownNode { name }) => return Err(LeaveError::UnknownNode(name)),
            Err(ControlRefusal::Unavailable { detail }) => detail,
            Err(refusal) => refusal.to_string(),
        };
        if *active.status.borrow() == IncarnationStatus::Removed {
            return Ok(ControlResponse::Removed);
        }
        if Instant::now() + RETRY_DELAY >= deadline {
            return Err(LeaveError::Unavailable(reason));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
