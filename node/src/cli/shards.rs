//! `quorate cluster resize`: changes the number of session shards, adds object shards to match, and
//! follows the change.

use std::time::Duration;

use clap::Args;
use quorate_admin::AdminClient;
use quorate_admin::api::{ResizeProgress, ResizeRequest, ResizeStage, SessionShards};
use quorate_model::cluster::shard_map::MAX_OBJECT_SHARDS;
use quorate_model::limits::MAX_SHARDS;
use tokio::time::sleep;

use super::progress::Meter;
use super::prompt::ask;
use crate::terminal::{Failure, Output, one_line};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(super) struct ResizeArgs {
    /// The new number of session shards, and the least of object shards (up to 16); without it,
    /// show the present numbers after any resize has ended
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_SHARDS)))]
    shards: Option<u8>,
    /// Return at once; the cluster completes a resize by itself
    #[arg(long)]
    no_wait: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn resize(
    client: &AdminClient,
    args: ResizeArgs,
    output: &Output,
) -> Result<(), Failure> {
    let mut status = client.session_shards().await?;
    if let Some(shards) = args.shards {
        let is_change = status.resize.is_none() && status.current.len() != usize::from(shards);
        if is_change && shards <= status.available && !args.yes {
            ask(&question(&status, shards))?;
        }
        status = client.resize_log(&ResizeRequest { shards }).await?;
    }
    if !args.no_wait {
        status = follow(client, status, output).await?;
    }
    match &status.resize {
        _ if args.json => output.json(&status),
        Some(progress) => output.line(&describe(progress)),
        None => output.line(&format!(
            "the message log has {} and {}",
            counted(status.current.len(), "session"),
            counted(status.objects.len(), "object")
        )),
    }
}

/// `shards` must not exceed those that are available.
fn question(status: &SessionShards, shards: u8) -> String {
    let spare = usize::from(status.available - shards);
    let missing = usize::from(shards.min(MAX_OBJECT_SHARDS)).saturating_sub(status.objects.len());
    let added = missing.min(spare);
    let addition = if added == 0 {
        String::new()
    } else {
        format!(", and add {}", counted(added, "object"))
    };
    format!(
        "Replace the {} by {shards}{addition}? That leaves {} for later resizes.",
        counted(status.current.len(), "session"),
        spare - added
    )
}

async fn follow(
    client: &AdminClient,
    mut status: SessionShards,
    output: &Output,
) -> Result<SessionShards, Failure> {
    let mut meter = Meter::new(output);
    // A replicant forwards the request to a core, and may not have seen the result yet.
    let available = status.available;
    while let Some(progress) = &status.resize {
        meter.show(describe(progress), None);
        sleep(POLL_INTERVAL).await;
        let latest = client.session_shards().await?;
        if latest.available <= available {
            status = latest;
        }
    }
    Ok(status)
}

fn counted(count: usize, kind: &str) -> String {
    match count {
        1 => format!("1 {kind} shard"),
        count => format!("{count} {kind} shards"),
    }
}

fn describe(progress: &ResizeProgress) -> String {
    let activity = match progress.stage {
        ResizeStage::Replicating if progress.awaited.is_empty() => {
            String::from("replicating the new shards")
        }
        ResizeStage::Replicating => {
            format!(
                "creating replicas on {}",
                one_line(&progress.awaited.join(", "))
            )
        }
        ResizeStage::Switching => String::from("moving the publishers"),
    };
    format!("resizing to {}: {activity}", progress.target)
}
