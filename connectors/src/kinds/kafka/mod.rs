//! The Kafka sink and source.
//!
//! - `connection`: the options that say where the brokers are and how to log in.
//! - `oauth`: fetches the tokens for OAUTHBEARER.
//! - `encoder`, `decoder`: convert messages to records, and records to messages.
//! - `position`: a source's offsets.
//! - `client`: everything that needs librdkafka, and therefore the `kafka` feature.
//! - `unsupported`: takes its place without the feature, so that all builds validate alike.

#![cfg_attr(
    not(feature = "kafka"),
    expect(dead_code, reason = "only the client uses what has been validated")
)]

#[cfg(feature = "kafka")]
mod client;
mod connection;
mod decoder;
mod encoder;
mod oauth;
mod position;
#[cfg(not(feature = "kafka"))]
mod unsupported;

use std::collections::BTreeMap;

use quorate_model::object::ConnectorSpec;
use tokio::time::Instant;

#[cfg(feature = "kafka")]
use self::client::{connect_source, new_sink};
use self::connection::{Connection, SASL, bootstrap_servers};
use self::decoder::Decoder;
use self::encoder::Encoder;
use self::position::Position;
#[cfg(not(feature = "kafka"))]
use self::unsupported::{connect_source, new_sink};
use crate::contract::{Kind, Open, OpenedSink, OpenedSource};
use crate::loop_guard::{BRIDGE_USERS, History, LOOP_GUARD, LoopGuard};
use crate::settings::{Context, InvalidSetting, OptionSpec, PerEdition, Settings, Url};

const COMPRESSION: OptionSpec =
    OptionSpec::new("compression", "none, gzip, snappy, lz4 or zstd").or("lz4");
const START: OptionSpec =
    OptionSpec::new("start", "Where a new source starts: latest or earliest").or("latest");
const GROUP: OptionSpec = OptionSpec::new(
    "consumer_group",
    "Consumer group that shows the source's offsets, instead of quorate-NAME",
);
const COMPACTED: OptionSpec =
    OptionSpec::new("compacted", "Has no effect since version 0.4").switch("false");

pub(super) const SINK: Kind = Kind {
    name: "Kafka",
    schemes: &["kafka", "kafkas"],
    example_url: "kafka://HOST:9092/TOPIC",
    own_options: &[
        encoder::TOPIC,
        encoder::KEY,
        encoder::BODY,
        encoder::HEADER,
        COMPRESSION,
        SASL,
        oauth::URL,
        oauth::SCOPE,
        oauth::CA,
        LOOP_GUARD,
        BRIDGE_USERS,
    ],
    open: Open::Sink(open_sink),
};

pub(super) const SOURCE: Kind = Kind {
    own_options: &[
        decoder::TOPIC,
        START,
        GROUP,
        COMPACTED,
        SASL,
        oauth::URL,
        oauth::SCOPE,
        oauth::CA,
        LOOP_GUARD,
    ],
    open: Open::Source(open_source),
    ..SINK
};

type Headers = BTreeMap<String, Vec<u8>>;

struct SinkConfig<'a> {
    settings: &'a Settings,
    connection: Connection,
    encoders: PerEdition<Encoder>,
    compression: &'static str,
}

struct SourceConfig<'a> {
    context: &'a Context,
    connection: Connection,
    decoder: Decoder,
    group: String,
    position: Position,
    /// For the partitions that `position` lacks.
    start: Start,
}

#[derive(Clone, Copy)]
enum Start {
    Earliest,
    /// The end of the partition as it was at that time, or else as it is now.
    Latest(Option<Instant>),
}

fn open_sink(settings: &Settings) -> OpenedSink<'_> {
    let codecs = ["none", "gzip", "snappy", "lz4", "zstd"].map(|name| (name, name));
    Ok(new_sink(SinkConfig {
        settings,
        connection: Connection::new(settings)?,
        encoders: settings.per_edition(Encoder::new)?,
        compression: settings.choice(COMPRESSION, &codecs)?,
    }))
}

fn open_source(settings: &Settings, position: String) -> OpenedSource<'_> {
    if !settings.topics.is_empty() {
        return Err(InvalidSetting::new(
            "a Kafka source takes no topic filters; `topic_template` sets the MQTT topic",
        ));
    }
    let topic = settings.url.resource();
    if !is_valid_name(&topic) {
        return Err(invalid_topic());
    }
    // A node of version 0.3 still reads it.
    settings.is_on(COMPACTED)?;
    let group = match settings.get(GROUP) {
        Some(group) if is_valid_name(group) => group.to_owned(),
        Some(_) => return Err(GROUP.invalid("expected letters, digits, `.`, `_` and `-`")),
        None => default_group(&settings.context),
    };
    let latest = Start::Latest(settings.context.origin);
    let starts = [("latest", latest), ("earliest", Start::Earliest)];
    let mut start = settings.choice(START, &starts)?;
    let mut position = Position::parse(&position)?;
    if position.topic == topic {
        // All records of a partition that has been added since are new.
        start = Start::Earliest;
    } else {
        position.topic = topic;
        position.topic_id = None;
        position.partitions.clear();
    }
    Ok(connect_source(SourceConfig {
        context: &settings.context,
        connection: Connection::new(settings)?,
        decoder: Decoder::new(settings)?,
        group,
        position,
        start,
    }))
}

/// The topic to which a source's offsets belong. `None` for another kind.
pub(crate) fn kafka_topic_of(source: &ConnectorSpec) -> Option<String> {
    let url = Url::parse(&source.url).ok()?;
    let is_kafka = SOURCE.schemes.contains(&url.scheme.as_str());
    is_kafka.then(|| url.resource())
}

fn default_group(context: &Context) -> String {
    let tenant = context.tenancy.id;
    if tenant.is_default() {
        return format!("quorate-{}", context.name);
    }
    // With the tenant's name, which may contain any separator, two groups could be equal.
    format!("quorate.{}.{}", tenant.get(), context.name)
}

fn loop_guard(settings: &Settings) -> Result<Option<LoopGuard>, InvalidSetting> {
    let guard = LoopGuard::new(
        &settings.context,
        &bootstrap_servers(settings),
        None,
        settings.get(BRIDGE_USERS),
    );
    Ok(settings.is_on(LOOP_GUARD)?.then_some(guard))
}

fn history_of(headers: &Headers) -> History<'_> {
    History::new(|name| str::from_utf8(headers.get(name)?).ok())
}

/// Kafka's rule for the name of a topic.
fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=249).contains(&name.len()) && name.bytes().all(is_allowed) && name != "." && name != ".."
}

fn invalid_topic() -> InvalidSetting {
    InvalidSetting::new("the URL must end with a Kafka topic, of letters, digits, `.`, `_` and `-`")
}
