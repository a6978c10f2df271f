//! Driver of the simulator's Raft scenario: executes one plan (load and fault schedule) on a
//! cluster of bare cores, which are Raft nodes without an MQTT broker.
//!
//! It steps the simulation, applies the faults that are active at each tick, then heals all faults
//! and waits for the cluster to recover. A run stops at the first invariant violation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::{CoreMetrics, Role};

use crate::coverage::Coverage;
use crate::event::Observation;
use crate::fault::{Conditions, FaultKind};
use crate::invariants::{FinalState, RECOVERY_TIMEOUT};
use crate::network::address;
use crate::node::{MembershipChange, Node, World};
use crate::oracle::{NO_PANICS, Violation};
use crate::panics;
use crate::plan::Plan;
use crate::runtime::lock;
use crate::simulation::{self, TICK};
use quorate_checkers::rng::Rng;
use quorate_model::mutant::ActiveMutant;

/// How often to check whether the cluster has recovered.
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The result and statistics of one run.
#[derive(Debug, Clone, Default)]
pub struct RunOutcome {
    pub violation: Option<Violation>,
    /// Hash of all events. Equal plans produce equal hashes.
    pub trace_hash: u64,
    pub event_count: u64,
    pub operations: usize,
    /// Number of client operations that received a response.
    pub acknowledged: usize,
    /// Highest Raft log index that any node applied.
    pub entries: u64,
    pub simulated: Duration,
    /// Time from the end of the faults to full recovery; `None` if the cluster did not recover.
    pub recovery: Option<Duration>,
    /// Which situations of interest the run reached.
    pub coverage: Coverage,
    /// Human-readable events; empty unless the run was asked to record them.
    pub timeline: Vec<String>,
}

/// Runs `plan` to completion or to the first invariant violation. `mutant` selects a bug to inject.
pub fn run(plan: &Plan, mutant: ActiveMutant, record_timeline: bool) -> RunOutcome {
    let world = Arc::new(World::new(plan.clone(), mutant, record_timeline));
    let mut cluster = Cluster::new(world.clone());
    let recovery = cluster.run();
    let final_states = cluster.final_states();
    // If the run failed, add each node's Raft metrics to the timeline to help diagnose it.
    if recovery.is_none() {
        for (_, metrics) in cluster.metrics() {
            cluster.record_fault(format!("{metrics:?}"));
        }
    }
    let mut oracle = lock(&world.oracle);
    if oracle.violation().is_none() {
        oracle.finish(&final_states, recovery);
    }
    let operations = oracle.history.operations();
    RunOutcome {
        violation: oracle.violation().cloned(),
        trace_hash: oracle.trace.hash(),
        event_count: oracle.trace.event_count(),
        operations: operations.len(),
        acknowledged: operations
            .iter()
            .filter(|operation| operation.acknowledged().is_some())
            .count(),
        // The journal records the committed values at each revision (Raft log index).
        entries: oracle.journal.last_revision().unwrap_or(0),
        simulated: cluster.sim.elapsed(),
        recovery,
        coverage: oracle.coverage.coverage(),
        timeline: oracle.timeline().to_vec(),
    }
}

struct Cluster {
    /// State shared with the nodes, including the *oracle*, which receives every event and checks
    /// the invariants.
    world: Arc<World>,
    sim: turmoil::Sim<'static>,
    nodes: Vec<Arc<Node>>,
    /// The lasting effects of the faults that are currently active.
    conditions: Conditions,
    rng: Rng,
}

impl Cluster {
    fn new(world: Arc<World>) -> Self {
        let plan = &world.plan;
        // The 2 is an arbitrary label. It gives the driver a random stream that is independent of
        // the others derived from the same seed.
        let mut rng = Rng::derive(plan.seed, &[2]);
        let mut sim = simulation::build(&mut rng);
        let nodes: Vec<Arc<Node>> = plan
            .nodes()
            .into_iter()
            .map(|id| Arc::new(Node::new(id, world.clone())))
            .collect();
        for node in &nodes {
            let node = node.clone();
            sim.host(address(node.id), move || node.clone().run());
        }
        Self {
            world,
            sim,
            nodes,
            conditions: Conditions::default(),
            rng,
        }
    }

