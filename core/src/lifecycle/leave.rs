//! Removes this core from its cluster, and requests the forced removal of other nodes (`quorate
//! cluster force-leave`). The leader carries out both.
//!
//! A leaving core keeps taking part in Raft until the others have removed it: a group of two cannot
//! shrink to one without the leaving core's vote.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::LeaveRefusal;
use quorate_model::ids::NodeId;
use quorate_model::protocol::control::{ControlRefusal, ControlRequest, ControlResponse};
use tokio::time::Instant;

use crate::lifecycle::active_member::ActiveMember;
use crate::lifecycle::driver::Lifecycle;
use crate::lifecycle::join::Joiner;
use crate::lifecycle::registration::IncarnationStatus;
use crate::local::context::NodeContext;
use crate::local::identity::MemberStage;
use crate::local::identity_store::IdentityStore;
use crate::local::platform::FaultPoint;
use crate::membership::join_error::JoinError;
use crate::membership::operation::{LeaveError, OperationError, OperationStatus, OperationStep};
use crate::state::members::core_peers;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const ABORT_JOIN_CALL_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) struct Leaver {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) identity: Arc<IdentityStore>,
    pub(crate) operation: OperationStatus,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) joiner: Arc<Joiner>,
}

impl Leaver {
    /// Starts leaving the cluster, or cancels a pending join.
    pub(crate) async fn leave(self: &Arc<Self>) -> Result<(), LeaveError> {
        let leaver = Arc::clone(self);
        let start = async move { leaver.start_leave().await };
        let result = self.lifecycle.run_to_completion(start).await;
        result.unwrap_or_else(|| Err(LeaveError::Node(String::from("this node is stopping"))))
    }

    async fn start_leave(self: &Arc<Self>) -> Result<(), LeaveError> {
        let identity = self.identity.get();
        if identity.pending_join.is_some() {
            let result = self.joiner.cancel_join().await;
            return result.map_err(|error| match error {
                // The join ended before it could be cancelled. If it succeeded, the node is still
                // busy becoming a voter.
                JoinError::Busy => LeaveError::Busy,
                other => LeaveError::Node(other.to_string()),
            });
        }
        let active = self
            .lifecycle
            .active_member()
            .ok_or(LeaveError::NotInCluster)?;
        let stage = identity.membership().map(|membership| &membership.stage);
        let awaits_promotion = match stage {
            Some(MemberStage::Member) => false,
            Some(MemberStage::Joining) => true,
            Some(MemberStage::Forming(_)) | None => return Err(LeaveError::Busy),
        };
        // A node that is still joining may leave without a quorum; see `leave_before_promotion`.
        if !awaits_promotion {
            check_quorum(&active).await?;
        }
        let step = if awaits_promotion {
            OperationStep::Leaving
        } else {
            OperationStep::TransferringLeadership
        };
        if !self.operation.try_begin_leave(step) {
            return Err(LeaveError::Busy);
        }
        let leaver = Arc::clone(self);
        self.lifecycle.tasks().spawn(async move {
            let outcome = if awaits_promotion {
                leaver.leave_before_promotion(&active).await
            } else {
                leaver.leave_as_member(&active).await
            };
            leaver
                .operation
                .finish(outcome.map_err(OperationError::from));
        });
        Ok(())
    }

