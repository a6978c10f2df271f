//! `quorate source`: manages sources.

use clap::{Args, Subcommand};
use quorate_admin::AdminClient;
use quorate_admin::api::{ObjectSettings, ObjectType, Secret, SizeSetting, TestOptions};

use super::catalog::{Catalog, DeleteArgs, ListArgs, NameArgs, Overflow};
use super::connector_flags::SourceFlags;
use super::messages::{self, DeadLetterArgs};
use crate::cli::prompt::{Consent, confirm};
use crate::terminal::{Failure, Output};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SourceCommand {
    /// Create a source, which publishes the messages of an MQTT broker or a Kafka topic
    #[command(override_usage = "quorate source create <NAME> --from <URL> [OPTIONS]")]
    Create {
        #[command(flatten)]
        args: SourceArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// List sources
    List(ListArgs),
    /// Show a source's settings and last error
    Show(NameArgs),
    /// Change the given settings of a source
    Update {
        #[command(flatten)]
        args: SourceArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete a source, its position and its dead letters
    Delete(DeleteArgs),
    /// Disconnect, and leave the messages on the server
    Pause(NameArgs),
    /// Continue where the source has stopped
    Resume(NameArgs),
    /// List, retry, export or purge the messages that could not be published
    DeadLetters(DeadLetterArgs),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct SourceArgs {
    #[command(flatten)]
    target: NameArgs,
    /// Server: mqtt(s)://HOST or kafka(s)://HOST/TOPIC
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Topic filters to subscribe to on the MQTT broker; an update replaces all of them
    #[arg(short, long, value_name = "FILTER", num_args = 1..)]
    topic: Option<Vec<String>>,
    /// Size limit of the dead letters [initially: 1GB]
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<String>,
    /// Age at which dead letters are removed, or off [initially: off]
    #[arg(long, value_name = "DURATION")]
    max_age: Option<String>,
    /// What to do when the dead letters are full; refuse makes the source wait [initially: drop-oldest]
    #[arg(long, value_name = "POLICY")]
    overflow: Option<Overflow>,
    /// Do not test the connection first
    #[arg(long)]
    no_test: bool,
    #[command(flatten)]
    options: SourceFlags,
}

impl SourceArgs {
    fn into_parts(self) -> Result<(NameArgs, ObjectSettings, TestOptions), Failure> {
        let settings = ObjectSettings {
            url: self.from.map(Secret::new),
            topics: self.topic,
            max_bytes: self.max_bytes.map(SizeSetting::Text),
            max_age: self.max_age,
            overflow: self.overflow.map(Overflow::policy),
            options: self.options.into_options()?,
            ..ObjectSettings::default()
        };
        Ok((
            self.target,
            settings,
            TestOptions {
                no_test: self.no_test,
            },
        ))
    }
}

pub(in crate::cli) async fn run(
    client: AdminClient,
    command: SourceCommand,
    output: &Output,
) -> Result<(), Failure> {
    let sources = Catalog {
        client: &client,
        kind: ObjectType::Source,
        output,
    };
    match command {
        SourceCommand::Create { args, consent } => {
            let (target, settings, test) = args.into_parts()?;
            sources.create(target, settings, test, consent).await
        }
        SourceCommand::Update { args, consent } => {
            let (target, settings, test) = args.into_parts()?;
            sources.update(target, settings, test, consent).await
        }
        SourceCommand::List(args) => sources.list(args).await,
        SourceCommand::Show(args) => sources.show(args).await,
        SourceCommand::Delete(args) => {
            let name = &args.target.name;
            client.show_object(ObjectType::Source, name).await?;
            confirm(
                &format!("Delete source {name} and its position?"),
                args.consent.yes,
            )?;
            sources.delete(args).await
        }
        SourceCommand::Pause(args) => sources.set_paused(args, true).await,
        SourceCommand::Resume(args) => sources.set_paused(args, false).await,
        SourceCommand::DeadLetters(args) => messages::dead_letters(&sources, &args).await,
    }
}
