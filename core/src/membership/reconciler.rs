//! Brings a Raft group to what the replicated state says, one step at a time:
//! the leader's part of joining and leaving. It remembers nothing, so it does
//! not matter which leader begins a change and which ends it.
//!
//! The cluster's own group goes first when a core comes, and last when it goes: who leaves it
//! has left the shards of the message log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::member::Member;
use quorate_model::cluster::rules::{RaftMembership, ReconcileStep, next_step};
use quorate_model::ids::NodeId;
use quorate_model::state::command::Command;
use tokio::sync::watch;

use crate::api::control::ControlService;
use crate::membership::names::name_or_id;
use crate::message_log::Shard;
use crate::message_log::shards;
use crate::metrics::{CoreMetrics, Role};
use crate::node::platform::FaultPoint;
use crate::raft::membership::{self, MembershipError};
use crate::raft::replica::Replica;
use crate::state::core::Core;

/// How often the leader looks when nothing tells it to.
const ROUND: Duration = Duration::from_millis(500);
/// While a step waits for something: a learner that catches up, a busy group.
const SOON: Duration = Duration::from_millis(100);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const CAUGHT_UP_ENTRIES: u64 = 32;

/// The group that is kept.
pub(crate) enum ReconciledGroup {
    Cluster,
    Shard(Shard),
}

impl ReconciledGroup {
    fn replica<'a>(&'a self, control: &'a ControlService) -> &'a Replica {
        match self {
            Self::Cluster => control.core.replica(),
            Self::Shard(shard) => &shard.replica,
        }
    }

    /// By whom the group goes. For a shard, who is to leave is gone already. Its leader may know
    /// less than others of the members: it asks, and has none if there is no answer.
    async fn members(&self, control: &ControlService) -> Vec<Member> {
        let core = &control.core;
        match self {
            Self::Cluster => {
                let members = core.read_stale(|state| state.view().members().cloned().collect());
                members.value
            }
            Self::Shard(_) => {
                let members = core.read_within(COMMIT_TIMEOUT, |state| {
                    let members = state.view().members().filter(|member| !member.retiring);
                    members.cloned().collect()
                });
                members.await.map_or_else(|_| Vec::new(), |read| read.value)
            }
        }
    }
}

