//! `quorate stream`: manages and reads streams.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_admin::api::{
    Code, ObjectType, Problem, StoredMessageInfo, StreamPage, StreamQuery, TestOptions,
};
use quorate_admin::{AdminClient, PageRequest};
use tokio::time::sleep;

use super::catalog::{Catalog, DeleteArgs, ListArgs, NameArgs, SubscribableArgs};
use super::messages::{self, PurgeArgs};
use crate::cli::prompt::Consent;
use crate::process::interrupted;
use crate::terminal::{Failure, Output};

const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum StreamCommand {
    /// Create a stream, which keeps the messages of its topics for replay
    #[command(override_usage = "quorate stream create <NAME> --topic <FILTER>... [OPTIONS]")]
    Create {
        #[command(flatten)]
        target: NameArgs,
        #[command(flatten)]
        settings: SubscribableArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// Print the offset, time, topic and payload of a stream's messages
    Read(ReadArgs),
    /// List streams
    List(ListArgs),
    /// Show a stream's settings and what it holds
    Show(NameArgs),
    /// Change the given settings of a stream
    Update {
        #[command(flatten)]
        target: NameArgs,
        #[command(flatten)]
        settings: SubscribableArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete one publisher's messages; the others keep their offsets
    Purge(PurgeArgs),
    /// Delete a stream and its messages
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct ReadArgs {
    /// Stream name
    name: String,
    /// Where to start: earliest, latest, an offset, an RFC 3339 time, or an age such as 15m
    #[arg(long, value_name = "START", default_value = "earliest")]
    from: String,
    /// Only the messages that match this topic filter
    #[arg(short, long, value_name = "FILTER")]
    topic: Option<String>,
    /// Exit after this many messages
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// At the end, wait for new messages until Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Print one JSON object per message
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) async fn run(
    client: AdminClient,
    command: StreamCommand,
    output: &Output,
) -> Result<(), Failure> {
    let streams = Catalog {
        client: &client,
        kind: ObjectType::Stream,
        output,
    };
    match command {
        StreamCommand::Create {
            target,
            settings,
            consent,
        } => {
            let settings = settings.into_settings();
            streams
                .create(target, settings, TestOptions::default(), consent)
                .await
        }
        StreamCommand::Read(args) => tokio::select! {
            result = read(&client, &args, output) => result,
            () = interrupted(), if args.follow => Ok(()),
        },
        StreamCommand::List(args) => streams.list(args).await,
        StreamCommand::Show(args) => streams.show(args).await,
        StreamCommand::Update {
            target,
            settings,
            consent,
        } => {
            streams
                .update(
                    target,
                    settings.into_settings(),
                    TestOptions::default(),
                    consent,
                )
                .await
        }
        StreamCommand::Purge(args) => messages::purge(&streams, &args).await,
        StreamCommand::Delete(args) => streams.delete(args).await,
    }
}

async fn read(client: &AdminClient, args: &ReadArgs, output: &Output) -> Result<(), Failure> {
    let mut query = StreamQuery {
        from: Some(args.from.clone()),
        topic: args.topic.clone(),
        ..StreamQuery::default()
    };
    let mut remaining = args.limit.unwrap_or(u64::MAX);
    let mut was_skipping = false;
    while remaining > 0 {
        query.limit = Some(remaining.min(PageRequest::MAX_LIMIT.into()) as u32);
        let page = fetch(client, &args.name, &query, output).await?;
        // A flood can leave gaps in many pages in a row.
        if page.skipped && !was_skipping {
            output.warning(
                "the stream's limits or a purge removed some messages before they were read",
            );
        }
        was_skipping = page.skipped;
        for message in &page.messages {
            print(message, args.json, output)?;
        }
        if page.at_end && !args.follow {
            break;
        }
        remaining = remaining.saturating_sub(page.messages.len() as u64);
        query.from = Some(page.next.to_string());
        query.skip_removed = true;
        query.wait = args.follow;
    }
    Ok(())
}

/// A reader that waits for new messages also waits for the end of an outage.
async fn fetch(
    client: &AdminClient,
    name: &str,
    query: &StreamQuery,
    output: &Output,
) -> Result<StreamPage, Problem> {
    loop {
        let problem = match client.read_stream(name, query).await {
            Ok(page) => return Ok(page),
            Err(error) => Problem::from(error),
        };
        let is_outage = matches!(
            problem.code,
            Code::TryAgain | Code::Unavailable | Code::NoQuorum
        );
        if !is_outage || !query.wait {
            return Err(problem);
        }
        output.warning(&format!("{problem}; retrying"));
        sleep(RETRY_DELAY).await;
    }
}

fn print(message: &StoredMessageInfo, json: bool, output: &Output) -> Result<(), Failure> {
    if json {
        return output.json_line(message);
    }
    let offset = message.offset.unwrap_or_default();
    let mut line = format!("{offset} {} {} ", message.time, message.topic).into_bytes();
    line.extend(message.payload.encoding.decode(&message.payload.data)?);
    line.push(b'\n');
    output.untrusted(&line)
}
