//! Driver of the membership simulation (`--membership`), in which Raft nodes join, leave and change
//! address. It executes one *plan*: the admin actions and faults generated from a seed.
//!
//! The driver steps simulated time, applies the planned actions and faults, and kills processes
//! that hit a crash point (a place in the code where the plan injects a crash). It then heals all
//! faults and waits for the cluster to settle (converge). Throughout, the *oracle* receives every
//! event and checks the invariants.
//!
//! Each node runs on a *machine*, a host in the turmoil network simulator. A simulated operator on
//! each machine works towards the machine's *goal*, such as being a member of the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::fault::{Conditions, Fault, FaultKind};
use crate::membership::admin_state::RotationStep;
use crate::membership::convergence;
use crate::membership::coverage::MembershipCoverage;
use crate::membership::event::Observation;
use crate::membership::invariants::{RunSummary, SETTLE_TIMEOUT};
use crate::membership::machine::{Machine, SUBNETS, address};
use crate::membership::plan::{AdminAction, CrashPoint, Goal, MembershipPlan};
use crate::membership::world::World;
use crate::oracle::{NO_PANICS, Violation};
use crate::panics;
use crate::runtime::lock;
use crate::simulation::{self, TICK};
use quorate_checkers::rng::Rng;

/// Interval between convergence checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The result of one run.
#[derive(Debug, Clone, Default)]
pub struct MembershipOutcome {
    pub violation: Option<Violation>,
    /// Hash of all events. Runs of the same plan have the same hash.
    pub trace_hash: u64,
    pub event_count: u64,
    pub simulated: Duration,
    /// Time from the end of the faults until the cluster settled; `None` if it did not.
    pub settle_time: Option<Duration>,
    pub coverage: MembershipCoverage,
    /// Human-readable events; empty unless requested.
    pub event_log: Vec<String>,
}

/// Runs `plan` to its end or to the first invariant violation.
pub fn run(plan: &MembershipPlan, log_events: bool) -> MembershipOutcome {
    let world = Arc::new(World::new(plan.clone(), log_events));
    let mut cluster = Cluster::new(Arc::clone(&world));
    let settle_time = cluster.run();
    let summary = RunSummary {
        settle_time,
        pending_problems: convergence::pending_problems(&world, &cluster.machines),
        final_states: convergence::final_states(&world, &cluster.machines),
    };
    // Check that each writer's messages are stored in order in the message log, the replicated
    // store of MQTT messages. `fail` records a violation with the oracle.
    if let Err(detail) = lock(&world.log_checker).check_order() {
        world.fail("message log ordering", detail);
    }
    let mut oracle = lock(&world.oracle);
    if oracle.violation().is_none() {
        oracle.check_final(&summary);
    }
    MembershipOutcome {
        violation: oracle.violation().cloned(),
        trace_hash: oracle.trace_hash(),
        event_count: oracle.event_count(),
        simulated: cluster.sim.elapsed(),
        settle_time,
        coverage: oracle.coverage.clone(),
        event_log: oracle.event_log().to_vec(),
    }
}

struct Cluster {
    /// State shared with the nodes: the plan, the oracle and the simulated operators' goals.
    world: Arc<World>,
    sim: turmoil::Sim<'static>,
    /// The simulated hosts, which outlive their node's process. IDs start at 1.
    machines: Vec<Arc<Machine>>,
    /// The combined effect of the faults that are currently active.
    conditions: Conditions,
    /// The planned faults, plus the downtime of processes that hit a crash point.
    faults: Vec<Fault>,
    /// Index of the next planned admin action.
    next_action: usize,
    rng: Rng,
}

impl Cluster {
    fn new(world: Arc<World>) -> Self {
        let plan = &world.plan;
        // 102 is an arbitrary label that selects an independent random stream.
        let mut rng = Rng::derive(plan.seed, &[102]);
        let mut sim = simulation::build(&mut rng);
        let new_machines = plan
            .machines()
            .into_iter()
            .map(|id| Machine::new(id, plan.max_sync_ms));
        let machines: Vec<Arc<Machine>> = new_machines.map(Arc::new).collect();
        for machine in &machines {
            // To change its address, a machine moves to another subnet. It has one turmoil host in
            // each, of which only one runs at a time.
            for subnet in SUBNETS {
                let (machine, world) = (Arc::clone(machine), Arc::clone(&world));
                sim.host(address(machine.id, subnet), move || {
                    Arc::clone(&machine).run(subnet, Arc::clone(&world))
                });
            }
        }
        // With discovery, all machines form the cluster together. Otherwise machine 1 creates it,
        // and the others join when the plan says so.
        let initial_members = match plan.discovery {
            Some(_) => plan.machines(),
            None => vec![1],
        };
        let goals = initial_members
            .into_iter()
            .map(|machine| (machine, Goal::Member));
        lock(&world.admin).goals.extend(goals);
        Self {
            faults: plan.faults.clone(),
            world,
            sim,
            machines,
            conditions: Conditions::default(),
            next_action: 0,
            rng,
        }
    }

