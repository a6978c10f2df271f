//! The MQTT sink and source, which together make a bridge. Both use QoS 1.
//!
//! The sink needs no session, because it sends again whatever was not acknowledged. The source has a
//! persistent one, in which the other broker keeps the messages until Quorate has them.

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::num::NonZeroU16;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_client::{Connection, Endpoint, Error, Message};
use quorate_model::object::published_topic;
use quorate_model::retained::QoS;
use quorate_model::text::{self, has_discouraged_characters};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use quorate_mqtt::codec::{UserProperties, parse_properties, write_properties};
use quorate_mqtt::packet::{
    CLUSTER_PROPERTY, Connect, Publication, RetainHandling, SubscriptionOptions,
};
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use quorate_rules::Template;
use tokio::time::Instant;

use crate::contract::{
    Attempt, Delivery, Incoming, IncomingMessage, Kind, MESSAGE_ID, Open, OpenedSink, OpenedSource,
    Outcome, Sink, Source, Unavailable,
};
use crate::loop_guard::{BRIDGE_USERS, History, LOOP_GUARD, LoopGuard, derived_client_id};
use crate::settings::{InvalidSetting, OptionSpec, PASSWORD, Settings, USERNAME};
use crate::sockets::SocketPermit;

const LOCAL_PREFIX: OptionSpec = OptionSpec::new(
    "local_prefix",
    "Prefix of the topics in this cluster, which corresponds to the remote prefix",
);
const REMOTE_PREFIX: OptionSpec =
    OptionSpec::new("remote_prefix", "Prefix of the topics on the other broker");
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
);
const BODY: OptionSpec = OptionSpec::new(
    "body",
    "Template for the payload, instead of the original or the rule's JSON",
);
const MAX_INFLIGHT: OptionSpec = OptionSpec::new(
    "max_inflight",
    "Most unacknowledged messages, within the broker's own limit",
)
.or("1024");
const PIPELINE: OptionSpec = OptionSpec::new(
    "pipeline",
    "Never wait for a publisher's previous PUBACK, although a refusal can then break the order",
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
        RETAIN,
        MAX_INFLIGHT,
        PIPELINE,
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
        RETAIN,
        SESSION_EXPIRY,
        LOOP_GUARD,
    ],
    open: Open::Source(open_source),
    ..SINK
};

const KEEP_ALIVE_S: u16 = 30;
const MAX_SOURCE_BATCH: u16 = 1_024;
const MAX_SOURCE_BATCH_BYTES: usize = 1 << 20;

/// The settings that both directions have.
struct Bridge<'a> {
    settings: &'a Settings,
    endpoint: Endpoint,
    client_id: String,
    version: Version,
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
        Ok(Self {
            settings,
            endpoint: settings.endpoint(1883, ("mqtts", 8883))?,
            client_id: settings.get(CLIENT_ID).map_or(derived_id, str::to_owned),
            version: settings
                .choice(PROTOCOL, &[("5", Version::V5), ("3.1.1", Version::V3_1_1)])?,
            local_prefix: settings.text(LOCAL_PREFIX),
            remote_prefix: settings.text(REMOTE_PREFIX),
            keeps_retain: settings.is_on(RETAIN)?,
            guards_loops: settings.is_on(LOOP_GUARD)?,
        })
    }

    /// Without an expiry interval, any existing session is discarded.
    async fn connect(&self, session_expiry_s: Option<u32>) -> Result<Connection, Error> {
        let mut buffer = Vec::new();
        let cluster_id = (CLUSTER_PROPERTY, self.settings.context.cluster_id.as_str());
        let connect = Connect {
            clean_start: session_expiry_s.is_none(),
            session_expiry_s,
            keep_alive_s: KEEP_ALIVE_S,
            user_name: self.settings.get(USERNAME),
            password: self.settings.get(PASSWORD).map(str::as_bytes),
            receive_maximum: NonZeroU16::new(MAX_SOURCE_BATCH),
            user_properties: UserProperties::build([cluster_id], &mut buffer),
            ..Connect::new(self.version, &self.client_id)
        };
        Connection::open(&self.endpoint, connect).await
    }

    fn loop_guard(&self, connection: &Connection) -> Option<LoopGuard> {
        let address = self.endpoint.to_string();
        let guard = LoopGuard::new(
            &self.settings.context,
            &address,
            connection.cluster_id(),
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

/// Replaces any properties that have the names of the `added` ones.
fn with_properties<'b>(
    existing: UserProperties<'_>,
    added: &[(&str, String)],
    buffer: &'b mut Vec<u8>,
) -> UserProperties<'b> {
    let mut pairs: Vec<(&str, &str)> = existing.iter().collect();
    pairs.retain(|(name, _)| added.iter().all(|(added, _)| added != name));
    pairs.extend(added.iter().map(|(name, value)| (*name, value.as_str())));
    UserProperties::build(pairs, buffer)
}

