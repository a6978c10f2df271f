//! How far replicants are behind the leader while routes are added at a steady pace. No
//! machine has processors for so many nodes; here each has one, in simulated time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::TokioInstant;
use quorate_core::Role;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_wiring::ClusterHandle;

use crate::mesh::cluster::Cluster;
use crate::mesh::convergence;
use crate::mesh::machine::Machine;
use crate::mesh::plan::MeshPlan;
use crate::mesh::world::World;
use crate::runtime::lock;
use crate::simulation::TICK;
use quorate_model::mutant::ActiveMutant;

/// By then, replicants that came before all cores were there follow one that is theirs.
const SPREAD: Duration = Duration::from_secs(45);
/// How long changes come before it is measured, and how long it is.
const WARM_UP: Duration = Duration::from_secs(1);
const MEASURED: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Default)]
pub struct FeedLag {
    pub replicants: u64,
    /// How often one of them had something else than its core, and began anew.
    pub misfits: u64,
    pub changes_per_second: f64,
    /// One for each entry and replicant, in order: from when the leader had applied it until
    /// the replicant had.
    lags: Vec<Duration>,
    /// What a change cost the leader, and each of the other cores on average.
    pub leader_time: Duration,
    pub core_time: Duration,
    /// How much of its time the busiest node worked.
    pub busiest: f64,
}

impl FeedLag {
    /// The lag that so many of 100 are within.
    pub fn percentile(&self, percent: usize) -> Duration {
        let last = self.lags.len().saturating_sub(1);
        let at = (self.lags.len() * percent / 100).min(last);
        self.lags.get(at).copied().unwrap_or_default()
    }
}

/// An error says what kept the cluster from running.
pub fn measure(
    replicants: u64,
    changes_per_second: u64,
    planted: ActiveMutant,
) -> Result<FeedLag, String> {
    let plan = MeshPlan::measuring(replicants, changes_per_second);
    let world = Arc::new(World::new(plan, planted, false));
    let mut cluster = Cluster::new(Arc::clone(&world));
    measure_in(&mut cluster).ok_or_else(|| {
        let violation = lock(&world.oracle).violation().cloned();
        let unsettled = convergence::unsettled(&cluster.machines);
        violation.map_or_else(|| unsettled.join("; "), |violation| violation.detail)
    })
}

fn measure_in(cluster: &mut Cluster) -> Option<FeedLag> {
    // All messages take as long, so none overtakes another, as in a network of one site.
    cluster.sim.set_max_message_latency(TICK);
    cluster.wait_until(|cluster| convergence::unsettled(&cluster.machines).is_empty())?;
    let spread = cluster.sim.elapsed() + SPREAD;
    while cluster.sim.elapsed() < spread {
        cluster.step(None)?;
    }
    cluster.world.is_measuring.store(true, Ordering::Relaxed);
    let mut watch = Watch::new(&cluster.machines);
    let begin = cluster.sim.elapsed() + WARM_UP;
    while cluster.sim.elapsed() < begin {
        cluster.step(None)?;
        watch.look(cluster.sim.elapsed());
    }
    watch.lags.clear();
    let before = Figures::of(&cluster.machines);
    while cluster.sim.elapsed() < begin + MEASURED {
        cluster.step(None)?;
        watch.look(cluster.sim.elapsed());
    }
    let after = Figures::of(&cluster.machines);
    let changes = after.routes - before.routes;
    let times = after.times.iter().zip(&before.times);
    let times: Vec<Duration> = times.map(|(after, before)| *after - *before).collect();
    let cores = times[..cluster.world.plan.cores as usize]
        .iter()
        .zip(&cluster.machines);
    let (leaders, others): (Vec<_>, Vec<_>) = cores.partition(|(_, machine)| leads(machine));
    let each = |cores: Vec<(&Duration, _)>| {
        let all: Duration = cores.iter().map(|(time, _)| **time).sum();
        all.div_f64((changes * cores.len()).max(1) as f64)
    };
    watch.lags.sort_unstable();
    let members = cluster.machines.iter().filter_map(|it| it.member());
    let misfits = members.map(|member| match member {
        ClusterHandle::Replicant(node) => node.misfits(),
        ClusterHandle::Core(_) => 0,
    });
    Some(FeedLag {
        misfits: misfits.sum(),
        replicants: cluster.world.plan.replicants,
        changes_per_second: changes as f64 / MEASURED.as_secs_f64(),
        lags: watch.lags,
        leader_time: each(leaders),
        core_time: each(others),
        busiest: times.iter().max()?.as_secs_f64() / MEASURED.as_secs_f64(),
    })
}

