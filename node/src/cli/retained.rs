//! `quorate retained`: lists, shows and deletes retained messages.

use clap::Subcommand;
use quorate_admin::AdminClient;
use quorate_admin::api::{Code, Problem, RetainedFilter, RetainedMessage};

use super::access::count;
use super::page::PageArgs;
use super::prompt::Consent;
use crate::admin::abbreviate;
use crate::terminal::{Cell, Failure, Output, Table, display_name, preview};

#[derive(Debug, Subcommand)]
pub(super) enum RetainedCommand {
    /// List retained messages, with the beginning of their payloads
    List {
        /// Only the topics that match this topic filter, such as 'plant/+/heat'
        filter: Option<String>,
        /// Only the topics that contain this text
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show a retained message, its properties and its payload
    Show {
        /// Topic name
        topic: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete the retained messages that match a topic filter
    Delete {
        /// Topic name or topic filter
        filter: String,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(super) async fn run(
    client: AdminClient,
    command: RetainedCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        RetainedCommand::List {
            filter,
            search,
            page: args,
        } => {
            let filter = RetainedFilter { filter, search };
            let page = client.list_retained(&filter, &args.request()).await?;
            let if_empty = "no retained messages";
            output.list(args.json, &page, &table(&page.messages), if_empty)?;
            args.hint_next(page.total, page.next.as_deref(), output);
            Ok(())
        }
        RetainedCommand::Show { topic, json } => {
            let message = match abbreviate(&topic) {
                Some(short_topic) => client.show_retained_by_short_topic(&short_topic).await?,
                None => client.show_retained(&topic).await?,
            };
            output.details(json, &message, &details(&message))?;
            if json {
                return Ok(());
            }
            let payload = match &message.payload.decoded {
                Some(json) => {
                    output.note("the payload is shown decoded; `--json` also has its bytes");
                    json.as_bytes().to_vec()
                }
                None => message.payload.encoding.decode(&message.payload.data)?,
            };
            output.untrusted(&[&b"\n"[..], &payload[..], &b"\n"[..]].concat())?;
            if message.payload.truncated {
                output.note("only the beginning of the payload is shown; `quorate sub` prints all");
            }
            Ok(())
        }
        RetainedCommand::Delete { filter, consent } => {
            delete(&client, &filter, consent, output).await
        }
    }
}

async fn delete(
    client: &AdminClient,
    filter: &str,
    consent: Consent,
    output: &Output,
) -> Result<(), Failure> {
    let messages = |number| count(number, "retained message");
    let short_topic = abbreviate(filter).filter(|_| !filter.contains(['+', '#']));
    let send = async |client: &AdminClient| match &short_topic {
        Some(short_topic) => client.delete_retained_by_short_topic(short_topic).await,
        None => client.delete_retained(filter).await,
    };
    let mut step = consent.request(client, output, send).await?;
    if step.deleted == 0 && step.remaining == 0 {
        return output.line(&format!(
            "no retained messages match {}",
            display_name(filter)
        ));
    }
    let mut deleted = 0;
    loop {
        deleted += step.deleted;
        if step.remaining == 0 {
            return output.line(&format!("deleted {}", messages(deleted)));
        }
        let progress = format!("deleted {}, {} left", messages(deleted), step.remaining);
        if step.deleted == 0 {
            let problem = Problem::new(Code::TryAgain, format!("no progress: {progress}"));
            return Err(problem.with_hint("repeat the command").into());
        }
        output.note(&progress);
        step = client.forced().delete_retained(filter).await?;
    }
}

fn table(messages: &[RetainedMessage]) -> Table<'_, RetainedMessage> {
    Table::new(messages)
        .left("TOPIC", |message| display_name(&message.topic))
        .right("QOS", |message| message.qos)
        .right("BYTES", |message| message.payload.size)
        .left("EXPIRES", |message| {
            Cell::optional(message.expires.as_deref())
        })
        .left("PAYLOAD", |message| preview(&message.payload))
}

fn details(message: &RetainedMessage) -> Vec<(&'static str, String)> {
    let properties = &message.properties;
    let expires = message.expires.as_deref().unwrap_or("never");
    let mut lines = vec![
        ("topic", display_name(&message.topic)),
        ("QoS", message.qos.to_string()),
        ("size", count(message.payload.size, "byte")),
        ("user", display_name(message.user.as_deref().unwrap_or("-"))),
        ("revision", message.revision.to_string()),
        ("expires", expires.to_owned()),
    ];
    for (name, value) in [
        ("content type", &properties.content_type),
        ("response topic", &properties.response_topic),
        ("correlation", &properties.correlation_data),
    ] {
        lines.extend(value.clone().map(|value| (name, value)));
    }
    for property in &properties.user_properties {
        let text = format!("{}={}", property.name, property.value);
        lines.push(("user property", text));
    }
    lines
}
