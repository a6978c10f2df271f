//! `quorate cluster recover`: shows what a lost quorum has cost, and rebuilds the cluster.

use std::time::Duration;

use clap::Args;
use quorate_admin::AdminClient;
use quorate_admin::api::{Code, Problem, RecoveryGroup, RecoveryPlan, RecoveryRequest};
use tokio::time::sleep;

use super::backup::describe_data;
use super::progress::{Meter, size, with_spinner};
use super::prompt::ask;
use crate::terminal::{Cell, Failure, Output, Table, one_line};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    /// Only show the lost cores, and the data that may be lost
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// With --dry-run, print JSON
    #[arg(long, requires = "dry_run")]
    json: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(super) async fn run(
    client: &AdminClient,
    args: RecoverArgs,
    output: &Output,
) -> Result<(), Failure> {
    let status = with_spinner(
        "looking for surviving cores",
        client.recovery_status(),
        output,
    )
    .await?;
    let plan = status
        .plan
        .ok_or_else(|| Problem::new(Code::TryAgain, "a recovery is already running"))?;
    if args.json {
        return output.json(&plan);
    }
    if !plan.is_needed {
        let text = "the cluster has a quorum; there is nothing to recover";
        let hint = "remove a lost core with `quorate cluster force-leave`";
        return if args.dry_run {
            output.line(text)
        } else {
            Err(Problem::new(Code::NotAllowed, text).with_hint(hint).into())
        };
    }
    show_plan(&plan, output)?;
    if args.dry_run {
        return Ok(());
    }
    if !args.yes {
        ask("Remove the lost cores for good, and continue without them?")?;
    }
    let request = RecoveryRequest { lost: plan.lost };
    let data = tokio::select! {
        data = client.recover(&request) => data?,
        never = show_progress(client, output) => never,
    };
    output.line(&format!("recovered {}", describe_data(&data)))?;
    output
        .hint("other surviving cores rejoin by themselves; add new cores to replace the lost ones");
    Ok(())
}

fn show_plan(plan: &RecoveryPlan, output: &Output) -> Result<(), Failure> {
    output.line(&one_line(&format!(
        "surviving cores: {}",
        plan.survivors.join(", ")
    )))?;
    output.line(&one_line(&format!("lost cores: {}", plan.lost.join(", "))))?;
    let table = Table::new(&plan.groups)
        .left("DATA", |group| match group.shard {
            Some(shard) => format!("queued messages, shard {shard}"),
            None => String::from("sessions, credentials, retained"),
        })
        .left("COPY FROM", |group| Cell::optional(group.source.as_deref()))
        .left("MAY BE LOST", possible_loss);
    output.table(&table)?;
    output.warning("lost cores that still run elsewhere remain a separate cluster; stop them");
    Ok(())
}

fn possible_loss(group: &RecoveryGroup) -> String {
    match &group.complete_until {
        _ if group.has_quorum => String::from("nothing"),
        Some(time) => format!("writes after {time}"),
        None if group.source.is_some() => {
            String::from("any writes (this copy is empty or partial)")
        }
        None => String::from("everything"),
    }
}

async fn show_progress(client: &AdminClient, output: &Output) -> ! {
    let mut meter = Meter::new(output);
    loop {
        sleep(POLL_INTERVAL).await;
        let status = client.recovery_status().await.ok();
        let copied = status.and_then(|status| status.copied_bytes);
        let label = copied.map(|bytes| format!("recovering: {} copied", size(bytes)));
        meter.show(label.unwrap_or_else(|| String::from("recovering")), None);
    }
}
