//! Driver of the full-cluster simulation (`--full-cluster`): executes one *plan* (a schedule of
//! load and faults) on cores (Raft nodes), replicants (non-Raft broker nodes) and MQTT clients.
//!
//! A run waits until all nodes serve, applies the planned load and faults, and heals the faults.
//! Once the cluster has settled (all nodes and clients are healthy and idle), it publishes a final
//! round of messages and reads back the retained messages. Throughout, every event is reported to
//! the *oracle*, which checks the invariants. The driver reports its own events as machine 0.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::member::Roles;
use quorate_model::ids::Timestamp;
use quorate_model::retained::QoS;

use crate::clock::EPOCH;
use crate::fault::{Conditions, Fault, FaultKind};
use crate::full_cluster::client::{Client, Stage};
use crate::full_cluster::convergence;
use crate::full_cluster::coverage::FullClusterCoverage;
use crate::full_cluster::event::Observation;
use crate::full_cluster::history::Micros;
use crate::full_cluster::invariants::{RunSummary, SETTLE_TIMEOUT};
use crate::full_cluster::machine::{Machine, address};
use crate::full_cluster::plan::{ClientPlan, FullClusterPlan, SubscriptionPlan};
use crate::full_cluster::world::World;
use crate::oracle::{NO_PANICS, Violation};
use crate::panics;
use crate::runtime::lock;
use crate::simulation::{self, TICK};
use quorate_checkers::rng::Rng;
use quorate_model::mutant::ActiveMutant;

/// Interval between convergence checks and between samples of node state.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for the final messages to be delivered.
const DELIVERY_WAIT: Duration = Duration::from_millis(500);
/// Time allowed for retained messages to be delivered. It is longer than `DELIVERY_WAIT` because a
/// node may first have to time out waiting for a delayed message.
const RETAINED_DELIVERY_WAIT: Duration = Duration::from_millis(2_500);
/// How often the cluster deletes consumed messages from the *message log*, which stores messages
/// for persistent sessions.
const RETENTION_INTERVAL: Duration = Duration::from_secs(2);

/// The result of one run.
#[derive(Debug, Clone, Default)]
pub struct FullClusterOutcome {
    pub violation: Option<Violation>,
    /// Hash of all events. Runs of the same plan have the same hash.
    pub trace_hash: u64,
    pub event_count: u64,
    pub simulated: Duration,
    /// Time from the end of the faults until the cluster settled; `None` if the run did not finish.
    pub settle_time: Option<Duration>,
    pub coverage: FullClusterCoverage,
    /// Human-readable events; empty unless requested.
    pub event_log: Vec<String>,
}

/// Runs `plan` to its end or to the first invariant violation. `mutant` selects a bug to inject.
pub fn run(plan: &FullClusterPlan, mutant: ActiveMutant, log_events: bool) -> FullClusterOutcome {
    let world = Arc::new(World::new(plan.clone(), mutant, log_events));
    let mut cluster = Cluster::new(Arc::clone(&world));
    let settle_time = cluster.run();
    let client_count = cluster.clients.len() as u32;
    let summary = RunSummary {
        settle_time,
        pending_problems: cluster.pending_problems(),
        retained_check_at: cluster.retained_check_at,
        faults: cluster.fault_periods(),
        cores: world.plan.cores,
        true_time: Timestamp::new((EPOCH + cluster.sim.elapsed()).as_millis() as u64),
        ..convergence::final_state(&cluster.machines, client_count)
    };
    let mut oracle = lock(&world.oracle);
    if oracle.violation().is_none() {
        oracle.check_final(&summary);
    }
    FullClusterOutcome {
        violation: oracle.violation().cloned(),
        trace_hash: oracle.trace_hash(),
        event_count: oracle.event_count(),
        simulated: cluster.sim.elapsed(),
        settle_time,
        coverage: oracle.coverage,
        event_log: oracle.event_log().to_vec(),
    }
}

