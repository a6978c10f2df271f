//! Lists the waiting messages of a queue or sink, and resolves its dead letters.

use clap::{ArgGroup, Args};
use quorate_admin::AdminClient;
use quorate_admin::api::StoredMessagePage;

use super::catalog::Catalog;
use crate::cli::access::count;
use crate::cli::page::PageArgs;
use crate::cli::prompt::Consent;
use crate::terminal::{Cell, Failure, Output, Table, preview};

#[derive(Debug, Args)]
pub(in crate::cli) struct MessageArgs {
    /// Name of the queue or sink
    name: String,
    #[command(flatten)]
    page: PageArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").conflicts_with_all(["from", "limit"])))]
pub(in crate::cli) struct DeadLetterArgs {
    /// Name of the queue or sink
    name: String,
    /// Deliver them again
    #[arg(long, group = "action")]
    retry: bool,
    /// Delete them
    #[arg(long, group = "action")]
    purge: bool,
    /// Retry or purge only this one
    #[arg(long, requires = "action")]
    id: Option<u64>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    page: PageArgs,
}

pub(super) async fn list(catalog: &Catalog<'_>, args: &MessageArgs) -> Result<(), Failure> {
    let request = args.page.request();
    let page = catalog
        .client
        .list_waiting_messages(catalog.kind, &args.name, &request)
        .await?;
    print(&page, &args.page, "no messages", catalog.output)
}

pub(super) async fn dead_letters(
    catalog: &Catalog<'_>,
    args: &DeadLetterArgs,
) -> Result<(), Failure> {
    let Catalog {
        client,
        kind,
        output,
    } = *catalog;
    let name = &args.name;
    let (verb, resolved) = if args.retry {
        (
            "retried",
            client.retry_dead_letters(kind, name, args.id).await?,
        )
    } else if args.purge {
        let send =
            async |client: &AdminClient| client.purge_dead_letters(kind, name, args.id).await;
        ("purged", args.consent.request(client, output, send).await?)
    } else {
        let page = client
            .list_dead_letters(kind, name, &args.page.request())
            .await?;
        return print(&page, &args.page, "no dead letters", output);
    };
    let text = format!("{verb} {}", count(resolved.count, "dead letter"));
    output.outcome(args.page.json, &resolved, &text)
}

fn print(
    page: &StoredMessagePage,
    args: &PageArgs,
    if_empty: &str,
    output: &Output,
) -> Result<(), Failure> {
    let table = Table::new(&page.messages)
        .right("ID", |message| Cell::optional(message.id.as_ref()))
        .left("TIME", |message| &message.time)
        .left("TOPIC", |message| &message.topic)
        .right("ATTEMPTS", |message| Cell::optional(message.attempts))
        .left("REASON", |message| Cell::optional(message.reason.as_ref()))
        .left("PAYLOAD", |message| preview(&message.payload));
    output.list(args.json, page, &table, if_empty)?;
    args.hint_next(page.total, page.next.as_deref(), output);
    Ok(())
}
