//! Integration tests of the simulator, linked as one binary.
//!
//! - The `*_seeds` modules expect random runs of each scenario to pass.
//! - `mutants` expects them to detect deliberate bugs.
//! - `scripted` tests one situation each, independently of how a seed becomes a plan. `script`
//!   drives a full cluster for them.
//! - `bootstrap` and `leases` each simulate one protocol, without the engine.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod bootstrap;
mod cost;
mod full_cluster_seeds;
mod leases;
mod membership_seeds;
mod mutants;
mod raft_seeds;
mod script;
mod scripted;

use std::ops::RangeInclusive;

use quorate_sim::engine::coverage::Coverage;
use quorate_sim::engine::oracle::Outcome;
use quorate_sim::engine::runner;
use quorate_sim::engine::scenario::Scenario;

fn assert_passes(plan: &impl Scenario) -> Outcome {
    let outcome = runner::run(plan);
    assert_eq!(outcome.violation, None, "{plan}");
    outcome
}

fn assert_seeds_pass<S: Scenario>(
    seeds: RangeInclusive<u64>,
    plan_for_seed: fn(u64) -> S,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    runner::run_seeds(seeds.clone(), 2, plan_for_seed, |seed, outcome| {
        assert_eq!(outcome.violation, None, "{}", plan_for_seed(seed));
        outcomes.push(outcome);
        true
    });
    assert_eq!(outcomes.len(), seeds.count());
    outcomes
}

/// Runs `plan` again, on another thread, and compares the trace with that of the `first` run.
fn assert_deterministic(plan: &impl Scenario, first: &Outcome) {
    let second = std::thread::scope(|scope| scope.spawn(|| runner::run(plan)).join().unwrap());
    let trace = |outcome: &Outcome| (outcome.trace_hash, outcome.event_count);
    assert_eq!(trace(first), trace(&second), "{plan}");
}

fn assert_coverage(outcomes: &[Outcome], minimums: &[(&str, u64)]) {
    let mut coverage = Coverage::default();
    for outcome in outcomes {
        coverage += &outcome.coverage;
    }
    for (counter, min) in minimums {
        assert!(
            coverage.get(counter) >= *min,
            "expected at least {min} {counter}: {coverage}"
        );
    }
}
