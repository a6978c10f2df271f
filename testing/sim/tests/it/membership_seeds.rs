//! Runs the simulator's membership scenario on fixed seeds, checking its invariants, its coverage
//! and that runs are deterministic. In this scenario, cores (the Raft members) form a cluster,
//! join, leave and change address under faults; each seed generates one plan of such events.
//!
//! A *fault point* is a protocol step at which a crash can be injected. `scale::rounds(quick,
//! full)` selects the number of seeds for a quick or a full test run.

use quorate_core::FaultPoint;
use quorate_faults::scale;
use quorate_sim::membership::coverage::MembershipCoverage;
use quorate_sim::membership::plan::MembershipPlan;
use quorate_sim::runner;

#[test]
fn membership_seeds_hold_invariants_and_cover_fault_points() {
    let seeds = scale::rounds(3, 40);
    let mut runs = 0;
    let mut coverage = MembershipCoverage::default();
    // Run on two threads. The callback returns `true` to continue with the next seed.
    runner::run_membership_seeds(
        2001..=2000 + seeds,
        2,
        MembershipPlan::new,
        |seed, outcome| {
            assert_eq!(outcome.violation, None, "{}", MembershipPlan::new(seed));
            runs += 1;
            coverage += &outcome.coverage;
            true
        },
    );
    assert_eq!(runs, seeds);
    // The coverage thresholds need all seeds.
    if !scale::is_full() {
        return;
    }
    for point in FaultPoint::MEMBERSHIP
        .iter()
        .chain(&FaultPoint::CA_ROTATION)
    {
        let hits = coverage.fault_points.get(&format!("{point:?}"));
        assert!(hits.is_some_and(|count| *count >= 5), "{point:?}: {hits:?}");
    }
    for (counter, count, min) in [
        ("admitted", coverage.admitted, 70),
        ("removed", coverage.removed, 30),
        // Completed rotations of the cluster's certificate authority (CA).
        ("rotations", coverage.rotations, 8),
        ("crashes", coverage.crashes, 50),
        ("snapshots installed", coverage.snapshots_installed, 40),
        ("writes", coverage.writes, 3000),
    ] {
        assert!(count >= min, "{count} {counter}, expected at least {min}");
    }
}

/// Seeds that failed in the past:
/// - 3, 8, 39: the response to a joining node was lost.
/// - 19, 165, 265: the core that a node joined through restarted at another address (19) or left.
/// - 25: the run was not deterministic, because calls failed in hash map iteration order.
/// - 121, 590: a removed node never learnt of its removal, or knew no node that could report it.
/// - 466: QUIC held a port for longer than a join waited for it.
#[test]
fn regression_seeds_pass_and_are_deterministic() {
    for seed in [3, 8, 19, 25, 39, 121, 165, 265, 466, 590] {
        // `false`: do not record a timeline of the run.
        let first = runner::run_membership(&MembershipPlan::new(seed), false);
        assert_eq!(first.violation, None, "{}", MembershipPlan::new(seed));
        // A quick run repeats only seed 25, the one that exposed non-determinism.
        if seed != 25 && !scale::is_full() {
            continue;
        }
        let second =
            std::thread::spawn(move || runner::run_membership(&MembershipPlan::new(seed), false));
        let second = second.join().expect("second run panicked");
        assert_eq!(
            (first.trace_hash, first.event_count),
            (second.trace_hash, second.event_count),
            "membership seed {seed}"
        );
    }
}

/// In a bootstrap plan, all machines start together and must find each other through discovery.
#[test]
fn bootstrap_seeds_form_one_cluster_and_cover_fault_points() {
    let seeds = scale::rounds(3, 30);
    let mut coverage = MembershipCoverage::default();
    runner::run_membership_seeds(1..=seeds, 2, MembershipPlan::bootstrap, |seed, outcome| {
        assert_eq!(
            outcome.violation,
            None,
            "{}",
            MembershipPlan::bootstrap(seed)
        );
        coverage += &outcome.coverage;
        true
    });
    // The coverage thresholds need all seeds.
    if !scale::is_full() {
        return;
    }
    for point in FaultPoint::BOOTSTRAP {
        let hits = coverage.fault_points.get(&format!("{point:?}"));
        assert!(
            hits.is_some_and(|count| *count >= 20),
            "{point:?}: {hits:?}"
        );
    }
}