    /// Runs the plan. Returns how long the cluster took to settle after the faults, or `None` on a
    /// timeout or an invariant violation.
    fn run(&mut self) -> Option<Duration> {
        // The load is the first stage of the run, with the writes, admin actions and faults.
        let load_duration = Duration::from_millis(self.world.plan.load_ms);
        while self.sim.elapsed() < load_duration {
            self.apply_admin_actions();
            self.apply_faults();
            if !self.step() {
                return None;
            }
            self.kill_crashed_processes();
        }
        // Heal all faults, stop the workloads, and wait until nothing is left to converge.
        self.set_conditions(Conditions::default());
        self.restart_stopped();
        self.world.end_load();
        self.log(String::from("the faults are over"));
        while self.sim.elapsed() <= load_duration + SETTLE_TIMEOUT {
            if !self.step() {
                return None;
            }
            let now_ms = self.sim.elapsed().as_millis();
            let is_check_due = now_ms.is_multiple_of(CHECK_INTERVAL.as_millis());
            if is_check_due && convergence::pending_problems(&self.world, &self.machines).is_empty()
            {
                return Some(self.sim.elapsed().saturating_sub(load_duration));
            }
        }
        None
    }

    /// Advances the simulation by one tick. Returns `false` once an invariant has been violated.
    fn step(&mut self) -> bool {
        self.world.set_time(self.sim.elapsed());
        let step_result = self.sim.step();
        if let Some(detail) = panics::first_panic() {
            self.world.fail(NO_PANICS, detail);
        }
        if let Err(error) = step_result {
            let detail = format!("a node failed: {error}");
            self.world.fail("no unexpected node exit", detail);
        }
        self.world.set_time(self.sim.elapsed());
        lock(&self.world.oracle).violation().is_none()
    }

    fn now_ms(&self) -> u64 {
        self.sim.elapsed().as_millis() as u64
    }

    fn apply_admin_actions(&mut self) {
        let world = Arc::clone(&self.world);
        while let Some(scheduled) = world.plan.actions.get(self.next_action) {
            if scheduled.at_ms > self.now_ms() {
                return;
            }
            self.next_action += 1;
            self.log(format!("{:?}", scheduled.action));
            let mut admin = lock(&world.admin);
            match scheduled.action {
                AdminAction::SetGoal { machine, goal } => {
                    admin.goals.insert(machine, goal);
                }
                // Two machines try to join with the same single-use token.
                AdminAction::JoinRace(machines) => {
                    admin.share_token(machines);
                    admin
                        .goals
                        .extend(machines.map(|machine| (machine, Goal::Member)));
                }
                // Another member removes the machine from the cluster while the machine is down.
                AdminAction::ForceLeave { machine, next_goal } => {
                    admin.pending_removals.push(self.machine(machine).name());
                    admin.goals.insert(machine, next_goal);
                }
                // Starts replacing the cluster's certificate authority.
                AdminAction::RotateCa => admin.rotation = Some(RotationStep::Begin),
                AdminAction::ChangeAddress { machine } => {
                    // Only a stopped machine can move. The plan takes it down first, but that fault
                    // may have been dropped when a failing plan was shrunk to a minimal one.
                    if self.conditions.down.contains(&machine) {
                        self.machine(machine).switch_subnet();
                    }
                }
            }
        }
    }

