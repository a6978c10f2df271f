//! Runs the membership scenario on fixed seeds. The coverage thresholds need the seeds of a full
//! test run.

use quorate_core::FaultPoint;
use quorate_faults::scale;
use quorate_sim::scenarios::membership::plan::MembershipPlan;

use crate::{assert_coverage, assert_deterministic, assert_passes, assert_seeds_pass};

const MIN_COVERAGE: &[(&str, u64)] = &[
    ("admitted", 70),
    ("removed", 30),
    ("rotations", 8),
    ("crashes", 50),
    ("snapshots installed", 12),
    ("writes", 3000),
];

#[test]
fn membership_seeds_hold_invariants_and_cover_fault_points() {
    let outcomes = assert_seeds_pass(2001..=2000 + scale::rounds(3, 40), MembershipPlan::new);
    if scale::is_full() {
        assert_coverage(&outcomes, MIN_COVERAGE);
        for point in FaultPoint::MEMBERSHIP
            .iter()
            .chain(&FaultPoint::CA_ROTATION)
        {
            assert_coverage(&outcomes, &[(format!("{point:?}").as_str(), 5)]);
        }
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
        let plan = MembershipPlan::new(seed);
        let first = assert_passes(&plan);
        // A quick run repeats only seed 25, the one that exposed non-determinism.
        if seed == 25 || scale::is_full() {
            assert_deterministic(&plan, &first);
        }
    }
}

#[test]
fn bootstrap_seeds_form_one_cluster_and_cover_fault_points() {
    let outcomes = assert_seeds_pass(1..=scale::rounds(3, 30), MembershipPlan::bootstrap);
    if scale::is_full() {
        for point in FaultPoint::BOOTSTRAP {
            assert_coverage(&outcomes, &[(format!("{point:?}").as_str(), 20)]);
        }
    }
}
