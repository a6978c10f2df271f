//! The `[mqtt]` section.

use std::num::NonZeroU16;

use quorate_model::access::{Tenants, UserName};
use quorate_model::retained::QoS;
use quorate_model::routing::affinity::Affinity;
use quorate_model::topic::name::TopicName;
use toml::Value;

use super::declare::section;
use crate::diagnostics::Problem;
use crate::value::byte_size::ByteSize;
use crate::value::human_duration::HumanDuration;
use crate::value::syntax::{
    Syntax, ValueType, boolean, duration, float, integer, keywords, list, one_of, size, string,
    whole_seconds,
};
use crate::value::user_limit::UserLimit;

/// The protocol's limit: a five-byte fixed header plus the largest Remaining Length.
const MAX_PACKET_SIZE: u64 = 5 + 268_435_455;
/// With smaller packets, the broker could not report an error to a client.
const MIN_PACKET_SIZE: u64 = 20;
/// Upper bound for the keys that limit memory use.
const MAX_MEMORY_BYTES: u64 = 1 << 40;
/// MQTT requires every server to accept client IDs of this length.
const MIN_CLIENT_ID_BYTES: u32 = 23;
/// Each in-flight message needs a packet ID, and the upper half of the IDs is reserved for messages
/// that persistent sessions read from replicated storage.
pub(super) const MAX_INFLIGHT: u32 = i16::MAX as u32;
/// Maximum length of an MQTT UTF-8 string.
const MAX_STRING_BYTES: usize = u16::MAX as usize;
/// Keeps response topics (this prefix plus a client ID) at a reasonable length.
const MAX_RESPONSE_PREFIX_BYTES: usize = 1024;

