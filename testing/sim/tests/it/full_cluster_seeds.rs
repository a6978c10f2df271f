//! Runs the simulator's full-cluster scenario on fixed seeds, checking its invariants and that runs
//! are deterministic.
//!
//! The scenario simulates cores (Raft members), replicants (the nodes that serve MQTT clients) and
//! the clients themselves in one process. A seed determines the plan of faults and load, so it must
//! always produce the same event trace. `ActiveMutant::NONE` means that no deliberate bug is
//! enabled.

use quorate_faults::scale;
use quorate_model::mutant::ActiveMutant;
use quorate_sim::full_cluster::coverage::FullClusterCoverage;
use quorate_sim::full_cluster::plan::FullClusterPlan;
use quorate_sim::runner;

#[test]
fn seeds_hold_invariants_and_are_deterministic() {
    let mut coverage = FullClusterCoverage::default();
    let mut traces = Vec::new();
    // One seed, or four with `TEST_FULL=1`.
    let seed_count = scale::rounds(1, 4);
    // Runs two seeds at a time. The callback returns `true` to continue.
    runner::run_full_cluster_seeds(
        1001..=1000 + seed_count,
        2,
        ActiveMutant::NONE,
        |_, outcome| {
            assert_eq!(outcome.violation, None);
            coverage += outcome.coverage;
            traces.push((outcome.trace_hash, outcome.event_count));
            true
        },
    );
    assert_eq!(traces.len() as u64, seed_count);
    // `false`: do not record a timeline of the events.
    let rerun = runner::run_full_cluster(&FullClusterPlan::new(1001), ActiveMutant::NONE, false);
    assert_eq!((rerun.trace_hash, rerun.event_count), traces[0]);
    // The runs must have done enough for the invariants to mean something.
    if scale::is_full() {
        assert!(coverage.acknowledged > 200, "{coverage}");
        assert!(coverage.takeovers > 5, "{coverage}");
    }
}

/// Seeds that failed in the past. A node *rejoins* after the cluster has marked it down. In order:
/// 1. Replicants waited for responses on connections to cores that had since rejoined.
/// 2. A core about to rejoin had no copy of the routing table, and concluded that a message had
///    no subscribers.
/// 3. A client resumed a session whose creation it had never seen acknowledged.
/// 4. Because of an earlier request, a node was assigned a message for a shared subscription
///    although the last subscriber had left.
/// 5. A core that the cluster had marked down kept polling for changes in a busy loop.
/// 6. The run ended after sessions last saved their progress, but before the messages that they
///    had consumed were deleted.
const REGRESSION_SEEDS: [u64; 6] = [2_827_029_838, 50_433, 70_200, 60_495, 720_154, 572_115_202];

#[test]
fn regression_seeds_pass() {
    for seed in REGRESSION_SEEDS {
        let outcome =
            runner::run_full_cluster(&FullClusterPlan::new(seed), ActiveMutant::NONE, false);
        assert_eq!(outcome.violation, None, "seed {seed}");
    }
}
