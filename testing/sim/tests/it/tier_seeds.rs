//! Whole core nodes that join, leave, race and move under faults: some seeds,
//! and the proof that a seed tells one story.

use quorate_core::tier::FaultPoint;
use quorate_model::mutant::{Mutant, Planted};
use quorate_sim::runner;
use quorate_sim::tier::plan::TierPlan;
use quorate_sim::tier::reach::TierReach;

#[test]
fn forty_tier_seeds_keep_every_promise_and_reach_every_step() {
    let mut runs = 0;
    let mut reach = TierReach::default();
    runner::run_tier_seeds(2001..=2040, 2, TierPlan::new, |seed, outcome| {
        assert_eq!(outcome.violation, None, "{}", TierPlan::new(seed));
        runs += 1;
        reach += &outcome.reach;
        true
    });
    assert_eq!(runs, 40);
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
        let other = std::thread::spawn(move || runner::run_tier(&TierPlan::new(seed), false));
        let other = other.join().expect("the second run ends");
        assert_eq!(one.violation, None, "{}", TierPlan::new(seed));
        assert_eq!(
            (one.trace, one.events),
            (other.trace, other.events),
            "tier seed {seed}"
        );
    }
}

/// What a core promises is what keeps two clusters apart. Few seeds show it: two have to begin at once,
/// and neither may see the other.
#[test]
fn cores_that_promise_to_everybody_form_two_clusters() {
    if !Planted::IS_POSSIBLE {
        return;
    }
    let plan = |seed| TierPlan {
        planted: Planted::new(Mutant::PromisesToAll),
        ..TierPlan::first_start(seed)
    };
    let mut found = None;
    runner::run_tier_seeds(420..=1_000, 2, plan, |seed, outcome| {
        found = outcome.violation.map(|violation| (seed, violation));
        found.is_none()
    });
    let (seed, violation) = found.unwrap();
    assert_eq!(violation.invariant, "first starts make one cluster");
    let control = runner::run_tier(&TierPlan::first_start(seed), false);
    assert_eq!(control.violation, None);
}

#[test]
fn thirty_first_starts_make_one_cluster_each_and_reach_every_step() {
    let mut reach = TierReach::default();
    runner::run_tier_seeds(1..=30, 2, TierPlan::first_start, |seed, outcome| {
        assert_eq!(outcome.violation, None, "{}", TierPlan::first_start(seed));
        reach += &outcome.reach;
        true
    });
    for point in FaultPoint::OF_FORMING {
        let reached = reach.points.get(&format!("{point:?}"));
        assert!(
            reached.is_some_and(|count| *count >= 20),
            "{point:?}: {reached:?}"
        );
    }
}
