//! Command-line driver for the full-cluster simulation (`--full-cluster`). Each seed generates a
//! *plan*, the load and faults of one deterministic run. The driver runs a range of seeds, shrinks
//! each failing plan and prints the totals.
//!
//! Also runs the feed lag benchmark (`--feed-lag`). The *feed* is the stream of state changes that
//! replicants (non-Raft nodes) follow, and the benchmark measures how far they lag behind the Raft
//! leader.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_model::mutant::ActiveMutant;
use quorate_sim::full_cluster::cluster::FullClusterOutcome;
use quorate_sim::full_cluster::coverage::FullClusterCoverage;
use quorate_sim::full_cluster::feed_lag;
use quorate_sim::full_cluster::plan::FullClusterPlan;
use quorate_sim::oracle::Violation;
use quorate_sim::runner;

use crate::{Arguments, exit_code};

/// Rate at which the feed lag benchmark changes the state, by adding routes (a node's interest in a
/// topic filter).
const ROUTES_PER_SECOND: u64 = 10_000;

/// Statistics accumulated over all runs.
#[derive(Debug, Default)]
struct Totals {
    runs: u64,
    failures: u64,
    simulated: Duration,
    /// The longest time that any run took to settle, that is, to recover after its faults ended.
    max_settle_time: Duration,
    /// Counts of what happened in the runs, such as messages published.
    coverage: FullClusterCoverage,
}

/// Runs the requested seeds with `mutant` (an injected bug, if any) enabled.
pub(crate) fn run(arguments: &Arguments, mutant: ActiveMutant) -> ExitCode {
    let (first, last) = (*arguments.seeds.start(), *arguments.seeds.end());
    if first == last && arguments.verbose {
        let plan = FullClusterPlan::new(first);
        // `true` records the event log, which is printed for a single verbose run.
        let outcome = runner::run_full_cluster(&plan, mutant, true);
        print_full_run(&plan, &outcome);
        return exit_code(u64::from(outcome.violation.is_some()));
    }
    let started_at = Instant::now();
    let mut totals = Totals::default();
    let seeds = first..=last;
    runner::run_full_cluster_seeds(seeds, arguments.jobs.max(1), mutant, |seed, outcome| {
        totals.add(&outcome);
        if arguments.verbose {
            print_outcome(seed, &outcome);
        }
        if let Some(violation) = &outcome.violation {
            report_failure(seed, &outcome, violation, mutant);
        }
        // Whether to continue with the remaining seeds.
        outcome.violation.is_none() || arguments.keep_going
    });
    totals.print(started_at.elapsed());
    exit_code(totals.failures)
}

/// Runs the feed lag benchmark for each cluster size and prints one row per size.
pub(crate) fn report_feed_lag(replicant_counts: &[u64]) -> ExitCode {
    println!(
        "replicants, changes/s, lag p50, lag p99, leader CPU per change, follower CPU per \
         change, peak node utilisation"
    );
    for replicants in replicant_counts {
        let lag = match feed_lag::measure(*replicants, ROUTES_PER_SECOND, ActiveMutant::NONE) {
            Ok(lag) => lag,
            Err(error) => {
                println!("feed lag benchmark with {replicants} replicants failed: {error}");
                return ExitCode::FAILURE;
            }
        };
        println!(
            "{replicants} {:.0} {} ms {} ms {:.0} µs {:.0} µs {:.0} %",
            lag.changes_per_second,
            lag.percentile(50).as_millis(),
            lag.percentile(99).as_millis(),
            lag.leader_cpu_time.as_secs_f64() * 1e6,
            lag.follower_cpu_time.as_secs_f64() * 1e6,
            lag.peak_utilisation * 100.0,
        );
    }
    ExitCode::SUCCESS
}

/// Prints a failed run, then the smallest plan found that violates the same invariant.
fn report_failure(
    seed: u64,
    outcome: &FullClusterOutcome,
    violation: &Violation,
    mutant: ActiveMutant,
) {
    println!("FAILED");
    print_outcome(seed, outcome);
    println!("minimal failing run:");
    let (plan, outcome) =
        runner::shrink_full_cluster(&FullClusterPlan::new(seed), violation.invariant, mutant);
    print_full_run(&plan, &outcome);
}

fn print_full_run(plan: &FullClusterPlan, outcome: &FullClusterOutcome) {
    print!("{plan}");
    outcome.event_log.iter().for_each(|line| println!("{line}"));
    print_outcome(plan.seed, outcome);
}

fn print_outcome(seed: u64, outcome: &FullClusterOutcome) {
    let settle_text = outcome.settle_time.map_or_else(
        || "did not settle".to_owned(),
        |settle_time| format!("settled in {:.2} s", settle_time.as_secs_f64()),
    );
    println!(
        "full-cluster seed {seed}: trace {:016x}, {} events, {} messages, {:.1} s, {settle_text}",
        // A hash of all events, which shows whether two runs were identical.
        outcome.trace_hash,
        outcome.event_count,
        outcome.coverage.published,
        outcome.simulated.as_secs_f64(),
    );
    if let Some(violation) = &outcome.violation {
        // `at` is the simulated time in microseconds.
        let seconds = violation.at as f64 / 1e6;
        println!(
            "  {} at {seconds:.3} s: {}",
            violation.invariant, violation.detail
        );
    }
}

impl Totals {
    fn add(&mut self, outcome: &FullClusterOutcome) {
        self.runs += 1;
        self.failures += u64::from(outcome.violation.is_some());
        self.simulated += outcome.simulated;
        self.max_settle_time = self
            .max_settle_time
            .max(outcome.settle_time.unwrap_or_default());
        self.coverage += outcome.coverage;
    }

    fn print(&self, elapsed: Duration) {
        println!(
            "{} full-cluster runs, {} failed; {:.0} s simulated; max settle time {:.2} s; \
             {:.0} runs per minute",
            self.runs,
            self.failures,
            self.simulated.as_secs_f64(),
            self.max_settle_time.as_secs_f64(),
            self.runs as f64 / elapsed.as_secs_f64() * 60.0,
        );
        println!("coverage: {}", self.coverage);
    }
}
