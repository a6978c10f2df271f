//! `quorate cluster upgrade`: shows the progress of a rolling upgrade, and finalizes it.

use clap::Subcommand;
use quorate_admin::AdminClient;
use quorate_admin::api::{UpgradeState, UpgradeStatus};

use super::prompt::confirm;
use crate::terminal::{Failure, Output, Table};

#[derive(Debug, Subcommand)]
pub(super) enum UpgradeCommand {
    /// Show the cluster version, and which nodes have been upgraded
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Enable the new release's formats and features; rules out a rollback
    Finalize {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

pub(super) async fn run(
    client: &AdminClient,
    command: UpgradeCommand,
    output: &Output,
) -> Result<(), Failure> {
    let status = client.upgrade_status().await?;
    for warning in &status.warnings {
        output.warning(warning);
    }
    match command {
        UpgradeCommand::Status { json: true } => output.json(&status),
        UpgradeCommand::Status { json: false } => {
            output.line(&summary(&status))?;
            let table = Table::new(&status.nodes)
                .left("NODE", |node| &node.name)
                .left("RELEASE", |node| &node.version)
                .right("SUPPORTS", |node| u64::from(node.max_cluster_version));
            output.table(&table)
        }
        UpgradeCommand::Finalize { yes } => {
            if status.state == UpgradeState::Current {
                return output.line(&summary(&status));
            }
            // Ask even if some nodes seem not to be upgraded, because that can change at any time.
            let question = format!(
                "Raise the cluster version to {}? The previous release can then no longer run.",
                status.target_version
            );
            confirm(&question, yes)?;
            output.line(&summary(&client.finalize_upgrade().await?))
        }
    }
}

fn summary(status: &UpgradeStatus) -> String {
    let current = status.cluster_version;
    let target = status.target_version;
    let blocking = status.nodes.iter().filter(|node| node.is_blocking).count();
    let state = match status.state {
        UpgradeState::Current => String::from("up to date"),
        UpgradeState::InProgress => format!(
            "upgrading to {target}, with {blocking} of {} nodes to go",
            status.nodes.len()
        ),
        UpgradeState::ReadyToFinalize => {
            format!("run `quorate cluster upgrade finalize` to raise it to {target}")
        }
    };
    format!("cluster version {current}: {state}")
}
