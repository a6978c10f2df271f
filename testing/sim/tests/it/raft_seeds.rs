//! Runs the Raft scenario on fixed seeds and on the saved plans of past failures.

use std::path::Path;

use quorate_faults::scale;
use quorate_sim::scenarios::raft::plan::Plan;
use quorate_sim::scenarios::raft::plan_file;

use crate::{assert_coverage, assert_deterministic, assert_passes, assert_seeds_pass};

/// Each minimum is about half of the count that these seeds originally reached.
const MIN_COVERAGE: &[(&str, u64)] = &[
    ("elections", 60),
    ("snapshots built", 300),
    ("snapshots installed", 10),
    ("learners added", 10),
    ("voters promoted", 5),
    ("voters demoted", 7),
    ("learners removed", 4),
    ("crashes", 140),
    ("lossy power losses", 9),
    ("disk stops", 7),
    ("deduplicated requests", 40),
];

#[test]
#[ignore = "slow: run by .ci/run simulator"]
fn raft_seeds_hold_invariants_and_cover_faults() {
    let outcomes = assert_seeds_pass(1001..=1000 + scale::rounds(1, 60), Plan::new);
    for outcome in outcomes.chunks(1) {
        assert_coverage(outcome, &[("acknowledged", 101)]);
    }
    if scale::is_full() {
        assert_coverage(&outcomes, MIN_COVERAGE);
    }
}

#[test]
#[ignore = "slow: run by .ci/run simulator"]
fn corpus_plans_pass() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let mut plans = 0;
    for file in std::fs::read_dir(corpus).expect("read corpus directory") {
        let path = file.expect("read corpus entry").path();
        println!("{}", path.display());
        let text = std::fs::read_to_string(&path).expect("read plan file");
        assert_passes(&plan_file::parse(&text).expect("parse plan file"));
        plans += 1;
    }
    assert!(plans > 0, "the corpus is empty");
}

#[test]
#[ignore = "slow: run by .ci/run simulator"]
fn same_seed_produces_same_trace() {
    for seed in 1..=scale::rounds(1, 5) {
        let plan = Plan::new(seed);
        let first = assert_passes(&plan);
        assert_deterministic(&plan, &first);
        let other = assert_passes(&Plan::new(seed + 1000));
        assert_ne!(first.trace_hash, other.trace_hash);
    }
}
