//! `quorate queue`: manages queues and their dead letters.

use clap::{Args, Subcommand};
use quorate_admin::AdminClient;
use quorate_admin::api::{ObjectSettings, ObjectType, TestOptions};

use super::catalog::{Catalog, DeleteArgs, ListArgs, NameArgs, SubscribableArgs};
use super::messages::{self, DeadLetterArgs, MessageArgs, PurgeArgs};
use crate::cli::prompt::Consent;
use crate::terminal::{Failure, Output};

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
        #[command(flatten)]
        consent: Consent,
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
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete a queue and its messages
    Delete(DeleteArgs),
    /// List a queue's unacknowledged messages, without consuming them
    Messages(MessageArgs),
    /// Delete one publisher's unacknowledged messages
    Purge(PurgeArgs),
    /// List, retry, export or purge the messages that have used up their attempts
    DeadLetters(DeadLetterArgs),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct QueueSettingArgs {
    #[command(flatten)]
    common: SubscribableArgs,
    /// Unacknowledged messages that each consumer gets [initially: 1]
    #[arg(long, value_name = "N")]
    prefetch: Option<u16>,
    /// Parts into which the publishers are divided, each on another shard [initially: 1]
    #[arg(long, value_name = "N", value_parser = super::catalog::partition_count())]
    partitions: Option<u8>,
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

impl QueueSettingArgs {
    fn into_settings(self) -> ObjectSettings {
        ObjectSettings {
            prefetch: self.prefetch,
            partitions: self.partitions,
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
            consent,
        } => {
            let mut settings = settings.into_settings();
            settings.ordered = Some(ordered);
            queues
                .create(target, settings, TestOptions::default(), consent)
                .await
        }
        QueueCommand::List(args) => queues.list(args).await,
        QueueCommand::Show(args) => queues.show(args).await,
        QueueCommand::Update {
            target,
            settings,
            consent,
        } => {
            queues
                .update(
                    target,
                    settings.into_settings(),
                    TestOptions::default(),
                    consent,
                )
                .await
        }
        QueueCommand::Delete(args) => queues.delete(args).await,
        QueueCommand::Messages(args) => messages::list(&queues, &args).await,
        QueueCommand::Purge(args) => messages::purge(&queues, &args).await,
        QueueCommand::DeadLetters(args) => messages::dead_letters(&queues, &args).await,
    }
}
