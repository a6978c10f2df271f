//! Streams, queues and delayed messages: `/api/v1/streams`, `/api/v1/queues`, `/api/v1/delayed`
//! and `/api/v1/declarations`. An *object* is a stream, a queue, a sink or a source.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{ConnectorInfo, Discards, MessageProperties, OptionValue, Payload, Secret};

/// A `stream`, `queue`, `sink` or `source`. Each kind has its own names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObjectType {
    Stream,
    Queue,
    Sink,
    Source,
}

/// What a full stream or queue does: remove its oldest messages (`drop-oldest`), or `refuse` the
/// publishes that match it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OverflowPolicy {
    DropOldest,
    Refuse,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "expected a number of bytes, or a size such as \"10GB\""
)]
pub enum SizeSetting {
    Bytes(u64),
    Text(String),
}

/// The settings of an object. An omitted one gets its default on creation, and stays as it
/// is in an update. Durations are written like `250ms`, `30s` or `7d`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ObjectSettings {
    /// Up to 128 letters, digits, `_`, `-` or `.`. Required on creation, and fixed afterwards.
    pub name: Option<String>,
    /// The topic filters to capture, unless `sql` names them. For an MQTT source, its subscriptions.
    pub topics: Option<Vec<String>>,
    /// Sinks only: capture the topics in every tenant. Only for the cluster's operator, in the
    /// default tenant, and not with `stream`. Fixed after creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_tenants: Option<bool>,
    /// Size limit, such as `1GB` (the default), or a JSON number of bytes. In a tenant with a
    /// storage quota, the default is at most a tenth of that.
    #[schema(value_type = Option<String>)]
    pub max_bytes: Option<SizeSetting>,
    /// Age at which a message is removed, or `off`. Default: `7d` for streams, otherwise `off`.
    pub max_age: Option<String>,
    /// Default: `refuse` for queues, otherwise `drop-oldest`. Before cluster version 4, also `refuse`
    /// for sinks and sources.
    pub overflow: Option<OverflowPolicy>,
    /// Streams and queues: whether messages arrive on their original topics, even if those do not
    /// match the subscribed filter (default false). A file that omits it leaves it as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original_topics: Option<bool>,
    /// Queues only: unacknowledged messages that each consumer gets, from 1 (the default) to 65535.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefetch: Option<u16>,
    /// Queues and sinks: into how many parts the publishers are divided, from 1 (the default) to 32.
    /// The parts are stored on different shards, and each has its own worker in a sink.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u8>,
    /// Queues only: whether to keep each publisher's order (default false). Fixed after creation.
    pub ordered: Option<bool>,
    /// Queues only: time for a consumer to acknowledge a message (default `30s`).
    pub ack_timeout: Option<String>,
    /// Queues only: failed attempts after which a message is a dead letter (default 10).
    pub max_attempts: Option<u32>,
    /// Queues only: wait before the first retry, which doubles with each one (default `1s`).
    pub backoff: Option<String>,
    /// Queues only: longest wait before a retry (default `1m`, or `backoff` if that is longer).
    pub max_backoff: Option<String>,
    /// Queues and sinks: age of a waiting message that raises an alarm, or `off` (default `15m`).
    pub alarm_age: Option<String>,
    /// Sinks and sources only: the server's URL. Its credentials and query become `options`.
    #[serde(alias = "to", alias = "from")]
    #[schema(value_type = Option<String>)]
    pub url: Option<Secret>,
    /// Sinks only: the stream to read, instead of capturing messages. Fixed after creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
    /// With `stream`: where a new sink starts. `earliest`, `latest` (the default), an offset or a
    /// time in RFC 3339 format. A file does not move an existing sink.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// Sinks only: the rule that selects and reshapes the messages. An empty string removes it.
    pub sql: Option<String>,
    /// Sinks and sources only: the options that `/api/v1/connector-kinds` lists. An empty string
    /// restores the default, and `***` keeps a stored secret.
    #[schema(value_type = Option<Object>)]
    pub options: Option<BTreeMap<String, OptionValue>>,
}

