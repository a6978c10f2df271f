//! `quorate delayed`: lists and cancels delayed messages.

use clap::Subcommand;
use quorate_admin::AdminClient;

use crate::cli::access::count;
use crate::cli::page::PageArgs;
use crate::cli::prompt::Consent;
use crate::terminal::{Cell, Failure, Output, Table, preview};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum DelayedCommand {
    /// List the delayed messages that have not been published yet
    List(PageArgs),
    /// Cancel delayed messages that are not due yet
    Cancel {
        /// Message ID, as shown by `quorate delayed list`
        #[arg(required_unless_present = "all")]
        id: Option<u64>,
        /// Cancel all of them
        #[arg(long, conflicts_with = "id")]
        all: bool,
        #[command(flatten)]
        consent: Consent,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub(in crate::cli) async fn run(
    client: AdminClient,
    command: DelayedCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        DelayedCommand::List(args) => {
            let page = client.list_delayed(&args.request()).await?;
            let table = Table::new(&page.messages)
                .right("ID", |message| Cell::optional(message.id.as_ref()))
                .left("DUE", |message| Cell::optional(message.due.as_ref()))
                .left("TOPIC", |message| &message.topic)
                .right("QOS", |message| message.qos)
                .left("CLIENT", |message| Cell::optional(message.client.as_ref()))
                .left("PAYLOAD", |message| preview(&message.payload));
            output.list(args.json, &page, &table, "no delayed messages")?;
            args.hint_next(page.total, page.next.as_deref(), output);
            Ok(())
        }
        DelayedCommand::Cancel {
            id,
            consent,
            json,
            all,
        } => {
            assert_eq!(all, id.is_none(), "clap requires either an ID or --all");
            let send = async |client: &AdminClient| client.cancel_delayed(id).await;
            let cancelled = consent.request(&client, output, send).await?;
            let text = format!("cancelled {}", count(cancelled.count, "delayed message"));
            output.outcome(json, &cancelled, &text)
        }
    }
}
