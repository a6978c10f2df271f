//! The command line of `jepsen`.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::panic;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::{Args, Parser, Subcommand};
use quorate_checkers::history::{Event, Phase};
use quorate_checkers::story::IndexedHistory;
use rustix::process::{Resource, Rlimit, Signal, set_parent_process_death_signal, setrlimit};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use thiserror::Error;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use crate::binary::Binary;
use crate::cluster::Cluster;
use crate::console;
use crate::mutants;
use crate::plan::{Plan, Settings};
use crate::recorder::Recorder;
use crate::report;
use crate::results::{self, Results};
use crate::run;
use crate::summary;
use crate::tier::{self, Tier};
use crate::verdict::{Decision, Verdict, read_history};
use crate::workload;

/// The internal subcommand that starts a node: `jepsen exec-node BINARY ARGUMENT...`.
pub(crate) const EXEC_NODE: &str = "exec-node";
/// Tells a node which network it is in: a file that stands for a namespace.
pub(crate) const NAMESPACE: &str = "JEPSEN_NAMESPACE";

/// Of a node.
const MOST_MEMORY: u64 = 1 << 30;

const USAGE: u8 = 254;
const CRASH: u8 = 255;

/// Runs a real cluster, harms it, and says whether it kept its promises
#[derive(Debug, Parser)]
#[command(
    name = "jepsen",
    version,
    after_help = "Exit codes: 0 valid, 1 invalid, 2 unknown, 254 wrong usage, 255 the harness \
                  itself failed or was interrupted."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a cluster under a load while it is harmed, and judge what clients saw
    Run {
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        binary: BinaryArg,
        /// Where the folder of the run goes
        #[arg(long, default_value = "results")]
        out: PathBuf,
        /// Ends, as with Ctrl-C, when whoever has started this does
        #[arg(long, hide = true)]
        with_parent: bool,
    },
    /// Judge a recorded history again
    Check {
        /// The folder of a run
        dir: PathBuf,
    },
    /// Run the schedule of a former run once more
    Repro {
        /// The folder of a run, or a plan
        dir: PathBuf,
        #[command(flatten)]
        binary: BinaryArg,
        /// Where the folder of the run goes
        #[arg(long, default_value = "results")]
        out: PathBuf,
    },
    /// Show that planted bugs are found; a release build has none
    Mutants {
        #[command(flatten)]
        binary: BinaryArg,
        /// Where the folders of the runs go
        #[arg(long, default_value = "results")]
        out: PathBuf,
    },
    /// Print a table of the runs in a folder, for a README
    Summary {
        /// Where the folders of the runs are
        #[arg(default_value = "results")]
        dir: PathBuf,
    },
    /// Say which tiers work here, and why the others do not
    Doctor,
}

#[derive(Debug, Args)]
struct BinaryArg {
    /// The quorate executable to test [default: a debug build, made with Cargo]
    #[arg(long = "binary", value_name = "PATH")]
    path: Option<PathBuf>,
}

pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if let [_, subcommand, binary, rest @ ..] = arguments.as_slice()
        && subcommand == EXEC_NODE
    {
        return exec_node(binary, rest);
    }
    let cli = match Cli::try_parse_from(&arguments) {
        Ok(cli) => cli,
        Err(error) => {
            // Help and the version are no errors.
            let code = if error.use_stderr() { USAGE } else { 0 };
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    // What it started ends with it, also then: a cluster is taken down when it is dropped.
    let done = panic::catch_unwind(|| execute(cli.command, &arguments));
    match done.unwrap_or_else(|_| bail!("the harness has a bug; what it was is above")) {
        Ok(Decision::Valid) => ExitCode::SUCCESS,
        Ok(Decision::Invalid) => ExitCode::from(1),
        Ok(Decision::Unknown) => ExitCode::from(2),
        Err(error) => {
            console::tell(format_args!("error: {error:#}"));
            ExitCode::from(CRASH)
        }
    }
}

/// Replaces this process with a node. The node inherits a memory limit, its network namespace, and
/// a parent-death signal that kills it when the harness exits, even if the node is paused.
fn exec_node(binary: &OsStr, arguments: &[OsString]) -> ExitCode {
    let limit = Rlimit {
        current: Some(MOST_MEMORY),
        maximum: Some(MOST_MEMORY),
    };
    let mut moved = set_parent_process_death_signal(Some(Signal::KILL))
        .and_then(|()| setrlimit(Resource::Data, limit))
        .map_err(io::Error::from);
    if let Some(namespace) = std::env::var_os(NAMESPACE) {
        moved = moved
            .and_then(|()| File::open(namespace))
            .and_then(|namespace| {
                let kind = Some(LinkNameSpaceType::Network);
                Ok(move_into_link_name_space(namespace.as_fd(), kind)?)
            });
    }
    if let Err(error) = moved {
        console::tell(format_args!(
            "error: this node has no place to run in: {error}"
        ));
        return ExitCode::from(CRASH);
    }
    let error = std::process::Command::new(binary)
        .arg0("quorate")
        .args(arguments)
        .exec();
    console::tell(format_args!("error: cannot execute the node: {error}"));
    ExitCode::from(CRASH)
}

/// Resolves the binary, then enters the tier, which may re-execute the harness in new namespaces.
/// Cargo has no network access there, so the new process is always given `--binary`.
fn prepare(arg: &BinaryArg, tier: &mut Tier, arguments: &[OsString]) -> anyhow::Result<Binary> {
    let binary = Binary::open_or_build(arg.path.as_deref())?;
    let mut arguments = arguments.to_vec();
    if arg.path.is_none() {
        let mut flag = OsString::from("--binary=");
        flag.push(&binary.info().path);
        // After the program name and the subcommand.
        arguments.insert(2, flag);
    }
    *tier = tier.enter(&arguments)?;
    Ok(binary)
}

fn execute(command: Command, arguments: &[OsString]) -> anyhow::Result<Decision> {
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
            let binary = prepare(&binary, &mut settings.tier, arguments)?;
            run_plan(&Plan::new(settings), &binary, &out)
        }
        Command::Check { dir } => judge(&Results(dir)),
        Command::Repro { dir, binary, out } => {
            let plan = match dir.is_dir() {
                true => Results(dir).plan(),
                false => dir,
            };
            let plan = results::load::<Plan>(&plan)?;
            check_settings(&plan.settings)?;
            let mut plan = plan.checked()?.with_scripts();
            let binary = prepare(&binary, &mut plan.settings.tier, arguments)?;
            run_plan(&plan, &binary, &out)
        }
        Command::Summary { dir } => summary::print(&dir),
        Command::Mutants { binary, out } => runtime()?.block_on(async {
            let binary = Binary::open_or_build(binary.path.as_deref())?;
            let mut stop = Stop::listen()?;
            tokio::select! {
                found = mutants::find_all(binary.info(), &out) => found,
                stopped = stop.told() => Err(stopped.into()),
            }
        }),
        Command::Doctor => match tier::examine() {
            true => Ok(Decision::Valid),
            false => bail!("no tier works here"),
        },
    }
}

/// A plan may have been written by hand: what it says has to be something that could be typed.
fn check_settings(settings: &Settings) -> anyhow::Result<()> {
    let numbers = [
        ("--cores", u64::from(settings.cores)),
        ("--replicants", u64::from(settings.replicants)),
        ("--clients", u64::from(settings.clients)),
        ("--rate", u64::from(settings.rate)),
        ("--time", settings.time),
    ];
    let words = [
        ("--workload", settings.workload.clone()),
        ("--nemesis", settings.nemesis.clone()),
    ];
    let numbers = numbers.map(|(name, value)| (name, value.to_string()));
    let all = numbers.into_iter().chain(words);
    let all = all.map(|(name, value)| format!("{name}={value}"));
    let typed = ["jepsen", "run"].map(str::to_owned).into_iter().chain(all);
    if let Err(error) = Cli::try_parse_from(typed) {
        let said = error.to_string();
        let first = said.lines().next().unwrap_or_default();
        let first = first.trim_start_matches("error: ");
        bail!("the plan makes no sense: {first}");
    }
    Ok(())
}

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
}

