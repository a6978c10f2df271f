//! Runs plans for the command line and prints the results.

#![allow(clippy::print_stdout)] // reports go to stdout

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use crate::engine::coverage::Coverage;
use crate::engine::oracle::Outcome;
use crate::engine::runner;
use crate::engine::scenario::Scenario;

#[derive(Debug)]
pub struct Options {
    pub seeds: RangeInclusive<u64>,
    pub jobs: usize,
    pub verbose: bool,
    pub keep_going: bool,
    pub shrinks: bool,
}

/// Runs the seeds, shrinks each failing plan and prints the totals. Returns whether all passed.
pub fn run_seeds<S: Scenario>(options: &Options, plan_for_seed: fn(u64) -> S) -> bool {
    let first = *options.seeds.start();
    if options.verbose && first == *options.seeds.end() {
        return run_plan(first, &plan_for_seed(first));
    }
    let started_at = Instant::now();
    let mut runs = 0_u32;
    let mut failures = 0_u32;
    let mut simulated = Duration::ZERO;
    let mut max_settle_time = Duration::ZERO;
    let mut coverage = Coverage::default();
    let mut checks = Coverage::default();
    let report = |seed: u64, outcome: Outcome| {
        runs += 1;
        simulated += outcome.simulated;
        max_settle_time = max_settle_time.max(outcome.settle_time.unwrap_or_default());
        coverage += &outcome.coverage;
        checks += &outcome.checks;
        let Some(violation) = &outcome.violation else {
            if options.verbose {
                print_outcome(seed, &outcome);
            }
            return true;
        };
        failures += 1;
        println!("FAILED");
        print_outcome(seed, &outcome);
        if !options.shrinks {
            return options.keep_going;
        }
        println!("smallest plan found that still fails:");
        let plan = runner::shrink(plan_for_seed(seed), violation.invariant);
        run_plan(seed, &plan);
        if let Some(file) = plan.plan_file() {
            print!("plan file, to add to testing/sim/corpus:\n{file}");
        }
        options.keep_going
    };
    runner::run_seeds(options.seeds.clone(), options.jobs, plan_for_seed, report);
    println!(
        "{runs} runs, {failures} failed; {:.0} s simulated; max settle time {:.2} s; \
         {:.0} runs per minute",
        simulated.as_secs_f64(),
        max_settle_time.as_secs_f64(),
        f64::from(runs) / started_at.elapsed().as_secs_f64() * 60.0,
    );
    println!("coverage: {coverage}");
    print_checks("", &checks);
    failures == 0
}

fn print_checks(indent: &str, checks: &Coverage) {
    let counts = checks.to_string();
    let untested = checks.zeros();
    if !counts.is_empty() {
        println!("{indent}checked: {counts}");
    }
    if !untested.is_empty() {
        println!("{indent}untested: {}", untested.join(", "));
    }
}

/// Runs one plan and prints it with its timeline and outcome. Returns whether it passed.
pub fn run_plan(seed: u64, plan: &impl Scenario) -> bool {
    let outcome = runner::run_with_timeline(plan);
    print!("{plan}");
    outcome.timeline.iter().for_each(|line| println!("{line}"));
    print_outcome(seed, &outcome);
    outcome.violation.is_none()
}

fn print_outcome(seed: u64, outcome: &Outcome) {
    let settled = outcome.settle_time.map_or_else(
        || "did not settle".to_owned(),
        |time| format!("settled in {:.2} s", time.as_secs_f64()),
    );
    println!(
        "seed {seed}: trace {:016x}, {} events, {:.1} s, {settled}; {}",
        outcome.trace_hash,
        outcome.event_count,
        outcome.simulated.as_secs_f64(),
        outcome.coverage,
    );
    print_checks("  ", &outcome.checks);
    if let Some(violation) = &outcome.violation {
        let seconds = violation.at as f64 / 1e6;
        println!(
            "  {} at {seconds:.3} s: {}",
            violation.invariant, violation.detail
        );
    }
}
