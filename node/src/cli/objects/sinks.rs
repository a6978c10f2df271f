//! `quorate sink`: manages sinks and their dead letters, and tests rules.

use clap::{Args, Subcommand};
use quorate_admin::api::{
    ObjectSettings, ObjectType, PayloadEncoding, RuleTest, Secret, TestOptions,
};

use super::catalog::{Catalog, DeleteArgs, ListArgs, NameArgs, SettingArgs};
use super::connector_flags::SinkFlags;
use super::messages::{self, DeadLetterArgs, MessageArgs, PurgeArgs};
use crate::admin::evaluate_rule;
use crate::cli::global::GlobalArgs;
use crate::cli::prompt::Consent;
use crate::terminal::{Failure, Output};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SinkCommand {
    /// Create a sink, which delivers messages to a webhook, PostgreSQL, Kafka or an MQTT broker
    #[command(
        override_usage = "quorate sink create <NAME> <--topic <FILTER>...|--sql <RULE>> \
                                --to <URL> [OPTIONS]"
    )]
    Create(SinkArgs),
    /// List sinks
    List(ListArgs),
    /// Show a sink's settings, lag and last error
    Show(NameArgs),
    /// Change the given settings of a sink; they also apply to the messages that wait
    Update {
        #[command(flatten)]
        args: SinkArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete a sink and its undelivered messages
    Delete(DeleteArgs),
    /// Stop delivering, and keep the messages
    Pause(NameArgs),
    /// Continue delivering
    Resume(NameArgs),
    /// List a sink's undelivered messages
    Messages(MessageArgs),
    /// Delete one publisher's undelivered messages
    Purge(PurgeArgs),
    /// List, retry, export or purge the messages that the rule or the target has rejected
    DeadLetters(DeadLetterArgs),
    /// Evaluate a rule on a sample message, without a node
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
    /// Rule that selects and reshapes the messages, instead of --topic; '' removes it
    #[arg(long, value_name = "RULE", allow_hyphen_values = true)]
    sql: Option<String>,
    #[command(flatten)]
    common: SettingArgs,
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
        let settings = ObjectSettings {
            url: self.to.map(Secret::new),
            sql: self.sql,
            alarm_age: self.alarm_age,
            options: self.options.into_options()?,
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

pub(in crate::cli) async fn run(
    global: &GlobalArgs,
    command: SinkCommand,
    output: &Output,
) -> Result<(), Failure> {
    if let SinkCommand::Test(args) = command {
        return test(args, output);
    }
    let sinks = Catalog {
        client: &global.client()?,
        kind: ObjectType::Sink,
        output,
    };
    match command {
        SinkCommand::Create(args) => {
            let (target, settings, test) = args.into_parts()?;
            sinks.create(target, settings, test).await
        }
        SinkCommand::Update { args, consent } => {
            let (target, settings, test) = args.into_parts()?;
            sinks.update(target, settings, test, consent).await
        }
        SinkCommand::List(args) => sinks.list(args).await,
        SinkCommand::Show(args) => sinks.show(args).await,
        SinkCommand::Delete(args) => sinks.delete(args).await,
        SinkCommand::Pause(args) => sinks.set_paused(args, true).await,
        SinkCommand::Resume(args) => sinks.set_paused(args, false).await,
        SinkCommand::Messages(args) => messages::list(&sinks, &args).await,
        SinkCommand::Purge(args) => messages::purge(&sinks, &args).await,
        SinkCommand::DeadLetters(args) => messages::dead_letters(&sinks, &args).await,
        SinkCommand::Test(_) => unreachable!("a test needs no client, and has run above"),
    }
}

fn test(args: TestArgs, output: &Output) -> Result<(), Failure> {
    let test = RuleTest {
        sql: args.sql,
        topic: args.topic,
        payload: args.payload.unwrap_or_default(),
        payload_encoding: PayloadEncoding::Plain,
        qos: args.qos,
        client: args.client_id,
        user: args.user,
    };
    let result = evaluate_rule(&test, "test-node")?;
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