pub(super) struct Cluster {
    /// The plan, oracle and network faults, shared with all nodes and clients.
    pub(super) world: Arc<World>,
    pub(super) sim: turmoil::Sim<'static>,
    /// The simulated hosts, one per node. IDs start at 1, cores first.
    pub(super) machines: Vec<Arc<Machine>>,
    /// The machines that accept MQTT clients.
    broker_machines: Vec<Arc<Machine>>,
    clients: Vec<Client>,
    /// The faults currently in effect.
    conditions: Conditions,
    rng: Rng,
    /// When all nodes were first ready to serve. Fault times in the plan are relative to this.
    load_started_at: Duration,
    /// When the clients that read back the retained messages were added.
    retained_check_at: Option<Micros>,
}

impl Cluster {
    pub(super) fn new(world: Arc<World>) -> Self {
        let plan = &world.plan;
        // The arbitrary label selects a random stream that is independent of the others.
        let mut rng = Rng::derive(plan.seed, &[204]);
        let mut sim = simulation::build(&mut rng);
        let serving = plan.serving_machines();
        let new_machines = plan.machines().into_iter().map(|id| {
            let roles = match (id <= plan.cores, serving.contains(&id)) {
                (true, true) => Roles::Both,
                (true, false) => Roles::Core,
                (false, _) => Roles::Replicant,
            };
            // Only the replication lag benchmark charges computation to simulated time.
            let cpu = plan.benchmark_rate.map(|_| Arc::default());
            Arc::new(Machine::new(id, roles, cpu))
        });
        let machines: Vec<Arc<Machine>> = new_machines.collect();
        for machine in &machines {
            let (machine, world) = (Arc::clone(machine), Arc::clone(&world));
            sim.host(address(machine.id), move || {
                Arc::clone(&machine).run(Arc::clone(&world))
            });
        }
        let broker_machines = machines
            .iter()
            .filter(|machine| serving.contains(&machine.id));
        let broker_machines: Vec<Arc<Machine>> = broker_machines.cloned().collect();
        let clients = plan.clients.iter().cloned();
        let clients =
            clients.map(|plan| Client::new(plan, Arc::clone(&world), broker_machines.clone()));
        Self {
            clients: clients.collect(),
            broker_machines,
            world,
            sim,
            machines,
            conditions: Conditions::default(),
            rng,
            load_started_at: Duration::ZERO,
            retained_check_at: None,
        }
    }

    /// Runs all stages and returns how long the cluster took to settle after the faults. Returns
    /// `None` on a timeout or an invariant violation.
    fn run(&mut self) -> Option<Duration> {
        // Wait for the nodes only: the clients have not started yet.
        self.wait_until(|cluster| convergence::pending_problems(&cluster.machines).is_empty())?;
        self.load_started_at = self.sim.elapsed();
        self.log(String::from("all nodes serve"));
        let load_duration = Duration::from_millis(self.world.plan.load_ms);
        while self.sim.elapsed() < self.load_started_at + load_duration {
            self.apply_faults();
            self.step(Some(Stage::Load))?;
        }
        self.set_conditions(Conditions::default());
        self.log(String::from("the faults are over"));
        self.world.end_load();
        let faults_ended_at = self.sim.elapsed();
        self.wait_in_stage(Stage::Idle, |cluster| cluster.pending_problems().is_empty())?;
        let settled_at = self.sim.elapsed();
        self.log(String::from("everything has settled"));
        lock(&self.world.oracle).mark_settled();
        // Each publisher sends one last message to each of its topics.
        self.wait_in_stage(Stage::FinalPublish, |cluster| {
            cluster.clients.iter().all(Client::is_final_publish_done)
        })?;
        self.run_idle_for(DELIVERY_WAIT)?;
        self.add_retained_readers();
        self.wait_in_stage(Stage::Idle, |cluster| cluster.pending_problems().is_empty())?;
        self.run_idle_for(RETAINED_DELIVERY_WAIT)?;
        // Let the message log be trimmed: the sessions' last progress may have been committed just
        // after a trimming pass.
        let next_pass = self.sim.elapsed() + RETENTION_INTERVAL;
        while self.sim.elapsed() < next_pass
            && !convergence::untrimmed_shards(&self.machines).is_empty()
        {
            self.run_idle_for(CHECK_INTERVAL)?;
        }
        Some(settled_at.saturating_sub(faults_ended_at))
    }

