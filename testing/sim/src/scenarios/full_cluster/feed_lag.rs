//! Feed lag benchmark: measures how far replicants lag behind the leader while routes are added at
//! a constant rate. Each node gets its own simulated CPU, so the cluster may have more nodes than
//! the host has CPUs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::Role;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_wiring::ClusterHandle;

use crate::cluster::machine::Machine;
use crate::engine::driver::{Stepper, TICK};
use crate::engine::runtime::lock;
use crate::scenarios::full_cluster::plan::FullClusterPlan;
use crate::scenarios::full_cluster::run::Cluster;
use crate::scenarios::full_cluster::{World, convergence};

/// Time allowed for replicants to spread evenly over the cores. Rendezvous hashing assigns each
/// replicant a core, but one that started before all cores had joined may still follow another.
const REBALANCE_WAIT: Duration = Duration::from_secs(45);
/// How long the load runs before the measurement starts.
const WARM_UP: Duration = Duration::from_secs(1);
const MEASURE_DURATION: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Default)]
pub struct FeedLag {
    pub replicants: u64,
    /// How often a replicant's copy of the state diverged from its core's and had to be reloaded.
    pub divergences: u64,
    pub changes_per_second: f64,
    /// One sample per entry and replicant, sorted: the time from the leader applying the entry
    /// until the replicant applied it.
    lags: Vec<Duration>,
    /// CPU time per change on the leader.
    pub leader_cpu_time: Duration,
    /// Mean CPU time per change on each of the other cores.
    pub follower_cpu_time: Duration,
    /// CPU utilisation of the busiest node, as a fraction.
    pub peak_utilisation: f64,
}

impl FeedLag {
    /// The lag at the given percentile (0 to 100).
    pub fn percentile(&self, percent: usize) -> Duration {
        let last = self.lags.len().saturating_sub(1);
        let index = (self.lags.len() * percent / 100).min(last);
        self.lags.get(index).copied().unwrap_or_default()
    }
}

/// Runs the benchmark. Each change adds one route. The error describes why the cluster failed or
/// did not converge.
pub fn measure(replicants: u64, changes_per_second: u64) -> Result<FeedLag, String> {
    let plan = FullClusterPlan::for_benchmark(replicants, changes_per_second);
    let mut cluster = Cluster::new(plan, false);
    run_benchmark(&mut cluster).ok_or_else(|| {
        let violation = lock(&cluster.world.oracle).violation().cloned();
        let problems = convergence::pending_problems(&cluster.machines);
        violation.map_or_else(|| problems.join("; "), |violation| violation.detail)
    })
}

/// Returns `None` if an invariant is violated or the cluster does not converge.
fn run_benchmark(cluster: &mut Cluster) -> Option<FeedLag> {
    // Constant latency prevents reordering, as on a local network.
    cluster.driver.set_max_latency(TICK);
    cluster.wait_for_nodes()?;
    cluster.run_for(REBALANCE_WAIT)?;
    cluster
        .world
        .state
        .is_measuring
        .store(true, Ordering::Relaxed);
    let mut tracker = LagTracker::new(&cluster.machines);
    let measure_from = cluster.elapsed() + WARM_UP;
    while cluster.elapsed() < measure_from {
        cluster.step()?;
        tracker.sample(cluster.elapsed());
    }
    tracker.lags.clear();
    let before = Counters::read(&cluster.machines);
    while cluster.elapsed() < measure_from + MEASURE_DURATION {
        cluster.step()?;
        tracker.sample(cluster.elapsed());
    }
    let after = Counters::read(&cluster.machines);
    let changes = after.routes - before.routes;
    let cpu_times = after.cpu_times.iter().zip(&before.cpu_times);
    let cpu_times: Vec<Duration> = cpu_times.map(|(after, before)| *after - *before).collect();
    // The cores come first in the list of machines.
    let cores = cpu_times[..cluster.world.plan.cores as usize]
        .iter()
        .zip(&cluster.machines);
    let (leaders, followers): (Vec<_>, Vec<_>) = cores.partition(|(_, machine)| is_leader(machine));
    let cpu_time_per_change = |cores: Vec<(&Duration, _)>| {
        let total: Duration = cores.iter().map(|(time, _)| **time).sum();
        total.div_f64((changes * cores.len()).max(1) as f64)
    };
    tracker.lags.sort_unstable();
    let handles = cluster.machines.iter().filter_map(|machine| machine.node());
    let divergences = handles.map(|handle| match handle {
        ClusterHandle::Replicant(node) => node.divergences(),
        ClusterHandle::Core(_) => 0,
    });
    Some(FeedLag {
        divergences: divergences.sum(),
        replicants: cluster.world.plan.replicants,
        changes_per_second: changes as f64 / MEASURE_DURATION.as_secs_f64(),
        lags: tracker.lags,
        leader_cpu_time: cpu_time_per_change(leaders),
        follower_cpu_time: cpu_time_per_change(followers),
        peak_utilisation: cpu_times.iter().max()?.as_secs_f64() / MEASURE_DURATION.as_secs_f64(),
    })
}

