//! Changes the voters and learners of a running Raft group.
//!
//! Callers have already decided whether a node may join or leave. Changes are idempotent and can be
//! retried after a failure: each attempt inspects the current membership and performs only the
//! missing step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::{ChangeMembers, EmptyNode};
use quorate_model::ids::NodeId;
use tokio::time::Instant;

use crate::raft::group::Group;
use crate::raft::types::RaftMetrics;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("this node is not the leader; send the request to the leader")]
    NotLeader { leader: Option<NodeId> },
    #[error("node {node} is neither voter nor learner; add it as a learner first")]
    UnknownNode { node: NodeId },
    #[error("node {node} is still a voter; demote it to a learner first")]
    StillVoter { node: NodeId },
    #[error("a Raft group needs at least one voter")]
    NoVoters,
    #[error("node {node} is {lag} entries behind and would delay commits as a voter")]
    LearnerBehind { node: NodeId, lag: u64 },
    #[error("the membership change timed out; retry to resume it")]
    Timeout,
    #[error("this node is stopping")]
    Stopped,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    #[error("this node already has a Raft log or vote: it is or was a member of a group")]
    AlreadyFormed,
    #[error("node {node} cannot form a group that it is not a member of")]
    NotAMember { node: NodeId },
    #[error("this node is stopping")]
    Stopped,
}

/// A learner may be promoted to voter only if it lags by at most this many entries.
const MAX_PROMOTION_LAG_ENTRIES: u64 = 32;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The result of one attempt at a membership change. `Retry` asks for another look at the
/// membership, and does not imply a failure.
enum Attempt {
    Done,
    Retry,
}

pub(crate) async fn form(group: &Group, members: &BTreeSet<NodeId>) -> Result<(), FormError> {
    let ids: BTreeSet<u64> = members.iter().map(|node| node.get()).collect();
    match group.raft.initialize(ids).await {
        Ok(()) => Ok(()),
        Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Err(FormError::AlreadyFormed),
        // A plain set of voters is invalid only if it is empty.
        Err(RaftError::APIError(
            InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_),
        )) => {
            let node = group.node();
            Err(FormError::NotAMember { node })
        }
        Err(RaftError::Fatal(_)) => Err(FormError::Stopped),
    }
}

pub(crate) async fn add_learner(group: &Group, node: NodeId) -> Result<(), MembershipError> {
    retry_until_timeout(group, async || {
        let Some(metrics) = committed_leader_metrics(group)? else {
            return Ok(Attempt::Retry);
        };
        check_self_is_member(group, &metrics)?;
        if all_nodes(&metrics).contains(&node) {
            return Ok(Attempt::Done);
        }
        let change = ChangeMembers::AddNodes(BTreeMap::from([(node.get(), EmptyNode::new())]));
        propose_change(group, change).await
    })
    .await
}

/// Makes `voters` the set of voters, once the new ones have caught up as learners.
pub(crate) async fn change_voters(
    group: &Group,
    voters: &BTreeSet<NodeId>,
) -> Result<(), MembershipError> {
    if voters.is_empty() {
        return Err(MembershipError::NoVoters);
    }
    retry_until_timeout(group, async || {
        let Some(metrics) = committed_leader_metrics(group)? else {
            return Ok(Attempt::Retry);
        };
        check_self_is_member(group, &metrics)?;
        let membership = metrics.membership_config.membership();
        let target: BTreeSet<u64> = voters.iter().map(|node| node.get()).collect();
        // A single voter set equal to `target` means that joint consensus has ended too.
        if *membership.get_joint_config() == [target.clone()] {
            return Ok(Attempt::Done);
        }
        check_caught_up(&metrics, voters)?;
        // Demoted voters stay as learners: they keep receiving the log until they are removed, and
        // can be promoted again.
        propose_change(group, ChangeMembers::ReplaceAllVoters(target)).await
    })
    .await
}

pub(crate) async fn remove(group: &Group, node: NodeId) -> Result<(), MembershipError> {
    retry_until_timeout(group, async || {
        let Some(metrics) = committed_leader_metrics(group)? else {
            return Ok(Attempt::Retry);
        };
        let membership = metrics.membership_config.membership();
        // Checked before `check_self_is_member`, so that a leader can finish removing itself.
        if !all_nodes(&metrics).contains(&node) {
            return Ok(Attempt::Done);
        }
        check_self_is_member(group, &metrics)?;
        if membership.voter_ids().any(|voter| voter == node.get()) {
            return Err(MembershipError::StillVoter { node });
        }
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([node.get()]));
        propose_change(group, change).await
    })
    .await
}

