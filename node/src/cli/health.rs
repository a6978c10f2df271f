//! `quorate node health`.

use std::time::Duration;

use clap::Args;
use quorate_admin::api::{Code, GroupSafety, Problem, StopVerdict};
use tokio::time::Instant;

use super::duration::parse_duration;
use super::global::GlobalArgs;
use crate::terminal::{Failure, Output, ignore_closed, one_line};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For how long a core that was catching up may then miss its reports.
const ABSENCE_GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub(super) struct HealthArgs {
    /// Only check that the process responds
    #[arg(long)]
    live: bool,
    /// Check instead that every Raft group keeps a majority that has caught up without the node
    #[arg(long, conflicts_with = "live")]
    safe_to_stop: bool,
    /// The node to stop [default: the responding node]
    #[arg(long, value_name = "NAME@HOST", requires = "safe_to_stop")]
    node: Option<String>,
    /// Keep checking for this long, such as 30s, until the node has started and the check passes
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Wait only for cores that are catching up, and not for those that are down or stopping
    #[arg(long, requires_all = ["safe_to_stop", "wait"])]
    only_catch_up: bool,
}

struct Outcome {
    lines: Vec<String>,
    /// `None` if the check has passed.
    problem: Option<Problem>,
    retry: Retry,
}

/// Whether `--wait` repeats a check.
#[derive(Clone, Copy)]
enum Retry {
    Never,
    Always,
    /// The check is repeated only within `ABSENCE_GRACE` of the last `Always` outcome.
    Briefly,
}

pub(super) async fn run(
    global: &GlobalArgs,
    args: &HealthArgs,
    output: &Output,
) -> Result<(), Failure> {
    let mut polled = None;
    if let Some(limit) = args.wait {
        polled = tokio::time::timeout(limit, poll(global, args)).await.ok();
    }
    let outcome = match polled {
        Some(outcome) => outcome?,
        None => check(global, args).await?,
    };
    for line in &outcome.lines {
        // A line may quote an error from an external discovery server, such as etcd.
        ignore_closed(output.line(&one_line(line)))?;
    }
    outcome
        .problem
        .map_or(Ok(()), |problem| Err(problem.into()))
}

/// Runs `--safe-to-stop --only-catch-up --wait`.
pub(super) async fn wait_for_catch_up(
    global: &GlobalArgs,
    node: Option<String>,
    limit: Duration,
    output: &Output,
) -> Result<(), Failure> {
    let args = HealthArgs {
        live: false,
        safe_to_stop: true,
        node,
        wait: Some(limit),
        only_catch_up: true,
    };
    run(global, &args, output).await
}

/// The node need not be running yet.
async fn poll(global: &GlobalArgs, args: &HealthArgs) -> Result<Outcome, Failure> {
    let mut grace_until = Instant::now();
    loop {
        match check(global, args).await {
            Ok(outcome) => match outcome.retry {
                Retry::Always => grace_until = Instant::now() + ABSENCE_GRACE,
                Retry::Briefly if Instant::now() < grace_until => {}
                Retry::Briefly | Retry::Never => return Ok(outcome),
            },
            Err(Failure::Problem(problem)) if is_mistake(problem.code) => {
                return Err(problem.into());
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the command itself is wrong, so that waiting cannot help.
const fn is_mistake(code: Code) -> bool {
    matches!(code, Code::Usage | Code::NotFound | Code::Unauthenticated)
}

async fn check(global: &GlobalArgs, args: &HealthArgs) -> Result<Outcome, Failure> {
    let client = global.client()?;
    let unavailable = |error| Problem::new(Code::Unavailable, error);
    if args.live {
        if !client.is_alive().await? {
            return Err(unavailable("liveness check failed").into());
        }
        return Ok(Outcome {
            lines: vec![String::from("the node is alive")],
            problem: None,
            retry: Retry::Never,
        });
    }
    if !args.safe_to_stop {
        let (is_ready, report) = client.readiness().await?;
        return Ok(Outcome {
            lines: report.lines().map(String::from).collect(),
            problem: (!is_ready).then(|| unavailable("the node is not ready")),
            retry: if is_ready {
                Retry::Never
            } else {
                Retry::Always
            },
        });
    }
    let safety = client.stop_safety(args.node.as_deref()).await?;
    let mut lines: Vec<String> = safety.groups.iter().map(describe).collect();
    let is_only_core = safety.groups.iter().map(other_voters).max() == Some(0);
    let (problem, retry) = match safety.verdict {
        StopVerdict::Safe => {
            lines.push(String::from("safe to stop"));
            (None, Retry::Never)
        }
        StopVerdict::CatchingUp => {
            let problem = unavailable("not safe to stop: other cores are catching up");
            let problem = problem.with_hint("wait for them with --wait");
            (Some(problem), Retry::Always)
        }
        StopVerdict::NoMajority if args.only_catch_up && is_only_core => {
            lines.push(String::from("no other core to wait for"));
            (None, Retry::Never)
        }
        StopVerdict::NoMajority => {
            let problem = unavailable("not safe to stop: a Raft group would lose its majority");
            let hint = "start the absent cores and restart the damaged ones first; a group needs \
                        three voters to spare one";
            let retry = if args.only_catch_up {
                Retry::Briefly
            } else {
                Retry::Always
            };
            (Some(problem.with_hint(hint)), retry)
        }
    };
    Ok(Outcome {
        lines,
        problem,
        retry,
    })
}

pub(super) fn other_voters(group: &GroupSafety) -> usize {
    group.caught_up.len() + group.catching_up.len() + group.damaged.len() + group.absent.len()
}

fn describe(group: &GroupSafety) -> String {
    let sign = if group.verdict == StopVerdict::Safe {
        '+'
    } else {
        '-'
    };
    let name = match group.shard {
        Some(shard) => format!("shard {shard}"),
        None => String::from("metadata"),
    };
    let caught_up = group.caught_up.len();
    let others = other_voters(group);
    let mut line = format!("[{sign}] {name}: {caught_up} of {others} other voters have caught up");
    for (label, nodes) in [
        ("catching up", &group.catching_up),
        ("damaged", &group.damaged),
        ("absent", &group.absent),
    ] {
        if !nodes.is_empty() {
            line.push_str(&format!("; {label}: {}", nodes.join(", ")));
        }
    }
    line
}
