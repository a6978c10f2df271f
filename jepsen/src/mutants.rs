//! Self-test of the fault-injection harness (`jepsen mutants`). For each property that the harness
//! checks, runs a cluster with a *mutant* (a deliberately injected bug) that violates the property,
//! and expects the violation to be reported.
//!
//! A *control run* with the same settings but no mutant must pass first. Each run is a separate
//! `jepsen run` child process.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context;
use futures::StreamExt;
use futures::stream;
use tokio::process::Command;

use crate::binary::BinaryInfo;
use crate::console;
use crate::results::{self, ResultsDir};
use crate::verdict::{Validity, Verdict};

const MAX_CONCURRENT_CASES: usize = 4;
/// A mutant counts as undetected if this many runs, each with a different seed, miss it.
const MAX_ATTEMPTS: u64 = 5;

/// A mutant, the property it must violate, and the run settings that expose it.
struct Case {
    property: &'static str,
    /// Name of a patch in `testing/mutants`.
    mutant: &'static str,
    /// What the clients do during the run.
    workload: &'static str,
    /// The kind of fault to inject during the run, or `none`.
    nemesis: &'static str,
    /// Duration of the load, in seconds.
    time: &'static str,
}

const fn case(
    property: &'static str,
    mutant: &'static str,
    workload: &'static str,
    nemesis: &'static str,
    time: &'static str,
) -> Case {
    Case {
        property,
        mutant,
        workload,
        nemesis,
        time,
    }
}

/// The columns are property, mutant, workload, nemesis and seconds of load.
///
/// The less obvious workloads: `owner` takes over sessions, `register` writes and reads retained
/// messages, `prefix` changes subscriptions constantly and `ghost` reconnects repeatedly. Among the
/// nemeses, `packet` drops, duplicates, delays and reorders packets, `oneway` cuts a node off in
/// one direction and `member` adds, removes and restarts nodes.
///
/// A node's *view* is its copy of the replicated state. A node is *fenced* (stops serving) when its
/// lease expires. With `ForgetBatches`, a node forgets which forwarded messages it
/// has received, so resent ones are delivered twice. With `SubackAtCommit`, it sends SUBACK before
/// the other nodes have applied the subscription. With `StalePolicy`, a fenced node accepts
/// publishes although it may have missed a revocation.
const CASES: &[Case] = &[
    case("acknowledged delivery", "DropMessages", "qos", "none", "10"),
    case(
        "visible after SUBACK",
        "SubackAtCommit",
        "subscribe",
        "packet",
        "30",
    ),
    case(
        "acknowledged delivery",
        "SkipHandover",
        "session",
        "resize",
        "40",
    ),
    case("no duplicates", "ForgetBatches", "qos", "oneway", "40"),
    case("in order", "ReorderMessages", "order", "none", "10"),
    case("message integrity", "TruncatePayload", "qos", "none", "10"),
    case("one owner", "NoFencing", "owner", "partition", "60"),
    case(
        "retained linearizability",
        "RetainedByClock",
        "register",
        "none",
        "10",
    ),
    case(
        "retained convergence",
        "RetainedByClock",
        "retained",
        "none",
        "10",
    ),
    case("shared delivery", "SharedPerNode", "shared", "none", "10"),
    case(
        "largest holder pays",
        "EvictWrongConsumer",
        "backlog",
        "none",
        "40",
    ),
    case(
        "stream continuity",
        "ResumeOffByOne",
        "stream",
        "none",
        "15",
    ),
    case(
        "stream offsets",
        "RestoreWithoutJump",
        "stream",
        "restore",
        "60",
    ),
    case(
        "queue delivery",
        "CheckpointOmitsUnacked",
        "queue",
        "none",
        "15",
    ),
    case("queue order", "IgnorePredecessor", "queue", "none", "20"),
    case(
        "sink delivery",
        "SinkAckBeforeDelivery",
        "sink",
        "none",
        "10",
    ),
    case("will delivery", "WillTwice", "will", "none", "15"),
    case("will delivery", "WillNever", "will", "none", "15"),
    case(
        "revocation",
        "UncheckedDelivery",
        "revocation",
        "none",
        "10",
    ),
    case("revocation", "KeepRemovedUser", "revocation", "none", "10"),
    case("revocation", "StalePolicy", "revocation", "partition", "60"),
    case(
        "equal views",
        "NondeterministicApply",
        "prefix",
        "none",
        "10",
    ),
    case("no stale entries", "LeakRoutes", "ghost", "none", "10"),
    case("session persistence", "DiscardSession", "qos", "none", "15"),
    case("admin commands", "IgnoreLeave", "prefix", "member", "60"),
    case("no crash", "RandomPanic", "qos", "none", "20"),
    case("recovery", "StayFenced", "qos", "partition", "60"),
    case("availability", "DisconnectOnPing", "qos", "none", "15"),
];