struct MqttSink<'a> {
    bridge: Bridge<'a>,
    connection: Connection,
    guard: Option<LoopGuard>,
    topic: Option<Template>,
    body: Option<Template>,
    max_inflight: usize,
    /// Several messages of one publisher may be in flight.
    may_pipeline: bool,
    /// Until the broker has accepted a message, one is sent at a time, so that one for which it
    /// disconnects can be identified.
    has_succeeded: bool,
    _permit: SocketPermit,
}

type InFlight<'a> = VecDeque<(PacketId, &'a Delivery<'a>)>;

fn open_sink(settings: &Settings) -> OpenedSink<'_> {
    let bridge = Bridge::new(settings)?;
    let topic = settings.template(TOPIC)?;
    let body = settings.template(BODY)?;
    let max_inflight = settings.number(MAX_INFLIGHT, 1..=1_024)?;
    let always_pipelines = settings.is_on(PIPELINE)?;
    Ok(Box::pin(async move {
        let permit = settings.context.sockets.acquire()?;
        let connection = bridge.connect(None).await?;
        if connection.max_qos() == QoS::AtMostOnce {
            return Err(Unavailable::new(
                "the broker allows only QoS 0, so it cannot confirm a message",
            ));
        }
        // These refuse a message temporarily only by disconnecting, which refuses its successors too.
        let refuses_in_order = !bridge.version.is_v5() || connection.cluster_id().is_some();
        let sink: Box<dyn Sink> = Box::new(MqttSink {
            may_pipeline: refuses_in_order || always_pipelines,
            guard: bridge.loop_guard(&connection),
            bridge,
            connection,
            topic,
            body,
            max_inflight,
            has_succeeded: false,
            _permit: permit,
        });
        Ok(sink)
    }))
}

impl Sink for MqttSink<'_> {
    fn send<'a>(&'a mut self, batch: &'a [&'a Delivery<'a>]) -> Attempt<'a, ()> {
        Box::pin(async move {
            if self.may_pipeline {
                return self.publish_all(batch).await;
            }
            let mut rounds = Rounds::new();
            for delivery in batch {
                let retained_topic = self.retained_topic(delivery);
                rounds.add(delivery.message.publisher(), retained_topic, *delivery);
            }
            for round in &rounds.messages {
                self.publish_all(round).await?;
            }
            Ok(())
        })
    }

    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move { while self.connection.next().await.is_ok() {} })
    }
}

/// Divides messages into *rounds*, each of which is settled before the next is sent. A message comes in
/// a later round than its publisher's previous one, and than the retained message that it replaces.
struct Rounds<T> {
    messages: Vec<Vec<T>>,
    next_of_publisher: HashMap<u64, usize>,
    next_of_retained_topic: HashMap<String, usize>,
}

impl<T> Rounds<T> {
    fn new() -> Self {
        Self {
            messages: Vec::new(),
            next_of_publisher: HashMap::new(),
            next_of_retained_topic: HashMap::new(),
        }
    }

    fn add(&mut self, publisher: u64, retained_topic: Option<String>, message: T) {
        let mut round = self.next_of_publisher.get(&publisher).copied().unwrap_or(0);
        if let Some(topic) = retained_topic {
            let next_of_topic = self.next_of_retained_topic.entry(topic).or_default();
            round = round.max(*next_of_topic);
            *next_of_topic = round + 1;
        }
        self.next_of_publisher.insert(publisher, round + 1);
        if round == self.messages.len() {
            self.messages.push(Vec::new());
        }
        self.messages[round].push(message);
    }
}

