//! The MQTT sink and source, which together make a bridge. Both use QoS 1.
//!
//! The sink needs no session, because it sends again whatever was not acknowledged. The source has a
//! persistent one, in which the other broker keeps the messages until Quorate has them.

pub(super) mod attribution;
mod link;
pub(super) mod republish;
mod retained;
mod sink;
mod source;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tls_tests;

use std::num::{NonZeroU16, NonZeroU32};

use quorate_client::{Connection, Endpoint, Error};
use quorate_model::object::ConnectorSpec;
use quorate_model::text;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::codec::UserProperties;
use quorate_mqtt::packet::{CLUSTER_PROPERTY, Connect};
use quorate_mqtt::version::Version;
use quorate_outbound::Reach;

use self::sink::open_sink;
use self::source::open_source;
use crate::contract::{Kind, Open};
use crate::loop_guard::{BRIDGE_USERS, History, LOOP_GUARD, LoopGuard, derived_client_id};
use crate::message_id::ORIGIN;
use crate::settings::{
    ALLOW_V1_CERTIFICATES, InvalidSetting, OptionSpec, PASSWORD, Settings, USERNAME, Url,
};

const LOCAL_PREFIX: OptionSpec = OptionSpec::new(
    "local_prefix",
    "Prefix of the topics in this cluster, which corresponds to the remote prefix",
)
.shaping();
const REMOTE_PREFIX: OptionSpec =
    OptionSpec::new("remote_prefix", "Prefix of the topics on the other broker").shaping();
const CLIENT_ID: OptionSpec = OptionSpec::new(
    "client_id",
    "Client ID on the other broker, instead of one derived from the name",
);
const PROTOCOL: OptionSpec = OptionSpec::new("protocol", "MQTT version: 5 or 3.1.1").or("5");
const RETAIN: OptionSpec =
    OptionSpec::new("retain", "Keep the RETAIN flag of each message").switch("true");
const TOPIC: OptionSpec = OptionSpec::new(
    "topic_template",
    "Template for the topic, to which the prefixes are then applied",
)
.shaping();
const BODY: OptionSpec = OptionSpec::new(
    "body",
    "Template for the payload, instead of the original or the rule's JSON",
)
.shaping();
const MAX_INFLIGHT: OptionSpec = OptionSpec::new(
    "max_inflight",
    "Most unacknowledged messages, within the broker's own limit",
)
.or("16384");
const PIPELINE: OptionSpec = OptionSpec::new(
    "pipeline",
    "Never wait for a publisher's previous PUBACK, although a refusal can then break the order",
)
.switch("false");
const PASS_CLEARS: OptionSpec = OptionSpec::new(
    "pass_clears",
    "Send an empty retained message as it is, whatever the rule and the body are",
)
.switch("false");
const SESSION_EXPIRY: OptionSpec = OptionSpec::new(
    "session_expiry",
    "How long the other broker keeps messages for a disconnected source",
)
.or("7d");

pub(super) const SINK: Kind = Kind {
    name: "MQTT",
    schemes: &["mqtt", "mqtts"],
    example_url: "mqtts://HOST:8883",
    own_options: &[
        LOCAL_PREFIX,
        REMOTE_PREFIX,
        TOPIC,
        BODY,
        CLIENT_ID,
        PROTOCOL,
        ALLOW_V1_CERTIFICATES,
        RETAIN,
        MAX_INFLIGHT,
        PIPELINE,
        PASS_CLEARS,
        LOOP_GUARD,
        BRIDGE_USERS,
    ],
    open: Open::Sink(open_sink),
};

pub(super) const SOURCE: Kind = Kind {
    own_options: &[
        LOCAL_PREFIX,
        REMOTE_PREFIX,
        CLIENT_ID,
        PROTOCOL,
        ALLOW_V1_CERTIFICATES,
        RETAIN,
        SESSION_EXPIRY,
        LOOP_GUARD,
    ],
    open: Open::Source(open_source),
    ..SINK
};

const KEEP_ALIVE_S: u16 = 30;
const MAX_SOURCE_BATCH: u16 = 1_024;
const PLAIN_PORT: u16 = 1883;
const TLS_PORT: u16 = 8883;

/// The host, port and configured client ID of a source's session. `None` for another kind.
pub(crate) fn session_of(source: &ConnectorSpec) -> Option<(String, u16, Option<&str>)> {
    let url = Url::parse(&source.url).ok()?;
    let default_port = match url.scheme.as_str() {
        "mqtt" => PLAIN_PORT,
        "mqtts" => TLS_PORT,
        _ => return None,
    };
    let (host, port) = url.addresses(default_port).next()?;
    let client_id = source.options.get(CLIENT_ID.name);
    Some((host.to_ascii_lowercase(), port, client_id))
}

/// What to tell the operator, if `source` retains values whose changes it cannot recognise.
pub(crate) fn retain_warning(source: &ConnectorSpec) -> Option<&'static str> {
    let is_v3 = session_of(source).is_some() && source.options.get(PROTOCOL.name) == Some("3.1.1");
    let keeps_retain = RETAIN.is_on(&source.options).unwrap_or(false);
    (is_v3 && keeps_retain).then_some(
        "the retained messages of this source can become outdated, because MQTT 3.1.1 does not \
         mark their updates and clears; set `protocol` to 5, or `retain` to false",
    )
}

