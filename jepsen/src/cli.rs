//! Command line of the `jepsen` fault-injection harness: parses arguments, runs the chosen
//! subcommand and maps its verdict to an exit code.

use std::ffi::OsString;
use std::io;
use std::panic;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::{Args, Parser, Subcommand};
use quorate_checkers::history::{Event, Phase};
use quorate_checkers::indexed::IndexedHistory;
use rustix::process::{
    Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setrlimit,
};
use thiserror::Error;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use crate::binary::{Binary, Release};
use crate::cluster::{Cluster, EXEC_NODE, exec_node};
use crate::console;
use crate::mutants;
use crate::plan::fault::FaultKind;
use crate::plan::{Plan, Settings, overrides, schedule, workload};
use crate::recorder::Recorder;
use crate::report;
use crate::results::{self, ResultsDir};
use crate::run;
use crate::summary;
use crate::tier;
use crate::verdict::{Validity, Verdict, read_history};

/// File descriptors for everything but the clients: relays, admin requests, logs and abusers.
const RESERVED_FDS: u64 = 512;

const EXIT_USAGE: u8 = 254;
const EXIT_HARNESS_ERROR: u8 = 255;

/// Run a real cluster under injected faults and check its history for violations
#[derive(Debug, Parser)]
#[command(
    name = "jepsen",
    version,
    after_help = "Exit codes: 0 valid, 1 invalid, 2 unknown, 254 usage error, 255 the harness \
                  failed or was interrupted."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a workload against a cluster while injecting faults, then check the history
    #[command(
        mut_arg("workload", |arg| arg.value_parser(workload::value_parser())),
        mut_arg("nemesis", |arg| arg.value_parser(schedule::value_parser())),
        mut_arg("abuse", |arg| arg.value_parser(schedule::abuse_parser()))
    )]
    Run {
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        binary: BinaryArg,
        /// Directory in which to create the run's results directory
        #[arg(long, default_value = "results")]
        out: PathBuf,
        /// Stop, as on Ctrl-C, when the parent process exits
        #[arg(long, hide = true)]
        with_parent: bool,
    },
    /// Check the history of a previous run again
    Check {
        /// Results directory of the run
        dir: PathBuf,
    },
    /// Repeat a previous run with the same plan
    Repro {
        /// Results directory of the run, or a plan file
        dir: PathBuf,
        #[command(flatten)]
        binary: BinaryArg,
        /// Directory in which to create the run's results directory
        #[arg(long, default_value = "results")]
        out: PathBuf,
    },
    /// Verify that the checkers detect deliberately injected bugs (see testing/mutants)
    Mutants {
        #[command(flatten)]
        binary: BinaryArg,
        /// Directory in which to store the results of the runs
        #[arg(long, default_value = "results")]
        out: PathBuf,
    },
    /// Print a Markdown table that summarises the runs in a directory
    Summary {
        /// Directory that contains the results of the runs
        #[arg(default_value = "results")]
        dir: PathBuf,
    },
    /// Show which tiers (isolation levels) this machine supports and what the others need
    Doctor,
}

#[derive(Debug, Args)]
struct BinaryArg {
    /// The quorate executable to test [default: a release build compiled with Cargo]
    #[arg(long = "binary", value_name = "PATH")]
    path: Option<PathBuf>,
    /// The executable of the previous release, with which the nodes start; for --nemesis upgrade
    #[arg(long, value_name = "PATH")]
    old_binary: Option<PathBuf>,
}