impl MqttSink<'_> {
    /// Sends the messages in order, and settles all of them unless the worker is to stop.
    async fn publish_all(&mut self, messages: &[&Delivery<'_>]) -> Result<(), Unavailable> {
        let mut unsent = messages.iter();
        let mut in_flight = InFlight::new();
        loop {
            while self.has_room(in_flight.len())
                && let Some(delivery) = unsent.next()
            {
                match self.publish(delivery) {
                    Ok(id) => in_flight.push_back((id, delivery)),
                    Err(outcome) => delivery.settle(outcome),
                }
            }
            if in_flight.is_empty() {
                return Ok(());
            }
            if let Err(error) = self.connection.next().await {
                reject_culprit(error, &mut in_flight, self.has_succeeded)?;
            }
            while let Some((id, delivery)) = in_flight.front()
                && !self.connection.is_pending(*id)
            {
                delivery.settle(Outcome::Delivered);
                self.has_succeeded = true;
                in_flight.pop_front();
            }
        }
    }

    fn has_room(&self, in_flight: usize) -> bool {
        if self.bridge.settings.context.stop.is_cancelled() {
            return false;
        }
        let may_send_more = self.has_succeeded && self.connection.can_publish();
        in_flight == 0 || may_send_more && in_flight < self.max_inflight
    }

    fn publish(&mut self, delivery: &Delivery<'_>) -> Result<PacketId, Outcome> {
        let message = delivery.message;
        let topic = self.remote_topic(delivery)?;
        let mut parsed = Vec::new();
        let mut properties =
            parse_properties(message.record.properties, &mut parsed).unwrap_or_default();
        let mut added = vec![(MESSAGE_ID, message.id.clone())];
        if let Some(guard) = &self.guard {
            let history = history_of(properties.user_properties);
            added.extend(guard.outbound(history, message.record.author, message.topic, &topic)?);
        }
        let mut rebuilt = Vec::new();
        properties.user_properties =
            with_properties(properties.user_properties, &added, &mut rebuilt);
        properties.expiry_s = delivery.expires.map(seconds_until).transpose()?;
        let payload = match &self.body {
            Some(template) => Cow::Owned(delivery.render(template)?),
            None if self.bridge.settings.reshapes() => Cow::Owned(delivery.json()),
            None => Cow::Borrowed(message.record.payload),
        };
        if matches!(payload, Cow::Owned(_)) {
            properties.payload_is_utf8 = None;
            properties.content_type = None;
        }
        let queued = self.connection.publish(Publication {
            topic: &topic,
            payload: &payload,
            qos: QoS::AtLeastOnce,
            retain: message.record.retain && self.bridge.keeps_retain,
            properties,
        });
        match queued {
            Ok(Some(id)) => Ok(id),
            Ok(None) => panic!("a QoS 1 message has no packet ID"),
            Err(error) => Err(Outcome::Rejected(error.to_string())),
        }
    }

    /// The remote topic whose retained message the delivery replaces, if any.
    fn retained_topic(&self, delivery: &Delivery<'_>) -> Option<String> {
        if !delivery.message.record.retain || !self.bridge.keeps_retain {
            return None;
        }
        self.remote_topic(delivery).ok()
    }

    fn remote_topic(&self, delivery: &Delivery<'_>) -> Result<String, Outcome> {
        let rendered = self
            .topic
            .as_ref()
            .map(|template| delivery.render_text(template))
            .transpose()?;
        let topic = rendered.as_deref().unwrap_or(delivery.message.topic);
        let topic = replace_prefix(topic, self.bridge.local_prefix, self.bridge.remote_prefix);
        // Some brokers disconnect without a reason for a control character.
        if TopicName::new(topic.as_str()).is_err() || has_discouraged_characters(&topic) {
            return Err(Outcome::Rejected(format!("invalid MQTT topic {topic:?}")));
        }
        Ok(topic)
    }
}

