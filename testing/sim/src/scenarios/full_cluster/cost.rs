//! Counts the work of a cluster of three cores, per message and per idle second. The counts are
//! deterministic, so tests can assert them.
//!
//! [`measure`] varies the number of replicants, and [`measure_kinds`] the kind of message.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_checkers::indexed::Session;
use quorate_model::retained::QoS;

use crate::cluster::machine::Machine;
use crate::engine::driver::{Stepper, TICK};
use crate::engine::runtime::lock;
use crate::scenarios::full_cluster::convergence;
use crate::scenarios::full_cluster::plan::{
    ClientPlan, FullClusterPlan, PublishPlan, SubscriptionPlan,
};
use crate::scenarios::full_cluster::run::Cluster;

const CORES: u64 = 3;
const MAX_REPLICANT_HOSTS: u64 = 16;
/// The clients for each kind of message, spread evenly over the cores.
const DEVICES: u64 = 4 * CORES;
/// Time for the nodes to finish with one kind of message, and to notice the next.
const CHANGEOVER: Duration = Duration::from_secs(1);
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
    /// Polls of async tasks, only on the cores. A broker's reactors are not tasks.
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    CleanQos0,
    RetainedQos0,
    RetainedQos1,
    PersistentQos1,
    PersistentQos2,
}

/// The cost of three nodes with both roles.
#[derive(Debug, Clone)]
pub struct CostByKind {
    /// All devices are connected, but nothing is published.
    pub per_idle_second: Counts,
    /// What a delivered message adds to that, in the order of [`Kind::ALL`].
    pub per_message: Vec<(Kind, Counts)>,
}

impl Kind {
    /// In the order of measurement. The persistent kinds come last, because checkpoints and the
    /// trimming of the log outlast their messages.
    pub const ALL: [Self; 5] = [
        Self::CleanQos0,
        Self::RetainedQos0,
        Self::RetainedQos1,
        Self::PersistentQos1,
        Self::PersistentQos2,
    ];

    const fn qos(self) -> QoS {
        match self {
            Self::CleanQos0 | Self::RetainedQos0 => QoS::AtMostOnce,
            Self::RetainedQos1 | Self::PersistentQos1 => QoS::AtLeastOnce,
            Self::PersistentQos2 => QoS::ExactlyOnce,
        }
    }

    const fn is_retained(self) -> bool {
        matches!(self, Self::RetainedQos0 | Self::RetainedQos1)
    }

    const fn is_persistent(self) -> bool {
        matches!(self, Self::PersistentQos1 | Self::PersistentQos2)
    }

    fn topic(self, device: u64) -> String {
        format!("{self:?}/{device}")
    }

    fn is_published_by(self, client: &ClientPlan) -> bool {
        let mut topics = client.publishing.iter().flat_map(|plan| &plan.topics);
        topics.any(|topic| topic.starts_with(&format!("{self:?}/")))
    }
}

impl fmt::Display for CostByKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{:<16}{}", "per", Counts::HEADER)?;
        for (kind, counts) in &self.per_message {
            let name = format!("{kind:?}");
            writeln!(formatter, "{name:<16}{counts}")?;
        }
        write!(formatter, "{:<16}{}", "idle second", self.per_idle_second)
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{:>9.2}{:>9.2}{:>9.2}{:>9.2}{:>9.2}",
            self.entries, self.rpcs, self.packets, self.wake_ups, self.syncs,
        )
    }
}

impl Counts {
    /// The titles of the columns that `Display` writes.
    pub const HEADER: &str = "  entries     RPCs  packets    polls    syncs";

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
    run(&mut cluster, warm_up).ok_or_else(|| describe_failure(&cluster))
}

/// Measures one kind after another on the same cluster, each at about `messages_per_second`. A
/// device publishes to a topic of its own, to which a device on the next node subscribes.
pub fn measure_kinds(messages_per_second: u64) -> Result<CostByKind, String> {
    let mut plan = FullClusterPlan::idle(CORES, 0);
    plan.cores_serve = true;
    for kind in Kind::ALL {
        for device in 0..DEVICES {
            let client = plan.add_client(1 + device % CORES);
            client.is_persistent = kind.is_persistent();
            client.publish_qos = Some(kind.qos());
            client.publishing = Some(PublishPlan {
                topics: vec![kind.topic((device + 1) % DEVICES)],
                interval_ms: 1_000 * DEVICES / messages_per_second,
                is_retained: kind.is_retained(),
            });
            client.subscriptions.push(SubscriptionPlan {
                filter: kind.topic(device),
                qos: kind.qos(),
            });
        }
    }
    let mut cluster = Cluster::new(plan, false);
    cluster.driver.set_max_latency(TICK);
    run_kinds(&mut cluster).ok_or_else(|| describe_failure(&cluster))
}

fn describe_failure(cluster: &Cluster) -> String {
    let violation = lock(&cluster.world.oracle).violation().cloned();
    let problems = convergence::pending_problems(&cluster.machines);
    violation.map_or_else(|| problems.join("; "), |violation| violation.detail)
}

fn run(cluster: &mut Cluster, warm_up: Duration) -> Option<Cost> {
    cluster.wait_for_nodes()?;
    cluster.start_clients();
    cluster.run_for(warm_up)?;
    let messages_before = cluster.history().messages.len();
    let per_busy_second = count_per_second(cluster)?;
    let messages = cluster.history().messages.len() - messages_before;
    cluster.select_publishers(|_| false);
    cluster.run_for(COOL_DOWN)?;
    let per_idle_second = count_per_second(cluster)?;
    let messages_per_second = messages as f64 / MEASURE_DURATION.as_secs_f64();
    Some(Cost {
        per_idle_second,
        per_message: per_busy_second.increase_per(per_idle_second, messages_per_second),
    })
}

fn run_kinds(cluster: &mut Cluster) -> Option<CostByKind> {
    cluster.wait_for_nodes()?;
    // All kinds at once: the first message of a session or retained topic costs more.
    cluster.start_clients();
    cluster.run_for(WARM_UP)?;
    cluster.select_publishers(|_| false);
    cluster.run_for(COOL_DOWN)?;
    let per_idle_second = count_per_second(cluster)?;
    let mut per_message = Vec::new();
    for kind in Kind::ALL {
        cluster.select_publishers(|client| kind.is_published_by(client));
        cluster.run_for(CHANGEOVER)?;
        let deliveries_before = count_deliveries(cluster);
        let per_busy_second = count_per_second(cluster)?;
        let deliveries = count_deliveries(cluster) - deliveries_before;
        assert!(deliveries > 0, "no {kind:?} message was delivered");
        let rate = deliveries as f64 / MEASURE_DURATION.as_secs_f64();
        per_message.push((kind, per_busy_second.increase_per(per_idle_second, rate)));
    }
    Some(CostByKind {
        per_idle_second,
        per_message,
    })
}

fn count_deliveries(cluster: &Cluster) -> usize {
    let history = cluster.history();
    let sessions = history.sessions.iter();
    sessions.flat_map(Session::live_messages).count()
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
        counts.wake_ups = load(&counters.wake_ups) - load(&counters.broker_steps);
    }
    counts
}