/// Repeats `attempt` until it is done, fails permanently or times out. If a lagging learner caused
/// the timeout, that is reported instead of `Timeout`.
async fn retry_until_timeout<F, Fut>(group: &Group, attempt: F) -> Result<(), MembershipError>
where
    F: Fn() -> Fut,
    Fut: Future<Output = Result<Attempt, MembershipError>>,
{
    let deadline = Instant::now() + group.config.membership_timeout;
    let mut timeout_error = MembershipError::Timeout;
    loop {
        match tokio::time::timeout_at(deadline, attempt()).await {
            Ok(Ok(Attempt::Done)) => return Ok(()),
            Ok(Ok(Attempt::Retry)) => timeout_error = MembershipError::Timeout,
            Ok(Err(error @ MembershipError::LearnerBehind { .. })) => timeout_error = error,
            Ok(Err(error)) => return Err(error),
            Err(_) => return Err(timeout_error),
        }
        if Instant::now() + RETRY_DELAY >= deadline {
            return Err(timeout_error);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Submits `change` to openraft and waits for it to be committed.
async fn propose_change(
    group: &Group,
    change: ChangeMembers<u64, EmptyNode>,
) -> Result<Attempt, MembershipError> {
    group.wake().await;
    // `true` is openraft's `retain`: a demoted voter stays in the group as a learner.
    match group.raft.change_membership(change, true).await {
        // The change counts as done only once the metrics show it, which the next attempt checks.
        Ok(_) => Ok(Attempt::Retry),
        Err(RaftError::APIError(
            ClientWriteError::ForwardToLeader(forward)
            | ClientWriteError::LogEntryDiscarded(forward),
        )) => {
            let leader = forward.leader_id.map(NodeId::new);
            Err(MembershipError::NotLeader { leader })
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => match error {
            ChangeMembershipError::EmptyMembership(_) => Err(MembershipError::NoVoters),
            ChangeMembershipError::LearnerNotFound(error) => {
                let node = NodeId::new(error.node_id);
                Err(MembershipError::UnknownNode { node })
            }
            // Another change, or the first entry of this leader's term, has yet to commit.
            _ => Ok(Attempt::Retry),
        },
        Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_))) => Ok(Attempt::Retry),
        Err(RaftError::Fatal(_)) => Err(MembershipError::Stopped),
    }
}

/// Returns the leader's metrics, or `None` while the membership in them is not yet applied and
/// could still be lost in a leader change. Fails on a node that is not the leader.
fn committed_leader_metrics(group: &Group) -> Result<Option<RaftMetrics>, MembershipError> {
    let leader = group.leader();
    if leader != Some(group.node()) {
        return Err(MembershipError::NotLeader { leader });
    }
    let metrics = group.raft.metrics().borrow_watched().clone();
    let is_committed = *metrics.membership_config.log_id() <= metrics.last_applied;
    Ok(is_committed.then_some(metrics))
}

/// Fails if this node is no longer in the group. A removed leader steps down only after a
/// delay (`removed_leader_step_down`), and must not change the membership in the meantime.
fn check_self_is_member(group: &Group, metrics: &RaftMetrics) -> Result<(), MembershipError> {
    if all_nodes(metrics).contains(&group.node()) {
        return Ok(());
    }
    Err(MembershipError::NotLeader { leader: None })
}

fn all_nodes(metrics: &RaftMetrics) -> BTreeSet<NodeId> {
    let nodes = metrics.membership_config.nodes();
    nodes.map(|(node, _)| NodeId::new(*node)).collect()
}

/// Rejects new voters that lag too far. They would count towards the quorum size but could not
/// acknowledge new entries, so every commit would depend on the other voters.
fn check_caught_up(
    metrics: &RaftMetrics,
    voters: &BTreeSet<NodeId>,
) -> Result<(), MembershipError> {
    let current_voters: BTreeSet<_> = metrics.membership_config.voter_ids().collect();
    let members = all_nodes(metrics);
    let log_len = metrics.last_log_index.map_or(0, |index| index + 1);
    for &node in voters {
        if !members.contains(&node) {
            return Err(MembershipError::UnknownNode { node });
        }
        if current_voters.contains(&node.get()) {
            continue;
        }
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|replication| replication.get(&node.get()));
        let replicated_len = matched.copied().flatten().map_or(0, |id| id.index + 1);
        let lag = log_len.saturating_sub(replicated_len);
        if lag > MAX_PROMOTION_LAG_ENTRIES {
            return Err(MembershipError::LearnerBehind { node, lag });
        }
    }
    Ok(())
}
