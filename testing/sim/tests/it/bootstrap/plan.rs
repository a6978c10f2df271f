//! Generates, from a seed, the plan of one simulated *bootstrap*, in which new nodes try to form
//! one cluster: when they start, when they discover each other, and which faults occur.
//!
//! Each core promises its support to one founder, which forms the cluster once it has enough
//! promises. Replicants only answer queries from other nodes. Nodes are numbered from 0, cores
//! first.

use std::fmt;

use quorate_checkers::rng::Rng;

/// By this time all faults have ended and every node has discovered every other.
pub(crate) const FAULT_PHASE_MS: u64 = 30_000;
/// Discovery deadline for plans with at least twice the expected number of cores. It is shorter
/// than the 5 s for which cores wait for further peers, so all cores know each other before any of
/// them forms a cluster.
const FAST_DISCOVERY_MS: u64 = 4_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BootstrapPlan {
    pub seed: u64,
    /// The `cluster.bootstrap_expect` setting: how many cores must agree to form a cluster.
    pub expected_cores: u16,
    pub cores: u64,
    pub replicants: u64,
    pub start_times_ms: Vec<u64>,
    /// Element `[a][b]` is the time from which node `a` knows the address of node `b`.
    pub discovery_times_ms: Vec<Vec<u64>>,
    pub loss_permille: u64,
    pub max_delay_ms: u64,
    /// Maximum duration of a disk sync.
    pub max_sync_ms: u64,
    pub faults: Vec<BootstrapFault>,
    /// If `false`, a crash loses the node's promise, which the checks must detect.
    pub syncs_promises: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BootstrapFault {
    pub from_ms: u64,
    pub to_ms: u64,
    pub kind: BootstrapFaultKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BootstrapFaultKind {
    /// Crashes the node and restarts it when the fault ends.
    Crash(u64),
    /// Partitions these nodes from the rest.
    Partition(Vec<u64>),
}

impl BootstrapPlan {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::derive(seed, &[300]);
        let expected_cores = *rng.pick(&[2_u16, 3, 3, 3, 5]);
        let quorum = u64::from(expected_cores);
        // With fewer than twice the expected number of cores, no fault can produce two clusters.
        // More cores are safe only if discovery is fast and nothing fails.
        let has_excess_cores = rng.percent(25);
        let cores = if has_excess_cores {
            rng.between(2 * quorum, 2 * quorum + 2)
        } else if rng.percent(50) {
            // Favour the largest safe count, where two quorums overlap in only one core.
            2 * quorum - 1
        } else {
            rng.between(quorum, 2 * quorum - 1)
        };
        let replicants = rng.below(4);
        let nodes = cores + replicants;
        let start_times_ms = (0..nodes).map(|_| rng.below(1_000)).collect();
        let max_discovery_ms = if has_excess_cores {
            FAST_DISCOVERY_MS
        } else {
            FAULT_PHASE_MS
        };
        let discovery_time = |rng: &mut Rng| {
            if rng.percent(50) {
                0
            } else {
                rng.below(max_discovery_ms)
            }
        };
        let discovery_times_ms = (0..nodes)
            .map(|_| (0..nodes).map(|_| discovery_time(&mut rng)).collect())
            .collect();
        let mut plan = Self {
            seed,
            expected_cores,
            cores,
            replicants,
            start_times_ms,
            discovery_times_ms,
            loss_permille: if has_excess_cores {
                0
            } else {
                *rng.pick(&[0, 20, 200])
            },
            max_delay_ms: *rng.pick(&[2, 50, 400]),
            max_sync_ms: *rng.pick(&[2, 30, 300]),
            faults: Vec::new(),
            syncs_promises: true,
        };
        if cores == 2 * quorum - 1 && rng.percent(30) {
            plan.split_discovery(&mut rng);
        }
        if !has_excess_cores {
            let count = rng.below(9);
            plan.faults = (0..count).map(|_| random_fault(&mut rng, cores)).collect();
        }
        plan
    }

    /// Splits the cores into two sides, by even and odd number, that discover each other late. All
    /// nodes know `shared_core` at once, so each side can reach a quorum by including it, while
    /// `shared_core` itself at first knows only the odd side. Only the rule that a core promises
    /// its support to a single founder stops both sides from forming a cluster.
    fn split_discovery(&mut self, rng: &mut Rng) {
        let shared_core = self.cores - 1;
        let side = |core: u64| core % 2;
        for (observer, times) in (0..).zip(&mut self.discovery_times_ms) {
            for (target, at_ms) in (0..self.cores).zip(times) {
                let is_immediate = side(observer) == side(target) && observer != shared_core
                    || target == shared_core
                    || observer == shared_core && side(target) == 1;
                *at_ms = if is_immediate {
                    0
                } else {
                    20_000 + rng.below(10_000)
                };
            }
        }
    }
}

fn random_fault(rng: &mut Rng, cores: u64) -> BootstrapFault {
    // Most cores give their promise at about five seconds, so concentrate the faults there.
    let from_ms = if rng.percent(60) {
        rng.between(5_000, 8_000)
    } else {
        rng.below(FAULT_PHASE_MS - 1_000)
    };
    let (kind, max_duration_ms) = if rng.percent(60) {
        let crash = BootstrapFaultKind::Crash(rng.below(cores));
        (crash, *rng.pick(&[50, 500, 5_000]))
    } else {
        let side = (0..cores).filter(|_| rng.percent(50));
        let partition = BootstrapFaultKind::Partition(side.collect());
        (partition, *rng.pick(&[500, 5_000, 20_000]))
    };
    BootstrapFault {
        from_ms,
        to_ms: (from_ms + rng.between(1, max_duration_ms)).min(FAULT_PHASE_MS),
        kind,
    }
}

impl fmt::Display for BootstrapPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "bootstrap seed {}: {} cores ({} expected), {} replicants, {} permille loss, \
             delays up to {} ms, syncs up to {} ms",
            self.seed,
            self.cores,
            self.expected_cores,
            self.replicants,
            self.loss_permille,
            self.max_delay_ms,
            self.max_sync_ms
        )?;
        let mut faults = self.faults.iter();
        faults.try_for_each(|fault| writeln!(f, "  {fault:?}"))
    }
}