/// What it takes to open a connection.
#[derive(Clone)]
struct Dialer {
    endpoint: Endpoint,
    reach: Reach,
    version: Version,
    client_id: String,
    username: Option<String>,
    password: Option<String>,
    /// Of this cluster and the connector's tenant.
    cluster_id: String,
}

impl Dialer {
    /// Without an expiry interval, any existing session is discarded. The connection reads no large
    /// packet until it is allowed to.
    async fn connect(
        &self,
        session_expiry_s: Option<u32>,
        max_packet_bytes: usize,
    ) -> Result<Connection, Error> {
        let endpoint = &self.endpoint;
        let addresses = self.reach.resolve(&endpoint.host, endpoint.port).await;
        let addresses = addresses.map_err(|error| Error::Connect(endpoint.to_string(), error))?;
        let mut buffer = Vec::new();
        let cluster_id = (CLUSTER_PROPERTY, self.cluster_id.as_str());
        let connect = Connect {
            clean_start: session_expiry_s.is_none(),
            session_expiry_s,
            keep_alive_s: KEEP_ALIVE_S,
            user_name: self.username.as_deref(),
            password: self.password.as_deref().map(str::as_bytes),
            receive_maximum: NonZeroU16::new(MAX_SOURCE_BATCH),
            maximum_packet_size: NonZeroU32::new(max_packet_bytes as u32),
            user_properties: UserProperties::build([cluster_id], &mut buffer),
            ..Connect::new(self.version, &self.client_id)
        };
        let mut connection = Connection::open_at(endpoint, &addresses, connect).await?;
        connection.allow_large_packet(0);
        Ok(connection)
    }
}

/// The settings that both directions have.
struct Bridge<'a> {
    settings: &'a Settings,
    dialer: Dialer,
    local_prefix: &'a str,
    remote_prefix: &'a str,
    keeps_retain: bool,
    guards_loops: bool,
}

impl<'a> Bridge<'a> {
    fn new(settings: &'a Settings) -> Result<Self, InvalidSetting> {
        if !settings.url.resource().is_empty() {
            return Err(InvalidSetting::new(
                "an MQTT URL has no path; `remote_prefix` changes the topics",
            ));
        }
        for option in [CLIENT_ID, USERNAME, PASSWORD] {
            text::check(settings.text(option)).map_err(|error| option.invalid(error))?;
        }
        for option in [LOCAL_PREFIX, REMOTE_PREFIX] {
            if let Some(prefix) = settings.get(option) {
                TopicName::new(prefix).map_err(|error| option.invalid(error))?;
            }
        }
        let derived_id = derived_client_id(&settings.context);
        let dialer = Dialer {
            endpoint: settings.endpoint(PLAIN_PORT, ("mqtts", TLS_PORT))?,
            reach: settings.context.tenancy.reach(),
            client_id: settings.get(CLIENT_ID).map_or(derived_id, |id| {
                format!("{id}{}", settings.context.share.suffix())
            }),
            version: settings
                .choice(PROTOCOL, &[("5", Version::V5), ("3.1.1", Version::V3_1_1)])?,
            username: settings.get(USERNAME).map(str::to_owned),
            password: settings.get(PASSWORD).map(str::to_owned),
            cluster_id: settings.context.broker_id(),
        };
        Ok(Self {
            settings,
            dialer,
            local_prefix: settings.text(LOCAL_PREFIX),
            remote_prefix: settings.text(REMOTE_PREFIX),
            keeps_retain: settings.is_on(RETAIN)?,
            guards_loops: settings.is_on(LOOP_GUARD)?,
        })
    }

    fn loop_guard(&self, remote_cluster_id: Option<&str>) -> Option<LoopGuard> {
        let address = self.dialer.endpoint.to_string();
        let guard = LoopGuard::new(
            &self.settings.context,
            &address,
            remote_cluster_id,
            self.settings.get(BRIDGE_USERS),
        );
        self.guards_loops.then_some(guard)
    }
}

/// A topic that lacks the `old` prefix only gains the `new` one.
fn replace_prefix(topic: &str, old: &str, new: &str) -> String {
    [new, topic.strip_prefix(old).unwrap_or(topic)].concat()
}

fn history_of(properties: UserProperties<'_>) -> History<'_> {
    History::new(|wanted| {
        let found = properties.iter().find(|(name, _)| *name == wanted);
        found.map(|(_, value)| value)
    })
}

/// Replaces any properties that have the names of the `added` ones, and any previous hop's origin.
fn with_properties<'b>(
    existing: UserProperties<'_>,
    added: &[(&str, String)],
    buffer: &'b mut Vec<u8>,
) -> UserProperties<'b> {
    let mut pairs: Vec<(&str, &str)> = existing.iter().collect();
    pairs.retain(|(name, _)| *name != ORIGIN && added.iter().all(|(added, _)| added != name));
    pairs.extend(added.iter().map(|(name, value)| (*name, value.as_str())));
    UserProperties::build(pairs, buffer)
}
