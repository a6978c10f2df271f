//! `quorate apply` and `quorate export`: objects as a TOML file.

use std::path::PathBuf;

use clap::Args;
use quorate_admin::AdminClient;
use quorate_admin::api::{ApplyOptions, ApplyPlan};

use crate::cli::access::{count, read_text};
use crate::cli::prompt::Consent;
use crate::terminal::{Failure, Output, one_line};

#[derive(Debug, Args)]
pub(in crate::cli) struct ApplyArgs {
    /// TOML file as `quorate export` prints it, or - for stdin; omitted settings are reset
    file: PathBuf,
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Delete the objects that the file does not declare, with their messages
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    consent: Consent,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) async fn run(
    client: AdminClient,
    args: ApplyArgs,
    output: &Output,
) -> Result<(), Failure> {
    let text = read_text(&args.file)?;
    let options = ApplyOptions {
        dry_run: args.dry_run,
        prune: args.prune,
    };
    let send = async |client: &AdminClient| client.apply_declarations(text.clone(), options).await;
    let plan = args.consent.request(&client, output, send).await?;
    if args.json {
        return output.json(&plan);
    }
    output.text(&describe_changes(&plan))?;
    let verb = if args.dry_run { "would make" } else { "made" };
    let changes = count((plan.schemas.len() + plan.changes.len()) as u64, "change");
    output.line(&format!("{verb} {changes}; {} unchanged", plan.unchanged))?;
    if let Some(warning) = &plan.warning {
        output.warning(&one_line(warning));
    }
    if plan.undeclared > 0 {
        let kept = plan.undeclared;
        output.note(&format!(
            "kept {kept} that the file does not declare; --prune deletes those"
        ));
    }
    Ok(())
}

fn describe_changes(plan: &ApplyPlan) -> String {
    let mut text = String::new();
    for schema in &plan.schemas {
        let line = format!("add version {} of schema {}", schema.version, schema.name);
        text.push_str(&one_line(&line));
        text.push('\n');
    }
    for change in &plan.changes {
        let mut line = format!("{} {} {}", change.action, change.kind, change.name);
        if !change.settings.is_empty() {
            line = format!("{line}: {}", change.settings.join(", "));
        }
        text.push_str(&one_line(&line));
        text.push('\n');
    }
    text
}

pub(in crate::cli) async fn export(client: AdminClient, output: &Output) -> Result<(), Failure> {
    let declarations = client.export_declarations().await?;
    output.untrusted(declarations.toml.as_bytes())
}
