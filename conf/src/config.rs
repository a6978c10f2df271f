//! The typed, validated configuration of a node. Each struct corresponds to one TOML section;
//! `examples/single.toml` documents every key and its default.
//!
//! A node is a *core* (a Raft member), a *replicant* (it serves MQTT clients from a copy of a
//! core's state), or both. A node that serves clients holds a *lease*, which it must keep renewing
//! with the Raft leader; if the lease expires, the leader marks the node down.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::timing::TimingProfile;

use crate::byte_size::ByteSize;
use crate::discovery_config::Discovery;
use crate::host_port::HostPort;
use crate::human_duration::HumanDuration;
use crate::listeners_config::ListenersConfig;
use crate::log_filter::LogFilter;
use crate::mqtt_config::MqttConfig;
use crate::pki::Pki;
use crate::problem::{ConfigError, Problem};
use crate::secret::Secret;

#[derive(Clone, Debug)]
pub struct Config {
    pub node: NodeConfig,
    pub cluster: ClusterConfig,
    pub transport: TransportConfig,
    pub broker: BrokerConfig,
    /// Has no enabled listeners on a core-only node.
    pub listeners: ListenersConfig,
    pub mqtt: MqttConfig,
    pub subscribe: SubscribeConfig,
    pub sessions: SessionsConfig,
    pub auth: AuthConfig,
    /// The HTTP API for operators.
    pub admin: AdminConfig,
    /// Diagnostic logging.
    pub log: LogConfig,
}

#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub name: NodeName,
    pub roles: Roles,
    pub data_dir: PathBuf,
    /// Shared secret that admits nodes to the cluster. A `file://` reference is already resolved.
    pub cookie: Option<Secret>,
    /// Join token that admits a replicant. A `file://` reference is already resolved.
    pub token: Option<Secret>,
}

#[derive(Clone, Debug)]
pub struct ClusterConfig {
    pub name: ClusterName,
    pub discovery: Discovery,
    /// Number of cores that must discover each other before they form a new cluster.
    pub bootstrap_expect: Option<u16>,
    /// How long a replicant may be down before it is removed from the cluster; `None` means never.
    pub autoclean: Option<HumanDuration>,
    /// How long a core may be down before it is removed from the cluster; `None` means never.
    pub autoclean_cores: Option<HumanDuration>,
    pub isolation: Isolation,
    /// How long a node that is cut off from the cluster keeps its clients connected under
    /// `Isolation::Fence`.
    pub isolation_grace: HumanDuration,
    /// Selects the default timeouts, or shorter ones for tests and local development.
    pub timing: TimingProfile,
}

/// How a node treats its clients while its lease may have expired. Other nodes may already have
/// taken over those clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Stop acknowledging messages and accepting new clients.
    Fence,
    /// Keep serving; acknowledged messages may be lost.
    Serve,
}

/// Node-to-node communication over QUIC.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// UDP address to listen on.
    pub bind: SocketAddr,
    /// Address that other nodes connect to. The port is never 0.
    pub advertise: HostPort,
    /// Operator-supplied certificates, used instead of those issued by the cluster's CA.
    pub pki: Option<Pki>,
    /// Per-peer overrides of the address that the peer advertises.
    pub dial: BTreeMap<NodeName, HostPort>,
}

#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// Number of threads that serve clients; `None` means one per CPU.
    pub threads: Option<NonZeroU16>,
}

#[derive(Clone, Debug)]
pub struct SubscribeConfig {
    /// Maximum time a SUBACK is delayed while the subscription propagates to all nodes.
    pub visibility_wait: HumanDuration,
}

/// Limits of the message log, in which cores store messages for persistent sessions.
#[derive(Clone, Debug)]
pub struct SessionsConfig {
    /// Approximate maximum size of the log on each core's disk. The oldest messages are dropped
    /// first.
    pub max_log_bytes: ByteSize,
    /// Messages older than this are dropped; `None` means no limit.
    pub max_message_age: Option<HumanDuration>,
    /// Maximum number of messages stored for one offline client. The oldest are dropped first.
    pub max_backlog_messages: Option<u32>,
    /// Maximum total size of the messages stored for one offline client.
    pub max_backlog_bytes: Option<ByteSize>,
    /// While a core has less free disk space, publishes that need the log are rejected.
    pub min_free_disk: ByteSize,
}

#[derive(Clone, Debug)]
pub struct AuthConfig {
    /// Whether clients may connect without a user name or certificate.
    pub allow_anonymous: bool,
    /// File of SCRAM-SHA-256 credentials. Loading the configuration checks only that the file can
    /// be read; the broker parses it.
    pub scram_users: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub struct AdminConfig {
    /// TCP address of the admin API.
    pub bind: SocketAddr,
}

#[derive(Clone, Debug)]
pub struct LogConfig {
    pub level: LogFilter,
    pub format: LogFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

impl Config {
    /// Fails if `stored`, the node name recorded in the data directory, differs from the configured
    /// name. A node cannot be renamed once it has data.
    pub fn check_stored_name(&self, stored: &NodeName) -> Result<(), ConfigError> {
        let configured = &self.node.name;
        if configured == stored {
            return Ok(());
        }
        let data_dir = self.node.data_dir.display();
        let problem = Problem::new(format!(
            "data directory {data_dir} belongs to `{stored}`, not `{configured}`; a node cannot \
             be renamed once it has data"
        ))
        .for_key("node.name")
        .with_hint(format!(
            "set node.name back to \"{stored}\", or use another node.data_dir"
        ));
        Err(problem.into())
    }
}

impl Isolation {
    pub const ALL: [Self; 2] = [Self::Fence, Self::Serve];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fence => "fence",
            Self::Serve => "serve",
        }
    }
}

impl LogFormat {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }
}
