//! Mesh runs on the command line.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_model::mutant::ActiveMutant;
use quorate_sim::mesh::cluster::MeshOutcome;
use quorate_sim::mesh::feed_lag;
use quorate_sim::mesh::plan::MeshPlan;
use quorate_sim::mesh::reach::MeshReach;
use quorate_sim::oracle::Violation;
use quorate_sim::runner;

use crate::{Arguments, exit_code};

/// A second.
const MEASURED_CHANGES: u64 = 10_000;

#[derive(Debug, Default)]
struct Totals {
    runs: u64,
    failures: u64,
    simulated: Duration,
    slowest: Duration,
    reach: MeshReach,
}

pub(crate) fn run(arguments: &Arguments, planted: ActiveMutant) -> ExitCode {
    let (first, last) = (*arguments.seeds.start(), *arguments.seeds.end());
    if first == last && arguments.verbose {
        let plan = MeshPlan::new(first);
        let outcome = runner::run_mesh(&plan, planted, true);
        print_story(&plan, &outcome);
        return exit_code(u64::from(outcome.violation.is_some()));
    }
    let began = Instant::now();
    let mut totals = Totals::default();
    let seeds = first..=last;
    runner::run_mesh_seeds(seeds, arguments.jobs.max(1), planted, |seed, outcome| {
        totals.add(&outcome);
        if arguments.verbose {
            print_outcome(seed, &outcome);
        }
        if let Some(violation) = &outcome.violation {
            tell_failure(seed, &outcome, violation, planted);
        }
        outcome.violation.is_none() || arguments.keep_going
    });
    totals.print(began.elapsed());
    exit_code(totals.failures)
}

pub(crate) fn tell_feed_lag(sizes: &[u64]) -> ExitCode {
    println!(
        "replicants, changes a second, lag p50 and p99, time a change of the leader and of each \
         other core, busiest node"
    );
    for replicants in sizes {
        let lag = match feed_lag::measure(*replicants, MEASURED_CHANGES, ActiveMutant::NOTHING) {
            Ok(lag) => lag,
            Err(why) => {
                println!("{replicants} replicants could not be measured: {why}");
                return ExitCode::FAILURE;
            }
        };
        println!(
            "{replicants} {:.0} {} ms {} ms {:.0} µs {:.0} µs {:.0} %",
            lag.changes_per_second,
            lag.percentile(50).as_millis(),
            lag.percentile(99).as_millis(),
            lag.leader_time.as_secs_f64() * 1e6,
            lag.core_time.as_secs_f64() * 1e6,
            lag.busiest * 100.0,
        );
    }
    ExitCode::SUCCESS
}

fn tell_failure(seed: u64, outcome: &MeshOutcome, violation: &Violation, planted: ActiveMutant) {
    println!("FAILED");
    print_outcome(seed, outcome);
    println!("the shortest story that fails:");
    let (plan, outcome) = runner::shorten_mesh(&MeshPlan::new(seed), violation.invariant, planted);
    print_story(&plan, &outcome);
}

fn print_story(plan: &MeshPlan, outcome: &MeshOutcome) {
    print!("{plan}");
    outcome.story.iter().for_each(|line| println!("{line}"));
    print_outcome(plan.seed, outcome);
}

fn print_outcome(seed: u64, outcome: &MeshOutcome) {
    let settled = outcome.settled.map_or_else(
        || "did not settle".to_owned(),
        |settled| format!("settled in {:.2} s", settled.as_secs_f64()),
    );
    println!(
        "mesh seed {seed}: trace {:016x}, {} events, {} messages, {:.1} s, {settled}",
        outcome.trace,
        outcome.events,
        outcome.reach.published,
        outcome.simulated.as_secs_f64(),
    );
    if let Some(violation) = &outcome.violation {
        let at = violation.at as f64 / 1e6;
        println!(
            "  {} at {at:.3} s: {}",
            violation.invariant, violation.detail
        );
    }
}

impl Totals {
    fn add(&mut self, outcome: &MeshOutcome) {
        self.runs += 1;
        self.failures += u64::from(outcome.violation.is_some());
        self.simulated += outcome.simulated;
        self.slowest = self.slowest.max(outcome.settled.unwrap_or_default());
        self.reach += outcome.reach;
    }

    fn print(&self, took: Duration) {
        println!(
            "{} mesh runs, {} failed; {:.0} s simulated; slowest to settle {:.2} s; \
             {:.0} runs a minute",
            self.runs,
            self.failures,
            self.simulated.as_secs_f64(),
            self.slowest.as_secs_f64(),
            self.runs as f64 / took.as_secs_f64() * 60.0,
        );
        println!("reached: {}", self.reach);
    }
}