/// Runs the harness with the given command line, including the program name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if let [_, subcommand, binary, rest @ ..] = arguments.as_slice()
        && subcommand == EXEC_NODE
    {
        let Err(error) = exec_node(binary, rest);
        console::print_err(format_args!("error: {error:#}"));
        return ExitCode::from(EXIT_HARNESS_ERROR);
    }
    let cli = match Cli::try_parse_from(&arguments) {
        Ok(cli) => cli,
        Err(error) => {
            // clap also reports `--help` and `--version` as errors.
            let code = if error.use_stderr() { EXIT_USAGE } else { 0 };
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    // Unwinding drops the cluster, and dropping it kills the nodes, so a panic leaves no processes
    // behind.
    let result = panic::catch_unwind(|| execute(cli.command, &arguments));
    match result.unwrap_or_else(|_| bail!("the harness panicked; see the message above")) {
        Ok(Validity::Valid) => ExitCode::SUCCESS,
        Ok(Validity::Invalid) => ExitCode::from(1),
        Ok(Validity::Unknown) => ExitCode::from(2),
        Err(error) => {
            console::print_err(format_args!("error: {error:#}"));
            ExitCode::from(EXIT_HARNESS_ERROR)
        }
    }
}

/// Opens or builds the `quorate` binary, then enters the tier (isolation level) and records the
/// one in effect in `settings`. Entering may re-execute the harness in new Linux namespaces. Cargo
/// has no network access there, so the new process is always given `--binary`.
fn prepare(
    arg: &BinaryArg,
    settings: &mut Settings,
    arguments: &[OsString],
) -> anyhow::Result<Binary> {
    overrides::check(settings)?;
    let mut binary = Binary::open_or_build(arg.path.as_deref(), settings.mutant.is_some())?;
    if let Some(path) = &arg.old_binary {
        binary.upgrade_from(path)?;
    }
    let mut arguments = arguments.to_vec();
    if arg.path.is_none() {
        let mut flag = OsString::from("--binary=");
        flag.push(&binary.info().path);
        // After the program name and the subcommand.
        arguments.insert(2, flag);
    }
    settings.tier = settings.tier.enter(&arguments)?;
    Ok(binary)
}

fn execute(command: Command, arguments: &[OsString]) -> anyhow::Result<Validity> {
    match command {
        Command::Run {
            mut settings,
            binary,
            out,
            with_parent,
        } => {
            if with_parent {
                set_parent_process_death_signal(Some(Signal::TERM))?;
            }
            let binary = prepare(&binary, &mut settings, arguments)?;
            run_plan(&Plan::new(settings), &binary, &out)
        }
        Command::Check { dir } => analyse(&ResultsDir(dir)),
        Command::Repro { dir, binary, out } => {
            let plan = if dir.is_dir() {
                ResultsDir(dir).plan()
            } else {
                dir
            };
            let plan = results::read_json::<Plan>(&plan)?;
            validate_settings(&plan.settings)?;
            let mut plan = plan.validated()?.with_scripts();
            let binary = prepare(&binary, &mut plan.settings, arguments)?;
            run_plan(&plan, &binary, &out)
        }
        Command::Summary { dir } => summary::print(&dir),
        Command::Mutants { binary, out } => runtime()?.block_on(async {
            let binary = Binary::open_or_build(binary.path.as_deref(), true)?;
            let mut signals = ShutdownSignals::listen()?;
            tokio::select! {
                validity = mutants::run_all(binary.info(), &out) => validity,
                interrupted = signals.recv() => Err(interrupted.into()),
            }
        }),
        Command::Doctor => {
            if tier::print_availability() {
                Ok(Validity::Valid)
            } else {
                bail!("no tier is available on this machine")
            }
        }
    }
}

/// Applies the command line's validation to settings from a plan file, which may be hand-written.
fn validate_settings(settings: &Settings) -> anyhow::Result<()> {
    let flags = [
        format!("--cores={}", settings.cores),
        format!("--replicants={}", settings.replicants),
        format!("--clients={}", settings.clients),
        format!("--fleet-size={}", settings.fleet_size),
        format!("--rate={}", settings.rate),
        format!("--time={}", settings.time),
        format!("--workload={}", settings.workload),
        format!("--nemesis={}", settings.nemesis),
    ];
    let flags = flags.iter().map(String::as_str);
    let command_line = ["jepsen", "run"].into_iter().chain(flags);
    if let Err(error) = Cli::try_parse_from(command_line) {
        let message = error.to_string();
        let first_line = message.lines().next().unwrap_or_default();
        let first_line = first_line.trim_start_matches("error: ");
        bail!("invalid settings in the plan: {first_line}");
    }
    Ok(())
}

/// Raises the open file limit as far as possible. The nodes inherit it.
fn raise_fd_limit(clients: usize) -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let needed = clients as u64 + RESERVED_FDS;
    ensure!(
        maximum.is_none_or(|maximum| maximum >= needed),
        "{clients} clients need {needed} open files: raise the hard limit (ulimit -Hn) or use \
         fewer clients"
    );
    let current = maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current, maximum })?)
}

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
}

/// Executes `plan`, stores its results under `out` and analyses the history.
fn run_plan(plan: &Plan, binary: &Binary, out: &Path) -> anyhow::Result<Validity> {
    if let Some(mutant) = &plan.settings.mutant {
        binary.info().check_mutant(mutant)?;
    }
    schedule::check_settings(&plan.settings, &plan.faults)?;
    ensure!(
        binary.initial_release() == Release::Old
            || !plan.has_fault(|kind| matches!(kind, FaultKind::Switch { .. })),
        "an upgrade needs --old-binary"
    );
    raise_fd_limit(plan.scripts.len())?;
    let results = ResultsDir::new(out, &plan.settings)?;
    results::write_json(&results.plan(), plan)?;
    let info = binary.info();
    results::write_json(&results.binary(), info)?;
    console::print_err(format_args!(
        "testing {}: {}",
        info.path.display(),
        info.version
    ));
    let settings = &plan.settings;
    console::print_err(format_args!(
        "workload {}, nemesis {}, seed {}, tier {}: {} cores, {} replicants, {} clients, {} \
         faults in {} s",
        workload::describe(settings),
        settings.nemesis,
        settings.seed,
        settings.tier.name(),
        settings.cores,
        settings.replicants,
        plan.scripts.len(),
        plan.faults.len(),
        settings.time
    ));
    let runtime = runtime()?;
    let result = runtime.block_on(async {
        let mut signals = ShutdownSignals::listen()?;
        let run_result = record(plan, binary, &results, &mut signals).await;
        if let Err(error) = &run_result
            && error.is::<Interrupted>()
        {
            return run_result.map(|()| Validity::Unknown);
        }
        // Analysing a long run is slow, so keep handling signals in the meantime.
        let analysis = tokio::task::spawn_blocking(move || analyse(&results));
        let validity = tokio::select! {
            validity = analysis => validity??,
            interrupted = signals.recv() => return Err(interrupted.into()),
        };
        // A violation takes precedence over a run error, because the violation (a node crash, for
        // example) may have caused the error.
        match (validity, run_result) {
            (Validity::Invalid, Err(error)) => {
                console::print_err(format_args!("the run was aborted: {error:#}"));
                Ok(validity)
            }
            (_, run_result) => run_result.map(|()| validity),
        }
    });
    // Do not wait for an analysis that is still running after a signal.
    runtime.shutdown_background();
    result
}

