//! Command line of the simulator. `cargo run -p quorate-sim -- --seeds 1..300` runs one simulated
//! cluster per seed, and prints a shrunk plan and a timeline for each failure.

#![allow(clippy::print_stdout)] // reports go to stdout

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Parser;
use quorate_sim::engine::report::{self, Options};
use quorate_sim::scenarios::full_cluster::plan::FullClusterPlan;
use quorate_sim::scenarios::full_cluster::{core_load, cost, feed_lag};
use quorate_sim::scenarios::membership::plan::MembershipPlan;
use quorate_sim::scenarios::raft::plan::Plan;
use quorate_sim::scenarios::raft::plan_file;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

/// The rate at which the feed lag benchmark changes the state.
const ROUTES_PER_SECOND: u64 = 10_000;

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
    /// With --membership: simulate bootstrap, in which new nodes discover each other and form a
    /// cluster.
    #[arg(long, alias = "first-starts", requires = "membership")]
    bootstrap: bool,
    /// Run the full-cluster simulation: cores, replicants, brokers and MQTT clients.
    #[arg(long, alias = "mesh", conflicts_with_all = ["membership", "plan"])]
    full_cluster: bool,
    /// With --full-cluster: flood offline subscribers with more than the message log's limit.
    #[arg(long, requires = "full_cluster")]
    backlog: bool,
    /// With --full-cluster: run only the clients of streams, also across shard moves and restores.
    #[arg(long, requires = "full_cluster", conflicts_with = "backlog")]
    stream: bool,
    /// With --full-cluster: the same for queues and delayed messages.
    #[arg(long, requires = "full_cluster", conflicts_with_all = ["backlog", "stream"])]
    queue: bool,
    /// With --full-cluster: the same for sinks and a source.
    #[arg(long, requires = "full_cluster", conflicts_with_all = ["backlog", "stream", "queue"])]
    connectors: bool,
    /// With --full-cluster: one publisher overfills a stream and two queues, next to small ones.
    #[arg(long, requires = "full_cluster")]
    #[arg(conflicts_with_all = ["backlog", "stream", "queue", "connectors"])]
    flood: bool,
    /// With --full-cluster: put the nodes in three zones, and lose one zone at a time.
    #[arg(long, requires = "full_cluster")]
    #[arg(conflicts_with_all = ["backlog", "stream", "queue", "connectors", "flood"])]
    zones: bool,
    /// With --full-cluster: keep damaging different entries of the message log on all cores.
    #[arg(long, requires = "full_cluster")]
    #[arg(conflicts_with_all = ["backlog", "stream", "queue", "connectors", "flood", "zones"])]
    bit_rot: bool,
    /// With --full-cluster: change the number of session shards during the load and its faults.
    #[arg(long, requires = "full_cluster")]
    #[arg(conflicts_with_all = ["backlog", "stream", "queue", "connectors", "flood", "zones", "bit_rot"])]
    resize: bool,
    /// With --full-cluster: keep changing the number of partitions of queues and sinks.
    #[arg(long, requires = "full_cluster")]
    #[arg(conflicts_with_all = ["backlog", "stream", "queue", "connectors", "flood", "zones", "bit_rot", "resize"])]
    partitions: bool,
    /// With --full-cluster: run in a tenant, beside clients with the same names in another.
    #[arg(long, requires = "full_cluster")]
    #[arg(conflicts_with_all = ["backlog", "stream", "queue", "connectors", "flood", "zones", "bit_rot", "resize", "partitions"])]
    tenants: bool,
    /// Measure replication lag for these numbers of replicants while 10,000 routes are added per
    /// second, with one simulated CPU per node. Checks no invariants.
    #[arg(long, value_name = "REPLICANTS", value_delimiter = ',', conflicts_with_all = ["membership", "full_cluster", "plan"])]
    feed_lag: Vec<u64>,
    /// Measure the load on 3, 5 and 7 cores under the traffic of this many replicants
    #[arg(long, value_name = "REPLICANTS")]
    #[arg(conflicts_with_all = ["membership", "full_cluster", "plan", "feed_lag"])]
    core_load: Option<u64>,
    /// Count the work per idle second and per message: of each kind on three nodes with both
    /// roles, or of persistent ones with each of these numbers of replicants
    #[arg(long, value_name = "REPLICANTS", value_delimiter = ',', num_args = 0..)]
    #[arg(conflicts_with_all = ["membership", "full_cluster", "plan", "feed_lag", "core_load"])]
    cost: Option<Vec<u64>>,
    /// With --cost: the messages per second, in total
    #[arg(long, default_value_t = 100, requires = "cost")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=2_000))]
    rate: u64,
    /// Run the plan in this file, in the format printed after a failure, instead of seeds.
    #[arg(long)]
    plan: Option<PathBuf>,
    /// Print statistics for every run; for a single seed, also its plan and timeline.
    #[arg(long)]
    verbose: bool,
    /// Number of runs to execute in parallel, one thread each.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Continue after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Print only the violation of a failing seed, without searching for a smaller plan.
    #[arg(long)]
    no_shrink: bool,
    /// Print node logs that match this filter, such as debug or quorate_replicant=debug. Most
    /// useful with a single seed.
    #[arg(long, value_name = "FILTER")]
    log: Option<Targets>,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if let Some(filter) = &arguments.log {
        let output = tracing_subscriber::fmt::layer()
            .with_timer(SimulatedTime)
            .with_writer(std::io::stderr);
        tracing_subscriber::registry()
            .with(output)
            .with(filter.clone())
            .init();
    }
    let options = Options {
        seeds: arguments.seeds,
        jobs: arguments.jobs.max(1),
        verbose: arguments.verbose,
        keep_going: arguments.keep_going,
        shrinks: !arguments.no_shrink,
    };
    let passed = if let Some(replicants) = arguments.core_load {
        report_core_load(replicants)?;
        true
    } else if let Some(sizes) = &arguments.cost {
        report_cost(sizes, arguments.rate)?;
        true
    } else if !arguments.feed_lag.is_empty() {
        report_feed_lag(&arguments.feed_lag)?;
        true
    } else if let Some(path) = &arguments.plan {
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read `{}`", path.display()))?;
        let plan = plan_file::parse(&text)
            .with_context(|| format!("`{}` is not a valid plan file", path.display()))?;
        report::run_plan(plan.seed, &plan)
    } else if arguments.bootstrap {
        report::run_seeds(&options, MembershipPlan::bootstrap)
    } else if arguments.membership {
        report::run_seeds(&options, MembershipPlan::new)
    } else if arguments.backlog {
        report::run_seeds(&options, FullClusterPlan::backlog)
    } else if arguments.stream {
        report::run_seeds(&options, FullClusterPlan::stream)
    } else if arguments.queue {
        report::run_seeds(&options, FullClusterPlan::queue)
    } else if arguments.connectors {
        report::run_seeds(&options, FullClusterPlan::connectors)
    } else if arguments.bit_rot {
        report::run_seeds(&options, FullClusterPlan::bit_rot)
    } else if arguments.partitions {
        report::run_seeds(&options, FullClusterPlan::partitions)
    } else if arguments.tenants {
        report::run_seeds(&options, FullClusterPlan::tenants)
    } else if arguments.resize {
        report::run_seeds(&options, FullClusterPlan::resize)
    } else if arguments.zones {
        report::run_seeds(&options, FullClusterPlan::zones)
    } else if arguments.flood {
        report::run_seeds(&options, FullClusterPlan::flood)
    } else if arguments.full_cluster {
        report::run_seeds(&options, FullClusterPlan::new)
    } else {
        report::run_seeds(&options, Plan::new)
    };
    Ok(if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Timestamps node logs with simulated time.
struct SimulatedTime;

impl tracing_subscriber::fmt::time::FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut tracing_subscriber::fmt::format::Writer<'_>) -> fmt::Result {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        write!(writer, "{:>8.3}", elapsed.as_secs_f64())
    }
}

