//! `quorate delayed`: lists, cancels and releases delayed messages.

use clap::Subcommand;
use quorate_admin::AdminClient;
use quorate_admin::api::{BulkQuery, MessageSelector, ReleaseRequest};

use super::messages::repeat_to_end;
use crate::cli::access::{count, delayed_count, note_held_back, note_unconfirmed};
use crate::cli::page::PageArgs;
use crate::cli::prompt::Consent;
use crate::terminal::{Cell, Failure, Output, Table, display_name, preview};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum DelayedCommand {
    /// List the delayed messages that have not been published yet
    List {
        /// Only those that this user has published
        #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
        user: Option<String>,
        /// Only those that this client ID has published
        #[arg(long, value_name = "ID", allow_hyphen_values = true)]
        client: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Cancel delayed messages that have not been published yet
    Cancel {
        /// Message ID, as shown by `quorate delayed list`
        #[arg(required_unless_present_any = ["all", "user", "client"])]
        id: Option<u64>,
        /// Cancel all of them
        #[arg(long, conflicts_with = "id")]
        all: bool,
        /// Cancel those that this user has published
        #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
        #[arg(conflicts_with_all = ["id", "all"])]
        user: Option<String>,
        /// Cancel those that this client ID has published
        #[arg(long, value_name = "ID", allow_hyphen_values = true)]
        #[arg(conflicts_with_all = ["id", "all"])]
        client: Option<String>,
        #[command(flatten)]
        consent: Consent,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Release the messages that a revocation or a new password holds back
    Release {
        /// Name of their publisher
        #[arg(long, value_name = "NAME")]
        user: String,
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
        DelayedCommand::List {
            user,
            client: client_id,
            page: args,
        } => {
            let selector = MessageSelector {
                user,
                client: client_id,
                reason: None,
            };
            let mut request = args.request();
            let mut page = client.list_delayed(&selector, &request).await?;
            // The node may have passed only the messages of other publishers or tenants so far.
            while page.messages.is_empty() && page.next.is_some() {
                request.from = page.next;
                page = client.list_delayed(&selector, &request).await?;
            }
            let table = Table::new(&page.messages)
                .right("ID", |message| Cell::optional(message.id.as_ref()))
                .left("DUE", |message| Cell::optional(message.due.as_ref()))
                .left("TOPIC", |message| display_name(&message.topic))
                .right("QOS", |message| message.qos)
                .left("CLIENT", |message| {
                    Cell::optional(message.client.as_deref().map(display_name))
                })
                .left("USER", |message| {
                    Cell::optional(message.user.as_deref().map(display_name))
                })
                .left("HELD BACK", |message| {
                    Cell::optional(message.held_back.as_ref())
                })
                .left("PAYLOAD", |message| preview(&message.payload));
            output.list(args.json, &page, &table, "no delayed messages")?;
            let next = page.next.as_deref();
            if selector.is_empty() {
                args.hint_next(page.total, next, output);
            } else {
                args.hint_next_with("later messages may match too", next, output);
            }
            Ok(())
        }
        DelayedCommand::Cancel {
            id,
            consent,
            json,
            all,
            user,
            client: client_id,
        } => {
            let cancelled = if let Some(id) = id {
                let send = async |client: &AdminClient| client.cancel_delayed(id).await;
                consent.request(&client, output, send).await?
            } else {
                let send = async |client: &AdminClient, from| {
                    let query = BulkQuery {
                        user: user.clone(),
                        client: client_id.clone(),
                        reason: None,
                        from,
                    };
                    if all {
                        client.cancel_all_delayed(&query).await
                    } else {
                        client.cancel_matching_delayed(&query).await
                    }
                };
                repeat_to_end(&client, output, consent, send).await?
            };
            let text = format!("cancelled {}", count(cancelled.count, "delayed message"));
            output.outcome(json, &cancelled, &text)
        }
        DelayedCommand::Release { user, json } => {
            let result = client.release_delayed(&ReleaseRequest { user }).await?;
            let text = match result.released {
                Some(released) => format!("released {}", delayed_count(released)),
                None => String::from("released no delayed messages"),
            };
            output.outcome(json, &result, &text)?;
            note_held_back(result.held_back, output);
            note_unconfirmed(&result.unconfirmed, output);
            Ok(())
        }
    }
}