    /// Leaves as a full member, transferring leadership first if necessary. Returns a message for
    /// the operator.
    async fn leave_as_member(&self, active: &Arc<ActiveMember>) -> Result<String, LeaveError> {
        let node = active.node();
        let deadline = Instant::now() + active.core().config().timing.leave_timeout;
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
                    if !active.core().transfer_leadership().await {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
                ControlResponse::Removed => break,
                // `Leaving`: the leader has committed the removal and is carrying it out.
                _ => {
                    is_accepted = true;
                    self.operation.begin(OperationStep::Leaving);
                    if wait_for_removal(active, deadline).await {
                        break;
                    }
                    if Instant::now() >= deadline {
                        return Err(LeaveError::StillInProgress);
                    }
                }
            }
            // Leadership has been handed over, or the leave request is about to be repeated.
            self.context.fault_point(FaultPoint::LeaveRetrying);
        }
        self.context.fault_point(FaultPoint::LeaveRemoved);
        self.lifecycle.handle_removal(active).await;
        Ok(String::from("left the cluster"))
    }

    /// Leaves a cluster that has admitted this node but has not finished promoting it.
    ///
    /// The node may know no leader, so it asks every core. If no core responds and the node is not
    /// a voter, it leaves unilaterally. To the cluster, it then looks like a failed machine.
    async fn leave_before_promotion(
        &self,
        active: &Arc<ActiveMember>,
    ) -> Result<String, LeaveError> {
        let deadline = Instant::now() + active.core().config().timing.join_abort_timeout;
        let mut got_response = false;
        loop {
            let responses = self.broadcast_leave(active).await;
            got_response |= !responses.is_empty();
            let is_removed = active.status() == IncarnationStatus::Removed;
            if is_removed || responses.contains(&ControlResponse::Removed) {
                break;
            }
            if responses.contains(&ControlResponse::Leaving)
                && wait_for_removal(active, deadline).await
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
            if active.core().metrics().voters.contains(&active.node()) {
                return unavailable("this node is already a voter and no other core is reachable");
            }
            self.lifecycle.handle_removal(active).await;
            let name = &self.context.settings.name;
            return Ok(format!(
                "join cancelled: no core of the cluster is reachable; if the cluster still exists, \
                 run on one of its cores: quorate cluster force-leave {name}"
            ));
        }
        self.lifecycle.handle_removal(active).await;
        Ok(String::from("left the cluster"))
    }

    /// Sends a leave request to every other core that is listed in this node's stored identity or
    /// in the replicated state, and returns the responses that arrive.
    async fn broadcast_leave(&self, active: &ActiveMember) -> Vec<ControlResponse> {
        let node = active.node();
        let identity = self.identity.get();
        let stored_peers = identity
            .membership()
            .map(|membership| membership.peers.clone());
        let current_peers = active.core().read_local(|state| core_peers(state, node));
        let cores = stored_peers.into_iter().flatten().chain(current_peers);
        let cores: BTreeSet<NodeId> = cores.map(|core| core.node).collect();
        let request = ControlRequest::Leave { node };
        let request = &request;
        let calls = cores.into_iter().map(|core| async move {
            let response = active
                .peers
                .call(core, request, ABORT_JOIN_CALL_TIMEOUT)
                .await;
            response.ok()
        });
        join_all(calls).await.into_iter().flatten().collect()
    }
}

/// Asks the leader to remove an unreachable node, and waits until it is removed.
pub(crate) async fn force_leave(active: &ActiveMember, name: NodeName) -> Result<(), LeaveError> {
    check_quorum(active).await?;
    let deadline = Instant::now() + active.core().config().timing.leave_timeout;
    let target = find_member_id(active, &name);
    let request = ControlRequest::ForceLeave { name: name.clone() };
    call_leader(active, &request, deadline).await?;
    // The removal is committed. Wait for the leader to complete it, which takes the node out of
    // the member table. If the local state did not list the node, there is nothing to watch.
    while let Some(node) = target {
        let is_removed = active
            .core()
            .read_local(|state| state.view().member(node).is_none());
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

/// Fails fast, with the voter counts, if there is no quorum, instead of waiting for a timeout.
async fn check_quorum(active: &ActiveMember) -> Result<(), LeaveError> {
    let status = active.queries.status().await;
    let alive = status.voters_alive();
    let needed = status.voters_needed();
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

fn find_member_id(active: &ActiveMember, name: &NodeName) -> Option<NodeId> {
    active.core().read_local(|state| {
        let mut members = state.view().members();
        members
            .find(|member| member.name == *name)
            .map(|member| member.id)
    })
}

/// Waits for up to a second, or until about `deadline`, and returns whether this node was
/// removed.
async fn wait_for_removal(active: &ActiveMember, deadline: Instant) -> bool {
    let mut status = active.watch_status();
    let wait_until =
        (Instant::now() + 5 * RETRY_DELAY).min(deadline.max(Instant::now() + RETRY_DELAY));
    let removal = status.wait_for(|status| *status == IncarnationStatus::Removed);
    matches!(
        tokio::time::timeout_at(wait_until, removal).await,
        Ok(Ok(_))
    )
}

/// Sends `request` to the current leader, retrying transient failures until `deadline`.
async fn call_leader(
    active: &ActiveMember,
    request: &ControlRequest,
    deadline: Instant,
) -> Result<ControlResponse, LeaveError> {
    loop {
        let leader = active.core().metrics().leader;
        let response = match leader {
            Some(leader) if leader == active.node() => {
                active.control.serve(leader, request.clone()).await
            }
            Some(leader) => {
                let mut status = active.watch_status();
                tokio::select! {
                    biased;
                    // A removed node gets no more responses, so stop waiting.
                    _ = status.wait_for(|status| *status == IncarnationStatus::Removed) => {
                        return Ok(ControlResponse::Removed);
                    }
                    result = active.peers.request(leader, request, CALL_TIMEOUT) => result,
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
        if active.status() == IncarnationStatus::Removed {
            return Ok(ControlResponse::Removed);
        }
        if Instant::now() + RETRY_DELAY >= deadline {
            return Err(LeaveError::Unavailable(reason));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
