//! The `[mqtt]` section: protocol limits and optional features for MQTT clients.

use crate::byte_size::ByteSize;
use crate::human_duration::HumanDuration;
use crate::shared_strategy::SharedStrategy;

/// Settings that apply to the clients of all listeners.
#[derive(Clone, Debug, PartialEq)]
pub struct MqttConfig {
    /// Maximum size of a packet from a client, header included. At most 268,435,460 bytes, the
    /// protocol's limit.
    pub max_packet_size: ByteSize,
    /// Maximum total size of the partially received packets of all clients on this node.
    pub max_partial_packet_bytes: ByteSize,
    /// Maximum number of sessions on this node, connected or not.
    pub max_sessions: u32,
    /// Maximum number of unacknowledged QoS 1 and 2 messages sent to one client. The client's
    /// Receive Maximum may lower it.
    pub max_inflight: u16,
    /// Maximum number of unacknowledged QoS 1 and 2 messages that one client may send.
    pub receive_maximum: u16,
    /// Maximum total size of the messages queued for one session.
    pub max_queue_bytes: ByteSize,
    /// Maximum number of messages queued for one session.
    pub max_queue_messages: u32,
    /// Whether QoS 0 messages are stored for offline persistent sessions.
    pub keep_qos_0: bool,
    /// Upper limit on the session expiry interval that clients request. Whole seconds.
    pub session_expiry_max: HumanDuration,
    /// Session expiry for MQTT 3.1.1 clients with Clean Session 0, which cannot request one. Whole
    /// seconds, at most `session_expiry_max`.
    pub session_expiry_v3: HumanDuration,
    /// A client is disconnected after being idle for this multiple of its keep-alive.
    pub keepalive_multiplier: f64,
    /// Server Keep Alive in seconds, which overrides the value that an MQTT 5 client requests.
    pub server_keepalive: Option<u16>,
    pub max_client_id_bytes: u16,
    pub max_topic_levels: u16,
    /// Number of topic aliases that a client may define; 0 disables them.
    pub max_topic_alias: u16,
    /// Maximum number of subscriptions of one client.
    pub max_subscriptions: u32,
    /// Maximum total size of one client's topic filters.
    pub max_subscription_bytes: ByteSize,
    /// Maximum number of retained messages in the whole cluster.
    pub max_retained_messages: u32,
    /// Maximum total size of the cluster's retained messages, including their topics.
    pub max_retained_bytes: ByteSize,
    /// 0, 1 or 2.
    pub max_qos: u8,
    /// Whether clients may publish retained messages.
    pub retain_available: bool,
    /// Whether clients may subscribe to filters that contain `+` or `#`.
    pub wildcard_subscription: bool,
    /// Whether clients may use shared subscriptions.
    pub shared_subscription: bool,
    /// How the member of a shared subscription that receives a message is chosen.
    pub shared_subscription_strategy: SharedStrategy,
    /// Prefix of the Response Information sent to MQTT 5 clients; the client ID is appended.
    pub response_prefix: Option<String>,
    /// Server Reference sent in DISCONNECT to point MQTT 5 clients to other servers.
    pub server_reference: Option<String>,
    /// Time allowed for closing client connections gracefully when the node stops.
    pub drain_timeout: HumanDuration,
}
