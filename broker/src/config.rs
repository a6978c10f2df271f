//! Broker configuration: listeners, authentication, limits and the shared subscription strategy.

mod transport;

use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::PathBuf;
use std::time::Duration;

use quorate_model::retained::RetainedQuota;
use quorate_model::routing::affinity::Affinity;
use quorate_mqtt::limits::Limits;
pub use transport::{ListenerTransport, WebSocketConfig};

#[derive(Clone, Debug)]
pub struct BrokerConfig {
    pub listeners: Vec<ListenerConfig>,
    pub authentication: AuthenticationConfig,
    /// The MQTT limits for each client, such as packet and queue sizes.
    pub limits: Limits,
    /// The total memory for partially received packets of all connected clients. Above this limit,
    /// the client that buffers the most is disconnected.
    pub max_partial_packet_bytes: usize,
    /// The maximum number of sessions on this node, online or offline. At the limit, a client that
    /// needs a new session with a non-zero expiry interval is refused.
    pub max_sessions: usize,
    /// The cluster-wide limit on retained messages.
    pub retained_quota: RetainedQuota,
    pub shared_strategy: SharedStrategy,
    /// Whether QoS 0 messages for persistent sessions are also stored in the replicated message
    /// log. Must be the same on all nodes.
    pub keep_qos_0: bool,
    /// The number of reactor (event loop) threads that serve clients.
    pub threads: usize,
    /// The Server Reference sent to MQTT 5 clients that are disconnected because this broker is
    /// stopping.
    pub server_reference: Option<Box<str>>,
    /// Seeds the hash tables, so that clients cannot choose colliding topics or client IDs.
    pub hash_seed: u64,
    /// How long clients get to receive their remaining packets when the broker stops.
    pub drain_timeout: Duration,
}

#[derive(Clone, Debug)]
pub struct ListenerConfig {
    /// The name in the configuration, such as `tcp.default`.
    pub name: String,
    pub bind: SocketAddr,
    pub max_connections: usize,
    /// New connections per second; the excess waits in the accept queue. `None` is unlimited.
    pub max_connect_rate: Option<NonZeroU32>,
    /// The time allowed from accepting a socket to a complete CONNECT. It includes the PROXY
    /// header, the TLS and WebSocket handshakes, and any authentication exchange after CONNECT.
    pub first_packet_timeout: Duration,
    /// Bytes per second read from one connection; the excess stays unread. `None` is unlimited.
    pub max_bytes_rate: Option<NonZeroU64>,
    /// PUBLISH packets per second from one connection; the excess is delayed. `None` is unlimited.
    pub max_messages_rate: Option<NonZeroU32>,
    pub transport: ListenerTransport,
}

/// How clients are authenticated.
#[derive(Clone, Debug)]
pub struct AuthenticationConfig {
    /// Whether clients may connect without credentials.
    pub allow_anonymous: bool,
    /// The user file for SCRAM-SHA-256 and plain password authentication, in the format of
    /// [`user_line`](crate::user_line). Without it no password can be verified, and user names are
    /// ignored.
    pub scram_users: Option<PathBuf>,
}

impl Default for AuthenticationConfig {
    fn default() -> Self {
        Self {
            allow_anonymous: true,
            scram_users: None,
        }
    }
}

/// How to choose which member of a shared subscription receives a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SharedStrategy {
    Random,
    #[default]
    RoundRobin,
    /// The same member for as long as it stays connected.
    Sticky,
    /// Prefers members on the publisher's node, round-robin among them.
    Local,
    /// Chooses by a hash of the publisher's client ID.
    HashClientId,
    HashTopic,
}

impl SharedStrategy {
    /// Returns whether the strategy ties a message to a particular member.
    pub(crate) const fn has_affinity(self) -> bool {
        self.affinity().is_some()
    }

    /// Returns which messages must go to the same member: those of one publisher, those on one
    /// topic, or all messages of the group. `None` if any member may receive any message.
    pub(crate) const fn affinity(self) -> Option<Affinity> {
        match self {
            Self::HashClientId => Some(Affinity::Publisher),
            Self::HashTopic => Some(Affinity::Topic),
            Self::Sticky => Some(Affinity::Group),
            Self::Random | Self::RoundRobin | Self::Local => None,
        }
    }
}
