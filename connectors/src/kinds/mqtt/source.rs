//! The MQTT source.

use std::collections::VecDeque;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_client::{Connection, Damage, Error, MAX_PACKET_BYTES, Message, SMALL_PACKET_BYTES};
use quorate_model::object::{published_topic, stored_filter};
use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::reserved::object_topic;
use quorate_mqtt::codec::{DecodeError, UserProperties, parse_properties, write_properties};
use quorate_mqtt::packet::{RetainHandling, SubscriptionOptions};
use quorate_mqtt::packet_id::PacketId;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    Bridge, CLIENT_ID, MAX_SOURCE_BATCH, SESSION_EXPIRY, history_of, replace_prefix,
    with_properties,
};
use crate::contract::{Attempt, Incoming, IncomingMessage, OpenedSource, Source, Unavailable};
use crate::loop_guard::LoopGuard;
use crate::message_id::{MessageId, ORIGIN, ORIGIN_SINCE_VERSION};
use crate::settings::{InvalidSetting, Settings, TIMEOUT};
use crate::sockets::{ReceiveBuffer, SocketPermit};

const MAX_SOURCE_BATCH_BYTES: usize = 1 << 20;
/// A source pings a broker that has sent nothing for this long.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// It then shows as failing after this time, which lets it move to another node. Only the
/// keep-alive ends the connection, because the link may just be slow.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time between two attempts at a refused filter. An idle source waits for its next ping.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(5);
/// How long `start` waits for SUBACKs that are behind messages, unless the timeout is short.
const MAX_START_WAIT: Duration = Duration::from_secs(5);
const MIN_START_WAIT: Duration = Duration::from_millis(10);
/// How often a source that waits for the node's budget asks again.
const BUDGET_INTERVAL: Duration = Duration::from_millis(100);

/// A filter that the broker has not accepted on this connection.
struct Unconfirmed<'a> {
    filter: &'a TopicFilter,
    /// The SUBSCRIBE that awaits its response.
    request: Option<PacketId>,
    /// Stays during a retry.
    refusal: Option<Unavailable>,
}

struct MqttSource<'a> {
    bridge: Bridge<'a>,
    /// `None` once it has been closed.
    connection: Option<Connection>,
    guard: Option<LoopGuard>,
    /// Every filter names a stream or queue.
    reads_only_objects: bool,
    unacknowledged: VecDeque<Message>,
    /// The size of `unacknowledged` when the batch was collected.
    batch_bytes: usize,
    /// Covers the batch and a large packet that is arriving, in whole multiples of a small packet.
    buffer: ReceiveBuffer,
    /// All filters that the session may have. They are the source's position, which is saved before
    /// the first SUBSCRIBE, so that a later worker knows what to unsubscribe from.
    subscribed: Vec<String>,
    unconfirmed: Vec<Unconfirmed<'a>>,
    next_subscribe: Instant,
    /// Well below the timeout that the worker applies to `start`.
    start_wait: Duration,
    /// Set while the broker does not respond, or refuses a filter.
    outage: Option<Unavailable>,
    _permit: SocketPermit,
}

pub(super) fn open_source(settings: &Settings, position: String) -> OpenedSource<'_> {
    if settings.topics.is_empty() {
        return Err(InvalidSetting::new(
            "an MQTT source needs a topic filter to subscribe to",
        ));
    }
    let bridge = Bridge::new(settings)?;
    let expiry_s = u32::try_from(settings.duration(SESSION_EXPIRY)?.as_secs()).unwrap_or(u32::MAX);
    let start_wait = (settings.duration(TIMEOUT)? / 4).clamp(MIN_START_WAIT, MAX_START_WAIT);
    Ok(Box::pin(async move {
        let permit = settings.context.sockets.acquire()?;
        // A test under the configured client ID must not discard that client's session.
        let is_connection_test = settings.context.is_connection_test;
        let is_persistent = !is_connection_test || settings.get(CLIENT_ID).is_some();
        let connection = bridge
            .dialer
            .connect(is_persistent.then_some(expiry_s), MAX_PACKET_BYTES)
            .await?;
        let mut subscribed: Vec<String> = serde_json::from_str(&position).unwrap_or_default();
        if !connection.is_session_present() && !subscribed.is_empty() {
            tracing::warn!(
                source = settings.context.full_name(),
                "the other broker has lost a source's session, and any messages in it"
            );
            subscribed.clear();
        }
        for filter in &settings.topics {
            if !subscribed.iter().any(|known| known == filter.as_str()) {
                subscribed.push(filter.as_str().to_owned());
            }
        }
        let source = MqttSource {
            guard: bridge.loop_guard(connection.cluster_id()),
            reads_only_objects: settings.topics.iter().all(is_object_filter),
            bridge,
            connection: Some(connection),
            unacknowledged: VecDeque::new(),
            batch_bytes: 0,
            buffer: settings.context.sockets.receive_buffer(),
            subscribed,
            unconfirmed: Vec::new(),
            next_subscribe: Instant::now(),
            start_wait,
            outage: None,
            _permit: permit,
        };
        let source: Box<dyn Source> = Box::new(source);
        Ok(source)
    }))
}

