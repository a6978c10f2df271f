//! The leader's side of joins and leaves: moves a Raft group's voters and learners towards the
//! replicated member table, one step at a time. A member that has asked to leave is marked
//! *retiring* in that table.
//!
//! A shard is reconciled with its active replicas in the layout instead of with all cores.
//!
//! A core joins the metadata group first and leaves it last. The reconciler keeps no state, so any
//! leader can finish a change that another one started.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::member::Member;
use quorate_model::cluster::rules::{RaftMembership, ReconcileStep, next_step};
use quorate_model::ids::NodeId;
use quorate_model::message_log::{PlacementEvent, ReplicaState, ShardPlacement};
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use tokio::sync::watch;

use crate::lease::service::LeaseService;
use crate::local::platform::{FaultPoint, Platform};
use crate::message_log::Shard;
use crate::message_log::shards::Shards;
use crate::metrics::{CoreMetrics, Role};
use crate::peers::client::Peers;
use crate::raft::group::Group;
use crate::raft::membership::{self, MembershipError};
use crate::state::core::Core;
use crate::state::members::name_or_id;

/// Polling interval when there is nothing to do and no membership change arrives.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Polling interval while a step is blocked, for example on a learner that is catching up.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// A learner counts as caught up when it lags the leader by at most this many entries.
const MAX_PROMOTION_LAG: u64 = 32;

pub(crate) enum ReconciledGroup {
    Metadata,
    Shard(Shard),
}

impl ReconciledGroup {
    fn group<'a>(&'a self, core: &'a Core) -> &'a Arc<Group> {
        match self {
            Self::Metadata => core.replica().group(),
            Self::Shard(shard) => shard.replica.group(),
        }
    }

    fn metrics(&self, core: &Core) -> CoreMetrics {
        match self {
            Self::Metadata => core.metrics(),
            Self::Shard(shard) => shard.replica.metrics(),
        }
    }

    /// The members to reconcile the group with, and a shard's placement. A shard's leader may lag
    /// behind the cluster state, so it reads linearizably, and gets no members if that fails.
    async fn members(&self, core: &Core) -> (Vec<Member>, Option<ShardPlacement>) {
        let Self::Shard(shard) = self else {
            return (
                core.read_local(|state| state.view().members().cloned().collect()),
                None,
            );
        };
        let read = core.read_with_timeout(COMMIT_TIMEOUT, |state| {
            let (members, placement) = shard_members(state.view(), shard.number)?;
            Some((members, Some(placement)))
        });
        read.await
            .ok()
            .and_then(|read| read.value)
            .unwrap_or_default()
    }

    /// Whether the local state shows that the group is a shard with nothing to change. If that state
    /// is outdated, a later round notices.
    fn is_settled_shard(&self, core: &Core, raft: &RaftMembership) -> bool {
        let Self::Shard(shard) = self else {
            return false;
        };
        let local = core.read_local(|state| shard_members(state.view(), shard.number));
        local.is_some_and(|(members, placement)| {
            placement.is_settled()
                && raft.voters.len() >= target_voter_count(&members)
                && next_step(members.iter(), raft).is_none()
        })
    }
}

/// The cores that are to store a shard, and its placement.
fn shard_members(view: &ClusterView, shard: u8) -> Option<(Vec<Member>, ShardPlacement)> {
    let placement = view.log_layout()?.shard(shard)?;
    let active = placement.nodes(|state| state == ReplicaState::Active);
    let members = active.filter_map(|node| view.member(node).cloned());
    Some((members.collect(), placement.clone()))
}

enum RoundOutcome {
    Idle,
    Blocked,
    Progressed,
}

pub(crate) struct Reconciler {
    pub(crate) peers: Peers,
    pub(crate) shards: Arc<Shards>,
    pub(crate) leases: Arc<LeaseService>,
    pub(crate) platform: Arc<dyn Platform>,
}

impl Reconciler {
    /// Reconciles `target` whenever this core is its leader. `changed` signals membership changes.
    pub(crate) async fn run(
        self: Arc<Self>,
        target: ReconciledGroup,
        mut changed: watch::Receiver<u64>,
    ) {
        loop {
            let delay = match self.reconcile_once(&target).await {
                RoundOutcome::Progressed => continue,
                RoundOutcome::Blocked => RETRY_INTERVAL,
                RoundOutcome::Idle => IDLE_INTERVAL,
            };
            tokio::select! {
                biased;
                result = changed.changed() => if result.is_err() { return },
                () = self.peers.core().sleep_aligned(delay) => {}
            }
        }
    }

