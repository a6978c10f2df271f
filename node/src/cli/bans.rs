//! `quorate ban`: lists, adds and removes bans.

use clap::Subcommand;
use quorate_admin::AdminClient;
use quorate_admin::api::{BanInfo, BanRequest};

use super::page::PageArgs;
use super::ttl::Ttl;
use crate::terminal::{Cell, Failure, Output, Table, display_name};

#[derive(Debug, Subcommand)]
pub(super) enum BanCommand {
    /// List active bans
    List(PageArgs),
    /// Add a cluster-wide ban and disconnect the matching clients
    Add {
        /// What to ban: client:ID, user:NAME (an authenticated user) or address:IP; IP may be a
        /// range, such as 10.0.0.0/8
        subject: String,
        /// Duration of the ban, such as 30m, 24h or 7d; at most 366d [default: until removed]
        #[arg(long = "for", value_name = "TIME", allow_hyphen_values = true)]
        ttl: Option<Ttl>,
        /// Reason, shown by `quorate ban list`
        #[arg(long, default_value = "")]
        reason: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a ban
    Remove {
        /// Banned subject, as shown by `quorate ban list`
        subject: String,
    },
}

pub(super) async fn run(
    client: AdminClient,
    command: BanCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        BanCommand::List(args) => {
            let page = client.list_bans(&args.request()).await?;
            output.list(args.json, &page, &table(&page.bans), "no bans")?;
            args.hint_next(page.total, page.next.as_deref(), output);
            Ok(())
        }
        BanCommand::Add {
            subject,
            ttl,
            reason,
            json,
        } => {
            let request = BanRequest {
                subject: subject.clone(),
                reason,
                ttl_s: ttl.map(|ttl| ttl.seconds),
            };
            client.ban(&request).await?;
            if json {
                return output.json(&serde_json::json!({ "id": subject }));
            }
            output.line(&format!(
                "{} is banned on all nodes",
                display_name(&subject)
            ))
        }
        BanCommand::Remove { subject } => {
            client.unban(&subject).await?;
            output.line(&format!("removed the ban on {}", display_name(&subject)))
        }
    }
}

fn table(bans: &[BanInfo]) -> Table<'_, BanInfo> {
    Table::new(bans)
        .left("SUBJECT", |ban| display_name(&ban.subject))
        .left("UNTIL", |ban| Cell::optional(ban.until.as_deref()))
        .left("REASON", |ban| &ban.reason)
}
