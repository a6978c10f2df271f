//! Runs the full-cluster scenario (`--full-cluster`: cores, replicants, brokers and MQTT clients) on fixed
//! seeds, checking its invariants and that runs are deterministic.

use quorate_faults::scale;
use quorate_model::mutant::ActiveMutant;
use quorate_sim::full_cluster::coverage::FullClusterCoverage;
use quorate_sim::full_cluster::plan::FullClusterPlan;
use quorate_sim::runner;

#[test]
fn seeds_hold_invariants_and_are_deterministic() {
    let mut coverage = FullClusterCoverage::default();
    let mut traces = Vec::new();
    let seeds = scale::rounds(1, 4);
    runner::run_full_cluster_seeds(1001..=1000 + seeds, 2, ActiveMutant::NONE, |_, outcome| {
        assert_eq!(outcome.violation, None);
        coverage += outcome.coverage;
        traces.push((outcome.trace_hash, outcome.event_count));
        true
    });
    assert_eq!(traces.len() as u64, seeds);
    let rerun = runner::run_full_cluster(&FullClusterPlan::new(1001), ActiveMutant::NONE, false);
    assert_eq!((rerun.trace_hash, rerun.event_count), traces[0]);
    if scale::is_full() {
        assert!(coverage.acknowledged > 200, "{coverage}");
        assert!(coverage.takeovers > 5, "{coverage}");
    }
}

/// Seeds that failed in the past, in order:
/// 1. Replicants waited for responses on connections to cores that had since rejoined.
/// 2. A core with no copy of the routes, about to rejoin, concluded that a message had no
///    subscribers.
/// 3. A client resumed a session whose creation it had never seen acknowledged.
/// 4. A node with no member of a shared subscription group left was assigned a message for it,
///    because of an earlier request.
/// 5. A core that the cluster had marked down kept polling for changes in a busy loop.
/// 6. The run ended after sessions last saved their progress but before the log was trimmed.
const REGRESSION_SEEDS: [u64; 6] = [2_827_029_838, 50_433, 70_200, 60_495, 720_154, 572_115_202];

#[test]
fn regression_seeds_pass() {
    for seed in REGRESSION_SEEDS {
        let outcome =
            runner::run_full_cluster(&FullClusterPlan::new(seed), ActiveMutant::NONE, false);
        assert_eq!(outcome.violation, None, "seed {seed}");
    }
}