fn seconds_until(expires: Instant) -> Result<u32, Outcome> {
    let remaining = expires.saturating_duration_since(Instant::now());
    if remaining.is_zero() {
        return Err(Outcome::Rejected(String::from(
            "its message expiry interval has passed",
        )));
    }
    Ok(remaining.as_secs_f64().ceil() as u32)
}

/// Settles the message that has caused `error`, if any. Fails unless the connection can go on.
fn reject_culprit(
    error: Error,
    in_flight: &mut InFlight<'_>,
    has_succeeded: bool,
) -> Result<(), Unavailable> {
    let Error::Refused {
        reason, request, ..
    } = error
    else {
        return Err(error.into());
    };
    let blames_message = matches!(
        reason,
        ReasonCode::NotAuthorized
            | ReasonCode::TopicNameInvalid
            | ReasonCode::PayloadFormatInvalid
            | ReasonCode::PacketTooLarge
            | ReasonCode::MalformedPacket
            | ReasonCode::ProtocolError
            | ReasonCode::RetainNotSupported
    );
    let culprit = match request {
        Some(request) if blames_message => in_flight.iter().position(|(id, _)| *id == request),
        // Later, a DISCONNECT may be about any message, or about credentials that have expired.
        None if blames_message && !has_succeeded => Some(0),
        _ => None,
    };
    if let Some((_, delivery)) = culprit.and_then(|index| in_flight.remove(index)) {
        delivery.settle(Outcome::Rejected(error.to_string()));
    }
    if culprit.is_some() && request.is_some() {
        Ok(())
    } else {
        Err(error.into())
    }
}

struct MqttSource<'a> {
    bridge: Bridge<'a>,
    /// `None` once it has been closed.
    connection: Option<Connection>,
    guard: Option<LoopGuard>,
    unacknowledged: VecDeque<Message>,
    /// The size of `unacknowledged` when the batch was collected.
    batch_bytes: usize,
    /// The filters that the session is known to have. They are the source's position.
    subscribed: Vec<String>,
    _permit: SocketPermit,
}

fn open_source(settings: &Settings, position: String) -> OpenedSource<'_> {
    if settings.topics.is_empty() {
        return Err(InvalidSetting::new(
            "an MQTT source needs a topic filter to subscribe to",
        ));
    }
    let bridge = Bridge::new(settings)?;
    let expiry_s = u32::try_from(settings.duration(SESSION_EXPIRY)?.as_secs()).unwrap_or(u32::MAX);
    Ok(Box::pin(async move {
        let permit = settings.context.sockets.acquire()?;
        // A test under the configured client ID must not discard that client's session.
        let is_connection_test = settings.context.is_connection_test;
        let is_persistent = !is_connection_test || settings.get(CLIENT_ID).is_some();
        let mut connection = bridge.connect(is_persistent.then_some(expiry_s)).await?;
        let mut subscribed: Vec<String> = serde_json::from_str(&position).unwrap_or_default();
        if !connection.is_session_present() && !subscribed.is_empty() {
            tracing::warn!(
                source = settings.context.name,
                "the other broker has lost a source's session, and any messages in it"
            );
            subscribed.clear();
        }
        if !is_connection_test {
            update_subscriptions(&mut connection, &subscribed, &settings.topics)?;
        }
        let mut source = MqttSource {
            guard: bridge.loop_guard(&connection),
            bridge,
            connection: Some(connection),
            unacknowledged: VecDeque::new(),
            batch_bytes: 0,
            subscribed,
            _permit: permit,
        };
        // A resumed session can send messages ahead of the SUBACKs.
        while !source.connection()?.is_idle() && !source.is_batch_full() {
            source.poll().await?;
        }
        let source: Box<dyn Source> = Box::new(source);
        Ok(source)
    }))
}

/// Repeats the subscriptions that the session should have, because it may be another than expected.
fn update_subscriptions(
    connection: &mut Connection,
    old: &[String],
    new: &[TopicFilter],
) -> Result<(), Error> {
    let options = SubscriptionOptions {
        retain_as_published: true,
        retain_handling: RetainHandling::IfNew,
        ..SubscriptionOptions::from_qos(QoS::AtLeastOnce)
    };
    for filter in new {
        connection.subscribe(filter.as_str(), options)?;
    }
    for filter in old {
        if !new.iter().any(|new| new.as_str() == filter) {
            connection.unsubscribe(filter)?;
        }
    }
    Ok(())
}

