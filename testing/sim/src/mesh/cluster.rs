//! Runs one mesh plan: waits until all nodes serve, steps the simulation with the clients,
//! applies faults, and waits for the end of it all.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::member::Roles;
use quorate_model::ids::Timestamp;
use quorate_model::retained::QoS;

use crate::clock::EPOCH;
use crate::fault::{Conditions, Fault, FaultKind};
use crate::mesh::client::{Client, Stage};
use crate::mesh::convergence;
use crate::mesh::event::Observation;
use crate::mesh::history::Micros;
use crate::mesh::invariants::{BOUND, Record};
use crate::mesh::machine::{Machine, address};
use crate::mesh::plan::{ClientPlan, MeshPlan, Wanted};
use crate::mesh::reach::MeshReach;
use crate::mesh::world::World;
use crate::oracle::{NOTHING_PANICS, Violation};
use crate::panics;
use crate::runtime::lock;
use crate::simulation::{self, TICK};
use quorate_checkers::rng::Rng;
use quorate_model::mutant::ActiveMutant;

/// How often it is looked whether everything has settled.
const WATCH: Duration = Duration::from_millis(50);
/// What was said last has to have come by then.
const ECHO: Duration = Duration::from_millis(500);
/// The same for retained messages: a node may wait in vain for one that came late.
const LATE_ECHO: Duration = Duration::from_millis(2_500);
/// How often a shard leader trims the message log.
const RETENTION_INTERVAL: Duration = Duration::from_secs(2);

/// What came of one run.
#[derive(Debug, Clone, Default)]
pub struct MeshOutcome {
    pub violation: Option<Violation>,
    /// Equal for equal plans.
    pub trace: u64,
    pub events: u64,
    pub simulated: Duration,
    pub settled: Option<Duration>,
    pub reach: MeshReach,
    pub story: Vec<String>,
}

/// Runs `plan` to its end or to the first broken promise.
pub fn run(plan: &MeshPlan, planted: ActiveMutant, keeps_story: bool) -> MeshOutcome {
    let world = Arc::new(World::new(plan.clone(), planted, keeps_story));
    let mut cluster = Cluster::new(Arc::clone(&world));
    let settled = cluster.run();
    let clients = cluster.clients.len() as u32;
    let record = Record {
        settled,
        unsettled: cluster.unsettled(),
        census: cluster.census,
        faults: cluster.faults(),
        cores: world.plan.cores,
        ended: Timestamp::new((EPOCH + cluster.sim.elapsed()).as_millis() as u64),
        ..convergence::record(&cluster.machines, clients)
    };
    let mut oracle = lock(&world.oracle);
    if oracle.violation().is_none() {
        oracle.conclude(&record);
    }
    MeshOutcome {
        violation: oracle.violation().cloned(),
        trace: oracle.trace(),
        events: oracle.events(),
        simulated: cluster.sim.elapsed(),
        settled,
        reach: oracle.reach,
        story: oracle.story().to_vec(),
    }
}

pub(super) struct Cluster {
    pub(super) world: Arc<World>,
    pub(super) sim: turmoil::Sim<'static>,
    pub(super) machines: Vec<Arc<Machine>>,
    /// Those that serve clients.
    open: Vec<Arc<Machine>>,
    clients: Vec<Client>,
    conditions: Conditions,
    rng: Rng,
    /// When all nodes served.
    began: Duration,
    /// When the last clients came.
    census: Option<Micros>,
}

impl Cluster {
    pub(super) fn new(world: Arc<World>) -> Self {
        let plan = &world.plan;
        let mut rng = Rng::derive(plan.seed, &[204]);
        let mut sim = simulation::build(&mut rng);
        let serving = plan.serving();
        let made = plan.machines().into_iter().map(|id| {
            let roles = match (id <= plan.cores, serving.contains(&id)) {
                (true, true) => Roles::Both,
                (true, false) => Roles::Core,
                (false, _) => Roles::Replicant,
            };
            let processor = plan.measured_changes.map(|_| Arc::default());
            Arc::new(Machine::new(id, roles, processor))
        });
        let machines: Vec<Arc<Machine>> = made.collect();
        for machine in &machines {
            let (machine, world) = (Arc::clone(machine), Arc::clone(&world));
            sim.host(address(machine.id), move || {
                Arc::clone(&machine).run(Arc::clone(&world))
            });
        }
        let open = machines.iter().filter(|it| serving.contains(&it.id));
        let open: Vec<Arc<Machine>> = open.cloned().collect();
        let clients = plan.clients.iter().cloned();
        let clients = clients.map(|plan| Client::new(plan, Arc::clone(&world), open.clone()));
        Self {
            clients: clients.collect(),
            open,
            world,
            sim,
            machines,
            conditions: Conditions::default(),
            rng,
            began: Duration::ZERO,
            census: None,
        }
    }

