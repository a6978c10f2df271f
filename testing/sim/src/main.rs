//! Command line of the simulator. `cargo run -p quorate-sim -- --seeds 1..300` runs one simulated
//! cluster per seed, and prints a shrunk plan (fault schedule) and a timeline for each failure.
//!
//! Cores are the Raft nodes; replicants follow their state and serve MQTT clients. A *mutant* is a
//! deliberate bug, enabled to verify that the simulator detects it. The *feed* is the stream of
//! state changes from a core to a replicant, and a *route* records that a node has subscribers for
//! a topic filter.

#![allow(clippy::print_stdout)] // reports go to stdout

mod full_cluster_report;
mod membership_report;

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Parser;
use quorate_model::mutant::ActiveMutant;
use quorate_sim::cluster::RunOutcome;
use quorate_sim::coverage::Coverage;
use quorate_sim::oracle::Violation;
use quorate_sim::plan::Plan;
use quorate_sim::{plan_file, runner};

/// Run deterministic cluster simulations with fault injection, one per seed. By default, simulates
/// the Raft cores alone.
#[derive(Debug, Parser)]
struct Arguments {
    /// An inclusive range of seeds, such as 1..300, or a single seed.
    #[arg(long, default_value = "1..300", value_parser = parse_seeds)]
    seeds: RangeInclusive<u64>,
    /// Run the core membership simulation: nodes join, leave and move, over the real transport.
    #[arg(long, alias = "tier", conflicts_with = "plan")]
    membership: bool,
    /// With --membership: simulate bootstrap, in which new nodes discover each other and form a cluster.
    #[arg(long, alias = "first-starts", requires = "membership")]
    bootstrap: bool,
    /// Run the full-cluster simulation: cores, replicants, brokers and MQTT clients.
    #[arg(long, alias = "mesh", conflicts_with_all = ["membership", "plan"])]
    full_cluster: bool,
    /// Measure replication lag for these numbers of replicants while 10,000 routes are added per
    /// second, with one simulated CPU per node. Checks no invariants.
    #[arg(long, value_name = "REPLICANTS", value_delimiter = ',', conflicts_with_all = ["membership", "full_cluster", "plan"])]
    feed_lag: Vec<u64>,
    /// Run the plan in this file, in the format printed after a failure, instead of seeds.
    #[arg(long)]
    plan: Option<PathBuf>,
    /// Enable the deliberate bug with this name (debug builds only).
    #[arg(long)]
    mutant: Option<String>,
    /// Print statistics for every run; for a single seed, also its plan and timeline.
    #[arg(long)]
    verbose: bool,
    /// Number of runs to execute in parallel, one thread each.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Continue after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Print node logs that match this filter, such as debug or quorate_replicant=debug. Most
    /// useful with a single seed.
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
}

#[derive(Debug, Default)]
struct Totals {
    runs: u64,
    failures: u64,
    operations: usize,
    acknowledged: usize,
    /// The number of Raft log entries applied.
    entries: u64,
    simulated: Duration,
    /// The longest time from the end of the faults until a cluster had recovered.
    slowest_recovery: Duration,
    coverage: Coverage,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if let Some(filter) = &arguments.log {
        tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::new(filter))
            .with_timer(SimulatedTime)
            .with_writer(std::io::stderr)
            .init();
    }
    if !arguments.feed_lag.is_empty() {
        return Ok(full_cluster_report::report_feed_lag(&arguments.feed_lag));
    }
    let mutant = match &arguments.mutant {
        Some(name) => ActiveMutant::from_name(name).map_err(anyhow::Error::msg)?,
        None => ActiveMutant::NONE,
    };
    if arguments.membership {
        return Ok(membership_report::run(&arguments, mutant));
    }
    if arguments.full_cluster {
        return Ok(full_cluster_report::run(&arguments, mutant));
    }
    if let Some(path) = &arguments.plan {
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read `{}`", path.display()))?;
        let plan = plan_file::parse(&text)
            .with_context(|| format!("`{}` is not a valid plan file", path.display()))?;
        return Ok(run_verbose(&plan, mutant));
    }
    let is_single_seed = arguments.seeds.start() == arguments.seeds.end();
    if is_single_seed && arguments.verbose {
        return Ok(run_verbose(&Plan::new(*arguments.seeds.start()), mutant));
    }
    let start = Instant::now();
    let mut totals = Totals::default();
    runner::run_seeds(
        arguments.seeds.clone(),
        arguments.jobs.max(1),
        mutant,
        |seed, outcome| {
            totals.add(&outcome);
            if arguments.verbose {
                print_outcome(seed, &outcome);
            }
            if let Some(violation) = &outcome.violation {
                report_failure(seed, &outcome, violation, mutant);
            }
            // Whether to continue with the next seed.
            outcome.violation.is_none() || arguments.keep_going
        },
    );
    totals.print(start.elapsed());
    Ok(exit_code(totals.failures))
}

