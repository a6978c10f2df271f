//! Executes one plan of the Raft scenario.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_checkers::rng::Rng;
use quorate_core::{CoreMetrics, Role};

use crate::engine::driver::{Driver, Stepper};
use crate::engine::fault::FaultKind;
use crate::engine::oracle::Outcome;
use crate::engine::runtime::lock;
use crate::scenarios::raft::World;
use crate::scenarios::raft::invariants::RunRecord;
use crate::scenarios::raft::node::{MembershipChange, Node};
use crate::scenarios::raft::plan::Plan;

/// Time allowed for recovery: a few seconds for an election, plus a snapshot transfer or a change
/// of voters.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn run(plan: &Plan, record_timeline: bool) -> Outcome {
    let world = Arc::new(World::new(plan.clone(), Vec::new(), record_timeline));
    let mut driver = Driver::new(
        Arc::clone(&world),
        Rng::derive(plan.seed, &[2]),
        plan.sync_ms,
    );
    let mut nodes = Vec::new();
    for id in plan.nodes() {
        let node = Arc::new(Node::new(id, Arc::clone(&world)));
        driver.add_host(&node, |node, _| node.run());
        nodes.push(node);
    }
    let recovery = drive(&mut driver, &world, &nodes);
    let problems: Vec<String> = metrics(&nodes)
        .iter()
        .map(|metrics| format!("{metrics:?}"))
        .collect();
    let record = std::mem::take(&mut lock(&world.oracle).record);
    let objects = record.history.objects();
    let final_states = nodes.iter().filter_map(|node| node.final_state(&objects));
    let summary = RunRecord {
        history: record.history,
        journal: record.journal,
        final_states: final_states.collect(),
        recovery,
    };
    lock(&world.oracle).finish(&summary, recovery, &problems)
}

/// Returns the time that the cluster took to recover from the faults.
fn drive(driver: &mut Driver<Plan>, world: &World, nodes: &[Arc<Node>]) -> Option<Duration> {
    driver.start_load(world.plan.load_ms, &world.plan.faults);
    while driver.is_load_phase() {
        let started = driver.apply_faults().into_iter();
        lock(&world.state.membership_changes).extend(started.filter_map(membership_change));
        driver.step()?;
    }
    driver.heal();
    world.end_load();
    driver.wait_until(SETTLE_TIMEOUT, CHECK_INTERVAL, |_| {
        has_recovered(world, nodes)
    })
}

fn membership_change(fault: FaultKind) -> Option<MembershipChange> {
    match fault {
        FaultKind::AddLearner { node } => Some(MembershipChange::AddLearner(node)),
        FaultKind::ChangeVoters { voters } => Some(MembershipChange::ChangeVoters(voters)),
        FaultKind::RemoveLearner { node } => Some(MembershipChange::Remove(node)),
        _ => None,
    }
}

fn metrics(nodes: &[Arc<Node>]) -> Vec<CoreMetrics> {
    let cores = nodes.iter().filter_map(|node| node.core());
    cores.map(|core| core.metrics()).collect()
}

/// Whether every node is a voter, serves clients and has applied the leader's whole log. Requests
/// the membership changes needed to get there.
fn has_recovered(world: &World, nodes: &[Arc<Node>]) -> bool {
    let all_nodes: BTreeSet<u64> = nodes.iter().map(|node| node.id).collect();
    let metrics = metrics(nodes);
    let Some(leader) = metrics.iter().find(|metrics| metrics.role == Role::Leader) else {
        return false;
    };
    let voters: BTreeSet<u64> = leader.voters.iter().map(|node| node.get()).collect();
    if voters != all_nodes {
        promote_all_nodes(world, leader, &all_nodes);
        return false;
    }
    metrics.len() == all_nodes.len()
        && *lock(&world.state.recovered) == all_nodes
        && metrics.iter().all(|metrics| {
            metrics.applied == leader.last_log && metrics.last_log == leader.last_log
        })
}

/// Queues the membership changes that make every node a voter, undoing those of the plan. Does
/// nothing while earlier changes are still queued.
fn promote_all_nodes(world: &World, leader: &CoreMetrics, all_nodes: &BTreeSet<u64>) {
    let mut changes = lock(&world.state.membership_changes);
    if !changes.is_empty() {
        return;
    }
    let is_member = |node: &u64| {
        let mut members = leader.voters.iter().chain(&leader.learners);
        members.any(|member| member.get() == *node)
    };
    let non_members = all_nodes.iter().filter(|node| !is_member(node));
    changes.extend(non_members.map(|node| MembershipChange::AddLearner(*node)));
    changes.push_back(MembershipChange::ChangeVoters(all_nodes.clone()));
}