    fn apply_faults(&mut self) {
        let (now_ms, step_ms) = (self.now_ms(), TICK.as_millis() as u64);
        let active: Vec<Fault> = self
            .faults
            .iter()
            .filter(|fault| fault.from_ms < now_ms + step_ms && now_ms < fault.to_ms)
            .cloned()
            .collect();
        // One-off effects of the faults that start in this step.
        for fault in active.iter().filter(|fault| now_ms <= fault.from_ms) {
            self.log(fault.kind.to_string());
            if let FaultKind::PowerLoss(machines) = &fault.kind {
                machines.iter().for_each(|machine| self.cut_power(*machine));
            }
        }
        let kinds = active.iter().map(|fault| &fault.kind);
        let conditions = Conditions::from_faults(&self.world.plan.machines(), kinds);
        self.set_conditions(conditions);
    }

    fn cut_power(&mut self, machine: u64) {
        self.crash(machine);
        // Of the `unsynced` batches of disk writes, a random number survive.
        let (survived, unsynced) = self.machine(machine).storage.lose_power(&mut self.rng);
        self.world
            .observe(machine, Observation::PowerLost { survived, unsynced });
    }

    /// Kills the processes that hit a crash point and keeps them down for the planned time.
    fn kill_crashed_processes(&mut self) {
        for (machine, crash_point) in self.world.take_triggered_crashes() {
            self.log(format!("crash point {:?} triggered", crash_point.point));
            let CrashPoint {
                loses_power,
                down_ms,
                ..
            } = crash_point;
            let now_ms = self.now_ms();
            self.faults.push(Fault {
                // Backdated, so that `apply_faults` does not treat the fault as newly started.
                from_ms: now_ms.saturating_sub(1),
                to_ms: (now_ms + down_ms).min(self.world.plan.load_ms),
                kind: FaultKind::Kill(vec![machine]),
            });
            if loses_power {
                self.cut_power(machine);
            } else {
                self.crash(machine);
            }
        }
    }

    /// Applies the difference between the current fault conditions and `next`.
    fn set_conditions(&mut self, next: Conditions) {
        if next == self.conditions {
            return;
        }
        let previous = std::mem::replace(&mut self.conditions, next.clone());
        self.apply_network_conditions(&previous, &next);
        for machine in &self.machines {
            // The longest that a disk sync may take.
            let max_sync_ms = next.slow_disks.get(&machine.id);
            let max_sync_ms = max_sync_ms.unwrap_or(&self.world.plan.max_sync_ms);
            machine.max_sync_ms.store(*max_sync_ms, Ordering::Relaxed);
        }
        // Closing a machine's gate stops its tasks from being polled.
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

    fn apply_network_conditions(&mut self, previous: &Conditions, next: &Conditions) {
        simulation::apply_network_conditions(
            &self.sim,
            &self.world.network_faults,
            (previous, next),
            address_pairs,
        );
    }

    /// Kills the machine's process. A pause that is in effect also applies to its next process.
    fn crash(&mut self, id: u64) {
        let machine = self.machine(id);
        if self.sim.is_host_running(machine.address()) {
            self.world.observe(id, Observation::Crashed);
        }
        // `members` lists only the members that are running; the node stays in the cluster.
        lock(&self.world.admin).members.remove(&id);
        machine.clear_node();
        self.sim.crash(machine.address());
        // Open the gate that pauses the machine, discarding the wakers of the killed tasks.
        machine.gate.reset();
        if self.conditions.paused.contains(&id) {
            machine.gate.close();
        }
    }

    fn start(&mut self, id: u64) {
        let address = self.machine(id).address();
        if !self.sim.is_host_running(address) {
            self.sim.bounce(address);
        }
    }

    /// Restarts every machine that is still down.
    fn restart_stopped(&mut self) {
        let ids = self.world.plan.machines();
        ids.into_iter().for_each(|id| self.start(id));
    }

    fn machine(&self, id: u64) -> Arc<Machine> {
        Arc::clone(&self.machines[id as usize - 1])
    }

    fn log(&self, text: String) {
        self.world.set_time(self.sim.elapsed());
        // Machine 0 stands for the driver itself.
        self.world.observe(0, Observation::Log { text });
    }
}

/// All address pairs from one machine to another, since each can be on either subnet.
fn address_pairs(from: u64, to: u64) -> impl Iterator<Item = (std::net::IpAddr, std::net::IpAddr)> {
    let pairs = SUBNETS
        .into_iter()
        .flat_map(|from_subnet| SUBNETS.map(|to_subnet| (from_subnet, to_subnet)));
    pairs.map(move |(from_subnet, to_subnet)| (address(from, from_subnet), address(to, to_subnet)))
}
