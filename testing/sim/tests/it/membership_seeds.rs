//! Runs the membership scenario on fixed seeds. The coverage thresholds need the seeds of a full
//! test run.

use quorate_core::FaultPoint;
use quorate_faults::scale;
use quorate_sim::scenarios::membership::plan::MembershipPlan;

use crate::{assert_coverage, assert_deterministic, assert_seeds_pass};

const MIN_COVERAGE: &[(&str, u64)] = &[
    ("admitted", 70),
    ("removed", 30),
    ("rotations", 8),
    ("crashes", 50),
    ("snapshots installed", 12),
    ("writes", 3000),
];

#[test]
#[ignore = "slow: run by .ci/run simulator"]
fn membership_seeds_hold_invariants_and_cover_fault_points() {
    let outcomes = assert_seeds_pass(2001..=2000 + scale::rounds(1, 40), MembershipPlan::new);
    if scale::is_full() {
        assert_deterministic(&MembershipPlan::new(2001), &outcomes[0]);
        assert_coverage(&outcomes, MIN_COVERAGE);
        for point in FaultPoint::MEMBERSHIP
            .iter()
            .chain(&FaultPoint::CA_ROTATION)
        {
            assert_coverage(&outcomes, &[(format!("{point:?}").as_str(), 5)]);
        }
    }
}

#[test]
#[ignore = "slow: run by .ci/run simulator"]
fn bootstrap_seeds_form_one_cluster_and_cover_fault_points() {
    let outcomes = assert_seeds_pass(1..=scale::rounds(1, 30), MembershipPlan::bootstrap);
    if scale::is_full() {
        for point in FaultPoint::BOOTSTRAP {
            assert_coverage(&outcomes, &[(format!("{point:?}").as_str(), 20)]);
        }
    }
}