    /// Executes the next membership change that is safe now, if there is one.
    async fn reconcile_once(&self, target: &ReconciledGroup) -> RoundOutcome {
        let peers = &self.peers;
        let core = self.peers.core();
        let metrics = target.metrics(core);
        if metrics.role != Role::Leader {
            return RoundOutcome::Idle;
        }
        let mut raft = RaftMembership {
            leader: metrics.node,
            voters: metrics.voters.clone(),
            learners: metrics.learners.clone(),
            caught_up: caught_up_nodes(&metrics),
            deferred_removals: BTreeSet::new(),
            deferred_demotions: BTreeSet::new(),
        };
        if !metrics.is_joint && target.is_settled_shard(core, &raft) {
            return RoundOutcome::Idle;
        }
        let (members, placement) = target.members(core).await;
        // The member table could not be read, or has not been written yet.
        if members.is_empty() {
            return RoundOutcome::Blocked;
        }
        loop {
            // `next_step` chooses a change. If the change is unsafe now, record that in `raft` so
            // that the next call chooses a different one.
            let Some(step) = next_step(members.iter(), &raft) else {
                if metrics.is_joint {
                    // A previous leader left the group in a joint configuration; complete that
                    // change.
                    let voters = raft.voters;
                    return self
                        .execute_step(target, ReconcileStep::Promote { voters })
                        .await;
                }
                if let (ReconciledGroup::Shard(shard), Some(placement)) = (target, &placement)
                    && placement.has(ReplicaState::Leaving)
                {
                    return release_replicas(core, shard, placement).await;
                }
                let has_deferred_step =
                    !raft.deferred_demotions.is_empty() || !raft.deferred_removals.is_empty();
                return if raft.voters.len() < target_voter_count(&members) || has_deferred_step {
                    RoundOutcome::Blocked
                } else {
                    RoundOutcome::Idle
                };
            };
            if let ReconcileStep::RemoveMember(node) = step
                && is_core(core, node)
                && !self.shards.is_removed_from_all(peers, node).await
            {
                // The core still belongs to a message log shard, so it must stay a member for now.
                raft.deferred_removals.insert(node);
                continue;
            }
            if let Some(placement) = &placement
                && would_lose_spread(core, &metrics, placement, &step)
            {
                let voters = placement.assigned();
                if can_replace_voters(peers, &raft, &voters).await {
                    return self.replace_voters(target, voters).await;
                }
                // A demotion is judged below, so that a failed core can still be removed.
                if let ReconcileStep::Promote { voters } = &step {
                    raft.caught_up.retain(|node| !voters.contains(node));
                    continue;
                }
            }
            if let ReconcileStep::Demote { voters } = &step
                && let Some(leaving_voter) = raft.voters.difference(voters).next().copied()
            {
                let awaits_successor = match &placement {
                    Some(placement) => {
                        awaits_successor(peers, placement, &raft, leaving_voter).await
                    }
                    None => false,
                };
                // Defer the demotion if the remaining voters have no reachable majority: they could
                // commit nothing, not even undo the change. For a shard, also defer it until a
                // joining core has been promoted, so that the number of replicas does not drop in
                // between.
                if awaits_successor || !is_majority_reachable(peers, voters).await {
                    raft.deferred_demotions.insert(leaving_voter);
                    continue;
                }
                // A leader that demoted itself would leave the group to an election timeout.
                let group = target.group(core);
                if leaving_voter == raft.leader && group.transfer_leadership().await {
                    return RoundOutcome::Blocked;
                }
            }
            if let ReconcileStep::Promote { voters } = &step {
                let new_voter = voters.difference(&raft.voters).next().copied();
                if let Some(new_voter) = new_voter
                    && !has_current_state(peers, new_voter).await
                {
                    raft.caught_up.remove(&new_voter);
                    continue;
                }
            }
            // A change of voters renews every promise, which would postpone a suspension.
            let changes_voters = matches!(
                step,
                ReconcileStep::Promote { .. } | ReconcileStep::Demote { .. }
            );
            let renews_promises = changes_voters && matches!(target, ReconciledGroup::Metadata);
            // No lease is renewed until a change that has begun is complete.
            if renews_promises && !metrics.is_joint && self.leases.expects_suspension() {
                return RoundOutcome::Blocked;
            }
            return self.execute_step(target, step).await;
        }
    }