/// Runs the plan and records its history. Stops the nodes and flushes the history even if the run
/// fails or is interrupted.
async fn record(
    plan: &Plan,
    binary: &Binary,
    results: &ResultsDir,
    signals: &mut ShutdownSignals,
) -> anyhow::Result<()> {
    let run_id = format!("{:x}", std::process::id());
    let recorder = Recorder::new(&results.history(), run_id)?;
    let mut cluster = Cluster::new(plan, binary, &results.node_logs(), &recorder).await?;
    let result = tokio::select! {
        result = run::run(plan, &mut cluster, &recorder) => result,
        interrupted = signals.recv() => Err(interrupted.into()),
    };
    if result.is_err() {
        recorder.record(Event::Phase(Phase::Aborted));
    }
    cluster.stop().await;
    recorder.finish()?;
    result.with_context(|| format!("partial results are in {}", results.0.display()))
}

/// The run was interrupted by a signal; holds the message to print.
#[derive(Debug, Error)]
#[error("{0}")]
struct Interrupted(&'static str);

/// The signals that abort a run: SIGINT, SIGTERM and SIGHUP.
struct ShutdownSignals([tokio::signal::unix::Signal; 3]);

impl ShutdownSignals {
    fn listen() -> io::Result<Self> {
        Ok(Self([
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ]))
    }

    async fn recv(&mut self) -> Interrupted {
        let [interrupt, terminate, hangup] = &mut self.0;
        Interrupted(tokio::select! {
            _ = interrupt.recv() => "interrupted",
            _ = terminate.recv() => "terminated",
            _ = hangup.recv() => "terminal closed",
        })
    }
}

/// Checks a recorded history, prints the verdict, and writes the verdict file and the report.
fn analyse(results: &ResultsDir) -> anyhow::Result<Validity> {
    let entries = read_history(&results.history())?;
    let history = IndexedHistory::from_entries(&entries);
    let plan = results::read_json::<Plan>(&results.plan())?.with_scripts();
    let verdict = Verdict::analyse(&plan, &history);
    let configuration = overrides::describe_configuration(&plan.settings);
    console::print_out(format_args!("configuration: {configuration}"));
    if history.phase(Phase::Aborted).is_some() && verdict.validity == Validity::Unknown {
        console::print_out("Unknown: the run was aborted before it finished.");
    } else {
        print_verdict(&verdict, &results.report());
    }
    // Write the files last, so that the verdict is printed even if the directory is read-only.
    results::write_json(&results.verdict(), &verdict)?;
    report::write(results, &plan, &entries, &history, &verdict)?;
    Ok(verdict.validity)
}

fn print_verdict(verdict: &Verdict, report: &Path) {
    for property in &verdict.properties {
        let result = &property.result;
        let mut status = if result.is_untested() {
            "untested".to_owned()
        } else {
            format!("{} checked", result.checked)
        };
        if result.excused > 0 {
            status += &format!(
                ", {} excused ({:.0}%)",
                result.excused,
                result.excused_percent()
            );
        }
        if !result.violations.is_empty() {
            status += &format!(", {} VIOLATED", result.violations.len());
        }
        console::print_out(format_args!("  {:<24} {status}", property.name));
    }
    let starved = verdict.totals.starved_percent;
    console::print_out(format_args!("noise: starved for {starved:.0}% of the load"));
    let over_limit = verdict.operations_over_limit();
    console::print_out(format_args!(
        "{over_limit} operations on healthy nodes exceeded the availability table"
    ));
    for stall in verdict.stalls.iter().filter(|stall| stall.over_limit > 0) {
        console::print_out(format_args!("  {stall}"));
    }
    for reason in verdict.reasons.iter().take(5) {
        console::print_out(reason);
    }
    let validity = verdict.validity;
    let report = report.display();
    match verdict.untested().len() {
        0 => console::print_out(format_args!("{validity}: {report}")),
        count => console::print_out(format_args!("{validity} ({count} untested): {report}")),
    }
}
