//! `quorate sink`: manages sinks and their dead letters, and tests rules.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use data_encoding::BASE64;
use quorate_admin::api::{
    EditPreview, ObjectSettings, ObjectType, OptionValue, PayloadEncoding, RewindRequest, RuleTest,
    RuleTestResult, Secret, TestOptions, UpdateOptions,
};
use quorate_connectors::{REPUBLISH_URL, SPARKPLUG_CERTIFICATES, schemas, sparkplug};
use quorate_model::access::TenantName;
use quorate_model::ids::TenantId;
use quorate_model::object::SchemaRegistry;

use super::catalog::{Catalog, DeleteArgs, ListArgs, NameArgs, SettingArgs};
use super::connector_flags::SinkFlags;
use super::messages::{self, DeadLetterArgs, MessageArgs, PurgeArgs};
use crate::admin::evaluate_rule;
use crate::cli::access::read_bytes;
use crate::cli::global::GlobalArgs;
use crate::cli::prompt::Consent;
use crate::terminal::{Failure, Output};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SinkCommand {
    /// Create a sink, which delivers messages to a webhook, PostgreSQL, Kafka, an MQTT broker or this cluster
    #[command(
        override_usage = "quorate sink create <NAME> <--topic <FILTER>...|--sql <RULE>|\
                                --sparkplug|--stream <STREAM>> <--to <URL>|--republish <TOPIC>> [OPTIONS]\n       \
                                quorate sink create <NAME> --sparkplug-certificates [OPTIONS]"
    )]
    Create {
        /// Stream to read instead of capturing messages; --topic or --sql then select from it
        #[arg(long)]
        stream: Option<String>,
        /// Where to start in the stream: earliest, latest, an offset, a time, or an age such as 2h
        /// [default: latest]
        #[arg(long, value_name = "START", requires = "stream")]
        from: Option<String>,
        /// Capture the topics in every tenant; the rule's field `tenant` tells them apart
        #[arg(long, conflicts_with = "stream")]
        all_tenants: bool,
        #[command(flatten)]
        args: SinkArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// List sinks
    List(ListArgs),
    /// Show a sink's settings, lag and last error
    Show(NameArgs),
    /// Change the given settings of a sink; waiting messages keep the rule that accepted them
    Update {
        #[command(flatten)]
        args: SinkArgs,
        /// Apply the rule and templates to the waiting messages too; needs no other change
        #[arg(long)]
        reprocess: bool,
        /// Show the old and new outcomes of the oldest waiting messages, and change nothing
        #[arg(long)]
        preview: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete a sink and its undelivered messages
    Delete(DeleteArgs),
    /// Stop delivering, and keep the messages
    Pause(NameArgs),
    /// Continue delivering
    Resume(NameArgs),
    /// Deliver a sink's stream from another position, with the same IDs and the current rule
    Rewind {
        #[command(flatten)]
        target: NameArgs,
        /// Where to continue: earliest, latest, an offset, a time, or an age such as 2h
        #[arg(long, value_name = "START")]
        from: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// List a sink's undelivered messages
    Messages(MessageArgs),
    /// Delete one publisher's undelivered messages
    Purge(PurgeArgs),
    /// List, retry, export or purge the messages that the rule or the target has rejected
    DeadLetters(DeadLetterArgs),
    /// Evaluate a rule on a sample message; only one with a schema needs a node
    Test(TestArgs),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct SinkArgs {
    #[command(flatten)]
    target: NameArgs,
    /// Target: http(s)://HOST/PATH, postgres://USER@HOST/DATABASE, kafka(s)://HOST/TOPIC or
    /// mqtt(s)://HOST
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// Publish into this cluster, on this topic template, as the user sink:NAME
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["to", "topic-template"])]
    republish: Option<String>,
    /// Use the rule with an output for each Sparkplug B metric, of all groups or of one
    #[arg(long, value_name = "GROUP", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "+", conflicts_with_all = ["sql", "topic"])]
    sparkplug: Option<String>,
    /// Rule that selects and reshapes the messages, instead of --topic; '' removes it
    #[arg(long, value_name = "RULE", allow_hyphen_values = true)]
    sql: Option<String>,
    #[command(flatten)]
    common: SettingArgs,
    /// Parts into which the publishers are divided, each with a worker on another node [initially: 1]
    #[arg(long, value_name = "N", value_parser = super::catalog::partition_count())]
    partitions: Option<u8>,
    /// Age of an undelivered message that raises an alarm, or off [initially: 15m]
    #[arg(long, value_name = "DURATION")]
    alarm_age: Option<String>,
    /// Do not test the connection first
    #[arg(long)]
    no_test: bool,
    #[command(flatten)]
    options: SinkFlags,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct TestArgs {
    /// The rule
    #[arg(long, value_name = "RULE", allow_hyphen_values = true)]
    sql: String,
    /// Topic of the message, or an event such as '$events/client/connected'
    #[arg(short, long)]
    topic: String,
    /// Payload of the message
    #[arg(long, allow_hyphen_values = true)]
    payload: Option<String>,
    /// Read the payload from a file, or from stdin with -
    #[arg(long, value_name = "FILE", conflicts_with = "payload")]
    payload_file: Option<PathBuf>,
    /// QoS of the message [default: 1]
    #[arg(long)]
    qos: Option<u8>,
    /// Client ID of the publisher [default: test-client]
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// User name of the publisher
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl SinkArgs {
    fn into_parts(self) -> Result<(NameArgs, ObjectSettings, TestOptions), Failure> {
        let mut url = self.to;
        let mut options = self.options.into_options()?;
        if let Some(topic) = self.republish {
            url = Some(REPUBLISH_URL.to_owned());
            let template = OptionValue::Text(Secret::new(topic));
            options
                .get_or_insert_default()
                .insert(String::from("topic_template"), template);
        }
        let settings = ObjectSettings {
            url: url.map(Secret::new),
            sql: self.sparkplug.as_deref().map(sparkplug::rule).or(self.sql),
            partitions: self.partitions,
            alarm_age: self.alarm_age,
            options,
            ..self.common.into_settings()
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

/// Adds the settings that `--sparkplug-certificates` implies.
fn complete_certificate_sink(settings: &mut ObjectSettings) {
    let options = settings.options.as_ref();
    let given = options.and_then(|options| options.get(SPARKPLUG_CERTIFICATES.name));
    let is_on = |values: &[Secret]| values.iter().any(|value| value.expose() == "true");
    if !matches!(given, Some(OptionValue::List(values)) if is_on(values)) {
        return;
    }
    if settings.url.is_none() {
        settings.url = Some(Secret::new(REPUBLISH_URL.to_owned()));
    }
    if settings.topics.is_none() && settings.sql.is_none() {
        settings.topics = Some(sparkplug::BIRTH_FILTERS.map(String::from).into());
    }
}

pub(in crate::cli) async fn run(
    global: &GlobalArgs,
    command: SinkCommand,
    output: &Output,
) -> Result<(), Failure> {
    if let SinkCommand::Test(args) = command {
        return test(global, args, output).await;
    }
    let sinks = Catalog {
        client: &global.client()?,
        kind: ObjectType::Sink,
        output,
    };
    match command {
        SinkCommand::Create {
            stream,
            from,
            all_tenants,
            args,
            consent,
        } => {
            let (target, mut settings, test) = args.into_parts()?;
            settings.stream = stream;
            settings.start = from;
            settings.all_tenants = all_tenants.then_some(true);
            complete_certificate_sink(&mut settings);
            sinks.create(target, settings, test, consent).await
        }
        SinkCommand::Update {
            args,
            reprocess,
            preview,
            consent,
        } => {
            let (target, settings, test) = args.into_parts()?;
            if preview {
                let preview = sinks.client.preview_sink_update(&target.name, &settings);
                return print_preview(&preview.await?, target.json, output);
            }
            let options = UpdateOptions {
                reprocess,
                ..test.into()
            };
            sinks.update(target, settings, options, consent).await
        }
        SinkCommand::List(args) => sinks.list(args).await,
        SinkCommand::Show(args) => sinks.show(args).await,
        SinkCommand::Delete(args) => sinks.delete(args).await,
        SinkCommand::Pause(args) => sinks.set_paused(args, true).await,
        SinkCommand::Resume(args) => sinks.set_paused(args, false).await,
        SinkCommand::Rewind {
            target,
            from,
            consent,
        } => sinks.rewind(target, &RewindRequest { from }, consent).await,
        SinkCommand::Messages(args) => messages::list(&sinks, &args).await,
        SinkCommand::Purge(args) => messages::purge(&sinks, &args).await,
        SinkCommand::DeadLetters(args) => messages::dead_letters(&sinks, &args).await,
        SinkCommand::Test(_) => unreachable!("a test needs no client, and has run above"),
    }
}

fn print_preview(preview: &EditPreview, json: bool, output: &Output) -> Result<(), Failure> {
    let mut lines = Vec::new();
    for message in &preview.messages {
        lines.push(("topic", message.topic.clone()));
        for (label, result) in [("  old", &message.old), ("  new", &message.new)] {
            let outcome = describe_outcome(result);
            lines.extend(outcome.split('\n').map(|line| (label, line.to_owned())));
        }
    }
    let waiting = preview.waiting;
    let effect = match &preview.reprocess_reason {
        _ if waiting == 0 => String::from("pause the sink to collect some messages"),
        Some(reason) => format!("the new outcome would apply, because {reason}"),
        None => String::from("the new outcome applies only with --reprocess"),
    };
    lines.push(("waiting", format!("{waiting}; {effect}")));
    output.details(json, preview, &lines)
}

fn describe_outcome(result: &RuleTestResult) -> String {
    let reason = result.reason.as_deref().unwrap_or_default();
    match &result.output {
        Some(output) => output.clone(),
        None if result.outcome == "dead_letter" => format!("dead letter: {reason}"),
        None => format!("skipped: {reason}"),
    }
}

async fn test(global: &GlobalArgs, args: TestArgs, output: &Output) -> Result<(), Failure> {
    let payload = match &args.payload_file {
        Some(file) => read_bytes(file)?,
        None => args.payload.unwrap_or_default().into_bytes(),
    };
    let test = RuleTest {
        sql: args.sql,
        topic: args.topic,
        payload: BASE64.encode(&payload),
        payload_encoding: PayloadEncoding::Base64,
        qos: args.qos,
        client: args.client_id,
        user: args.user,
    };
    let result = if schemas::is_needed_by(&test.sql) {
        global.client()?.test_rule(&test).await?
    } else {
        let given = global.tenant();
        let tenant_name = given.as_deref().unwrap_or(TenantName::DEFAULT);
        let schemas = SchemaRegistry::default();
        evaluate_rule(&test, TenantId::DEFAULT, tenant_name, "test-node", &schemas)?
    };
    if args.json {
        return output.json(&result);
    }
    if let Some(json) = &result.output {
        return output.untrusted(format!("{json}\n").as_bytes());
    }
    let reason = result.reason.unwrap_or_default();
    if result.outcome == "dead_letter" {
        let hint = "a sink would keep this message as a dead letter";
        return Err(Failure::usage(
            format!("the rule cannot evaluate the message: {reason}"),
            hint,
        ));
    }
    output.line(&format!("no output: {reason}"))
}