fn run_plan(plan: &Plan, binary: &Binary, out: &Path) -> anyhow::Result<Decision> {
    if let Some(mutant) = &plan.settings.plant {
        binary.info().check_mutant(mutant)?;
    }
    let results = Results::new(out, &plan.settings)?;
    results::store(&results.plan(), plan)?;
    let info = binary.info();
    results::store(&results.binary(), info)?;
    console::tell(format_args!(
        "testing {}: {}",
        info.path.display(),
        info.version
    ));
    let settings = &plan.settings;
    console::tell(format_args!(
        "workload {}, nemesis {}, seed {}, tier {}: {} cores, {} replicants, {} clients, {} \
         faults in {} s",
        workload::told(settings),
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
    let done = runtime.block_on(async {
        let mut stop = Stop::listen()?;
        let recorded = record(plan, binary, &results, &mut stop).await;
        if let Err(error) = &recorded
            && error.is::<Stopped>()
        {
            return recorded.map(|()| Decision::Unknown);
        }
        // This takes a while after many hours.
        let judged = tokio::task::spawn_blocking(move || judge(&results));
        let judged = tokio::select! {
            judged = judged => judged??,
            stopped = stop.told() => return Err(stopped.into()),
        };
        // A node that falls over may be why the run has failed.
        match (judged, recorded) {
            (Decision::Invalid, Err(error)) => {
                console::tell(format_args!("the run was given up: {error:#}"));
                Ok(judged)
            }
            (_, recorded) => recorded.map(|()| judged),
        }
    });
    runtime.shutdown_background();
    done
}

/// Whatever happens, nothing that was started is left, and the history so far is kept.
async fn record(
    plan: &Plan,
    binary: &Binary,
    results: &Results,
    stop: &mut Stop,
) -> anyhow::Result<()> {
    let run_id = format!("{:x}", std::process::id());
    let recorder = Recorder::new(&results.history(), run_id)?;
    let mut cluster = Cluster::new(plan, binary, &results.nodes(), &recorder).await?;
    let done = tokio::select! {
        done = run::run(plan, &mut cluster, &recorder) => done,
        stopped = stop.told() => Err(stopped.into()),
    };
    if done.is_err() {
        recorder.note(Event::Phase(Phase::Stopped));
    }
    cluster.stop().await;
    recorder.finish()?;
    done.with_context(|| format!("what there is so far is in {}", results.0.display()))
}

/// Somebody does not want to wait for the end.
#[derive(Debug, Error)]
#[error("{0}")]
struct Stopped(&'static str);

/// Signals that end a run before its time.
struct Stop([tokio::signal::unix::Signal; 3]);

impl Stop {
    fn listen() -> io::Result<Self> {
        Ok(Self([
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ]))
    }

    async fn told(&mut self) -> Stopped {
        let [interrupt, terminate, hangup] = &mut self.0;
        Stopped(tokio::select! {
            _ = interrupt.recv() => "interrupted",
            _ = terminate.recv() => "terminated",
            _ = hangup.recv() => "its terminal is gone",
        })
    }
}

fn judge(results: &Results) -> anyhow::Result<Decision> {
    let entries = read_history(&results.history())?;
    let story = IndexedHistory::of(&entries);
    let plan = results::load::<Plan>(&results.plan())?.with_scripts();
    let verdict = Verdict::of(&plan, &story);
    if story.phase(Phase::Stopped).is_some() && verdict.decision == Decision::Unknown {
        console::say("Unknown: the run was given up before its end.");
    } else {
        tell(&verdict, &results.report());
    }
    // Last: whoever may not write there has seen the verdict all the same.
    results::store(&results.verdict(), &verdict)?;
    report::write(results, &plan, &entries, &story, &verdict)?;
    Ok(verdict.decision)
}

fn tell(verdict: &Verdict, report: &Path) {
    for kept in &verdict.promises {
        let judgement = &kept.judgement;
        let mark = match (judgement.violations.len(), judgement.checked) {
            (0, 0) => "nothing to check".to_owned(),
            (0, checked) => format!("{checked} checked"),
            (broken, checked) => format!("{checked} checked, {broken} BROKEN"),
        };
        console::say(format_args!("  {:<22} {mark}", kept.name));
    }
    for reason in verdict.reasons.iter().take(5) {
        console::say(reason);
    }
    console::say(format_args!("{}: {}", verdict.decision, report.display()));
}
