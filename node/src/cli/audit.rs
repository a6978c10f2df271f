//! `quorate audit`: shows the changes made through the admin API.

use clap::Subcommand;
use quorate_admin::AdminClient;
use quorate_admin::api::AuditEntryInfo;

use super::page::PageArgs;
use crate::terminal::{Cell, Failure, Output, Table, display_name};

#[derive(Debug, Subcommand)]
pub(super) enum AuditCommand {
    /// List the audit log, newest entry first
    List(PageArgs),
}

pub(super) async fn run(
    client: AdminClient,
    AuditCommand::List(args): AuditCommand,
    output: &Output,
) -> Result<(), Failure> {
    let page = client.list_audit(&args.request()).await?;
    output.list(args.json, &page, &table(&page.entries), "no audit entries")?;
    args.hint_next(page.total, page.next.as_deref(), output);
    Ok(())
}

fn table(entries: &[AuditEntryInfo]) -> Table<'_, AuditEntryInfo> {
    Table::new(entries)
        .right("ID", |entry| entry.id)
        .left("TIME", |entry| &entry.time)
        .left("ACTOR", |entry| &entry.actor)
        .left("ADDRESS", |entry| Cell::optional(entry.address.as_deref()))
        .left("NODE", |entry| &entry.node)
        .left("ACTION", |entry| &entry.action)
        .left("TARGET", |entry| display_name(&entry.target))
}
