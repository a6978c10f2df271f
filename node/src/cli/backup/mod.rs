//! `quorate backup`: creates, verifies and restores backups, and records their success.

mod create;
mod encryption;
mod info;
mod restore;
mod stopped;

use std::path::PathBuf;

use clap::Subcommand;
use quorate_admin::api::BackupStatus;
use quorate_model::state::RestoredConnectors;

use self::create::CreateArgs;
use self::encryption::Identities;
pub(super) use self::info::describe_data;
use super::global::GlobalArgs;
use super::setup::service;
use crate::process::block_on;
use crate::terminal::{Failure, Output, one_line};

#[derive(Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Save everything that the cluster has acknowledged so far
    Create(CreateArgs),
    /// Check that a backup can be restored, and show what it holds
    Verify {
        /// Backup file; `-` reads from stdin
        file: PathBuf,
        /// File with the age private key of an encrypted backup
        #[arg(long, short, value_name = "FILE")]
        identity: Option<PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Fill an empty data directory (--dir), from which a core then starts a new cluster
    Restore {
        /// Backup file
        file: PathBuf,
        /// File with the age private key of an encrypted backup
        #[arg(long, short, value_name = "FILE")]
        identity: Option<PathBuf>,
        /// Pause all sinks and sources, so that a trial leaves the original's servers alone
        #[arg(long)]
        pause_connectors: bool,
        /// Do not ask for confirmation if the backup is partial, or the directory is another user's
        #[arg(long, short)]
        yes: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Tell the cluster that a backup has just reached safe storage
    Record {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show when the last successful backup was recorded
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub(super) fn run(
    global: &GlobalArgs,
    command: BackupCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        BackupCommand::Create(args) => block_on(create::run(global, &args, output)),
        BackupCommand::Verify {
            file,
            identity,
            json,
        } => {
            let keys = Identities::load(identity.as_deref())?;
            let info = restore::verify(&file, &restore::open(&file)?, &keys, output)?;
            info.print(&format!("{} is intact", file.display()), json, output)
        }
        BackupCommand::Restore {
            file,
            identity,
            pause_connectors,
            yes,
            json,
        } => {
            let keys = Identities::load(identity.as_deref())?;
            let dir = global.data_dir(|| service::check_control().is_ok())?;
            let connectors = if pause_connectors {
                RestoredConnectors::Paused
            } else {
                RestoredConnectors::Unchanged
            };
            let info = restore::restore(&file, &keys, &dir, yes, connectors, output)?;
            info.print(&format!("restored to {}", dir.display()), json, output)?;
            output.hint(
                "start one core on this directory, then join the other nodes with empty ones",
            );
            Ok(())
        }
        BackupCommand::Record { json } => {
            block_on(async { print_status(&global.client()?.record_backup().await?, json, output) })
        }
        BackupCommand::Status { json } => {
            block_on(async { print_status(&global.client()?.backup_status().await?, json, output) })
        }
    }
}

fn print_status(status: &BackupStatus, json: bool, output: &Output) -> Result<(), Failure> {
    if json {
        return output.json(status);
    }
    let last = status.last_success.as_deref().unwrap_or("never");
    let overdue = if status.is_overdue { " (overdue)" } else { "" };
    output.line(&one_line(&format!(
        "last successful backup: {last}{overdue}"
    )))?;
    if status.max_age.is_none() {
        output.hint("set cluster.max_backup_age to get an alarm when backups fail");
    }
    Ok(())
}
