//! Command line and main loop of `quorate-compare`: runs every scenario against every broker and
//! writes the results.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};

use super::broker::{Broker, Kind, QUORATE_CONFIGURATION};
use super::comparison::{Comparison, Row};
use super::sample::{Runner, Sample};
use super::scenario::{DEFAULT_SCENARIOS, Scenario};
use super::table;
use crate::load::fd_limit::raise_fd_limit;

/// The open file limit is raised to allow this many connections, enough for all default scenarios.
/// The brokers and the load generator inherit the limit.
const MAX_CONNECTIONS: usize = 16_000;
const GENERATOR_BINARY: &str = "quorate-bench";

/// Run the same load scenarios against several MQTT brokers and compare their resource usage
///
/// Each run starts a fresh broker. A single node is pinned to one CPU, with the load generator on
/// another; a cluster shares all CPUs with the generator. Writes comparison.md and
/// comparison.json for single nodes, and the same files named comparison-cluster for clusters.
#[derive(Debug, Parser)]
#[command(name = "quorate-compare", version, args_override_self = true)]
pub struct Cli {
    /// Path to mosquitto, if it is not in PATH (Debian: apt-get install mosquitto)
    #[arg(long, value_name = "PROGRAM")]
    mosquitto: Option<PathBuf>,

    /// Exclude mosquitto from the comparison
    #[arg(long, conflicts_with = "mosquitto")]
    no_mosquitto: bool,

    /// Path to rumqttd (cargo install rumqttd --root DIR, then DIR/bin/rumqttd; omit --locked,
    /// because version 0.20 no longer builds with it)
    #[arg(long, value_name = "PROGRAM")]
    rumqttd: Option<PathBuf>,

    /// Path to nats-server; the QoS 2 scenarios need version 2.10 or later
    #[arg(long, value_name = "PROGRAM")]
    nats: Option<PathBuf>,

    /// Path to the quorate binary
    #[arg(long, value_name = "PROGRAM")]
    quorate: Option<PathBuf>,

    /// Path to a second quorate binary, such as the previous build
    #[arg(long, value_name = "PROGRAM")]
    quorate_baseline: Option<PathBuf>,

    /// Compare only single nodes or only clusters [default: both]
    #[arg(long, value_enum)]
    only: Option<Topology>,

    /// Configuration template of a single Quorate node; {port} and {folder} are substituted
    /// [default: see --list]
    #[arg(long, value_name = "FILE")]
    quorate_config: Option<PathBuf>,

    /// Arguments for a single Quorate node; {config} and {folder} are substituted
    #[arg(
        long,
        value_name = "LINE",
        default_value = "node start --config {config}"
    )]
    quorate_arguments: String,

    /// A quorate-bench scenario with its options; may be repeated [default: see --list]
    #[arg(long = "scenario", value_name = "LINE")]
    scenarios: Vec<String>,

    /// Number of runs per scenario and broker
    #[arg(long, default_value_t = 1)]
    rounds: usize,

    /// Duration of the scenarios that do not set their own
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,

    /// Time after which a run counts as failed
    #[arg(long, default_value_t = 40, value_name = "SECONDS")]
    timeout: u64,

    /// Maximum retries of a run in which the hypervisor stole more than 5% of the CPU time; the run
    /// with the least steal is used
    #[arg(long, default_value_t = 2, value_name = "COUNT")]
    repeats: usize,

    /// CPU to pin the broker to
    #[arg(long, alias = "broker-core", default_value_t = 0, value_name = "CPU")]
    broker_cpu: usize,

    /// CPU to pin the load generator to
    #[arg(
        long,
        alias = "generator-core",
        default_value_t = 1,
        value_name = "CPU"
    )]
    generator_cpu: usize,

    /// Path to quorate-bench [default: next to this program]
    #[arg(long, value_name = "PROGRAM")]
    generator: Option<PathBuf>,

    /// Directory to write the results to
    #[arg(long, default_value = "comparison", value_name = "DIR")]
    out: PathBuf,

    /// Print the default scenarios and each broker's configuration, then exit
    #[arg(long)]
    list: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Topology {
    Nodes,
    Clusters,
}

impl Cli {
    /// Runs the comparison and returns the text to print on stdout.
    pub fn run(&self) -> Result<String> {
        let brokers = self.brokers()?;
        if self.list {
            return Ok(list_settings(&brokers));
        }
        ensure!(self.rounds > 0, "--rounds must be at least 1");
        let lines: Vec<&str> = if self.scenarios.is_empty() {
            DEFAULT_SCENARIOS.to_vec()
        } else {
            self.scenarios.iter().map(String::as_str).collect()
        };
        let scenarios = lines.into_iter().map(Scenario::parse);
        let scenarios: Vec<_> = scenarios.collect::<Result<_>>()?;
        // Most scenarios work with a lower limit, and one that does not reports the error itself.
        let _ = raise_fd_limit(MAX_CONNECTIONS);
        let (clusters, nodes): (Vec<_>, Vec<_>) = brokers.into_iter().partition(Broker::is_cluster);
        let mut tables = Vec::new();
        for (name, brokers) in [("comparison", nodes), ("comparison-cluster", clusters)] {
            if !brokers.is_empty() {
                let comparison = self.compare(&brokers, &scenarios)?;
                tables.push(self.write_results(name, &comparison)?);
            }
        }
        Ok(tables.join("\n"))
    }