/// Cumulative counters, read before and after the measurement.
struct Counters {
    routes: usize,
    /// Total CPU time used by each machine.
    cpu_times: Vec<Duration>,
}

impl Counters {
    fn read(machines: &[Arc<Machine>]) -> Self {
        let mut routes = 0;
        if let Some(handle) = machines[0].node() {
            handle.view(|view| routes = view.route_count());
        }
        let cpus = machines.iter().map(|machine| machine.cpu.as_ref());
        Self {
            routes,
            cpu_times: cpus
                .map(|cpu| cpu.map(|cpu| cpu.total()).unwrap_or_default())
                .collect(),
        }
    }
}

/// Records when each revision was first applied by a core, and how much later by
/// each replicant.
struct LagTracker {
    machines: Vec<Arc<Machine>>,
    /// The first revision applied after tracking began.
    first_revision: u64,
    /// When each revision was first applied by any core, starting with `first_revision`. This
    /// stands in for the time at which the leader applied it.
    core_applied_at: Vec<Duration>,
    /// The last revision that each replicant was seen to have applied, by machine index.
    last_applied: Vec<u64>,
    lags: Vec<Duration>,
}

impl LagTracker {
    /// All machines must have applied the same revision.
    fn new(machines: &[Arc<Machine>]) -> Self {
        let applied = machines
            .first()
            .map_or(0, |machine| applied_revision(machine));
        Self {
            machines: machines.to_vec(),
            first_revision: applied + 1,
            core_applied_at: Vec::new(),
            last_applied: vec![applied; machines.len()],
            lags: Vec::new(),
        }
    }

    /// Timestamps the revisions that cores have applied since the last call, then records one lag
    /// for each revision that a replicant has applied since then.
    fn sample(&mut self, now: Duration) {
        let (cores, replicants): (Vec<_>, Vec<_>) = (0..self.machines.len())
            .map(|index| (index, applied_revision(&self.machines[index])))
            .partition(|(index, _)| self.machines[*index].roles.is_core());
        let newest_revision = cores.iter().map(|(_, applied)| *applied).max();
        let revision_count =
            newest_revision.map_or(0, |newest| (newest + 1).saturating_sub(self.first_revision));
        self.core_applied_at
            .resize(self.core_applied_at.len().max(revision_count as usize), now);
        for (index, applied) in replicants {
            let new_revisions = self.last_applied[index] + 1..=applied;
            let leader_times = new_revisions
                .map(|revision| self.core_applied_at[(revision - self.first_revision) as usize]);
            self.lags
                .extend(leader_times.map(|applied_at| now - applied_at));
            self.last_applied[index] = applied;
        }
    }
}

fn is_leader(machine: &Machine) -> bool {
    let core = machine.core_node().and_then(|node| node.core());
    core.is_some_and(|core| core.metrics().role == Role::Leader)
}

/// The last revision in the node's local copy of the state, or 0 if it is not running.
fn applied_revision(machine: &Machine) -> u64 {
    match machine.node() {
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

/// Load generator: adds this replicant's share of the routes. Like a broker, it keeps one proposal
/// in flight, and batches the routes that become due meanwhile into the next proposal. Returns at
/// once if the run is not a benchmark.
pub async fn add_routes(handle: ClusterHandle, machine: u64, world: Arc<World>) {
    let Some(changes_per_second) = world.plan.benchmark_rate.filter(|rate| *rate > 0) else {
        return;
    };
    while !world.state.is_measuring.load(Ordering::Relaxed) {
        tokio::time::sleep(TICK).await;
    }
    let started_at = tokio::time::Instant::now();
    let mut added = 0;
    loop {
        tokio::time::sleep(TICK).await;
        let total = started_at.elapsed().as_micros() as u64 * changes_per_second / 1_000_000;
        let due = total / world.plan.replicants;
        let filters = (added..due).map(|device| format!("site/{machine}/device/{device}/state"));
        let commands = filters.map(|filter| Command::AddRoute {
            filter: TopicFilter::new(filter).unwrap_or_else(|error| panic!("{error}")),
        });
        added = due;
        if let Err(error) = handle.propose(commands.collect()).await {
            panic!("proposal failed although the benchmark injects no faults: {error:?}");
        }
    }
}