struct Figures {
    routes: usize,
    /// How long each machine has worked.
    times: Vec<Duration>,
}

impl Figures {
    fn of(machines: &[Arc<Machine>]) -> Self {
        let mut routes = 0;
        if let Some(member) = machines[0].member() {
            member.view(|view| routes = view.route_count());
        }
        let times = machines.iter().map(|it| it.processor.as_ref());
        Self {
            routes,
            times: times
                .map(|it| it.map(|it| it.total()).unwrap_or_default())
                .collect(),
        }
    }
}

/// When the first core applied each revision, and how long after it the replicants did.
struct Watch {
    machines: Vec<Arc<Machine>>,
    first: u64,
    led: Vec<Duration>,
    /// How far each machine is.
    followed: Vec<u64>,
    lags: Vec<Duration>,
}

impl Watch {
    /// All machines have applied the same.
    fn new(machines: &[Arc<Machine>]) -> Self {
        let applied = machines.first().map_or(0, |it| applied(it));
        Self {
            machines: machines.to_vec(),
            first: applied + 1,
            led: Vec::new(),
            followed: vec![applied; machines.len()],
            lags: Vec::new(),
        }
    }

    fn look(&mut self, now: Duration) {
        let (cores, replicants): (Vec<_>, Vec<_>) = (0..self.machines.len())
            .map(|at| (at, applied(&self.machines[at])))
            .partition(|(at, _)| self.machines[*at].roles.is_core());
        let led = cores.iter().map(|(_, applied)| *applied).max();
        let led = led.map_or(0, |led| (led + 1).saturating_sub(self.first));
        self.led.resize(self.led.len().max(led as usize), now);
        for (at, applied) in replicants {
            let news = self.followed[at] + 1..=applied;
            let times = news.map(|revision| self.led[(revision - self.first) as usize]);
            self.lags.extend(times.map(|led| now - led));
            self.followed[at] = applied;
        }
    }
}

fn leads(machine: &Machine) -> bool {
    match machine.member() {
        Some(ClusterHandle::Core(node)) => {
            let core = node.core();
            core.is_some_and(|core| core.metrics().role == Role::Leader)
        }
        _ => false,
    }
}

fn applied(machine: &Machine) -> u64 {
    match machine.member() {
        Some(ClusterHandle::Core(node)) => {
            let core = node.core();
            core.map_or(0, |core| {
                core.read_stale(|state| state.revision().get()).value
            })
        }
        Some(ClusterHandle::Replicant(node)) => node.report().applied,
        None => 0,
    }
}

/// Adds this replicant's part of the routes. One proposal is on its way; what has become due
/// meanwhile is the next, as in a broker.
pub async fn add_routes(member: ClusterHandle, machine: u64, world: Arc<World>) {
    let Some(changes_per_second) = world.plan.measured_changes else {
        return;
    };
    while !world.is_measuring.load(Ordering::Relaxed) {
        tokio::time::sleep(TICK).await;
    }
    let began = TokioInstant::now();
    let mut added = 0;
    loop {
        tokio::time::sleep(TICK).await;
        let all = began.elapsed().as_micros() as u64 * changes_per_second / 1_000_000;
        let due = all / world.plan.replicants;
        let filters = (added..due).map(|it| format!("site/{machine}/device/{it}/state"));
        let commands = filters.map(|filter| Command::AddRoute {
            filter: TopicFilter::new(filter).unwrap_or_else(|error| panic!("{error}")),
        });
        added = due;
        if let Err(error) = member.propose(commands.collect()).await {
            panic!("nothing fails here: {error:?}");
        }
    }
}
