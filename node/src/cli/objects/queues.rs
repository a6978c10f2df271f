//! `quorate queue`: manages queues and their dead letters.

use clap::{ArgGroup, Args, Subcommand};
use quorate_admin::AdminClient;
use quorate_admin::api::{ObjectSettings, ObjectType, StoredMessagePage};

use super::catalog::{Catalog, DeleteArgs, ListArgs, NameArgs, SettingArgs};
use crate::cli::access::count;
use crate::cli::page::PageArgs;
use crate::cli::prompt::confirm;
use crate::terminal::{Cell, Failure, Output, Table, preview};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum QueueCommand {
    /// Create a queue, which keeps each message until a consumer acknowledges it
    #[command(override_usage = "quorate queue create <NAME> --topic <FILTER>... [OPTIONS]")]
    Create {
        #[command(flatten)]
        target: NameArgs,
        #[command(flatten)]
        settings: QueueSettingArgs,
        /// Keep each publisher's order; cannot be changed later
        #[arg(long)]
        ordered: bool,
    },
    /// List queues
    List(ListArgs),
    /// Show a queue's settings and what it holds
    Show(NameArgs),
    /// Change the given settings of a queue
    Update {
        #[command(flatten)]
        target: NameArgs,
        #[command(flatten)]
        settings: QueueSettingArgs,
    },
    /// Delete a queue and its messages
    Delete(DeleteArgs),
    /// List a queue's unacknowledged messages, without consuming them
    Messages {
        /// Queue name
        name: String,
        #[command(flatten)]
        page: PageArgs,
    },
    /// List, retry or purge the messages that have used up their attempts
    DeadLetters(DeadLetterArgs),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct QueueSettingArgs {
    #[command(flatten)]
    common: SettingArgs,
    /// Time for a consumer to acknowledge a message [initially: 30s]
    #[arg(long, value_name = "DURATION")]
    ack_timeout: Option<String>,
    /// Failed attempts after which a message is a dead letter [initially: 10]
    #[arg(long, value_name = "N")]
    max_attempts: Option<u32>,
    /// Wait before the first retry, which doubles with each one [initially: 1s]
    #[arg(long, value_name = "DURATION")]
    backoff: Option<String>,
    /// Longest wait before a retry [initially: 1m, or --backoff if that is longer]
    #[arg(long, value_name = "DURATION")]
    max_backoff: Option<String>,
    /// Age of an unacknowledged message that raises an alarm, or off [initially: 15m]
    #[arg(long, value_name = "DURATION")]
    alarm_age: Option<String>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").conflicts_with_all(["from", "limit"])))]
pub(in crate::cli) struct DeadLetterArgs {
    /// Queue name
    name: String,
    /// Deliver them again, each with a new set of attempts
    #[arg(long, group = "action")]
    retry: bool,
    /// Delete them
    #[arg(long, group = "action")]
    purge: bool,
    /// Retry or purge only this one
    #[arg(long, requires = "action")]
    id: Option<u64>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    page: PageArgs,
}

impl QueueSettingArgs {
    fn into_settings(self) -> ObjectSettings {
        ObjectSettings {
            ack_timeout: self.ack_timeout,
            max_attempts: self.max_attempts,
            backoff: self.backoff,
            max_backoff: self.max_backoff,
            alarm_age: self.alarm_age,
            ..self.common.into_settings()
        }
    }
}

pub(in crate::cli) async fn run(
    client: AdminClient,
    command: QueueCommand,
    output: &Output,
) -> Result<(), Failure> {
    let queues = Catalog {
        client: &client,
        kind: ObjectType::Queue,
        output,
    };
    match command {
        QueueCommand::Create {
            target,
            settings,
            ordered,
        } => {
            let mut settings = settings.into_settings();
            settings.ordered = Some(ordered);
            queues.create(target, settings).await
        }
        QueueCommand::List(args) => queues.list(args).await,
        QueueCommand::Show(args) => queues.show(args).await,
        QueueCommand::Update { target, settings } => {
            queues.update(target, settings.into_settings()).await
        }
        QueueCommand::Delete(args) => queues.delete(args).await,
        QueueCommand::Messages { name, page: args } => {
            let page = client.list_queue_messages(&name, &args.request()).await?;
            print(&page, &args, "no messages", output)
        }
        QueueCommand::DeadLetters(args) => dead_letters(&client, &args, output).await,
    }
}

async fn dead_letters(
    client: &AdminClient,
    args: &DeadLetterArgs,
    output: &Output,
) -> Result<(), Failure> {
    let name = &args.name;
    let (verb, resolved) = if args.retry {
        ("retried", client.retry_dead_letters(name, args.id).await?)
    } else if args.purge {
        let question = match args.id {
            Some(id) => format!("Delete dead letter {id} of queue {name}?"),
            None => format!("Delete all dead letters of queue {name}?"),
        };
        confirm(&question, args.yes)?;
        ("purged", client.purge_dead_letters(name, args.id).await?)
    } else {
        let page = client.list_dead_letters(name, &args.page.request()).await?;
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