/// One page of the objects, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectPage {
    /// The objects on this page.
    pub items: Vec<ObjectInfo>,
    /// Total number of selected ones across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A stream, queue, sink or source. A source's limits apply to its dead letters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectInfo {
    /// An ID that is never reused, even if the name is.
    pub id: u64,
    /// Its kind.
    pub kind: ObjectType,
    /// Its name.
    pub name: String,
    /// Creation time in RFC 3339 format.
    pub created: String,
    /// The topic filters that it captures.
    pub topics: Vec<String>,
    /// Whether it is a sink that captures them in every tenant; omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_tenants: bool,
    /// Size limit, in bytes.
    pub max_bytes: u64,
    /// The lower limit, in bytes, at which the cores' disks hold it; null if `max_bytes` applies.
    pub cap_bytes: Option<u64>,
    /// Age at which a message is removed, such as `7d`, or `off`.
    pub max_age: String,
    /// What happens at the size limit.
    pub overflow: OverflowPolicy,
    /// Whether messages always arrive on their original topics; null for a sink or source.
    pub original_topics: Option<bool>,
    /// How a queue delivers its messages; null for the other kinds.
    pub delivery: Option<DeliverySettings>,
    /// Null unless it is a sink or source.
    pub connector: Option<ConnectorInfo>,
    /// Those that can hold messages, oldest first. Release 0.3 does not report them.
    #[serde(default)]
    pub partitions: Vec<PartitionInfo>,
    /// Any of `paused`, `failing`, `starting`, `repartitioning`, `filling`, `full`, `dropping`,
    /// `lagging` and `dead_letters`; empty if it needs no attention.
    pub status: Vec<String>,
    /// What it holds; null if the message log did not respond.
    pub stats: Option<ObjectStatistics>,
    /// Estimated seconds until it reaches its size limit; null unless it is `filling`.
    pub full_in_secs: Option<u64>,
    /// Up to three publishers, the largest first, once it is half full; after a drop, those that paid.
    #[serde(default)]
    pub largest_publishers: Vec<PublisherShare>,
    /// Up to three publishers of its dead letters, the largest first.
    #[serde(default)]
    pub dead_letter_publishers: Vec<PublisherShare>,
}

/// The part of an object that has the messages of some of its publishers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionInfo {
    /// Its number, which no other partition of the object ever gets.
    pub number: u8,
    /// The shard of the message log that stores it.
    pub shard: u8,
    /// Its state.
    pub state: PartitionState,
    /// Number of messages, apart from dead letters; null if its shard did not respond.
    pub messages: Option<u64>,
    /// The node that runs its worker; null unless it has one.
    pub node: Option<String>,
}

/// `open` takes and delivers messages. After a change in the number of partitions, the former ones are
/// `closing` until they have delivered theirs, and then `drained` while they have dead letters. New
/// ones that keep an order are `held` meanwhile: they take messages, but a sink delivers none,
/// and a queue none of the publishers that may have earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PartitionState {
    Open,
    Held,
    Closing,
    Drained,
}

impl fmt::Display for PartitionState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Open => "open",
            Self::Held => "held",
            Self::Closing => "closing",
            Self::Drained => "drained",
        })
    }
}

/// The part of an object that one publisher holds. Names are cut to 256 bytes. In a sink over all
/// tenants, those outside the default tenant are `TENANT:NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PublisherShare {
    /// Its user name; null for an anonymous client, the broker and the admin API.
    pub user: Option<String>,
    /// Its client ID; null unless one client has at least half of the user's part.
    pub client: Option<String>,
    /// Its part, from 0 to 100.
    pub percent: u8,
    /// The names as a phrase, with their special characters escaped.
    pub description: String,
    /// What to do if it misbehaves, with commands in backquotes; null if no command applies.
    pub remedy: Option<String>,
}