section! {
    /// Protocol limits and optional features, for the clients of all listeners.
    #[derive(PartialEq)]
    pub struct MqttConfig {
        /// Maximum size of a packet from a client, including its header. From 20 to 268435460
        /// bytes.
        #[key(size(MIN_PACKET_SIZE..=MAX_PACKET_SIZE), default = "1MB", live = true)]
        pub max_packet_size: ByteSize,

        /// Maximum total size of the partially received packets of all clients on this node. Above
        /// it, the client with the most buffered bytes is disconnected. Each QUIC listener may
        /// buffer as much again for its clients with several streams, plus 1MB for each of them.
        #[key(size(1..=MAX_MEMORY_BYTES), default = "1GB")]
        pub max_partial_packet_bytes: ByteSize,

        /// Maximum number of sessions on this node, including the offline ones in its memory. At
        /// the limit, a client that has no session here is accepted only if its session ends with
        /// its connection. "auto" is one per 4KB of node.max_memory, and at least a million.
        #[key(integer(1..=u32::MAX).or_auto(), default = "auto", live = true)]
        pub max_sessions: Option<u32>,

        /// Number of offline persistent sessions that this node keeps in memory, so that they
        /// resume faster. Older ones are stored only on the cores, and lose nothing.
        #[key(integer(0..=u32::MAX), default = 10000, live = true)]
        pub max_offline_sessions: u32,

        /// Maximum number of unacknowledged QoS 1 and 2 messages sent to one client (1 to 32767).
        /// An MQTT 5 client can lower it with its Receive Maximum. "auto" is that Receive Maximum,
        /// up to 1024 at QoS 2. For a client without one, it is 1024, or 32 at QoS 2.
        #[key(integer(1..=MAX_INFLIGHT).or_auto(), default = "auto", live = true)]
        pub max_inflight: Option<NonZeroU16>,

        /// Overrides `max_inflight`, and that of the listener, for the clients of these users. The
        /// first matching `USER=NUMBER` applies. A name may end with `*`. It is in the default
        /// tenant, unless it is written `TENANT:NAME`.
        #[key(
            list("limit", string(user_inflight)),
            example = ["telegraf=5000", "sensor-*=8"],
            live = true
        )]
        pub max_inflight_by_user: Vec<UserLimit>,

        /// Number of QoS 2 messages that a persistent session may have in flight beyond
        /// `max_inflight`, because the client has sent PUBREC and the broker holds the PUBREL until
        /// the cluster has recorded that. Set it to 0 for MQTT 3.1.1 clients that can track only
        /// `max_inflight` packet IDs. An MQTT 5 client's Receive Maximum is never exceeded.
        #[key(integer(0..=1024), default = 256, live = true)]
        pub max_held_pubrels: u16,

        /// Maximum memory for tracking and retransmitting the unacknowledged messages sent to one
        /// client. Further messages wait in its queue. One message may exceed it.
        #[key(size(1..=MAX_MEMORY_BYTES), default = "4MB", live = true)]
        pub max_inflight_bytes: ByteSize,

        /// Maximum number of unacknowledged QoS 1 and 2 messages that one MQTT 5 client may send (1
        /// to 65535). Sent to the client as the server's Receive Maximum. A bridge from another
        /// Quorate cluster gets 16 times as much.
        #[key(integer(1..=65535), default = 1024, live = true)]
        pub receive_maximum: NonZeroU16,

        /// Maximum total size of the messages queued in memory for one session. When the queue is
        /// full, QoS 0 messages are dropped first. QoS 1 and 2 messages for a persistent session
        /// wait in the message log instead.
        #[key(size(1..=MAX_MEMORY_BYTES), default = "1MB", live = true)]
        pub max_queue_bytes: ByteSize,

        /// Maximum number of messages queued in memory for one session. When the queue is full, QoS
        /// 0 messages are dropped first. QoS 1 and 2 messages for a persistent session wait in the
        /// message log instead.
        #[key(integer(1..=u32::MAX), default = 10000, live = true)]
        pub max_queue_messages: u32,

        /// Whether QoS 0 messages are stored for persistent sessions, as QoS 1 and 2 messages are.
        /// Use the same value on all nodes.
        #[key(boolean(), default = false)]
        pub keep_qos_0: bool,

        /// Longest time that a session may outlive its connection, in whole seconds. Longer Session
        /// Expiry Intervals requested by clients are reduced to this value.
        #[key(string(whole_seconds), default = "7d", live = true)]
        pub session_expiry_max: HumanDuration,

        /// Session expiry for MQTT 3.1.1 clients that connect with Clean Session 0, since they
        /// cannot request one. Whole seconds, at most mqtt.session_expiry_max. The default is
        /// mqtt.session_expiry_max.
        #[key(string(whole_seconds), default = "7d", example = "1d", live = true)]
        pub session_expiry_v3: HumanDuration,

        /// A client is disconnected after sending nothing for this multiple of its keep-alive
        /// interval. From 1 to 10.
        #[key(float(1.0..=10.0), default = 1.5)]
        pub keepalive_multiplier: f64,

        /// Keep-alive interval imposed on MQTT 5 clients, such as "60s", or "off" to use the one
        /// they request. Whole seconds, at most 65535s. Older clients always use their own.
        #[key(u16_seconds().or_off(), default = "off", live = true)]
        pub server_keepalive: Option<u16>,

        /// Maximum length of a client ID in bytes, from 23 to 65535.
        #[key(integer(MIN_CLIENT_ID_BYTES..=65535), default = 1024, live = true)]
        pub max_client_id_bytes: u16,

        /// Maximum number of levels in a topic name or filter; "a/b" has two. A wildcard filter
        /// with more than 8 levels is also limited to 2KB.
        #[key(integer(1..=65535), default = 128)]
        pub max_topic_levels: u16,

        /// Number of topic aliases that an MQTT 5 client may define. 0 disables them.
        #[key(integer(0..=65535), default = 64, live = true)]
        pub max_topic_alias: u16,

        /// Maximum number of subscriptions per client. A session moves to another node, or ends, in
        /// one step, which delays other clients in proportion to its subscriptions.
        #[key(integer(1..=u32::MAX), default = 10000, live = true)]
        pub max_subscriptions: u32,

        /// Maximum total size of one client's topic filters. Its shared subscriptions are also
        /// limited to 10,240, and their group names to 320KB in total. A persistent session is
        /// limited to 10MB even if this is higher.
        #[key(size(1..=MAX_MEMORY_BYTES), default = "1MB", live = true)]
        pub max_subscription_bytes: ByteSize,

        /// Maximum number of distinct shapes among one client's wildcard filters. A shape is a
        /// filter's number of levels and the positions of its wildcards: "a/+/b" and "c/+/d" have
        /// the same one. A message matches at most one filter of each shape.
        #[key(integer(1..=u32::MAX), default = 128, live = true)]
        pub max_filter_shapes: u32,

        /// Whether topics, topic filters and the text properties of messages may contain control
        /// characters and Unicode non-characters. Some clients, such as mosquitto_sub, drop their
        /// connection when they receive one.
        #[key(boolean(), default = false)]
        pub allow_control_characters: bool,

        /// Whether client IDs, and the topics and text properties of messages, may contain U+FEFF,
        /// the byte order mark. MQTT allows it, but Paho Python and aiomqtt drop their connection
        /// when they receive one in a property. Payloads are not checked.
        #[key(boolean(), default = true, live = true)]
        pub allow_byte_order_mark: bool,

        /// Time allowed for closing client connections gracefully when the node stops.
        #[key(duration(), default = "10s")]
        pub drain_timeout: HumanDuration,

        /// How often this node publishes its statistics under `$SYS/broker/`, or "off".
        #[key(duration().or_off(), default = "10s")]
        pub sys_interval: Option<HumanDuration>,

        /// Highest QoS level that clients may use: 0, 1 or 2.
        #[key(qos(), default = 2, live = true)]
        pub max_qos: QoS,

        /// Whether clients may publish retained messages.
        #[key(boolean(), default = true, live = true)]
        pub retain_available: bool,

        /// Whether clients may subscribe to filters that contain the wildcards + or #.
        #[key(boolean(), default = true, live = true)]
        pub wildcard_subscription: bool,

        /// Whether clients may use shared subscriptions ($share/GROUP/FILTER).
        #[key(boolean(), default = true, live = true)]
        pub shared_subscription: bool,

        /// How the member of a shared subscription that receives a message is chosen: "random",
        /// "round_robin", "sticky" (the same member while it is available), "local" (prefer members
        /// on the node that received the message), "hash_clientid" (by the publisher's client ID)
        /// or "hash_topic" (by topic).
        #[key(one_of(SharedStrategy::ALL, SharedStrategy::as_str), default = "round_robin")]
        pub shared_subscription_strategy: SharedStrategy,

        /// Prefix of the Response Information sent to MQTT 5 clients that request it, for use in
        /// response topics. The client ID is appended. By default, none is sent.
        #[key(string(response_prefix).optional(), example = "response/", live = true)]
        pub response_prefix: Option<String>,

        /// Server Reference sent to MQTT 5 clients that the node sends away, as in a drain,
        /// naming other servers to use. By default, none is sent.
        #[key(
            string(server_reference).optional(),
            example = "broker2.example.org:1883",
            live = true
        )]
        pub server_reference: Option<String>,
    }
}