    /// Runs the load phase, then heals all faults. Returns the time taken to recover, or `None`
    /// after a violation or timeout.
    fn run(&mut self) -> Option<Duration> {
        let load_duration = Duration::from_millis(self.world.plan.load_ms);
        while self.sim.elapsed() < load_duration {
            self.apply_faults();
            if !self.step() {
                return None;
            }
        }
        self.apply_conditions(Conditions::default());
        self.restart_stopped();
        self.world.finish_load();
        while self.sim.elapsed() <= load_duration + RECOVERY_TIMEOUT {
            if !self.step() {
                return None;
            }
            if self.is_recovery_check_due() && self.has_recovered() {
                return Some(self.sim.elapsed().saturating_sub(load_duration));
            }
        }
        None
    }

    /// Advances the simulation by one tick. Returns `false` once an invariant is violated.
    fn step(&mut self) -> bool {
        lock(&self.world.oracle).set_time(self.sim.elapsed());
        let result = self.sim.step();
        if let Some(detail) = panics::first_panic() {
            lock(&self.world.oracle).fail(NO_PANICS, detail);
        }
        if let Err(error) = result {
            let detail = format!("a node failed: {error}");
            lock(&self.world.oracle).fail("nodes stop only on disk failure", detail);
        }
        lock(&self.world.oracle).violation().is_none()
    }

    fn is_recovery_check_due(&self) -> bool {
        self.sim
            .elapsed()
            .as_millis()
            .is_multiple_of(RECOVERY_CHECK_INTERVAL.as_millis())
    }

    fn metrics(&self) -> impl Iterator<Item = (u64, CoreMetrics)> {
        self.nodes
            .iter()
            .filter_map(|node| Some((node.id, node.core()?.metrics())))
    }

    fn final_states(&self) -> Vec<FinalState> {
        // Each node reports its final value of everything that the clients operated on.
        let objects = lock(&self.world.oracle).history.objects();
        let nodes = self.nodes.iter();
        nodes
            .filter_map(|node| node.final_state(&objects))
            .collect()
    }

    /// Starts the faults that begin during the coming tick, and applies the conditions of all that
    /// overlap it.
    fn apply_faults(&mut self) {
        let now_ms = self.sim.elapsed().as_millis() as u64;
        let step_ms = TICK.as_millis() as u64;
        let world = self.world.clone();
        let faults = &world.plan.faults;
        for fault in faults {
            if now_ms <= fault.from_ms && fault.from_ms < now_ms + step_ms {
                self.start_fault(&fault.kind);
            }
        }
        let active = faults
            .iter()
            .filter(|fault| fault.from_ms < now_ms + step_ms && now_ms < fault.to_ms)
            .map(|fault| &fault.kind);
        let conditions = Conditions::from_faults(&world.plan.nodes(), active);
        self.apply_conditions(conditions);
    }

    /// Applies the one-off effects of a fault at its start. Lasting effects are in `Conditions`.
    fn start_fault(&mut self, fault: &FaultKind) {
        self.record_fault(fault.to_string());
        match fault {
            FaultKind::PowerLoss(nodes) => {
                for node in nodes {
                    self.crash(*node);
                    let machine = self.node(*node);
                    // `survived` of the disk's `unsynced` write batches are preserved.
                    let (survived, unsynced) = machine.disk.lose_power(&mut self.rng);
                    self.observe(*node, Observation::PowerLost { survived, unsynced });
                }
            }
            FaultKind::ClockJump { node, by_ms } => self.node(*node).clock.jump(*by_ms),
            FaultKind::AddLearner { node } => {
                self.request_change(MembershipChange::AddLearner(*node));
            }
            FaultKind::ChangeVoters { voters } => {
                self.request_change(MembershipChange::ChangeVoters(voters.clone()));
            }
            FaultKind::RemoveLearner { node } => {
                self.request_change(MembershipChange::Remove(*node));
            }
            _ => {}
        }
    }

    fn request_change(&self, change: MembershipChange) {
        lock(&self.world.membership_changes).push_back(change);
    }

    /// Applies the difference between the current fault conditions and `next`.
    fn apply_conditions(&mut self, next: Conditions) {
        if next == self.conditions {
            return;
        }
        let previous = std::mem::replace(&mut self.conditions, next.clone());
        self.apply_network_conditions(&previous, &next);
        self.apply_disk_conditions(&previous, &next);
        // A closed gate stops a node's tasks from being polled.
        for node in next.paused.difference(&previous.paused) {
            self.node(*node).gate.close();
            self.observe(*node, Observation::Paused);
        }
        for node in previous.paused.difference(&next.paused) {
            self.node(*node).gate.open();
            self.observe(*node, Observation::Resumed);
        }
        for node in next.down.difference(&previous.down) {
            self.crash(*node);
        }
        for node in previous.down.difference(&next.down) {
            self.start(*node);
        }
    }