    /// The planned faults, with their periods in absolute simulated time.
    fn fault_periods(&self) -> Vec<(Range<Micros>, FaultKind)> {
        let to_absolute = |ms| self.load_started_at.as_micros() as u64 + ms * 1_000;
        let faults = self.world.plan.faults.iter();
        let faults = faults.map(|fault| {
            (
                to_absolute(fault.from_ms)..to_absolute(fault.to_ms),
                fault.kind.clone(),
            )
        });
        faults.collect()
    }

    /// Runs for `duration` in `Stage::Idle`, in which clients receive and reconnect but publish
    /// nothing new.
    fn run_idle_for(&mut self, duration: Duration) -> Option<()> {
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            self.step(Some(Stage::Idle))?;
        }
        Some(())
    }

    /// Adds one client per broker that subscribes to `r/#`, which covers all retained topics.
    fn add_retained_readers(&mut self) {
        self.retained_check_at = Some(self.sim.elapsed().as_micros() as u64);
        let serving = self.world.plan.serving_machines();
        for machine_id in serving {
            let mut plan = ClientPlan::new(self.clients.len() as u32 + 1, machine_id);
            plan.subscriptions.push(SubscriptionPlan {
                filter: String::from("r/#"),
                qos: QoS::ExactlyOnce,
            });
            let client = Client::new(plan, Arc::clone(&self.world), self.broker_machines.clone());
            self.clients.push(client);
        }
    }

    /// Like `wait`, but runs only the nodes; the clients do not advance.
    pub(super) fn wait_until(&mut self, condition: impl Fn(&Self) -> bool) -> Option<()> {
        self.wait(None, condition)
    }

    /// Like `wait`, with `stage` determining what the clients do meanwhile.
    fn wait_in_stage(&mut self, stage: Stage, condition: impl Fn(&Self) -> bool) -> Option<()> {
        self.wait(Some(stage), condition)
    }

    /// Steps the simulation until `condition` holds. Returns `None` after `SETTLE_TIMEOUT` or on an
    /// invariant violation.
    fn wait(&mut self, stage: Option<Stage>, condition: impl Fn(&Self) -> bool) -> Option<()> {
        let deadline = self.sim.elapsed() + SETTLE_TIMEOUT;
        while self.sim.elapsed() <= deadline {
            self.step(stage)?;
            if self.is_check_due() && condition(self) {
                return Some(());
            }
        }
        None
    }

    /// Describes every node and client that has not settled yet.
    fn pending_problems(&self) -> Vec<String> {
        let mut problems = convergence::pending_problems(&self.machines);
        let clients = self.clients.iter().filter(|client| !client.is_settled());
        problems.extend(clients.map(Client::describe));
        problems
    }

    /// Advances the nodes by one tick, then the clients if `stage` is given. Returns `None` once an
    /// invariant has been violated.
    pub(super) fn step(&mut self, stage: Option<Stage>) -> Option<()> {
        self.world.set_time(self.sim.elapsed());
        let step_result = self.sim.step();
        for machine in &self.machines {
            // In the benchmark, a machine is paused (its gate is closed) until simulated time has
            // caught up with the CPU time that it used.
            if let Some(cpu) = &machine.cpu {
                cpu.advance(TICK, &machine.gate);
            }
        }
        // `fail` records a violation of the named invariant, which ends the run.
        if let Some(detail) = panics::first_panic() {
            self.world.fail(NO_PANICS, detail);
        }
        if let Err(error) = step_result {
            let detail = format!("a node failed: {error}");
            self.world.fail("no unexpected node exit", detail);
        }
        self.world.set_time(self.sim.elapsed());
        if self.is_check_due() && self.world.plan.benchmark_rate.is_none() {
            self.sample_nodes();
        }
        if let Some(stage) = stage {
            let now_ms = self.sim.elapsed().as_millis() as u64;
            for client in &mut self.clients {
                client.step(now_ms, stage);
            }
        }
        lock(&self.world.oracle).violation().is_none().then_some(())
    }

    fn is_check_due(&self) -> bool {
        let now_ms = self.sim.elapsed().as_millis();
        now_ms.is_multiple_of(CHECK_INTERVAL.as_millis())
    }

    /// Reports each running node's current state to the oracle.
    fn sample_nodes(&self) {
        for machine in &self.machines {
            let handle = machine.node();
            let observation = handle.and_then(|handle| convergence::sample_node(&handle));
            if let Some(observation) = observation {
                self.world.observe(machine.id, observation);
            }
        }
    }

    /// Starts and ends the planned faults that are due in the coming tick.
    fn apply_faults(&mut self) {
        let now_ms = self
            .sim
            .elapsed()
            .saturating_sub(self.load_started_at)
            .as_millis() as u64;
        let step_ms = TICK.as_millis() as u64;
        // The faults that overlap the coming tick.
        let active: Vec<Fault> = self
            .world
            .plan
            .faults
            .iter()
            .filter(|fault| fault.from_ms < now_ms + step_ms && now_ms < fault.to_ms)
            .cloned()
            .collect();
        // Faults that start in this tick may also have a one-off effect.
        for fault in active.iter().filter(|fault| now_ms <= fault.from_ms) {
            let description = fault.kind.to_string();
            self.world
                .observe(0, Observation::FaultStarted { description });
            match &fault.kind {
                FaultKind::PowerLoss(machines) => {
                    machines.iter().for_each(|machine| self.cut_power(*machine));
                }
                FaultKind::ClockJump { node, by_ms } => self.machine(*node).clock.jump(*by_ms),
                _ => {}
            }
        }
        let kinds = active.iter().map(|fault| &fault.kind);
        let conditions = Conditions::from_faults(&self.world.plan.machines(), kinds);
        self.set_conditions(conditions);
    }

    fn cut_power(&mut self, machine: u64) {
        self.crash(machine);
        // Of the `unsynced` write batches, `survived` still reach the disk.
        let (survived, unsynced) = self.machine(machine).storage.lose_power(&mut self.rng);
        self.world
            .observe(machine, Observation::PowerLost { survived, unsynced });
    }

    /// Applies the difference between the current fault conditions and `next`.
    fn set_conditions(&mut self, next: Conditions) {
        if next == self.conditions {
            return;
        }
        let previous = std::mem::replace(&mut self.conditions, next.clone());
        // A machine has one address, so one pair of addresses carries all its traffic to another.
        let paths = |from, to| [(address(from), address(to))];
        simulation::apply_network_conditions(
            &self.sim,
            &self.world.network_faults,
            (&previous, &next),
            paths,
        );
        // A machine's tasks are not polled while its gate is closed.
        for machine in next.paused.difference(&previous.paused) {
            self.machine(*machine).gate.close();
        }
        for machine in previous.paused.difference(&next.paused) {
            self.machine(*machine).gate.open();
        }
        for machine in next.down.difference(&previous.down) {
            self.crash(*machine);
        }
        for machine in previous.down.difference(&next.down) {
            self.start(*machine);
        }
    }

    /// Kills the machine's process. A pause that is in effect also applies to its next process.
    fn crash(&mut self, id: u64) {
        if !self.sim.is_host_running(address(id)) {
            return;
        }
        self.world.observe(id, Observation::Crashed);
        let machine = self.machine(id);
        machine.clear_node();
        self.sim.crash(address(id));
        // Reopen the gate without waking the tasks that were just killed.
        machine.gate.reset();
        if self.conditions.paused.contains(&id) {
            machine.gate.close();
        }
    }

    fn start(&mut self, id: u64) {
        if !self.sim.is_host_running(address(id)) {
            // `bounce` is turmoil's term for restarting a host.
            self.sim.bounce(address(id));
        }
    }

    fn machine(&self, id: u64) -> Arc<Machine> {
        Arc::clone(&self.machines[id as usize - 1])
    }

    fn log(&self, text: String) {
        self.world.set_time(self.sim.elapsed());
        self.world.observe(0, Observation::Log { text });
    }
}
