//! `quorate pub`: publishes one message, or one per line of stdin.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::PathBuf;

use clap::{ArgGroup, Args};
use quorate_admin::api::{Code, Problem};
use quorate_client::{Connection, MAX_PACKET_BYTES};
use quorate_model::retained::QoS;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::packet::{Publication, PublishProperties};
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::{ConnectionArgs, parse_qos};
use crate::process::interrupted;
use crate::terminal::Failure;

/// Reading stdin pauses while this many lines wait to be published.
const QUEUED_LINES: usize = 16;
/// A payload that is cut off at this size does not fit into a packet, so it is never published.
const READ_LIMIT: u64 = MAX_PACKET_BYTES as u64;

type Input = io::Result<Vec<u8>>;

#[derive(Debug, Args)]
#[command(override_usage = "quorate pub [OPTIONS] <TOPIC> [MESSAGE]")]
#[command(group(ArgGroup::new("destination").required(true)))]
#[command(group(ArgGroup::new("payload").required(true)))]
pub(in crate::cli) struct PubArgs {
    /// Topic name, such as plant/7/heat
    #[arg(group = "destination")]
    topic: Option<String>,
    /// Payload of the message
    #[arg(group = "payload", allow_negative_numbers = true)]
    message: Option<String>,
    /// Topic name, as an option
    #[arg(
        short = 't',
        long = "topic",
        value_name = "TOPIC",
        group = "destination"
    )]
    topic_option: Option<String>,
    /// Payload, as an option
    #[arg(
        short = 'm',
        long = "message",
        value_name = "MESSAGE",
        group = "payload"
    )]
    #[arg(allow_hyphen_values = true)]
    message_option: Option<String>,
    /// Publish the contents of a file
    #[arg(short, long, group = "payload")]
    file: Option<PathBuf>,
    /// Publish all of stdin as one message
    #[arg(short, long, group = "payload")]
    stdin: bool,
    /// Publish each line of stdin as a message
    #[arg(short, long, group = "payload")]
    lines: bool,
    /// Publish an empty message; with --retain, this deletes the retained message
    #[arg(short, long, group = "payload")]
    null: bool,
    /// QoS level: 0, 1 or 2
    #[arg(short, long, default_value = "0", value_parser = parse_qos)]
    qos: QoS,
    /// Retain the message
    #[arg(short, long)]
    retain: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(in crate::cli) async fn run(args: PubArgs, tenant: Option<String>) -> Result<(), Failure> {
    let topic = args.topic.as_deref().or(args.topic_option.as_deref());
    let topic = TopicName::new(topic.unwrap_or_default()).map_err(Problem::usage)?;
    let payloads = payloads(&args)?;
    let mut connection = args.connection.open(tenant, None).await?;
    let template = Publication {
        topic: topic.as_str(),
        payload: &[],
        qos: args.qos,
        retain: args.retain,
        properties: PublishProperties::default(),
    };
    let result = tokio::select! {
        result = publish_all(&mut connection, template, payloads) => result,
        () = interrupted() => Ok(()),
    };
    let is_complete = connection.is_idle();
    let closed = connection.close().await;
    result?;
    closed?;
    if !is_complete {
        let error = "interrupted; the last messages may not have been published";
        return Err(Problem::new(Code::TryAgain, error).into());
    }
    Ok(())
}

async fn publish_all(
    connection: &mut Connection,
    template: Publication<'_>,
    mut payloads: Receiver<Input>,
) -> Result<(), Failure> {
    let mut has_input = true;
    while has_input || !connection.is_idle() {
        let wants_input = has_input && connection.can_publish();
        tokio::select! {
            input = payloads.recv(), if wants_input => match input {
                Some(input) => {
                    let payload = input.map_err(|error| unreadable("stdin", &error))?;
                    connection.publish(Publication { payload: &payload, ..template })?;
                }
                None => has_input = false,
            },
            received = connection.next() => {
                received?;
            }
        }
    }
    Ok(())
}

fn payloads(args: &PubArgs) -> Result<Receiver<Input>, Problem> {
    let (sender, receiver) = channel(QUEUED_LINES);
    if args.lines {
        // A read from stdin cannot be cancelled, so the thread ends with the process.
        std::thread::spawn(move || read_lines(&sender));
        return Ok(receiver);
    }
    let payload = if let Some(path) = &args.file {
        let contents = File::open(path).and_then(read_all);
        contents.map_err(|error| unreadable(&path.to_string_lossy(), &error))?
    } else if args.stdin {
        read_all(io::stdin()).map_err(|error| unreadable("stdin", &error))?
    } else if args.null {
        Vec::new()
    } else {
        let message = args.message.as_deref().or(args.message_option.as_deref());
        message.unwrap_or_default().as_bytes().to_vec()
    };
    // The channel is open and empty, so this cannot fail.
    let _ = sender.try_send(Ok(payload));
    Ok(receiver)
}

fn read_all(source: impl Read) -> Input {
    let mut bytes = Vec::new();
    source.take(READ_LIMIT).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn read_lines(sender: &Sender<Input>) {
    loop {
        let mut line = Vec::new();
        let mut stdin = io::stdin().lock().take(READ_LIMIT);
        let input = match stdin.read_until(b'\n', &mut line) {
            Ok(0) => return,
            Ok(_) => Ok(line.strip_suffix(b"\n").unwrap_or(&line).to_vec()),
            Err(error) => Err(error),
        };
        if sender.blocking_send(input).is_err() {
            return;
        }
    }
}

fn unreadable(source: &str, error: &io::Error) -> Problem {
    Problem::usage(format!("cannot read {source}: {error}"))
}