    /// How long it took to settle after the faults, if it came in time.
    fn run(&mut self) -> Option<Duration> {
        self.wait_until(|cluster| convergence::unsettled(&cluster.machines).is_empty())?;
        self.began = self.sim.elapsed();
        self.tell(String::from("all nodes serve"));
        let load = Duration::from_millis(self.world.plan.load_ms);
        while self.sim.elapsed() < self.began + load {
            self.apply_faults();
            self.step(Some(Stage::Load))?;
        }
        self.change_to(Conditions::default());
        self.tell(String::from("the faults are over"));
        self.world.end_load();
        let over = self.sim.elapsed();
        self.wait_with(Stage::Rest, |cluster| cluster.unsettled().is_empty())?;
        let settled = self.sim.elapsed();
        self.tell(String::from("everything has settled"));
        lock(&self.world.oracle).settle();
        self.wait_with(Stage::LastWords, |cluster| {
            cluster.clients.iter().all(Client::has_said_last)
        })?;
        self.listen_for(ECHO)?;
        self.take_census();
        self.wait_with(Stage::Rest, |cluster| cluster.unsettled().is_empty())?;
        self.listen_for(LATE_ECHO)?;
        // The last cursor commit may have just missed a retention pass.
        let next_pass = self.sim.elapsed() + RETENTION_INTERVAL;
        while self.sim.elapsed() < next_pass && !convergence::needless(&self.machines).is_empty() {
            self.listen_for(WATCH)?;
        }
        Some(settled.saturating_sub(over))
    }

    fn faults(&self) -> Vec<(Range<Micros>, FaultKind)> {
        let micros = |ms| self.began.as_micros() as u64 + ms * 1_000;
        let faults = self.world.plan.faults.iter();
        let faults = faults.map(|fault| {
            (
                micros(fault.from_ms)..micros(fault.to_ms),
                fault.kind.clone(),
            )
        });
        faults.collect()
    }

    fn listen_for(&mut self, echo: Duration) -> Option<()> {
        let end = self.sim.elapsed() + echo;
        while self.sim.elapsed() < end {
            self.step(Some(Stage::Rest))?;
        }
        Some(())
    }

    /// A client comes to each node and asks for all that is retained.
    fn take_census(&mut self) {
        self.census = Some(self.sim.elapsed().as_micros() as u64);
        let serving = self.world.plan.serving();
        for home in serving {
            let mut plan = ClientPlan::new(self.clients.len() as u32 + 1, home);
            plan.wanted.push(Wanted {
                filter: String::from("r/#"),
                qos: QoS::ExactlyOnce,
            });
            let client = Client::new(plan, Arc::clone(&self.world), self.open.clone());
            self.clients.push(client);
        }
    }

    pub(super) fn wait_until(&mut self, is_so: impl Fn(&Self) -> bool) -> Option<()> {
        self.wait(None, is_so)
    }

    fn wait_with(&mut self, stage: Stage, is_so: impl Fn(&Self) -> bool) -> Option<()> {
        self.wait(Some(stage), is_so)
    }

    /// None if that does not come within the bound.
    fn wait(&mut self, stage: Option<Stage>, is_so: impl Fn(&Self) -> bool) -> Option<()> {
        let until = self.sim.elapsed() + BOUND;
        while self.sim.elapsed() <= until {
            self.step(stage)?;
            if self.is_time_to_watch() && is_so(self) {
                return Some(());
            }
        }
        None
    }

    fn unsettled(&self) -> Vec<String> {
        let mut unsettled = convergence::unsettled(&self.machines);
        let clients = self.clients.iter().filter(|client| !client.is_settled());
        unsettled.extend(clients.map(Client::tell));
        unsettled
    }

