//! `quorate search`: finds clients, topics, users and objects by name.

use clap::Args;
use quorate_admin::AdminClient;

use crate::terminal::{Failure, Output, Table, display_name};

#[derive(Debug, Args)]
pub(super) struct SearchArgs {
    /// Part of a name; among more than 20,000 of a kind, its start
    text: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(
    client: AdminClient,
    args: SearchArgs,
    output: &Output,
) -> Result<(), Failure> {
    let results = client.search(&args.text).await?;
    let table = Table::new(&results.matches)
        .left("KIND", |entity| entity.kind)
        .left("NAME", |entity| display_name(&entity.name));
    output.list(args.json, &results, &table, "no matches")?;
    for kind in &results.incomplete {
        output.note(&format!("more {kind}s may match"));
    }
    for kind in &results.unavailable {
        output.warning(&format!("the {kind}s could not be searched"));
    }
    Ok(())
}
