//! Command-line driver for the membership simulation (`--membership`), in which Raft nodes join,
//! leave and change address.
//!
//! Each seed generates a *plan*: the faults and load of one run. The driver runs a range of seeds,
//! shrinks each failing plan to a minimal one and prints the totals.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_model::mutant::ActiveMutant;
use quorate_sim::membership::cluster::MembershipOutcome;
use quorate_sim::membership::coverage::MembershipCoverage;
use quorate_sim::membership::plan::MembershipPlan;
use quorate_sim::oracle::Violation;
use quorate_sim::runner;

use crate::{Arguments, exit_code};

/// Statistics accumulated over all runs.
#[derive(Debug, Default)]
struct Totals {
    runs: u64,
    failures: u64,
    simulated: Duration,
    /// The longest time that any run took to recover after its faults ended.
    max_settle_time: Duration,
    /// Counts of what happened in the runs, such as crashes and acknowledged writes.
    coverage: MembershipCoverage,
}

/// Runs the requested seeds with `mutant` (an injected bug, if any) enabled.
pub(crate) fn run(arguments: &Arguments, mutant: ActiveMutant) -> ExitCode {
    let (first, last) = (*arguments.seeds.start(), *arguments.seeds.end());
    let plan_for_seed = |seed| MembershipPlan {
        mutant,
        ..match arguments.bootstrap {
            // All nodes start together, and must discover each other and form one cluster.
            true => MembershipPlan::bootstrap(seed),
            false => MembershipPlan::new(seed),
        }
    };
    if first == last && arguments.verbose {
        let plan = plan_for_seed(first);
        // `true` records the events of the run, so that they can be printed.
        let outcome = runner::run_membership(&plan, true);
        print_full_run(&plan, &outcome);
        return exit_code(u64::from(outcome.violation.is_some()));
    }
    let started_at = Instant::now();
    let mut totals = Totals::default();
    runner::run_membership_seeds(
        first..=last,
        arguments.jobs.max(1),
        plan_for_seed,
        // Called after each run; returns whether to continue with further seeds.
        |seed, outcome| {
            totals.add(&outcome);
            if arguments.verbose {
                print_outcome(seed, &outcome);
            }
            if let Some(violation) = &outcome.violation {
                report_failure(&plan_for_seed(seed), &outcome, violation);
            }
            outcome.violation.is_none() || arguments.keep_going
        },
    );
    totals.print(started_at.elapsed());
    exit_code(totals.failures)
}

/// Prints a failed run, then the smallest plan found that violates the same invariant.
fn report_failure(plan: &MembershipPlan, outcome: &MembershipOutcome, violation: &Violation) {
    println!("FAILED");
    print_outcome(plan.seed, outcome);
    println!("minimal failing run:");
    let (plan, outcome) = runner::shrink_membership(plan, violation.invariant);
    print_full_run(&plan, &outcome);
}

fn print_full_run(plan: &MembershipPlan, outcome: &MembershipOutcome) {
    print!("{plan}");
    outcome.event_log.iter().for_each(|line| println!("{line}"));
    print_outcome(plan.seed, outcome);
}

fn print_outcome(seed: u64, outcome: &MembershipOutcome) {
    let settle_text = outcome.settle_time.map_or_else(
        || "did not settle".to_owned(),
        |settle_time| format!("settled in {:.2} s", settle_time.as_secs_f64()),
    );
    println!(
        "membership seed {seed}: trace {:016x}, {} events, {} writes, {:.1} s, {settle_text}",
        // A hash of all events, which shows whether two runs were identical.
        outcome.trace_hash,
        outcome.event_count,
        outcome.coverage.writes,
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
    fn add(&mut self, outcome: &MembershipOutcome) {
        self.runs += 1;
        self.failures += u64::from(outcome.violation.is_some());
        self.simulated += outcome.simulated;
        self.max_settle_time = self
            .max_settle_time
            .max(outcome.settle_time.unwrap_or_default());
        self.coverage += &outcome.coverage;
    }

    fn print(&self, elapsed: Duration) {
        println!(
            "{} membership runs, {} failed; {:.0} s simulated; max settle time {:.2} s; \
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