    fn brokers(&self) -> Result<Vec<Broker>> {
        let mut brokers = Vec::new();
        let mut add = |name: &'static str, kind: Kind, program: &Path| {
            let program = program.to_owned();
            brokers.push(Broker {
                name,
                kind,
                program,
            });
        };
        if !self.no_mosquitto {
            let program = match &self.mosquitto {
                Some(program) => program.clone(),
                None => find_in_path("mosquitto").context(
                    "mosquitto is not in PATH: install it (Debian: apt-get install mosquitto), \
                     give its path with --mosquitto, or exclude it with --no-mosquitto",
                )?,
            };
            add("mosquitto", Kind::Mosquitto, &program);
        }
        if let Some(program) = &self.rumqttd {
            add("rumqttd", Kind::Rumqttd, program);
        }
        if let Some(program) = &self.nats {
            add("NATS", Kind::Nats, program);
            add("NATS", Kind::NatsCluster, program);
        }
        let configuration = match &self.quorate_config {
            Some(file) => fs::read_to_string(file)
                .with_context(|| format!("cannot read {}", file.display()))?,
            None => QUORATE_CONFIGURATION.to_owned(),
        };
        let arguments = self.quorate_arguments.split_whitespace();
        let node = Kind::Quorate {
            configuration,
            arguments: arguments.map(str::to_owned).collect(),
        };
        for (name, program) in [
            ("Quorate baseline", &self.quorate_baseline),
            ("Quorate", &self.quorate),
        ] {
            if let Some(program) = program {
                add(name, node.clone(), program);
                add(name, Kind::QuorateCluster, program);
            }
        }
        if let Some(only) = self.only {
            brokers.retain(|broker| broker.is_cluster() == (only == Topology::Clusters));
        }
        ensure!(
            !brokers.is_empty(),
            "no broker selected: pass --rumqttd, --nats or --quorate"
        );
        Ok(brokers)
    }

    fn generator_path(&self) -> Result<PathBuf> {
        if let Some(program) = self.generator.clone() {
            return Ok(program);
        }
        let current_exe =
            std::env::current_exe().context("cannot determine the path of this program")?;
        let program = current_exe.with_file_name(GENERATOR_BINARY);
        ensure!(
            program.exists(),
            "{} not found: build it with `cargo build --profile dist -p quorate-benches --bins`",
            program.display()
        );
        Ok(program)
    }

    fn compare(&self, brokers: &[Broker], scenarios: &[Scenario]) -> Result<Comparison> {
        let runner = Runner {
            generator: self.generator_path()?,
            cpus: [self.broker_cpu, self.generator_cpu],
            seconds: self.seconds,
            timeout: Duration::from_secs(self.timeout),
        };
        let runs = scenarios.len() * self.rounds * brokers.len();
        let bar = ProgressBar::new(runs as u64);
        if let Ok(style) = ProgressStyle::with_template("[{bar:30}] {pos}/{len} {msg}") {
            bar.set_style(style);
        }
        let mut rows = Vec::new();
        for scenario in scenarios {
            let mut samples = vec![Vec::new(); brokers.len()];
            // Alternate between the brokers, so that background load affects all of them.
            for _ in 0..self.rounds {
                for (broker_index, broker) in brokers.iter().enumerate() {
                    bar.set_message(format!("{}: {}", broker.name, scenario.name()));
                    if broker.supports(scenario) {
                        let run = || runner.run(broker, scenario);
                        samples[broker_index].push(Sample::best_of_retries(self.repeats, run));
                    }
                    bar.inc(1);
                }
            }
            rows.extend(scenario.metrics.iter().map(|metric| Row {
                scenario: scenario.clone(),
                metric: *metric,
                samples: samples.clone(),
            }));
        }
        bar.finish_and_clear();
        Ok(Comparison {
            brokers: brokers.iter().map(|broker| broker.name).collect(),
            rows,
        })
    }

    /// Writes the two result files and returns the Markdown table.
    fn write_results(&self, name: &str, comparison: &Comparison) -> Result<String> {
        let dir = &self.out;
        fs::create_dir_all(dir)
            .with_context(|| format!("cannot create directory {}", dir.display()))?;
        let markdown = table::to_markdown(comparison);
        let json = format!("{:#}\n", comparison.to_json());
        for (extension, text) in [("md", &markdown), ("json", &json)] {
            let file = dir.join(format!("{name}.{extension}"));
            fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
        }
        Ok(markdown)
    }
}

fn list_settings(brokers: &[Broker]) -> String {
    let mut text = format!("Default scenarios:\n  {}\n", DEFAULT_SCENARIOS.join("\n  "));
    for broker in brokers.iter().filter(|broker| !broker.is_cluster()) {
        let configuration = broker.configuration(1883, Path::new("{folder}"), 0);
        text += &format!("\n{} configuration:\n", broker.name);
        for line in configuration.lines() {
            text += &format!("  {line}\n");
        }
    }
    text
}

fn find_in_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    // Debian installs mosquitto in /usr/sbin, which is not in a normal user's PATH.
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    let mut candidates = dirs.map(|dir| dir.join(name));
    candidates.find(|program| program.is_file())
}