/// How a queue delivers its messages. Durations are written like `30s`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeliverySettings {
    /// Whether each publisher's order is kept.
    pub ordered: bool,
    /// Unacknowledged messages that each consumer gets. Release 0.3 does not report it.
    pub prefetch: Option<u16>,
    /// Time for a consumer to acknowledge a message.
    pub ack_timeout: String,
    /// Failed attempts after which a message is a dead letter.
    pub max_attempts: u32,
    /// Wait before the first retry.
    pub backoff: String,
    /// Longest wait before a retry.
    pub max_backoff: String,
    /// Age of an unacknowledged message that raises an alarm, or `off`.
    pub alarm_age: String,
}

/// What a stream or queue holds. A queue's acknowledgements show after a fraction of a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectStatistics {
    /// Number of messages, apart from dead letters. For a queue or sink, this is its lag.
    pub messages: u64,
    /// Number of dead letters.
    pub dead_letters: u64,
    /// Size of the messages and dead letters, in bytes. Each of the two may reach `max_bytes`.
    pub bytes: u64,
    /// Age of the oldest of `messages`, in milliseconds; null if there is none.
    pub oldest_age_ms: Option<u64>,
    /// Offset of a stream's oldest message; null for a queue.
    pub first_offset: Option<u64>,
    /// Offset that a stream's next message will get; null for a queue. Offsets can have gaps.
    pub next_offset: Option<u64>,
    /// Total messages captured.
    pub appended: u64,
    /// Total messages removed by the size limit.
    pub dropped: u64,
    /// Total messages removed by the age limit.
    pub expired: u64,
}

/// Selects messages of a stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct StreamQuery {
    /// `earliest` (default), `latest`, an offset, an RFC 3339 time, or an age such as `15m`
    pub from: Option<String>,
    /// Only the messages that match this topic filter
    pub topic: Option<String>,
    /// Page size, 1-1000 (default 100)
    pub limit: Option<u32>,
    /// At the end of the stream, wait up to 2 seconds for a message
    #[serde(default)]
    pub wait: bool,
    /// If the offset `from` is no longer kept, start with the oldest message instead of failing
    #[serde(default)]
    pub skip_removed: bool,
}

/// One page of a stream. It can be short, or even empty, before the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StreamPage {
    /// The messages, oldest first.
    pub messages: Vec<StoredMessageInfo>,
    /// Value of `from` for the next page.
    pub next: u64,
    /// Whether the stream had no later message.
    pub at_end: bool,
    /// Whether the stream's limits or a purge removed messages before this read got to them.
    pub skipped: bool,
}

/// Selects stored messages. They must match each parameter that is given. In a sink over all tenants,
/// a user or client outside the default tenant is `TENANT:NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct MessageSelector {
    /// Only the messages that this user has published
    pub user: Option<String>,
    /// Only the messages that this client ID has published
    pub client: Option<String>,
    /// Only the messages whose last failure contains this text
    pub reason: Option<String>,
}

/// Selects the messages to retry or purge. They must match each of `user`, `client` and `reason`
/// that is given, and one is required.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct BulkQuery {
    /// The messages that this user has published
    pub user: Option<String>,
    /// The messages that this client ID has published
    pub client: Option<String>,
    /// The messages whose last failure contains this text
    pub reason: Option<String>,
    /// The previous response's `next`
    pub from: Option<String>,
}

/// The result of retrying or purging selected messages. A request works for at most 20 seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BulkResult {
    /// Number of messages affected. It can be too low if the cluster had to repeat a step.
    pub count: u64,
    /// Value of `from` for the request that continues the work; null once it is complete.
    pub next: Option<String>,
    /// Selected dead letters that stay because the object has no room for them; absent if there are
    /// none. If they cannot be counted in time, all of its dead letters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining: Option<u64>,
    /// Selected dead letters of a queue or source that stay because their Message Expiry Interval
    /// has passed, or their topic is `$SYS/unpublishable`; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expired: Option<u64>,
}