fn is_object_filter(filter: &TopicFilter) -> bool {
    object_topic(stored_filter(filter.clone()).as_str()).is_some()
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

    /// Repeats the subscriptions that the session should have, because it may be another than
    /// expected.
    fn update_subscriptions(&mut self) -> Result<(), Unavailable> {
        let settings = self.bridge.settings;
        for filter in &settings.topics {
            self.unconfirmed.push(Unconfirmed {
                filter,
                request: None,
                refusal: None,
            });
        }
        self.subscribe_unconfirmed()?;
        for old in self.subscribed.clone() {
            if !settings.topics.iter().any(|new| new.as_str() == old) {
                self.connection()?.unsubscribe(&old)?;
            }
        }
        Ok(())
    }

    fn subscribe_unconfirmed(&mut self) -> Result<(), Error> {
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        let options = SubscriptionOptions {
            retain_as_published: true,
            retain_handling: RetainHandling::IfNew,
            ..SubscriptionOptions::from_qos(QoS::AtLeastOnce)
        };
        for entry in &mut self.unconfirmed {
            if entry.request.is_none() {
                entry.request = Some(connection.subscribe(entry.filter.as_str(), options)?);
            }
        }
        self.next_subscribe = Instant::now() + RESUBSCRIBE_INTERVAL;
        Ok(())
    }

    fn refusals(&self) -> impl Iterator<Item = &Unavailable> {
        self.unconfirmed
            .iter()
            .filter_map(|entry| entry.refusal.as_ref())
    }

    /// Returns whether the node's budget lets the source go on reading. A packet is charged in full
    /// before it is read, so that sources never wait for each other with half of one.
    fn resize_buffer(&mut self) -> Result<bool, Unavailable> {
        let packet_bytes = self.connection()?.large_packet_bytes();
        let bytes = self.batch_bytes + packet_bytes;
        let has_room = self.buffer.resize(bytes - bytes % SMALL_PACKET_BYTES);
        let allowed = if has_room { packet_bytes } else { 0 };
        self.connection()?.allow_large_packet(allowed);
        Ok(has_room)
    }

    /// Makes any progress on the connection. Cancel safe.
    async fn poll(&mut self) -> Result<(), Unavailable> {
        if !self.resize_buffer()? {
            let keeping_alive = self.connection()?.keep_alive();
            let has_failed = timeout(BUDGET_INTERVAL, keeping_alive).await.is_ok();
            if has_failed {
                return Err(Unavailable::new("connection lost while waiting for memory"));
            }
            return Ok(());
        }
        let progress = self.connection()?.next().await;
        match progress {
            Ok(Some(message)) => {
                self.batch_bytes +=
                    message.topic.len() + message.properties.len() + message.payload.len();
                self.unacknowledged.push_back(message);
                return Ok(());
            }
            Ok(None) => {
                if let Some(id) = self.connection()?.take_accepted() {
                    self.unconfirmed.retain(|entry| entry.request != Some(id));
                }
            }
            Err(Error::Refused {
                description,
                request: Some(id),
                ..
            }) => {
                let mut entries = self.unconfirmed.iter_mut();
                if let Some(entry) = entries.find(|entry| entry.request == Some(id)) {
                    entry.request = None;
                    entry.refusal = Some(Unavailable::new(description));
                }
            }
            Err(error) => return Err(error.into()),
        }
        if self.connection()?.is_idle() {
            // The removed filters are gone. A refused one may remain from an earlier connection.
            let topics = &self.bridge.settings.topics;
            self.subscribed = topics.iter().map(ToString::to_string).collect();
        }
        Ok(())
    }

    /// Waits for the responses to `update_subscriptions`. A resumed session can send any amount of
    /// messages ahead of them, in which case `receive` gets the remaining ones.
    async fn wait_for_responses(&mut self) -> Result<(), Unavailable> {
        let mut next_check = Instant::now() + self.start_wait;
        while !self.connection()?.is_idle() && !self.is_batch_full() {
            let polled = timeout_at(next_check, self.poll()).await;
            if let Ok(result) = polled {
                result?;
            } else if !self.unacknowledged.is_empty() || self.connection()?.is_receiving() {
                break;
            } else {
                next_check = Instant::now() + self.start_wait;
            }
        }
        Ok(())
    }

    /// Returns once there is a message, or `outage` has changed.
    async fn wait_for_message(&mut self) -> Result<(), Unavailable> {
        while self.unacknowledged.is_empty() {
            if Instant::now() >= self.next_subscribe {
                self.subscribe_unconfirmed()?;
            }
            let mut is_responsive = self.hears_within(PING_INTERVAL).await?;
            if !is_responsive {
                self.connection()?.ping();
                is_responsive = self.hears_within(PING_TIMEOUT).await?;
            }
            let outage = if is_responsive {
                self.refusals().next().cloned()
            } else if self.connection()?.awaits_allowance() {
                Some(Unavailable::new(
                    "a large message waits for memory that other sources of this node hold",
                ))
            } else {
                Some(Unavailable::new("the broker does not respond"))
            };
            if outage != self.outage {
                self.outage = outage;
                break;
            }
        }
        Ok(())
    }

    /// Polls until the broker has sent anything. Returns false if that takes longer than `limit`.
    async fn hears_within(&mut self, limit: Duration) -> Result<bool, Unavailable> {
        let deadline = Instant::now() + limit;
        let before = self.connection()?.received_bytes();
        while self.unacknowledged.is_empty() && self.connection()?.received_bytes() == before {
            let polled = timeout_at(deadline, self.poll()).await;
            let Ok(result) = polled else {
                // A large message may be arriving.
                return Ok(self.connection()?.received_bytes() > before);
            };
            result?;
        }
        Ok(true)
    }

    /// What identifies the message in another Quorate cluster, if anything does.
    fn remote_id(
        &self,
        message: &Message,
        remote_topic: &str,
        properties: UserProperties<'_>,
    ) -> Option<MessageId> {
        let is_quorate = self.connection.as_ref()?.cluster_id().is_some();
        if !is_quorate || self.bridge.settings.context.cluster_version < ORIGIN_SINCE_VERSION {
            return None;
        }
        if let Some(id) = MessageId::from_origin(properties, remote_topic, &message.payload) {
            return Some(id);
        }
        // In any other delivery, the offset and time would be the publisher's own properties.
        if self.reads_only_objects || object_topic(&message.topic).is_some() {
            return MessageId::from_object(properties, &message.topic);
        }
        None
    }

    fn convert(&self, message: &Message) -> Incoming {
        if let Some(Damage::Content(error)) = message.damage {
            return unpublishable(message, error);
        }
        let mut parsed = Vec::new();
        let mut rebuilt = Vec::new();
        let mut properties = parse_properties(&message.properties, &mut parsed).unwrap_or_default();
        // Brokers need not check this declaration, but a subscriber that does may disconnect.
        if properties.payload_is_utf8 == Some(true) && str::from_utf8(&message.payload).is_err() {
            properties.payload_is_utf8 = None;
        }
        // The subscription may be to a stream or queue of another cluster.
        let remote_topic = published_topic(&message.topic, properties.user_properties.iter());
        let topic = replace_prefix(
            remote_topic,
            self.bridge.remote_prefix,
            self.bridge.local_prefix,
        );
        let existing = properties.user_properties;
        let mut added = Vec::new();
        if let Some(guard) = &self.guard {
            let Some(marks) = guard.inbound(history_of(existing), remote_topic, &topic) else {
                return Incoming::Skipped;
            };
            added = marks;
        }
        if let Some(id) = self.remote_id(message, remote_topic, existing) {
            added.push((ORIGIN, id.to_origin(&topic, &message.payload)));
        }
        properties.user_properties = with_properties(existing, &added, &mut rebuilt);
        let mut encoded = Vec::new();
        write_properties(&properties, &mut encoded);
        let converted = IncomingMessage {
            topic,
            key: None,
            payload: message.payload.clone(),
            qos: message.qos,
            retain: message.retain && self.bridge.keeps_retain,
            properties: encoded,
            expiry_s: message.expiry_s,
        };
        match message.damage {
            Some(Damage::Metadata(error)) => Incoming::Invalid {
                reason: format!("{error}; a retry publishes it without its invalid properties"),
                message: converted,
            },
            _ => Incoming::Message(converted),
        }
    }
}