    /// Changes several voters at once, by joint consensus.
    async fn replace_voters(
        &self,
        target: &ReconciledGroup,
        voters: BTreeSet<NodeId>,
    ) -> RoundOutcome {
        let group = target.group(self.peers.core());
        if !voters.contains(&group.node()) {
            group.wake().await;
            let mut successors = group.successors().into_iter();
            if let Some((successor, _)) = successors.find(|(node, _)| voters.contains(node)) {
                group.transfer_leadership_to(successor).await;
                return RoundOutcome::Blocked;
            }
        }
        self.execute_step(target, ReconcileStep::Promote { voters })
            .await
    }

    async fn execute_step(&self, target: &ReconciledGroup, step: ReconcileStep) -> RoundOutcome {
        let core = self.peers.core();
        let description = describe_step(core, &step);
        match target {
            ReconciledGroup::Metadata => {
                tracing::info!(step = description, "changing cluster membership");
            }
            ReconciledGroup::Shard(shard) => {
                tracing::debug!(
                    step = description,
                    shard = shard.number,
                    "changing message log shard membership"
                );
            }
        }
        let group = target.group(core);
        let result = match &step {
            ReconcileStep::AddLearner(node) => membership::add_learner(group, *node).await,
            ReconcileStep::Promote { voters } | ReconcileStep::Demote { voters } => {
                membership::change_voters(group, voters).await
            }
            ReconcileStep::RemoveLearner(node) => membership::remove(group, *node).await,
            ReconcileStep::RemoveMember(node) => return remove_member(core, *node).await,
        };
        match result {
            Ok(()) => {
                self.platform.fault_point(FaultPoint::RaftMembershipChanged);
                RoundOutcome::Progressed
            }
            Err(MembershipError::NotLeader { .. } | MembershipError::Stopped) => RoundOutcome::Idle,
            Err(error) => {
                tracing::warn!(step = description, %error, "Raft membership change failed; retrying");
                RoundOutcome::Blocked
            }
        }
    }
}

/// Whether a shard survives the loss of any zone now and with its planned voters, but would not
/// after `step`. With three voters in three zones, adding or removing any one loses the spread.
fn would_lose_spread(
    core: &Core,
    metrics: &CoreMetrics,
    placement: &ShardPlacement,
    step: &ReconcileStep,
) -> bool {
    let (ReconcileStep::Promote { voters } | ReconcileStep::Demote { voters }) = step else {
        return false;
    };
    let zones = core.read_local(|state| state.view().cores().zones);
    // In a joint configuration, `metrics.voters` is the union of both sets.
    let may_be_spread = metrics.is_joint || zones.is_spread(&metrics.voters);
    may_be_spread && zones.is_spread(&placement.assigned()) && !zones.is_spread(voters)
}

/// Whether all new `voters` have caught up, and a majority of `voters` responds.
async fn can_replace_voters(
    peers: &Peers,
    raft: &RaftMembership,
    voters: &BTreeSet<NodeId>,
) -> bool {
    for learner in voters.difference(&raft.voters) {
        if !raft.caught_up.contains(learner) || !has_current_state(peers, *learner).await {
            return false;
        }
    }
    is_majority_reachable(peers, voters).await
}

/// Whether a learner responds, and has applied about as much of the cluster state as this core. It
/// may have stored the log minutes earlier. As a voter it would raise the size of the quorum, but
/// could neither renew leases nor serve as the leader.
async fn has_current_state(peers: &Peers, learner: NodeId) -> bool {
    let revision = peers.core().read_local(|state| state.revision());
    let report = peers.fetch_report(learner).await;
    report.is_some_and(|report| revision.get().saturating_sub(report.applied) <= MAX_PROMOTION_LAG)
}