    fn apply_network_conditions(&mut self, previous: &Conditions, next: &Conditions) {
        // The pairs of simulated addresses that carry the traffic from one node to another.
        let paths = |from, to| [(address(from), address(to))];
        simulation::apply_network_conditions(
            &self.sim,
            &self.world.network_faults,
            (previous, next),
            paths,
        );
    }

    fn apply_disk_conditions(&mut self, previous: &Conditions, next: &Conditions) {
        for node in &self.nodes {
            let sync_ms = next.slow_disks.get(&node.id);
            let sync_ms = sync_ms.unwrap_or(&self.world.plan.sync_ms);
            node.sync_ms.store(*sync_ms, Ordering::Relaxed);
        }
        for node in next.broken_disks.difference(&previous.broken_disks) {
            self.node(*node).disk.set_failing(true);
        }
        for node in previous.broken_disks.difference(&next.broken_disks) {
            self.node(*node).disk.set_failing(false);
            // A process must not reuse a disk that failed, so restart it once the disk is repaired.
            if !next.down.contains(node) {
                self.crash(*node);
                self.start(*node);
            }
        }
    }

    fn crash(&mut self, node: u64) {
        let machine = self.node(node);
        if self.sim.is_host_running(address(node)) {
            self.observe(node, Observation::Crashed);
        }
        // Drop the driver's handle to the Raft node of the process that is being killed.
        machine.clear_core();
        self.sim.crash(address(node));
        // Discard the killed process's paused tasks. Resetting also opens the gate, so close it
        // again if a pause fault is still active: the next process must start paused.
        machine.gate.reset();
        if self.conditions.paused.contains(&node) {
            machine.gate.close();
        }
    }

    /// Starts a new process on the node.
    fn start(&mut self, node: u64) {
        self.sim.bounce(address(node));
    }

    /// Restarts nodes that are still down after healing, such as one that stopped just before its
    /// disk was repaired.
    fn restart_stopped(&mut self) {
        for node in self.nodes.clone() {
            if !self.sim.is_host_running(address(node.id)) {
                self.start(node.id);
            }
        }
    }

    /// Whether every node is a voter, serves clients and has applied the leader's whole log.
    /// Requests the membership changes needed to get there.
    fn has_recovered(&mut self) -> bool {
        let all_nodes: BTreeSet<u64> = self.nodes.iter().map(|node| node.id).collect();
        let metrics: Vec<CoreMetrics> = self.metrics().map(|(_, metrics)| metrics).collect();
        let Some(leader) = metrics.iter().find(|metrics| metrics.role == Role::Leader) else {
            return false;
        };
        let voters: BTreeSet<u64> = leader.voters.iter().map(|node| node.get()).collect();
        if voters != all_nodes {
            self.promote_all_nodes(leader, &all_nodes);
            return false;
        }
        // `recovered` holds the nodes that have completed a write and a read since the faults
        // ended.
        metrics.len() == all_nodes.len()
            && *lock(&self.world.recovered) == all_nodes
            && metrics.iter().all(|metrics| {
                metrics.applied == leader.last_log && metrics.last_log == leader.last_log
            })
    }

    /// Queues the membership changes that make every node a voter, undoing those of the plan. Does
    /// nothing while earlier changes are still queued.
    fn promote_all_nodes(&self, leader: &CoreMetrics, all_nodes: &BTreeSet<u64>) {
        let mut changes = lock(&self.world.membership_changes);
        if !changes.is_empty() {
            return;
        }
        let is_member = |node: &u64| {
            let members = leader.voters.iter().chain(&leader.learners);
            members.into_iter().any(|member| member.get() == *node)
        };
        let non_members = all_nodes.iter().filter(|node| !is_member(node));
        changes.extend(non_members.map(|node| MembershipChange::AddLearner(*node)));
        changes.push_back(MembershipChange::ChangeVoters(all_nodes.clone()));
    }

    fn node(&self, id: u64) -> Arc<Node> {
        self.nodes[id as usize - 1].clone()
    }

    /// Adds a line to the timeline. Node 0 stands for the whole cluster.
    fn record_fault(&self, description: String) {
        self.observe(0, Observation::Fault { description });
    }

    fn observe(&self, node: u64, observation: Observation) {
        let mut oracle = lock(&self.world.oracle);
        oracle.set_time(self.sim.elapsed());
        oracle.observe(node, observation);
    }
}
