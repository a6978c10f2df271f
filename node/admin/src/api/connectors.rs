//! What sinks and sources add to the types in `objects`: `/api/v1/sinks`, `/api/v1/sources`,
//! `/api/v1/connector-kinds` and `/api/v1/rule-test`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{ObjectType, PayloadEncoding, Secret};

/// The value of an option, which may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "expected a string, a whole number, a boolean or a list of strings"
)]
pub enum OptionValue {
    Text(Secret),
    Number(u64),
    Switch(bool),
    List(Vec<Secret>),
}

impl OptionValue {
    /// The stored form, in which a list has one item per line.
    pub fn expose(&self) -> String {
        match self {
            Self::Text(text) => text.expose().to_owned(),
            Self::Number(number) => number.to_string(),
            Self::Switch(is_on) => is_on.to_string(),
            Self::List(items) => items
                .iter()
                .map(Secret::expose)
                .collect::<Vec<_>>()
                .join("\n"),
        }
    }
}

/// Options for creating or updating a sink or source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct TestOptions {
    /// Do not test the connection first
    pub no_test: bool,
}

/// Options for updating a sink.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct UpdateOptions {
    /// Do not test the connection first
    pub no_test: bool,
    /// Apply the rule and templates to the waiting messages too, even if no setting changes
    pub reprocess: bool,
}

impl From<TestOptions> for UpdateOptions {
    fn from(TestOptions { no_test }: TestOptions) -> Self {
        Self {
            no_test,
            reprocess: false,
        }
    }
}

/// The settings that a sink keeps for the messages that it accepted before an edit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EditionInfo {
    /// The time of the edit, in RFC 3339 format.
    pub replaced: String,
    /// The topic filters.
    pub topics: Vec<String>,
    /// The rule; null if there was none.
    pub sql: Option<String>,
    /// The path of the URL; null if the current one applies.
    pub path: Option<String>,
    /// The options that shape a message, such as `body` or `table`.
    pub options: BTreeMap<String, String>,
}

/// What changed settings would make of a sink's waiting messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EditPreview {
    /// The settings that change, such as `max_age = "1d"`.
    pub settings: Vec<String>,
    /// Total number of waiting messages.
    pub waiting: u64,
    /// Why they would get the new outcome even without `reprocess`; null if they keep the old one.
    pub reprocess_reason: Option<String>,
    /// Up to 10 of them, oldest first.
    pub messages: Vec<MessagePreview>,
}

/// The outcomes of one message. With a `body` template, an output is that body. It is cut at 4 KiB.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MessagePreview {
    /// Its ID among the sink's messages.
    pub id: String,
    /// Topic name.
    pub topic: String,
    /// With the rule that it has now.
    pub old: RuleTestResult,
    /// With the changed settings.
    pub new: RuleTestResult,
}

/// The settings and state of a sink or source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConnectorInfo {
    /// The server's URL, without credentials or query.
    pub url: String,
    /// A sink's rule; null if it has none.
    pub sql: Option<String>,
    /// The options that have been set. The value of a secret one is `***`.
    pub options: BTreeMap<String, String>,
    /// Age of an undelivered message that raises an alarm, or `off`.
    pub alarm_age: String,
    /// A sink's earlier editions, oldest first. Each stays until no message needs it.
    #[serde(default)]
    pub editions: Vec<EditionInfo>,
    /// Whether an operator has paused it.
    pub paused: bool,
    /// The node that runs it, or its first open partition; null if no node serves clients.
    pub node: Option<String>,
    /// What its workers report, added up; null if none has started, or their nodes did not respond.
    pub worker: Option<WorkerInfo>,
    /// What is unsafe about its settings; null if nothing is.
    #[serde(default)]
    pub warning: Option<String>,
    /// The stream that a sink reads; null if it captures messages itself.
    pub stream: Option<String>,
}

/// Where a sink continues in its stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RewindRequest {
    /// `earliest`, `latest`, an offset, a time in RFC 3339 format, or an age such as `15m`.
    pub from: String,
}

/// How a sink or source is doing. The counts restart when it moves to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WorkerInfo {
    /// Its state.
    pub state: WorkerState,
    /// The latest error, even if it has recovered since; null if there was none.
    pub last_error: Option<String>,
    /// The time of that error, in RFC 3339 format.
    pub last_error_at: Option<String>,
    /// Messages that a sink's target has accepted, or that a source has published.
    pub delivered: u64,
    /// Messages that the rule or the loop guard has excluded.
    pub skipped: u64,
    /// Messages that it has made dead letters, or that a source has discarded.
    pub rejected: u64,
    /// Failed attempts, which were retried.
    pub failures: u64,
    /// A sink's requests that await a response. For a source, 1 while it waits for Quorate.
    #[serde(default)]
    pub in_flight: u64,
    /// How many requests a sink currently allows in flight. It adapts to the target.
    #[serde(default)]
    pub concurrency: u64,
    /// A sink's failed requests that await a retry.
    #[serde(default)]
    pub retrying: u64,
    /// Whether the server may be denying access to its node. If that lasts, it tries other nodes.
    #[serde(default)]
    pub is_refused: bool,
    /// How long the worker has been failing, in milliseconds; null unless it is `failing`.
    #[serde(default)]
    pub failing_ms: Option<u64>,
    /// The pause that a failing sink's target has last asked for, in milliseconds, up to a minute.
    #[serde(default)]
    pub retry_after_ms: u64,
}

/// `starting`, `running`, `failing` (and retrying) or `paused`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkerState {
    Starting,
    Running,
    Failing,
    Paused,
}

/// A system that a sink or source can connect to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConnectorKind {
    /// Such as `PostgreSQL`.
    pub name: String,
    /// `sink` or `source`.
    pub direction: ObjectType,
    /// The URL schemes that select it.
    pub schemes: Vec<String>,
    /// The form of its URL.
    pub example_url: String,
    /// Its options, the more commonly used first.
    pub options: Vec<OptionInfo>,
}

/// An option of a kind of sink or source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OptionInfo {
    /// Its key in `options`.
    pub name: String,
    /// What it does.
    pub help: String,
    /// Its default; null if it has none.
    pub default: Option<String>,
    /// Whether its value is never shown.
    pub secret: bool,
    /// `text`, `switch` (`true` or `false`), `list` (one item per line) or `file` (its contents).
    pub input: String,
}

/// A rule, and a message to try it on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RuleTest {
    /// The rule.
    pub sql: String,
    /// Topic name, or the name of an event such as `$events/client/connected`.
    pub topic: String,
    /// The payload, written as `payload_encoding` says.
    #[serde(default)]
    pub payload: String,
    /// Default: `plain`.
    #[serde(default)]
    pub payload_encoding: PayloadEncoding,
    /// QoS (default 1).
    pub qos: Option<u8>,
    /// Client ID of the publisher (default `test-client`).
    pub client: Option<String>,
    /// User name of the publisher.
    pub user: Option<String>,
}

/// What a rule does with a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleTestResult {
    /// `output`, `other_topic` (FROM does not match), `filtered` (by a condition) or `dead_letter`.
    pub outcome: String,
    /// The text of a JSON object, or with FOREACH one per line; null if there is no output.
    pub output: Option<String>,
    /// Why there is no output; null if there is one.
    pub reason: Option<String>,
}