/// Whether `leaving_voter` must keep its vote until another core has been promoted. A core that is
/// leaving the cluster waits only while both are reachable.
async fn awaits_successor(
    peers: &Peers,
    placement: &ShardPlacement,
    raft: &RaftMembership,
    leaving_voter: NodeId,
) -> bool {
    // A released replica counts as a pending successor: none is assigned until it is deleted.
    let successors: Vec<NodeId> = placement
        .nodes(|state| state != ReplicaState::Leaving)
        .filter(|node| !raft.voters.contains(node))
        .collect();
    let stays_in_cluster = peers.core().read_local(|state| {
        state
            .view()
            .member(leaving_voter)
            .is_some_and(Member::is_staying_core)
    });
    if successors.is_empty() || stays_in_cluster {
        return !successors.is_empty();
    }
    if !peers.is_reachable(leaving_voter).await {
        return false;
    }
    for successor in successors {
        if peers.is_reachable(successor).await {
            return true;
        }
    }
    false
}

/// Lets the cores that have left the shard's Raft group delete their stores, once no remaining
/// voter could still count on their votes.
async fn release_replicas(core: &Core, shard: &Shard, placement: &ShardPlacement) -> RoundOutcome {
    let metrics = shard.replica.metrics();
    let is_reconciled = placement
        .nodes(ReplicaState::is_assigned)
        .eq(metrics.voters)
        && metrics.learners.is_empty()
        && !metrics.is_joint
        && shard.replica.group().is_membership_replicated();
    // A deposed leader would not know of a later membership.
    let confirmation = tokio::time::timeout(COMMIT_TIMEOUT, shard.replica.confirm_leadership());
    if is_reconciled && matches!(confirmation.await, Ok(Ok(()))) {
        let event = PlacementEvent::Reconciled {
            version: placement.version,
        };
        let command = Command::UpdatePlacement {
            shard: shard.number,
            event,
        };
        if let Err(error) = core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
            tracing::debug!(shard = shard.number, %error, "failed to release replicas; retrying");
        }
    }
    RoundOutcome::Blocked
}

pub(crate) async fn is_majority_reachable(peers: &Peers, voters: &BTreeSet<NodeId>) -> bool {
    let mut reachable = 0;
    for voter in voters {
        reachable += usize::from(peers.is_reachable(*voter).await);
    }
    reachable > voters.len() / 2
}

fn target_voter_count(members: &[Member]) -> usize {
    let should_vote = |member: &&Member| member.is_staying_core() && member.is_up();
    members.iter().filter(should_vote).count()
}

fn describe_step(core: &Core, step: &ReconcileStep) -> String {
    core.read_local(|state| {
        let name = |node: &NodeId| name_or_id(state, *node);
        match step {
            ReconcileStep::AddLearner(node) => format!("add {} as a learner", name(node)),
            ReconcileStep::Promote { voters } | ReconcileStep::Demote { voters } => {
                let names: Vec<String> = voters.iter().map(name).collect();
                format!("set voters to {}", names.join(", "))
            }
            ReconcileStep::RemoveMember(node) => format!("remove member {}", name(node)),
            ReconcileStep::RemoveLearner(node) => {
                format!("remove learner {}", name(node))
            }
        }
    })
}

fn is_core(core: &Core, node: NodeId) -> bool {
    let member = core.read_local(|state| state.view().member(node).map(|member| member.roles));
    member.is_some_and(|roles| roles.is_core())
}

async fn remove_member(core: &Core, node: NodeId) -> RoundOutcome {
    let command = Command::RemoveMember { node };
    match core.propose_with_timeout(command, COMMIT_TIMEOUT).await {
        Ok(committed) => match committed.reply.into_result() {
            Err(rejection) => {
                tracing::warn!(%node, %rejection, "removal of a leaving node was rejected; retrying");
                RoundOutcome::Blocked
            }
            Ok(_) => RoundOutcome::Progressed,
        },
        Err(error) => {
            tracing::warn!(%node, %error, "failed to commit removal of a leaving node; retrying");
            RoundOutcome::Blocked
        }
    }
}

fn caught_up_nodes(metrics: &CoreMetrics) -> BTreeSet<NodeId> {
    let last_index = metrics.last_log.unwrap_or(0);
    let is_caught_up = |index: u64| index + MAX_PROMOTION_LAG >= last_index;
    let matched = metrics.matched.iter();
    let caught_up = matched.filter(|(_, index)| index.is_some_and(is_caught_up));
    caught_up.map(|(node, _)| *node).collect()
}