    /// One step of time, of the nodes and then of the clients; none once a promise is
    /// broken.
    pub(super) fn step(&mut self, stage: Option<Stage>) -> Option<()> {
        self.world.set_time(self.sim.elapsed());
        let stepped = self.sim.step();
        for machine in &self.machines {
            if let Some(processor) = &machine.processor {
                processor.pass(TICK, &machine.gate);
            }
        }
        if let Some(detail) = panics::of_a_task() {
            self.world.fail(NOTHING_PANICS, detail);
        }
        if let Err(error) = stepped {
            let detail = format!("a node failed: {error}");
            self.world.fail("nodes never stop by themselves", detail);
        }
        self.world.set_time(self.sim.elapsed());
        if self.is_time_to_watch() && self.world.plan.measured_changes.is_none() {
            self.watch_members();
        }
        if let Some(stage) = stage {
            let now_ms = self.sim.elapsed().as_millis() as u64;
            for client in &mut self.clients {
                client.turn(now_ms, stage);
            }
        }
        lock(&self.world.oracle).violation().is_none().then_some(())
    }

    fn is_time_to_watch(&self) -> bool {
        let now_ms = self.sim.elapsed().as_millis();
        now_ms.is_multiple_of(WATCH.as_millis())
    }

    fn watch_members(&self) {
        for machine in &self.machines {
            let member = machine.member();
            let seen = member.and_then(|member| convergence::look_at(&member));
            if let Some(seen) = seen {
                self.world.observe(machine.id, seen);
            }
        }
    }

    fn apply_faults(&mut self) {
        let now_ms = self.sim.elapsed().saturating_sub(self.began).as_millis() as u64;
        let step_ms = TICK.as_millis() as u64;
        let in_force: Vec<Fault> = self
            .world
            .plan
            .faults
            .iter()
            .filter(|fault| fault.from_ms < now_ms + step_ms && now_ms < fault.to_ms)
            .cloned()
            .collect();
        for fault in in_force.iter().filter(|fault| now_ms <= fault.from_ms) {
            let what = fault.kind.to_string();
            self.world.observe(0, Observation::Fails { what });
            match &fault.kind {
                FaultKind::PowerLoss(machines) => {
                    machines.iter().for_each(|machine| self.cut_power(*machine));
                }
                FaultKind::ClockJump { node, by_ms } => self.machine(*node).clock.jump(*by_ms),
                _ => {}
            }
        }
        let kinds = in_force.iter().map(|fault| &fault.kind);
        let conditions = Conditions::of(&self.world.plan.machines(), kinds);
        self.change_to(conditions);
    }

    fn cut_power(&mut self, machine: u64) {
        self.crash(machine);
        let (kept, written) = self.machine(machine).drive.lose_power(&mut self.rng);
        self.world
            .observe(machine, Observation::PowerLost { kept, written });
    }

    /// Brings the world from the present conditions to others.
    fn change_to(&mut self, next: Conditions) {
        if next == self.conditions {
            return;
        }
        let now = std::mem::replace(&mut self.conditions, next.clone());
        let paths = |from, to| [(address(from), address(to))];
        simulation::change_network(&self.sim, &self.world.weather, (&now, &next), paths);
        for machine in next.paused.difference(&now.paused) {
            self.machine(*machine).gate.close();
        }
        for machine in now.paused.difference(&next.paused) {
            self.machine(*machine).gate.open();
        }
        for machine in next.down.difference(&now.down) {
            self.crash(*machine);
        }
        for machine in now.down.difference(&next.down) {
            self.start(*machine);
        }
    }

    fn crash(&mut self, id: u64) {
        if !self.sim.is_host_running(address(id)) {
            return;
        }
        self.world.observe(id, Observation::Crashed);
        let machine = self.machine(id);
        machine.forget_member();
        self.sim.crash(address(id));
        machine.gate.reset();
        if self.conditions.paused.contains(&id) {
            machine.gate.close();
        }
    }

    fn start(&mut self, id: u64) {
        if !self.sim.is_host_running(address(id)) {
            self.sim.bounce(address(id));
        }
    }

    fn machine(&self, id: u64) -> Arc<Machine> {
        Arc::clone(&self.machines[id as usize - 1])
    }

    fn tell(&self, what: String) {
        self.world.set_time(self.sim.elapsed());
        self.world.observe(0, Observation::Told { what });
    }
}
