//! The configuration of a node, read and checked.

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
    /// None on a node that is a core alone.
    pub listeners: ListenersConfig,
    pub mqtt: MqttConfig,
    pub subscribe: SubscribeConfig,
    pub sessions: SessionsConfig,
    pub auth: AuthConfig,
    pub admin: AdminConfig,
    pub log: LogConfig,
}

#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub name: NodeName,
    pub roles: Roles,
    pub data_dir: PathBuf,
    /// Already read from its file, if it names one.
    pub cookie: Option<Secret>,
    /// By which a replicant is let in; the same.
    pub token: Option<Secret>,
}

#[derive(Clone, Debug)]
pub struct ClusterConfig {
    pub name: ClusterName,
    pub discovery: Discovery,
    /// With how many cores a cluster is formed.
    pub bootstrap_expect: Option<u16>,
    /// How long a replicant may be down until it is forgotten.
    pub autoclean: Option<HumanDuration>,
    /// The same for a core.
    pub autoclean_cores: Option<HumanDuration>,
    pub isolation: Isolation,
    /// How long a node that was cut off from the others keeps its clients.
    pub isolation_grace: HumanDuration,
    pub timing: TimingProfile,
}

/// What a node does with its clients while the cluster may have given them to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// It acknowledges nothing and lets nobody in.
    Fence,
    /// It goes on, and what it acknowledges may get lost.
    Serve,
}

#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// UDP.
    pub bind: SocketAddr,
    /// What others connect to; its port is never 0.
    pub advertise: HostPort,
    /// Certificates of one's own instead of the cluster's.
    pub pki: Option<Pki>,
    /// Peers to be reached elsewhere than where they advertise.
    pub dial: BTreeMap<NodeName, HostPort>,
}

#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// That serve clients; `None` for as many as the machine has.
    pub threads: Option<NonZeroU16>,
}

#[derive(Clone, Debug)]
pub struct SubscribeConfig {
    /// How long SUBACK may be held back until all nodes know the
    /// subscription.
    pub visibility_wait: HumanDuration,
}

/// What the cluster keeps for clients that are away.
#[derive(Clone, Debug)]
pub struct SessionsConfig {
    /// What messages may take on a core's disk, about. The oldest go first.
    pub max_log_bytes: ByteSize,
    /// Messages that are older go, too.
    pub max_message_age: Option<HumanDuration>,
    /// Of what waits for one client that is away, the oldest go as well. By count, and by size.
    pub max_backlog_messages: Option<u32>,
    pub max_backlog_bytes: Option<ByteSize>,
    /// With less room on the disk of a core, publishers of further ones are refused.
    pub min_free_disk: ByteSize,
}

#[derive(Clone, Debug)]
pub struct AuthConfig {
    /// Whether clients may connect that show neither a name nor a certificate.
    pub allow_anonymous: bool,
    /// The file with the users of SCRAM-SHA-256. It can be read; what is in
    /// it, the broker checks.
    pub scram_users: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub struct AdminConfig {
    /// TCP.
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
    /// A node's name cannot change once the node has data: `stored` is the
    /// name that was found in them.
    pub fn check_stored_name(&self, stored: &NodeName) -> Result<(), ConfigError> {
        let configured = &self.node.name;
        if configured == stored {
            return Ok(());
        }
        let data_dir = self.node.data_dir.display();
        let problem = Problem::new(format!(
            "the data in {data_dir} are those of `{stored}`, not of `{configured}`; \
             a node's name is fixed once it has data"
        ))
        .about("node.name")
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
