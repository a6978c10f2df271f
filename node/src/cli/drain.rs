//! `quorate node drain`, `node undrain` and `cluster rebalance`. The nodes do the work, so it
//! continues if the command is interrupted.

use std::time::Duration;

use clap::Args;
use quorate_admin::AdminClient;
use quorate_admin::api::{
    Code, DrainRequest, DrainState, DrainStatus, MAX_MOVE_RATE, Problem, RebalanceRequest,
    RebalanceState, RebalanceStatus,
};
use quorate_conf::HumanDurationError;
use tokio::time::Instant;

use super::duration::parse_duration;
use super::global::GlobalArgs;
use super::health;
use super::progress::{Meter, follow};
use crate::terminal::{Failure, Output, Table, ignore_closed};

#[derive(Debug, Args)]
pub(super) struct MoveArgs {
    /// Clients to disconnect per second [default: 500]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_MOVE_RATE)))]
    rate: Option<u32>,
    /// Return once it has started
    #[arg(long)]
    no_wait: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct DrainArgs {
    /// Node to drain [default: the responding node]
    #[arg(long, value_name = "NAME@HOST")]
    node: Option<String>,
    /// Time for load balancers to notice that the node is unready [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse_delay)]
    delay: Option<Duration>,
    /// Then wait for cores that are catching up, until this long after the drain began
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(conflicts_with_all = ["no_wait", "json"])]
    catch_up_timeout: Option<Duration>,
    #[command(flatten)]
    common: MoveArgs,
}

#[derive(Debug, Args)]
pub(super) struct RebalanceArgs {
    #[command(flatten)]
    common: MoveArgs,
    /// Only show the running or most recent rebalance
    #[arg(long, conflicts_with_all = ["rate", "no_wait", "cancel"])]
    status: bool,
    /// Stop the running rebalance
    #[arg(long, conflicts_with_all = ["rate", "no_wait"])]
    cancel: bool,
}

fn parse_delay(text: &str) -> Result<Duration, HumanDurationError> {
    match text {
        "0" | "0s" => Ok(Duration::ZERO),
        _ => parse_duration(text),
    }
}

pub(super) async fn drain(
    global: &GlobalArgs,
    args: DrainArgs,
    output: &Output,
) -> Result<(), Failure> {
    let started_at = Instant::now();
    ignore_closed(move_clients(global.client()?, &args, output).await)?;
    let Some(timeout) = args.catch_up_timeout else {
        return Ok(());
    };
    // The drain counts, so that a pod's grace period has to cover only the longer of the two.
    let remaining = timeout.saturating_sub(started_at.elapsed());
    health::wait_for_catch_up(global, args.node, remaining, output).await
}

async fn move_clients(
    client: AdminClient,
    args: &DrainArgs,
    output: &Output,
) -> Result<(), Failure> {
    let node = args.node.as_deref();
    let common = &args.common;
    let request = DrainRequest {
        rate: common.rate,
        delay_ms: args
            .delay
            .map(|delay| u32::try_from(delay.as_millis()).unwrap_or(u32::MAX)),
    };
    let is_finished = |status: &DrainStatus, meter: &mut Meter<'_>| {
        meter.show(
            describe_drain(status),
            Some((status.moved, status.moved + status.clients)),
        );
        matches!(status.state, DrainState::Drained | DrainState::Serving)
    };
    let mut status = client.drain(node, &request).await?;
    if !common.no_wait && status.state != DrainState::Drained {
        let note = "the drain continues; end it with `quorate node undrain`";
        status = follow(
            async || client.drain_status(node).await,
            is_finished,
            note,
            output,
        )
        .await?;
    }
    match status.state {
        DrainState::Serving => {
            Err(Problem::new(Code::TryAgain, "the node was undrained or restarted").into())
        }
        _ if common.json => output.json(&status),
        _ => output.line(&describe_drain(&status)),
    }
}

pub(super) async fn undrain(
    client: AdminClient,
    node: Option<String>,
    output: &Output,
) -> Result<(), Failure> {
    output.line(&describe_drain(&client.undrain(node.as_deref()).await?))
}

fn describe_drain(status: &DrainStatus) -> String {
    let DrainStatus { clients, moved, .. } = status;
    match status.state {
        DrainState::Serving => String::from("the node is back in service"),
        DrainState::Waiting => format!("unready, waiting for load balancers: {clients} clients"),
        DrainState::Moving => format!("draining: {moved} clients moved, {clients} left"),
        DrainState::Drained => format!("drained: {moved} clients moved"),
    }
}

pub(super) async fn rebalance(
    client: &AdminClient,
    args: RebalanceArgs,
    output: &Output,
) -> Result<(), Failure> {
    let waits = !(args.status || args.cancel || args.common.no_wait);
    let mut status = if args.status {
        client.rebalance_status().await?
    } else if args.cancel {
        client.cancel_rebalance().await?
    } else {
        let rate = args.common.rate;
        client.rebalance(&RebalanceRequest { rate }).await?
    };
    if waits {
        let is_finished = |status: &RebalanceStatus, meter: &mut Meter<'_>| {
            meter.show(describe_rebalance(status), None);
            status.state != RebalanceState::Running
        };
        let note = "the rebalance continues; stop it with `quorate cluster rebalance --cancel`";
        status = follow(
            async || client.rebalance_status().await,
            is_finished,
            note,
            output,
        )
        .await?;
    }
    if args.common.json {
        ignore_closed(output.json(&status))?;
    } else {
        ignore_closed(output.line(&describe_rebalance(&status)))?;
        let table = Table::new(&status.nodes).left("NODE", |node| &node.name);
        let table = table.right("CLIENTS", |node| node.clients);
        ignore_closed(output.table(&table))?;
    }
    match status.state {
        RebalanceState::Stalled if waits && status.nodes.is_empty() => {
            Err(Problem::new(Code::Unavailable, "no node is ready to serve clients").into())
        }
        RebalanceState::Stalled if waits => Err(Problem::new(
            Code::Configuration,
            "the clients did not spread out",
        )
        .with_hint(
            "check that clients can reconnect, and that the load balancer knows every node and \
             does not pin clients to nodes",
        )
        .into()),
        RebalanceState::Idle if waits => {
            Err(Problem::new(Code::TryAgain, "the rebalance was cancelled").into())
        }
        _ => Ok(()),
    }
}

fn describe_rebalance(status: &RebalanceStatus) -> String {
    let state = match status.state {
        RebalanceState::Idle => return String::from("no rebalance is running"),
        RebalanceState::Running => "rebalancing",
        RebalanceState::Balanced => "balanced",
        RebalanceState::Stalled => "stalled",
    };
    let counts = status.nodes.iter().map(|node| node.clients);
    let min = counts.clone().min().unwrap_or(0);
    let max = counts.max().unwrap_or(0);
    format!(
        "{state}: {} clients moved, {min} to {max} per node",
        status.moved
    )
}