/// One page of a queue's messages, of its dead letters, or of the delayed messages. A page of
/// selected messages can be short, or even empty, before the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoredMessagePage {
    /// The messages of each partition, in the order in which they were stored.
    pub messages: Vec<StoredMessageInfo>,
    /// Total number of messages, including those that are not selected. In a cluster with tenants,
    /// the delayed ones are counted for 2 seconds, so a very large number can be too low.
    pub total: u64,
    /// Size of the whole queue, or of all delayed messages, in bytes.
    pub bytes: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A message of a stream or queue, or a delayed one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoredMessageInfo {
    /// Its offset; only in a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// Its ID, which consumers see as the user property `message-id`; not in a stream. It is a
    /// string, because it can exceed the integers of JavaScript.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// When it was stored, in RFC 3339 format.
    pub time: String,
    /// The tenant in which it was published; only in a sink over all tenants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Topic name.
    pub topic: String,
    /// QoS with which it was published.
    pub qos: u8,
    /// Whether it was published with the RETAIN flag.
    pub retain: bool,
    /// Client ID of the publisher; null for the broker and the admin API.
    pub client: Option<String>,
    /// User name of the publisher; null if it has none.
    pub user: Option<String>,
    /// Expiry time in RFC 3339 format; null if it does not expire.
    pub expires: Option<String>,
    /// MQTT 5 properties.
    pub properties: MessageProperties,
    /// The exact Correlation Data in Base64; only if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation_data_base64: Option<String>,
    /// The payload.
    pub payload: Payload,
    /// Number of failed attempts to deliver it; not in a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Why the latest attempt failed, if one has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// When a delayed message will be published or a failed one retried, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due: Option<String>,
    /// Why a delayed message is held back, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_back: Option<String>,
}

/// The result of retrying, purging or cancelling messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MessageCount {
    /// Number of messages affected.
    pub count: u64,
}

/// Options for applying a file of declarations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct ApplyOptions {
    /// Return the plan, and change nothing
    pub dry_run: bool,
    /// Delete the objects that the file does not declare
    pub prune: bool,
}

/// The changes that make the cluster match a file of declarations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApplyPlan {
    /// The versions of schemas that are added first; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schemas: Vec<PlannedSchema>,
    /// The changes, in the order in which they are made.
    pub changes: Vec<PlannedChange>,
    /// Number of declarations that were in effect already.
    pub unchanged: u64,
    /// Number of objects that are kept although the file does not declare them.
    pub undeclared: u64,
    /// Present in a dry run if the changes would discard or alter messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discards: Option<Discards>,
    /// Describes `discards`, and is present with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A new version of a schema.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlannedSchema {
    /// Its name.
    pub name: String,
    /// 1 for a new schema.
    pub version: u32,
}

/// A change to one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlannedChange {
    /// What is done.
    pub action: ChangeAction,
    /// Its kind.
    pub kind: ObjectType,
    /// Its name.
    pub name: String,
    /// The settings that change, or that differ from the defaults, such as `max_age = "1d"`.
    pub settings: Vec<String>,
}

/// Whether to `create`, `update` or `delete`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChangeAction {
    Create,
    Update,
    Delete,
}

/// The cluster's objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Declarations {
    /// A file for `quorate apply`, without the settings that have their defaults.
    pub toml: String,
}

impl MessageSelector {
    /// Whether it selects all messages.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for ObjectType {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Stream => "stream",
            Self::Queue => "queue",
            Self::Sink => "sink",
            Self::Source => "source",
        })
    }
}

impl fmt::Display for OverflowPolicy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::DropOldest => "drop-oldest",
            Self::Refuse => "refuse",
        })
    }
}

impl fmt::Display for ChangeAction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
        })
    }
}