impl MqttSource<'_> {
    fn connection(&mut self) -> Result<&mut Connection, Unavailable> {
        self.connection
            .as_mut()
            .ok_or_else(|| Unavailable::new("the connection is closed"))
    }

    fn is_batch_full(&self) -> bool {
        self.unacknowledged.len() >= usize::from(MAX_SOURCE_BATCH)
            || self.batch_bytes >= MAX_SOURCE_BATCH_BYTES
    }

    /// Makes any progress on the connection. Cancel safe.
    async fn poll(&mut self) -> Result<(), Unavailable> {
        if let Some(message) = self.connection()?.next().await? {
            self.batch_bytes +=
                message.topic.len() + message.properties.len() + message.payload.len();
            self.unacknowledged.push_back(message);
        } else if self.connection()?.is_idle() {
            let topics = &self.bridge.settings.topics;
            self.subscribed = topics.iter().map(ToString::to_string).collect();
        }
        Ok(())
    }

    fn convert(&self, message: &Message) -> Incoming {
        let mut parsed = Vec::new();
        let mut rebuilt = Vec::new();
        let mut properties = parse_properties(&message.properties, &mut parsed).unwrap_or_default();
        // The subscription may be to a stream or queue of another cluster.
        let remote_topic = published_topic(&message.topic, properties.user_properties.iter());
        let topic = replace_prefix(
            remote_topic,
            self.bridge.remote_prefix,
            self.bridge.local_prefix,
        );
        if let Some(guard) = &self.guard {
            let existing = properties.user_properties;
            let Some(marks) = guard.inbound(history_of(existing), remote_topic, &topic) else {
                return Incoming::Skipped;
            };
            properties.user_properties = with_properties(existing, &marks, &mut rebuilt);
        }
        let mut encoded = Vec::new();
        write_properties(&properties, &mut encoded);
        Incoming::Message(IncomingMessage {
            topic,
            payload: message.payload.clone(),
            qos: message.qos,
            retain: message.retain && self.bridge.keeps_retain,
            properties: encoded,
            expiry_s: message.expiry_s,
        })
    }
}

impl Source for MqttSource<'_> {
    fn receive(&mut self) -> Attempt<'_, Vec<Incoming>> {
        Box::pin(async move {
            while self.unacknowledged.is_empty() {
                self.poll().await?;
            }
            while !self.is_batch_full()
                && let Some(result) = self.poll().now_or_never()
            {
                result?;
            }
            self.batch_bytes = 0;
            Ok(self
                .unacknowledged
                .iter()
                .map(|message| self.convert(message))
                .collect())
        })
    }

    fn acknowledge(&mut self, count: usize) {
        if let Some(connection) = &mut self.connection {
            for message in self.unacknowledged.drain(..count) {
                connection.acknowledge(&message);
            }
        }
    }

    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(connection) = &mut self.connection {
                connection.keep_alive().await;
            }
        })
    }

    fn position(&self) -> String {
        // Serialisation cannot fail: these are strings.
        serde_json::to_string(&self.subscribed).unwrap_or_default()
    }

    fn close(&mut self, is_deleted: bool) -> Attempt<'_, ()> {
        Box::pin(async move {
            if let Some(connection) = self.connection.take() {
                connection.close().await?;
            }
            // A session under a configured client ID may already be another source's.
            if is_deleted && self.bridge.settings.get(CLIENT_ID).is_none() {
                self.bridge.connect(None).await?.close().await?;
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_separate_the_messages_of_a_publisher_and_of_a_retained_topic() {
        let mut rounds = Rounds::new();
        rounds.add(1, None, "first");
        rounds.add(1, Some("t".into()), "retained");
        rounds.add(2, Some("t".into()), "replacement");
        rounds.add(2, None, "last");
        rounds.add(3, Some("u".into()), "independent");
        let expected = [
            vec!["first", "independent"],
            vec!["retained"],
            vec!["replacement"],
            vec!["last"],
        ];
        assert_eq!(rounds.messages, expected);
    }
}