/// Timestamps node logs with simulated time.
struct SimulatedTime;

impl tracing_subscriber::fmt::time::FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut tracing_subscriber::fmt::format::Writer<'_>) -> fmt::Result {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        write!(writer, "{:>8.3}", elapsed.as_secs_f64())
    }
}

/// Runs one plan and prints it with its timeline and outcome.
fn run_verbose(plan: &Plan, mutant: ActiveMutant) -> ExitCode {
    // `true` records the timeline.
    let outcome = runner::run(plan, mutant, true);
    print!("{plan}");
    outcome.timeline.iter().for_each(|line| println!("{line}"));
    print_outcome(plan.seed, &outcome);
    exit_code(u64::from(outcome.violation.is_some()))
}

fn exit_code(failures: u64) -> ExitCode {
    if failures == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn print_outcome(seed: u64, outcome: &RunOutcome) {
    let recovery = outcome.recovery.map_or_else(
        || "did not recover".to_owned(),
        |recovery| format!("recovered in {:.2} s", recovery.as_secs_f64()),
    );
    println!(
        "seed {seed}: trace {:016x}, {} events, {} operations, {} acknowledged, {} entries, \
         {:.1} s, {recovery}",
        outcome.trace_hash,
        outcome.event_count,
        outcome.operations,
        outcome.acknowledged,
        outcome.entries,
        outcome.simulated.as_secs_f64(),
    );
    if let Some(violation) = &outcome.violation {
        println!(
            "  {} at {:.3} s: {}",
            violation.invariant,
            violation.at as f64 / 1e6,
            violation.detail
        );
    }
}

fn report_failure(seed: u64, outcome: &RunOutcome, violation: &Violation, mutant: ActiveMutant) {
    println!("FAILED");
    print_outcome(seed, outcome);
    println!("smallest plan found that still fails:");
    let (plan, outcome) = runner::shrink(&Plan::new(seed), violation.invariant, mutant);
    print!("{plan}");
    outcome.timeline.iter().for_each(|line| println!("{line}"));
    print_outcome(seed, &outcome);
    println!("plan file, to add to testing/sim/corpus:");
    print!("{}", plan_file::serialize(&plan));
}

impl Totals {
    fn add(&mut self, outcome: &RunOutcome) {
        self.runs += 1;
        self.failures += u64::from(outcome.violation.is_some());
        self.operations += outcome.operations;
        self.acknowledged += outcome.acknowledged;
        self.entries += outcome.entries;
        self.simulated += outcome.simulated;
        self.coverage += outcome.coverage;
        self.slowest_recovery = self
            .slowest_recovery
            .max(outcome.recovery.unwrap_or_default());
    }

    fn print(&self, elapsed: Duration) {
        println!(
            "{} runs, {} failed; {} operations ({} acknowledged), {} entries, {:.0} s simulated; \
             slowest recovery {:.2} s; {:.0} runs per minute",
            self.runs,
            self.failures,
            self.operations,
            self.acknowledged,
            self.entries,
            self.simulated.as_secs_f64(),
            self.slowest_recovery.as_secs_f64(),
            self.runs as f64 / elapsed.as_secs_f64() * 60.0,
        );
        println!("coverage: {}", self.coverage);
    }
}

fn parse_seeds(text: &str) -> Result<RangeInclusive<u64>> {
    let parse_seed = |text: &str| {
        text.parse::<u64>()
            .with_context(|| format!("`{text}` is not a valid seed"))
    };
    let seeds = match text.split_once("..") {
        Some((first, last)) => parse_seed(first)?..=parse_seed(last.trim_start_matches('='))?,
        None => parse_seed(text)?..=parse_seed(text)?,
    };
    if seeds.is_empty() {
        bail!("seed range `{text}` is empty");
    }
    Ok(seeds)
}