keywords! {
    /// Selects the member of a shared subscription group that receives a message.
    pub enum SharedStrategy {
        Random = "random",
        RoundRobin = "round_robin",
        /// The same member as last time, for as long as it is available.
        Sticky = "sticky",
        /// Prefers members on the node that received the message.
        Local = "local",
        /// By hash of the publisher's client ID.
        HashClientId = "hash_clientid",
        HashTopic = "hash_topic",
    }
}

impl SharedStrategy {
    /// Returns whether the strategy ties a message to a particular member.
    #[inline]
    pub const fn has_affinity(self) -> bool {
        self.affinity().is_some()
    }

    /// Returns which messages must go to the same member: those of one publisher, those on one
    /// topic, or all messages of the group. `None` if any member may receive any message.
    #[inline]
    pub const fn affinity(self) -> Option<Affinity> {
        match self {
            Self::HashClientId => Some(Affinity::Publisher),
            Self::HashTopic => Some(Affinity::Topic),
            Self::Sticky => Some(Affinity::Group),
            Self::Random | Self::RoundRobin | Self::Local => None,
        }
    }
}

fn qos() -> Syntax<QoS> {
    integer::<u8>(0..=2).map(|level| match level {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    })
}

fn u16_seconds() -> Syntax<u16> {
    let parse = |text: &str| -> Result<u16, Problem> {
        let duration = whole_seconds(text)?;
        u16::try_from(duration.get().as_secs()).map_err(|_| {
            Problem::new(format!(
                "{duration} is more than 65535s, the maximum that MQTT can encode"
            ))
        })
    };
    Syntax::scalar(ValueType::String, parse, |seconds: &u16| {
        Value::from(format!("{seconds}s"))
    })
}

fn response_prefix(text: &str) -> Result<String, Problem> {
    let is_too_long = text.len() > MAX_RESPONSE_PREFIX_BYTES;
    if TopicName::new(text).is_err() || is_too_long || text.contains(char::is_control) {
        return Err(Problem::new(format!(
            "must be a topic prefix of 1 to {MAX_RESPONSE_PREFIX_BYTES} bytes without `+` or `#`"
        ))
        .with_hint("use a value such as \"response/\", to which the client ID is appended"));
    }
    Ok(text.to_owned())
}

fn server_reference(text: &str) -> Result<String, Problem> {
    if text.is_empty() || text.len() > MAX_STRING_BYTES || text.contains(char::is_control) {
        return Err(Problem::new(format!(
            "must be a single line of 1 to {MAX_STRING_BYTES} bytes"
        ))
        .with_hint("list other servers, such as \"broker2.example.org:1883\""));
    }
    Ok(text.to_owned())
}

impl MqttConfig {
    /// The limit for a client of `user`, on a listener whose own `max_inflight` is `of_listener`.
    pub fn max_inflight_for(
        &self,
        user: Option<&UserName>,
        of_listener: Option<NonZeroU16>,
        tenants: &Tenants,
    ) -> Option<NonZeroU16> {
        let mut entries = self.max_inflight_by_user.iter();
        match user.and_then(|user| entries.find(|entry| entry.matches(user, tenants))) {
            Some(entry) => Some(entry.limit),
            None => of_listener.or(self.max_inflight),
        }
    }
}

fn user_inflight(text: &str) -> Result<UserLimit, Problem> {
    UserLimit::parse(text, &(1..=MAX_INFLIGHT))
}