/// A dead letter without a topic, which no retry publishes.
fn unpublishable(message: &Message, error: DecodeError) -> Incoming {
    let kept = message.payload.len();
    let topic = &message.topic;
    Incoming::Invalid {
        reason: format!("{error}; kept {kept} bytes of the message to {topic:?}"),
        message: IncomingMessage {
            topic: String::new(),
            key: Some(topic.clone()),
            payload: message.payload.clone(),
            qos: message.qos,
            retain: false,
            properties: message.properties.clone(),
            expiry_s: message.expiry_s,
        },
    }
}

impl Source for MqttSource<'_> {
    fn start(&mut self) -> Attempt<'_, ()> {
        Box::pin(async move {
            self.update_subscriptions()?;
            self.wait_for_responses().await?;
            let refusal = self.refusals().next().cloned();
            // Nothing is lost by reconnecting, and some brokers load rights only then.
            let refuses_all = self.refusals().count() == self.bridge.settings.topics.len();
            if refuses_all && let Some(refusal) = &refusal {
                return Err(refusal.clone());
            }
            self.outage = refusal;
            Ok(())
        })
    }

    fn receive(&mut self) -> Attempt<'_, Vec<Incoming>> {
        Box::pin(async move {
            self.wait_for_message().await?;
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

    fn partial_outage(&self) -> Option<&Unavailable> {
        self.outage.as_ref()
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
                let connecting = self.bridge.dialer.connect(None, SMALL_PACKET_BYTES);
                connecting.await?.close().await?;
            }
            Ok(())
        })
    }
}
