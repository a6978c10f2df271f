//! Runs the simulator's Raft scenario on fixed seeds and on the saved plans of past failures (the
//! corpus), and checks that runs are deterministic.
//!
//! The simulator runs a whole cluster in one process, following a plan of load and faults that is
//! generated from the seed. `ActiveMutant::NONE` runs the code without any deliberately injected
//! bug. `scale::rounds(quick, full)` selects the number of seeds for a quick or a full test run.

use std::path::Path;

use quorate_faults::scale;
use quorate_model::mutant::ActiveMutant;
use quorate_sim::coverage::Coverage;
use quorate_sim::plan::Plan;
use quorate_sim::{plan_file, runner};

#[test]
fn raft_seeds_hold_invariants_and_cover_faults() {
    let seeds = scale::rounds(4, 60);
    let mut runs = 0;
    let mut coverage = Coverage::default();
    // Run on two threads. The callback returns `true` to continue with the next seed.
    runner::run_seeds(
        1001..=1000 + seeds,
        2,
        ActiveMutant::NONE,
        |seed, outcome| {
            assert_eq!(outcome.violation, None, "seed {seed}: {}", Plan::new(seed));
            assert!(
                outcome.acknowledged > 100,
                "seed {seed}: only {} operations acknowledged",
                outcome.acknowledged
            );
            runs += 1;
            coverage += outcome.coverage;
            true
        },
    );
    assert_eq!(runs, seeds);
    if scale::is_full() {
        assert_min_coverage(&coverage);
    }
}

/// Each minimum is about half of the count that these seeds originally reached.
fn assert_min_coverage(coverage: &Coverage) {
    for (counter, count, min) in [
        ("elections", coverage.elections, 60),
        ("snapshots built", coverage.snapshots_built, 1000),
        ("snapshots installed", coverage.snapshots_installed, 30),
        ("learners added", coverage.learners_added, 10),
        ("voters promoted", coverage.voters_promoted, 5),
        ("voters demoted", coverage.voters_demoted, 7),
        ("learners removed", coverage.learners_removed, 4),
        ("crashes", coverage.crashes, 140),
        (
            "power losses that lost batches",
            coverage.lossy_power_losses,
            9,
        ),
        ("stops on disk failure", coverage.disk_stops, 7),
        ("deduplicated requests", coverage.deduplicated_requests, 40),
    ] {
        assert!(count >= min, "{count} {counter}, expected at least {min}");
    }
}

#[test]
fn corpus_plans_pass() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let mut plans = 0;
    for file in std::fs::read_dir(corpus).expect("read corpus directory") {
        let path = file.expect("read corpus entry").path();
        let text = std::fs::read_to_string(&path).expect("read plan file");
        let plan = plan_file::parse(&text).expect("parse plan file");
        // `false`: do not record a timeline of the run.
        let outcome = runner::run(&plan, ActiveMutant::NONE, false);
        assert_eq!(outcome.violation, None, "{}: {text}", path.display());
        plans += 1;
    }
    assert!(plans > 0, "the corpus is empty");
}

#[test]
fn same_seed_produces_same_trace() {
    for seed in 1..=scale::rounds(1, 5) {
        let first = runner::run_seed(seed, ActiveMutant::NONE);
        let second = std::thread::spawn(move || runner::run_seed(seed, ActiveMutant::NONE));
        let second = second.join().expect("second run panicked");
        assert_eq!(
            (first.trace_hash, first.event_count),
            (second.trace_hash, second.event_count),
            "seed {seed}"
        );
        let other_seed_run = runner::run_seed(seed + 1000, ActiveMutant::NONE);
        assert_ne!(first.trace_hash, other_seed_run.trace_hash);
    }
}
