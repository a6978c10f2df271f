//! Shows that the harness finds bugs: each promise is broken by one that was planted for it.
//!
//! Every run is this program again, four at a time.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context;
use futures::StreamExt;
use futures::stream;
use tokio::process::Command;

use crate::binary::BinaryInfo;
use crate::console;
use crate::results::{self, Results};
use crate::verdict::{Decision, Verdict};

const AT_ONCE: usize = 4;
/// A bug that does not show in so many runs is not found.
const TRIES: u64 = 5;

struct Case {
    promise: &'static str,
    /// The name of the planted bug.
    mutant: &'static str,
    workload: &'static str,
    nemesis: &'static str,
    time: &'static str,
}

const fn case(
    promise: &'static str,
    mutant: &'static str,
    workload: &'static str,
    nemesis: &'static str,
    time: &'static str,
) -> Case {
    Case {
        promise,
        mutant,
        workload,
        nemesis,
        time,
    }
}

const CASES: &[Case] = &[
    case("acknowledged arrives", "Losing", "qos", "none", "10"),
    case(
        "visible after SUBACK",
        "SubackAtCommit",
        "subscribe",
        "packet",
        "30",
    ),
    case("once", "ForgetBatches", "qos", "oneway", "40"),
    case("in order", "Overtaking", "order", "none", "10"),
    case("genuine", "Garbling", "qos", "none", "10"),
    case("one owner", "NoFencing", "owner", "partition", "60"),
    case("register", "RetainedByClock", "register", "none", "10"),
    case(
        "retained converge",
        "RetainedByClock",
        "retained",
        "none",
        "10",
    ),
    case("one of a group", "SharedPerNode", "shared", "none", "10"),
    case("wills once", "WillTwice", "will", "none", "15"),
    case("wills once", "WillNever", "will", "none", "15"),
    case(
        "equal views",
        "NondeterministicApply",
        "prefix",
        "none",
        "10",
    ),
    case("no ghosts", "KeepingRoutes", "ghost", "none", "10"),
    case("sessions last", "Forgetting", "qos", "none", "15"),
    case("operators", "Clinging", "prefix", "member", "60"),
    case("no crash", "FallingOver", "qos", "none", "20"),
    case("recovery", "StayingFenced", "qos", "partition", "60"),
    case("availability", "SendingAway", "qos", "none", "15"),
];

/// Valid if all were found, and nothing where there was nothing.
pub(crate) async fn find_all(binary: &BinaryInfo, out: &Path) -> anyhow::Result<Decision> {
    for case in CASES {
        binary.check_mutant(case.mutant)?;
    }
    let found = stream::iter(CASES).map(|case| look_for(case, binary, out));
    let found: Vec<_> = found.buffer_unordered(AT_ONCE).collect().await;
    let found: Vec<bool> = found.into_iter().collect::<anyhow::Result<_>>()?;
    let (all, count) = (found.len(), found.iter().filter(|it| **it).count());
    console::say(format_args!(
        "{count} of {all} planted bugs were found, and none without them"
    ));
    Ok(if count == all {
        Decision::Valid
    } else {
        Decision::Invalid
    })
}

async fn look_for(case: &Case, binary: &BinaryInfo, out: &Path) -> anyhow::Result<bool> {
    let (promise, mutant) = (case.promise, case.mutant);
    let control = run(case, None, 1, binary, out).await?;
    if control.decision != Decision::Valid {
        let reason = control.reasons.first().map_or("", String::as_str);
        console::say(format_args!(
            "{promise:<21} {mutant:<22} NOT PLANTED: without a bug, the run is {}: {reason}",
            control.decision
        ));
        return Ok(false);
    }
    for seed in 1..=TRIES {
        let verdict = run(case, Some(mutant), seed, binary, out).await?;
        let kept = verdict.promises.iter().find(|kept| kept.name == promise);
        let kept = kept.with_context(|| format!("there is no promise {promise}"))?;
        if let Some(violation) = kept.judgement.violations.first() {
            console::say(format_args!(
                "{promise:<21} {mutant:<22} found in run {seed}: {}",
                violation.what
            ));
            return Ok(true);
        }
    }
    console::say(format_args!(
        "{promise:<21} {mutant:<22} NOT FOUND in {TRIES} runs"
    ));
    Ok(false)
}

async fn run(
    case: &Case,
    mutant: Option<&str>,
    seed: u64,
    binary: &BinaryInfo,
    out: &Path,
) -> anyhow::Result<Verdict> {
    let promise = case.promise.replace(' ', "-");
    let kind = if mutant.is_some() {
        "planted"
    } else {
        "control"
    };
    let name = format!("{promise}-{}-{kind}-{seed}", case.mutant);
    let dir = out.join("mutants").join(name);
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    fs::create_dir_all(&dir)?;
    let log = fs::File::create(dir.join("log"))?;
    let mut command = Command::new(std::env::current_exe()?);
    let settings = [
        ("--workload", case.workload),
        ("--nemesis", case.nemesis),
        ("--time", case.time),
        ("--tier", "process"),
        ("--seed", &seed.to_string()),
    ];
    command
        .args(["run", "--with-parent"])
        .args(settings.iter().flat_map(|(name, value)| [name, value]));
    if let Some(mutant) = mutant {
        command.args(["--plant", mutant]);
    }
    command.arg("--binary").arg(&binary.path);
    command.arg("--out").arg(&dir).stdin(Stdio::null());
    command
        .stdout(log.try_clone()?)
        .stderr(log)
        .kill_on_drop(true);
    command.status().await?;
    let folders = fs::read_dir(&dir)?.collect::<Result<Vec<_>, _>>()?;
    let folder = folders
        .into_iter()
        .map(|it| it.path())
        .find(|path| path.is_dir());
    let folder: PathBuf = folder.with_context(|| format!("{} has no results", dir.display()))?;
    results::load(&Results(folder).verdict())
        .with_context(|| format!("the run failed; see {}", dir.join("log").display()))
}
