//! `quorate sub`: subscribes to topic filters and prints the messages.

use std::time::Duration;

use clap::{ArgGroup, Args};
use quorate_admin::api::{Code, Payload, Problem};
use quorate_client::{Connection, Damage, Error, Message};
use quorate_model::object::stored_filter;
use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::reserved::QUEUE_PREFIX;
use quorate_mqtt::packet::SubscriptionOptions;
use serde_json::json;

use super::{ConnectionArgs, parse_qos};
use crate::admin::message_properties;
use crate::cli::duration::{elapsed, parse_duration};
use crate::process::interrupted;
use crate::terminal::{Failure, Output};

#[derive(Debug, Args)]
#[command(override_usage = "quorate sub [OPTIONS] <FILTER>...")]
#[command(group(ArgGroup::new("subscriptions").required(true).multiple(true)))]
pub(in crate::cli) struct SubArgs {
    /// Topic filters, such as 'plant/+/heat'
    #[arg(value_name = "FILTER", group = "subscriptions")]
    filters: Vec<String>,
    /// Topic filter, as an option; can be repeated
    #[arg(short, long, value_name = "FILTER", group = "subscriptions")]
    topic: Vec<String>,
    /// Maximum QoS level: 0, 1 or 2 [default: 1 for a queue, otherwise 0]
    #[arg(short, long, value_parser = parse_qos)]
    qos: Option<QoS>,
    /// Exit after this many messages
    #[arg(short = 'C', long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after this time, such as 10 (seconds) or 5m; an error if --count is not reached
    #[arg(short = 'W', long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// Exit once the subscriptions are acknowledged, without printing messages
    #[arg(short = 'E', long, conflicts_with = "count")]
    exit_when_subscribed: bool,
    /// Print the topic before each payload
    #[arg(short, long)]
    verbose: bool,
    /// Print one JSON object per message
    #[arg(long)]
    json: bool,
    /// Use a persistent session, which outlives the connection by this time, such as 1h
    #[arg(short = 'x', long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(requires = "client_id")]
    session_expiry: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(in crate::cli) async fn run(
    args: SubArgs,
    tenant: Option<String>,
    output: &Output,
) -> Result<(), Failure> {
    let filters = || args.filters.iter().chain(&args.topic);
    for filter in filters() {
        TopicFilter::new(filter.as_str())
            .map_err(|error| Problem::usage(format!("invalid filter {filter}: {error}")))?;
    }
    let to_seconds = |expiry: Duration| u32::try_from(expiry.as_secs()).unwrap_or(u32::MAX);
    let session_expiry_s = args.session_expiry.map(to_seconds);
    let mut connection = args.connection.open(tenant, session_expiry_s).await?;
    for filter in filters() {
        let qos = args.qos.unwrap_or_else(|| default_qos(filter));
        connection.subscribe(filter, SubscriptionOptions::from_qos(qos))?;
    }
    let result = tokio::select! {
        result = receive(&mut connection, &args, output) => result,
        () = elapsed(args.timeout) => if args.count.is_some() || args.exit_when_subscribed {
            Err(Problem::new(Code::TryAgain, "timed out (--timeout)").into())
        } else {
            Ok(())
        },
        () = interrupted() => Ok(()),
    };
    let closed = connection.close().await;
    result.and(closed.map_err(Failure::from))
}

/// A queue needs acknowledgements in order to keep the messages that were not printed.
fn default_qos(filter: &str) -> QoS {
    let stored = TopicFilter::new(filter).map(stored_filter);
    if stored.is_ok_and(|filter| filter.as_str().starts_with(QUEUE_PREFIX)) {
        QoS::AtLeastOnce
    } else {
        QoS::AtMostOnce
    }
}

async fn receive(
    connection: &mut Connection,
    args: &SubArgs,
    output: &Output,
) -> Result<(), Failure> {
    let mut printed = 0;
    let mut is_subscribed = false;
    while args.count != Some(printed) {
        let message = connection.next().await?;
        if !is_subscribed && connection.is_idle() {
            is_subscribed = true;
            if args.exit_when_subscribed {
                break;
            } else if output.is_interactive() && printed == 0 {
                output.note("subscribed; press Ctrl-C to stop");
            }
        }
        if let Some(message) = message.filter(|_| !args.exit_when_subscribed) {
            match message.damage {
                Some(Damage::Content(error)) => {
                    return Err(Error::InvalidPacket(error.to_string()).into());
                }
                Some(Damage::Metadata(_)) => output.note("ignoring a message's invalid properties"),
                None => {}
            }
            // Print first, so that a persistent session keeps a message that cannot be written.
            print(&message, args, output)?;
            connection.acknowledge(&message);
            printed += 1;
        }
    }
    Ok(())
}

fn print(message: &Message, args: &SubArgs, output: &Output) -> Result<(), Failure> {
    if args.json {
        let payload = Payload::new(&message.payload, message.payload.len());
        let mut properties = message_properties(&message.properties);
        properties.message_expiry_interval = message.expiry_s;
        return output.json_line(&json!({
            "topic": message.topic,
            "payload": payload.data,
            "payload_encoding": payload.encoding,
            "qos": message.qos as u8,
            "retain": message.retain,
            "properties": properties,
        }));
    }
    let mut line = Vec::new();
    if args.verbose {
        line.extend_from_slice(message.topic.as_bytes());
        line.push(b' ');
    }
    line.extend_from_slice(&message.payload);
    line.push(b'\n');
    output.untrusted(&line)
}
