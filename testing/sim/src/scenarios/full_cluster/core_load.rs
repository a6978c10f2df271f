//! Core load benchmark: measures the work of each core while the same persistent traffic is spread
//! over different numbers of cores.

use std::time::Duration;

use crate::engine::driver::Stepper;
use crate::engine::runtime::lock;
use crate::scenarios::full_cluster::convergence;
use crate::scenarios::full_cluster::plan::FullClusterPlan;
use crate::scenarios::full_cluster::run::Cluster;

/// Enough for each of seven cores to lead one.
const SHARDS: u8 = 7;
/// Time for the leaders of the shards to move to their preferred cores.
const REBALANCE_WAIT: Duration = Duration::from_secs(15);
const WARM_UP: Duration = Duration::from_secs(2);
const MEASURE_DURATION: Duration = Duration::from_secs(4);

/// What one core did during the measurement.
#[derive(Debug, Clone, Copy, Default)]
pub struct CoreLoad {
    pub shards: usize,
    /// The messages that it appended to its replicas.
    pub messages: u64,
    /// Zero unless the plan simulates CPUs.
    pub cpu_time: Duration,
}

/// Returns the load of each core. Simulated CPUs make the run non-deterministic.
pub fn measure(cores: u64, replicants: u64, simulates_cpus: bool) -> Result<Vec<CoreLoad>, String> {
    let mut plan = FullClusterPlan::for_core_load(cores, replicants, SHARDS);
    plan.benchmark_rate = simulates_cpus.then_some(0);
    let mut cluster = Cluster::new(plan, false);
    run_benchmark(&mut cluster).ok_or_else(|| {
        let violation = lock(&cluster.world.oracle).violation().cloned();
        let problems = convergence::pending_problems(&cluster.machines);
        violation.map_or_else(|| problems.join("; "), |violation| violation.detail)
    })
}

fn run_benchmark(cluster: &mut Cluster) -> Option<Vec<CoreLoad>> {
    cluster.wait_for_nodes()?;
    cluster.run_for(REBALANCE_WAIT)?;
    cluster.start_clients();
    cluster.run_for(WARM_UP)?;
    let before = totals(cluster);
    cluster.run_for(MEASURE_DURATION)?;
    let loads = totals(cluster)
        .into_iter()
        .zip(before)
        .map(|(after, before)| CoreLoad {
            shards: after.shards,
            messages: after.messages.saturating_sub(before.messages),
            cpu_time: after.cpu_time.saturating_sub(before.cpu_time),
        });
    Some(loads.collect())
}

fn totals(cluster: &Cluster) -> Vec<CoreLoad> {
    let totals = cluster.machines.iter().filter_map(|machine| {
        let shards = machine.core_node()?.shards();
        Some(CoreLoad {
            shards: shards.len(),
            messages: shards.iter().map(|shard| shard.offsets.end.get()).sum(),
            cpu_time: machine
                .cpu
                .as_ref()
                .map(|cpu| cpu.total())
                .unwrap_or_default(),
        })
    });
    totals.collect()
}
