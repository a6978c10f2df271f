//! Whole core nodes that join, leave, race and move under faults: some seeds,
//! and the proof that a seed tells one story.

use quorate_core::FaultPoint;
use quorate_faults::scale;
use quorate_sim::runner;
use quorate_sim::tier::plan::TierPlan;
use quorate_sim::tier::reach::TierReach;

#[test]
fn membership_seeds_hold_invariants_and_cover_fault_points() {
    let seeds = scale::rounds(3, 40);
    let mut runs = 0;
    let mut reach = TierReach::default();
    runner::run_tier_seeds(2001..=2000 + seeds, 2, TierPlan::new, |seed, outcome| {
        assert_eq!(outcome.violation, None, "{}", TierPlan::new(seed));
        runs += 1;
        reach += &outcome.reach;
        true
    });
    assert_eq!(runs, seeds);
    // The coverage thresholds need all seeds.
    if !scale::is_full() {
        return;
    }
    for point in FaultPoint::OF_MEMBERSHIP
        .iter()
        .chain(&FaultPoint::OF_AUTHORITIES)
    {
        let reached = reach.points.get(&format!("{point:?}"));
        assert!(
            reached.is_some_and(|count| *count >= 5),
            "{point:?}: {reached:?}"
        );
    }
    for (what, reached, least) in [
        ("admitted", reach.admitted, 70),
        ("removed", reach.removed, 30),
        ("rotations", reach.rotations, 8),
        ("crashes", reach.crashes, 50),
        ("snapshots taken over", reach.snapshots_installed, 40),
        ("writes", reach.writes, 3000),
    ] {
        assert!(reached >= least, "{reached} {what}, {least} at least");
    }
}

/// Those that once failed: the answer to a candidate was lost (3, 8, 39), its core
/// came back elsewhere (19) or left (165, 265); calls failed in the order of a hash map
/// (25); a removed node never heard of it (121), or knew nobody who could
/// tell it (590); QUIC held a port for longer than a join waited for it (466).
#[test]
fn seeds_that_failed_once_pass_and_tell_one_story() {
    for seed in [3, 8, 19, 25, 39, 121, 165, 265, 466, 590] {
        let one = runner::run_tier(&TierPlan::new(seed), false);
        assert_eq!(one.violation, None, "{}", TierPlan::new(seed));
        // Only seed 25 is a determinism regression.
        if seed != 25 && !scale::is_full() {
            continue;
        }
        let other = std::thread::spawn(move || runner::run_tier(&TierPlan::new(seed), false));
        let other = other.join().expect("the second run ends");
        assert_eq!(
            (one.trace, one.events),
            (other.trace, other.events),
            "tier seed {seed}"
        );
    }
}

#[test]
fn bootstrap_seeds_form_one_cluster_and_cover_fault_points() {
    let seeds = scale::rounds(3, 30);
    let mut reach = TierReach::default();
    runner::run_tier_seeds(1..=seeds, 2, TierPlan::first_start, |seed, outcome| {
        assert_eq!(outcome.violation, None, "{}", TierPlan::first_start(seed));
        reach += &outcome.reach;
        true
    });
    // The coverage thresholds need all seeds.
    if !scale::is_full() {
        return;
    }
    for point in FaultPoint::OF_FORMING {
        let reached = reach.points.get(&format!("{point:?}"));
        assert!(
            reached.is_some_and(|count| *count >= 20),
            "{point:?}: {reached:?}"
        );
    }
}