/// Runs all cases. The result is valid if every mutant is detected and every control run (without
/// the mutant) is valid.
pub(crate) async fn run_all(binary: &BinaryInfo, out: &Path) -> anyhow::Result<Validity> {
    // Fail early if the broker binary cannot run one of the mutants.
    for case in CASES {
        binary.check_mutant(case.mutant)?;
    }
    let outcomes = stream::iter(CASES).map(|case| run_case(case, binary, out));
    let outcomes: Vec<_> = outcomes
        .buffer_unordered(MAX_CONCURRENT_CASES)
        .collect()
        .await;
    let outcomes: Vec<bool> = outcomes.into_iter().collect::<anyhow::Result<_>>()?;
    let total = outcomes.len();
    let detected = outcomes.iter().filter(|is_detected| **is_detected).count();
    console::print_out(format_args!(
        "{detected} of {total} mutants detected with a valid control run"
    ));
    Ok(if detected == total {
        Validity::Valid
    } else {
        Validity::Invalid
    })
}

/// Returns whether the control run is valid and a run with the mutant violates the property.
async fn run_case(case: &Case, binary: &BinaryInfo, out: &Path) -> anyhow::Result<bool> {
    let property = case.property;
    let mutant = case.mutant;
    // The control run has no mutant and uses seed 1.
    let control = run_harness(case, None, 1, binary, out).await?;
    if control.validity != Validity::Valid {
        let reason = control.reasons.first().map_or("", String::as_str);
        console::print_out(format_args!(
            "{property:<24} {mutant:<22} SKIPPED: the control run is {}: {reason}",
            control.validity
        ));
        return Ok(false);
    }
    for seed in 1..=MAX_ATTEMPTS {
        let verdict = run_harness(case, Some(mutant), seed, binary, out).await?;
        let property_result = verdict
            .properties
            .iter()
            .find(|property_result| property_result.name == property);
        let property_result =
            property_result.with_context(|| format!("unknown property {property}"))?;
        if let Some(violation) = property_result.result.violations.first() {
            console::print_out(format_args!(
                "{property:<24} {mutant:<22} detected in run {seed}: {}",
                violation.description
            ));
            return Ok(true);
        }
    }
    console::print_out(format_args!(
        "{property:<24} {mutant:<22} NOT DETECTED in {MAX_ATTEMPTS} runs"
    ));
    Ok(false)
}

/// Runs `jepsen run` once in a child process and loads its verdict.
async fn run_harness(
    case: &Case,
    mutant: Option<&str>,
    seed: u64,
    binary: &BinaryInfo,
    out: &Path,
) -> anyhow::Result<Verdict> {
    let property = case.property.replace(' ', "-");
    let kind = if mutant.is_some() {
        "mutant"
    } else {
        "control"
    };
    let name = format!("{property}-{}-{kind}-{seed}", case.mutant);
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
        // Run the nodes as plain processes, which needs no privileges.
        ("--tier", "process"),
        ("--seed", &seed.to_string()),
    ];
    // `--with-parent` makes the child stop when this process exits.
    command
        .args(["run", "--with-parent"])
        .args(settings.iter().flat_map(|(name, value)| [name, value]));
    if let Some(mutant) = mutant {
        command.args(["--mutant", mutant]);
    }
    command.arg("--binary").arg(&binary.path);
    command.arg("--out").arg(&dir).stdin(Stdio::null());
    command
        .stdout(log.try_clone()?)
        .stderr(log)
        .kill_on_drop(true);
    command.status().await?;
    // The run writes its results to the only subdirectory of `dir`.
    let entries = fs::read_dir(&dir)?.collect::<Result<Vec<_>, _>>()?;
    let results_dir = entries
        .into_iter()
        .map(|entry| entry.path())
        .find(|path| path.is_dir());
    let results_dir: PathBuf =
        results_dir.with_context(|| format!("{} has no results", dir.display()))?;
    results::read_json(&ResultsDir(results_dir).verdict())
        .with_context(|| format!("the run failed; see {}", dir.join("log").display()))
}
