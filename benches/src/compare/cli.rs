//! Command line and main loop of `quorate-compare`: runs every scenario against every broker and
//! writes the results.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};

use super::broker::{Broker, Kind, Ports};
use super::comparison::{Comparison, Row};
use super::sample::{Sample, run_once};
use super::scenario::{DEFAULT_SCENARIOS, Scenario};
use super::{plot, table};
use crate::load::fd_limit::raise_fd_limit;

/// The open file limit is raised to allow this many connections, enough for all default scenarios.
/// The brokers and the load generator inherit the limit.
const MAX_CONNECTIONS: usize = 16_000;
const GENERATOR_BINARY: &str = "quorate-bench";

/// Run the same load scenarios against several MQTT brokers and compare their resource usage
///
/// Each run starts a fresh broker pinned to one CPU, with the load generator on another. Results
/// are relative to the first broker, which is mosquitto unless it is excluded. Writes
/// comparison.md, comparison.svg and comparison.json.
#[derive(Debug, Parser)]
#[command(name = "quorate-compare", version)]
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

    /// Path to the quorate binary
    #[arg(long, value_name = "PROGRAM", requires = "quorate_config")]
    quorate: Option<PathBuf>,

    /// Quorate configuration template; {port} and {folder} are substituted
    #[arg(long, value_name = "FILE")]
    quorate_config: Option<PathBuf>,

    /// Arguments for quorate; {config} and {folder} are substituted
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
    #[arg(long, default_value_t = 5)]
    rounds: usize,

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

impl Cli {
    /// Runs the comparison and returns the text to print on stdout.
    pub fn run(&self) -> Result<String> {
        let brokers = self.brokers()?;
        if self.list {
            return Ok(list_settings(&brokers));
        }
        ensure!(self.rounds > 0, "--rounds must be at least 1");
        let lines: Vec<&str> = match self.scenarios.is_empty() {
            true => DEFAULT_SCENARIOS.to_vec(),
            false => self.scenarios.iter().map(String::as_str).collect(),
        };
        let scenarios = lines.into_iter().map(Scenario::parse);
        let scenarios: Vec<_> = scenarios.collect::<Result<_>>()?;
        // Most scenarios work with a lower limit, and one that does not reports the error itself.
        let _ = raise_fd_limit(MAX_CONNECTIONS);
        let comparison = self.compare(&brokers, scenarios)?;
        self.write_results(&comparison)
    }

    fn brokers(&self) -> Result<Vec<Broker>> {
        let mut brokers = Vec::new();
        let mut add = |kind, program| brokers.push(Broker { kind, program });
        if !self.no_mosquitto {
            let program = match &self.mosquitto {
                Some(program) => program.clone(),
                None => find_in_path("mosquitto").context(
                    "mosquitto is not in PATH: install it (Debian: apt-get install mosquitto), \
                     give its path with --mosquitto, or exclude it with --no-mosquitto",
                )?,
            };
            add(Kind::Mosquitto, program);
        }
        if let Some(program) = self.rumqttd.clone() {
            add(Kind::Rumqttd, program);
        }
        if let (Some(program), Some(file)) = (self.quorate.clone(), &self.quorate_config) {
            let configuration = fs::read_to_string(file)
                .with_context(|| format!("cannot read {}", file.display()))?;
            let arguments = self.quorate_arguments.split_whitespace();
            let kind = Kind::Quorate {
                configuration,
                arguments: arguments.map(str::to_owned).collect(),
            };
            add(kind, program);
        }
        ensure!(
            !brokers.is_empty(),
            "no broker selected: pass --rumqttd or --quorate"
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

    fn compare(&self, brokers: &[Broker], scenarios: Vec<Scenario>) -> Result<Comparison> {
        let generator = self.generator_path()?;
        let cpus = [self.broker_cpu, self.generator_cpu];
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
                    bar.set_message(format!("{}: {}", broker.name(), scenario.name()));
                    let run = || run_once(&generator, broker, &scenario, cpus);
                    samples[broker_index].push(Sample::best_of_retries(self.repeats, run)?);
                    bar.inc(1);
                }
            }
            rows.push(Row { scenario, samples });
        }
        bar.finish_and_clear();
        Ok(Comparison {
            brokers: brokers.iter().map(Broker::name).collect(),
            rows,
        })
    }

    /// Writes the three result files and returns the Markdown table.
    fn write_results(&self, comparison: &Comparison) -> Result<String> {
        let dir = &self.out;
        fs::create_dir_all(dir)
            .with_context(|| format!("cannot create directory {}", dir.display()))?;
        let markdown = table::to_markdown(comparison);
        let files = [
            ("comparison.md", markdown.clone()),
            ("comparison.svg", plot::to_svg(comparison)),
            ("comparison.json", format!("{:#}\n", comparison.to_json())),
        ];
        for (name, text) in files {
            let file = dir.join(name);
            fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
        }
        Ok(markdown)
    }
}

fn list_settings(brokers: &[Broker]) -> String {
    let ports = Ports {
        mqtt_3: 1883,
        mqtt_5: 1884,
    };
    let mut text = format!("Default scenarios:\n  {}\n", DEFAULT_SCENARIOS.join("\n  "));
    for broker in brokers {
        let configuration = broker.configuration(ports, Path::new("{folder}"));
        text += &format!("\n{} configuration:\n", broker.name());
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
