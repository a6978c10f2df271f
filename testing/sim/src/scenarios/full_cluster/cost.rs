//! Counts the work of a cluster of three cores, per persistent message and per idle second. The
//! counts are deterministic, so tests can assert them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_model::retained::QoS;

use crate::cluster::machine::Machine;
use crate::engine::driver::{Stepper, TICK};
use crate::engine::runtime::lock;
use crate::scenarios::full_cluster::convergence;
use crate::scenarios::full_cluster::plan::{FullClusterPlan, SubscriptionPlan};
use crate::scenarios::full_cluster::run::Cluster;

const CORES: u64 = 3;
const MAX_REPLICANT_HOSTS: u64 = 16;
/// Time for the clients to subscribe, and for the nodes to notice the load.
const WARM_UP: Duration = Duration::from_secs(3);
/// Time for the log to be trimmed, for the shard to move to its preferred leader, and to quiesce.
const COOL_DOWN: Duration = Duration::from_secs(12);
/// About one pause of a quiescent shard.
const MEASURE_DURATION: Duration = Duration::from_secs(3);

/// Sums over all nodes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Raft entries of all groups.
    pub entries: f64,
    pub rpcs: f64,
    pub packets: f64,
    /// Only on the cores, because a simulated broker wakes up whether or not it has work.
    pub wake_ups: f64,
    pub syncs: f64,
}

#[derive(Debug, Clone, Copy)]
pub struct Cost {
    /// Every replicant has a connected persistent session, but nothing is published.
    pub per_idle_second: Counts,
    /// What a message adds to that.
    pub per_message: Counts,
}

impl Counts {
    fn combine(self, other: Self, combine: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            entries: combine(self.entries, other.entries),
            rpcs: combine(self.rpcs, other.rpcs),
            packets: combine(self.packets, other.packets),
            wake_ups: combine(self.wake_ups, other.wake_ups),
            syncs: combine(self.syncs, other.syncs),
        }
    }

    /// The increase since `earlier`, divided by `divisor`.
    fn increase_per(self, earlier: Self, divisor: f64) -> Self {
        self.combine(earlier, |later, earlier| (later - earlier) / divisor)
    }
}

/// Each replicant has a persistent session, to which a client of the next replicant publishes at
/// QoS 1. Together they publish about `messages_per_second`.
pub fn measure(replicants: u64, messages_per_second: u64) -> Result<Cost, String> {
    let mut plan = FullClusterPlan::for_core_load(CORES, replicants, 1);
    plan.benchmark_rate = None;
    let interval_ms = 1_000 * replicants / messages_per_second;
    for client in &mut plan.clients {
        client.publish_qos = Some(QoS::AtLeastOnce);
        if let Some(publishing) = &mut client.publishing {
            publishing.interval_ms = interval_ms;
        }
    }
    // The member of a logged group that gets no messages must not keep the shard awake.
    plan.clients[0].subscriptions.push(SubscriptionPlan {
        filter: String::from("$share/idle/s/0"),
        qos: QoS::AtLeastOnce,
    });
    let mut cluster =
        Cluster::with_shared_hosts(plan, false, replicants.div_ceil(MAX_REPLICANT_HOSTS));
    // QUIC would take reordering for loss, and send packets again.
    cluster.driver.set_max_latency(TICK);
    // A session's first message makes it follow its reactor's cursor, which takes a command.
    let warm_up = WARM_UP + 2 * Duration::from_millis(interval_ms);
    run(&mut cluster, warm_up).ok_or_else(|| {
        let violation = lock(&cluster.world.oracle).violation().cloned();
        let problems = convergence::pending_problems(&cluster.machines);
        violation.map_or_else(|| problems.join("; "), |violation| violation.detail)
    })
}

fn run(cluster: &mut Cluster, warm_up: Duration) -> Option<Cost> {
    cluster.wait_for_nodes()?;
    cluster.start_clients();
    cluster.run_for(warm_up)?;
    let messages_before = cluster.history().messages.len();
    let per_busy_second = count_per_second(cluster)?;
    let messages = cluster.history().messages.len() - messages_before;
    cluster.pause_clients();
    cluster.run_for(COOL_DOWN)?;
    let per_idle_second = count_per_second(cluster)?;
    let messages_per_second = messages as f64 / MEASURE_DURATION.as_secs_f64();
    Some(Cost {
        per_idle_second,
        per_message: per_busy_second.increase_per(per_idle_second, messages_per_second),
    })
}

fn count_per_second(cluster: &mut Cluster) -> Option<Counts> {
    let before = totals(cluster);
    cluster.run_for(MEASURE_DURATION)?;
    Some(totals(cluster).increase_per(before, MEASURE_DURATION.as_secs_f64()))
}

fn totals(cluster: &Cluster) -> Counts {
    let counts = cluster
        .machines
        .iter()
        .map(|machine| machine_totals(machine));
    counts.fold(Counts::default(), |sum, counts| {
        sum.combine(counts, |a, b| a + b)
    })
}

fn machine_totals(machine: &Machine) -> Counts {
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
    let counters = &machine.counters;
    let mut counts = Counts {
        rpcs: load(&counters.rpcs),
        packets: load(&counters.packets),
        syncs: load(&counters.syncs),
        ..Counts::default()
    };
    if let Some(node) = machine.core_node() {
        let metadata = node.core().map(|core| core.metrics());
        let shards = node.shards().into_iter().map(|shard| shard.raft);
        let entries: u64 = shards
            .chain(metadata)
            .map(|group| group.proposals.entries)
            .sum();
        counts.entries = entries as f64;
        counts.wake_ups = load(&counters.wake_ups);
    }
    counts
}