pub(crate) async fn run(
    control: Arc<ControlService>,
    kept: ReconciledGroup,
    mut changed: watch::Receiver<u64>,
) {
    loop {
        let pause = match round(&control, &kept).await {
            Round::Done => Duration::ZERO,
            Round::Waiting => SOON,
            Round::Nothing => ROUND,
        };
        if pause.is_zero() {
            continue;
        }
        tokio::select! {
            biased;
            it = changed.changed() => if it.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

enum Round {
    Nothing,
    Waiting,
    Done,
}

async fn round(control: &ControlService, kept: &ReconciledGroup) -> Round {
    let metrics = kept.replica(control).metrics();
    if metrics.role != Role::Leader {
        return Round::Nothing;
    }
    let members = kept.members(control).await;
    if members.is_empty() {
        return Round::Waiting;
    }
    let mut tier = RaftMembership {
        leader: metrics.node,
        voters: metrics.voters.clone(),
        learners: metrics.learners.clone(),
        caught_up: caught_up(&metrics),
        needed: BTreeSet::new(),
        lingering: BTreeSet::new(),
    };
    loop {
        let Some(step) = next_step(members.iter(), &tier) else {
            if metrics.is_joint {
                // Whoever led before left a change half done.
                let voters = tier.voters;
                return take(control, kept, ReconcileStep::Promote { voters }).await;
            }
            let is_awaiting = !tier.lingering.is_empty() || !tier.needed.is_empty();
            return if tier.voters.len() < wanted(&members) || is_awaiting {
                Round::Waiting
            } else {
                Round::Nothing
            };
        };
        if let ReconcileStep::Remove(node) = step
            && is_core(&control.core, node)
            && !shards::are_without(control, node).await
        {
            // The message log would miss it.
            tier.needed.insert(node);
            continue;
        }
        if let ReconcileStep::Demote { voters } = &step
            && let Some(leaver) = tier.voters.difference(voters).next().copied()
        {
            let is_shard = matches!(kept, ReconciledGroup::Shard(_));
            // The others could decide nothing without it, and could not have it back. Or messages
            // would be on fewer disks until a newcomer has them.
            if !most_answer(control, voters).await
                || is_shard && has_successor(control, &members, &tier, leaver).await
            {
                tier.lingering.insert(leaver);
                continue;
            }
        }
        if let ReconcileStep::Promote { voters } = &step {
            let newcomer = voters.difference(&tier.voters).next().copied();
            if let Some(newcomer) = newcomer
                && control.ask_report(newcomer).await.is_none()
            {
                // A voter that does not answer would be missed at once.
                tier.caught_up.remove(&newcomer);
                continue;
            }
        }
        return take(control, kept, step).await;
    }
}

/// Whether the core is there, and so is another one that is about to get its vote.
async fn has_successor(
    control: &ControlService,
    members: &[Member],
    tier: &RaftMembership,
    leaver: NodeId,
) -> bool {
    if !answers(control, leaver).await {
        return false;
    }
    let is_coming = |member: &&Member| {
        member.is_staying_core() && member.is_up() && !tier.voters.contains(&member.id)
    };
    for newcomer in members.iter().filter(is_coming) {
        if answers(control, newcomer.id).await {
            return true;
        }
    }
    false
}

pub(crate) async fn most_answer(control: &ControlService, voters: &BTreeSet<NodeId>) -> bool {
    let mut count = 0;
    for voter in voters {
        count += usize::from(answers(control, *voter).await);
    }
    count > voters.len() / 2
}

async fn answers(control: &ControlService, node: NodeId) -> bool {
    node == control.core.node() || control.ask_report(node).await.is_some()
}

fn wanted(members: &[Member]) -> usize {
    let is_wanted = |member: &&Member| member.roles.is_core() && !member.retiring && member.is_up();
    members.iter().filter(is_wanted).count()
}

fn in_words(core: &Core, step: &ReconcileStep) -> String {
    let told = core.read_stale(|state| {
        let name = |node: &NodeId| name_or_id(state, *node);
        match step {
            ReconcileStep::AddLearner(node) => format!("{} is to receive the log", name(node)),
            ReconcileStep::Promote { voters } | ReconcileStep::Demote { voters } => {
                let names: Vec<String> = voters.iter().map(name).collect();
                format!("the voters are to be {}", names.join(", "))
            }
            ReconcileStep::Remove(node) => format!("{} is to be no member any more", name(node)),
            ReconcileStep::RemoveLearner(node) => {
                format!("{} is to receive no log any more", name(node))
            }
        }
    });
    told.value
}

async fn take(control: &ControlService, kept: &ReconciledGroup, step: ReconcileStep) -> Round {
    let core = &control.core;
    let what = in_words(core, &step);
    match kept {
        ReconciledGroup::Cluster => tracing::info!(step = what, "changing the core tier"),
        ReconciledGroup::Shard(shard) => {
            tracing::debug!(
                step = what,
                shard = shard.number,
                "changing the message log"
            );
        }
    }
    let group = kept.replica(control).group();
    let result = match &step {
        ReconcileStep::AddLearner(node) => membership::add_learner(group, *node).await,
        ReconcileStep::Promote { voters } | ReconcileStep::Demote { voters } => {
            membership::change_voters(group, voters).await
        }
        ReconcileStep::RemoveLearner(node) => membership::remove(group, *node).await,
        ReconcileStep::Remove(node) => return remove(core, *node).await,
    };
    match result {
        Ok(()) => {
            control.surroundings.reach(FaultPoint::TierChanged);
            Round::Done
        }
        Err(MembershipError::NotLeader { .. } | MembershipError::Stopped) => Round::Nothing,
        Err(error) => {
            tracing::warn!(?step, %error, "the core tier is not as it should be yet");
            Round::Waiting
        }
    }
}

fn is_core(core: &Core, node: NodeId) -> bool {
    let member = core.read_stale(|state| state.view().member(node).map(|it| it.roles));
    member.value.is_some_and(|roles| roles.is_core())
}

async fn remove(core: &Core, node: NodeId) -> Round {
    let command = Command::RemoveMember { node };
    match core.propose_within(command, COMMIT_TIMEOUT).await {
        Ok(committed) => match committed.reply.granted() {
            Err(rejection) => {
                tracing::warn!(%node, %rejection, "a node that leaves is not removed");
                Round::Waiting
            }
            Ok(_) => Round::Done,
        },
        Err(error) => {
            tracing::warn!(%node, %error, "a node that leaves is not removed yet");
            Round::Waiting
        }
    }
}

/// By the leader's own account.
fn caught_up(metrics: &CoreMetrics) -> BTreeSet<NodeId> {
    let end = metrics.last_log.map_or(0, |last| last.get());
    let is_close = |has: &Option<quorate_model::ids::Revision>| {
        has.is_some_and(|has| has.get() + CAUGHT_UP_ENTRIES >= end)
    };
    let matched = metrics.matched.iter().filter(|(_, has)| is_close(has));
    matched.map(|(node, _)| *node).collect()
}