/// Runs the feed lag benchmark and prints one row per cluster size.
fn report_feed_lag(replicant_counts: &[u64]) -> Result<()> {
    println!(
        "replicants, changes/s, lag p50, lag p99, leader CPU per change, follower CPU per \
         change, peak node utilisation"
    );
    for replicants in replicant_counts {
        let lag = feed_lag::measure(*replicants, ROUTES_PER_SECOND)
            .map_err(anyhow::Error::msg)
            .with_context(|| format!("feed lag benchmark with {replicants} replicants failed"))?;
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
    Ok(())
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

fn report_cost(sizes: &[u64], rate: u64) -> Result<()> {
    if sizes.is_empty() {
        let cost = cost::measure_kinds(rate).map_err(anyhow::Error::msg)?;
        println!("{cost}");
        return Ok(());
    }
    println!("replicants  per         {}", cost::Counts::HEADER);
    for replicants in sizes {
        let cost = cost::measure(*replicants, rate).map_err(anyhow::Error::msg)?;
        for (unit, counts) in [
            ("message", cost.per_message),
            ("idle second", cost.per_idle_second),
        ] {
            println!("{replicants:>10}  {unit:<12}{counts}");
        }
    }
    Ok(())
}

fn report_core_load(replicants: u64) -> Result<()> {
    println!("cores  replicants  shards per core  messages per core  CPU per core, ms");
    for cores in [3, 5, 7] {
        let loads = core_load::measure(cores, replicants, true).map_err(anyhow::Error::msg)?;
        let describe = |value: fn(&core_load::CoreLoad) -> u64| {
            let values = || loads.iter().map(value);
            format!(
                "{} (max {})",
                values().sum::<u64>() / cores,
                values().max().unwrap_or(0)
            )
        };
        println!(
            "{cores:>5}  {replicants:>10}  {:>15}  {:>17}  {:>16}",
            describe(|load| load.shards as u64),
            describe(|load| load.messages),
            describe(|load| load.cpu_time.as_millis() as u64),
        );
    }
    Ok(())
}
