//! Settings for discovery: how a node finds the addresses of the cluster's cores (its Raft
//! members).

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use crate::core_address::CoreAddress;
use crate::human_duration::HumanDuration;
use crate::secret::Secret;
use crate::server_url::ServerUrl;

/// The selected discovery strategy with its settings.
#[derive(Clone, Debug)]
pub enum Discovery {
    /// No discovery: an operator joins each core with `quorate node join`.
    Manual,
    /// A fixed list of cores.
    Static {
        seeds: Vec<CoreAddress>,
    },
    Dns(DnsConfig),
    Mcast(McastConfig),
    Etcd(EtcdConfig),
    K8s(K8sConfig),
}

/// The value of `cluster.discovery_strategy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscoveryStrategy {
    Manual,
    Static,
    Dns,
    Mcast,
    Etcd,
    K8s,
}

#[derive(Clone, Debug)]
pub struct DnsConfig {
    /// Name to resolve; never empty when this strategy is selected.
    pub name: String,
    pub record_type: DnsRecord,
    /// Transport port of the cores, used with A and AAAA records.
    pub port: u16,
    /// Name servers to query. If empty, the system's are used.
    pub servers: Vec<SocketAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsRecord {
    A,
    Aaaa,
    Srv,
}

#[derive(Clone, Debug)]
pub struct McastConfig {
    pub group: Ipv4Addr,
    /// A core listens on the first free port; queries are sent to all of them.
    pub ports: Vec<u16>,
    /// Address of the local interface; with 0.0.0.0 the system chooses.
    pub interface: Ipv4Addr,
    pub ttl: u8,
    /// Whether multicast packets also reach nodes on the same machine.
    pub loopback: bool,
}

#[derive(Clone, Debug)]
pub struct EtcdConfig {
    pub servers: Vec<ServerUrl>,
    /// Prefix of all etcd keys, without a trailing `/`.
    pub prefix: String,
    /// TTL of the etcd lease under which a core registers its address.
    pub node_ttl: HumanDuration,
    pub user: Option<String>,
    pub password: Option<Secret>,
    /// PEM file with the CA certificate that verifies the etcd servers.
    pub ca: Option<PathBuf>,
    /// PEM file with the client certificate to present to etcd; `key` holds its private key.
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub struct K8sConfig {
    pub apiserver: ServerUrl,
    /// The Kubernetes Service that selects the core pods.
    pub service_name: String,
    pub namespace: String,
    pub address_type: PodAddress,
    /// Domain suffix of pod DNS names; unused with [`PodAddress::Ip`].
    pub suffix: String,
    /// PEM file with the CA certificate that verifies the API server.
    pub ca: PathBuf,
    /// File that holds the service account token.
    pub token: PathBuf,
}

/// How a Kubernetes pod is addressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodAddress {
    Ip,
    /// `10-0-0-1.NAMESPACE.SUFFIX`.
    Dns,
    /// `HOSTNAME.SERVICE.NAMESPACE.SUFFIX`, for pods of a StatefulSet.
    Hostname,
}

impl Discovery {
    pub const fn strategy(&self) -> DiscoveryStrategy {
        match self {
            Self::Manual => DiscoveryStrategy::Manual,
            Self::Static { .. } => DiscoveryStrategy::Static,
            Self::Dns(_) => DiscoveryStrategy::Dns,
            Self::Mcast(_) => DiscoveryStrategy::Mcast,
            Self::Etcd(_) => DiscoveryStrategy::Etcd,
            Self::K8s(_) => DiscoveryStrategy::K8s,
        }
    }
}

impl DiscoveryStrategy {
    pub const ALL: [Self; 6] = [
        Self::Manual,
        Self::Static,
        Self::Dns,
        Self::Mcast,
        Self::Etcd,
        Self::K8s,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Manual => "manual",
            Self::Static => "static",
            Self::Dns => "dns",
            Self::Mcast => "mcast",
            Self::Etcd => "etcd",
            Self::K8s => "k8s",
        }
    }
}

impl DnsRecord {
    pub const ALL: [Self; 3] = [Self::A, Self::Aaaa, Self::Srv];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::A => "a",
            Self::Aaaa => "aaaa",
            Self::Srv => "srv",
        }
    }
}

impl PodAddress {
    pub const ALL: [Self; 3] = [Self::Ip, Self::Dns, Self::Hostname];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ip => "ip",
            Self::Dns => "dns",
            Self::Hostname => "hostname",
        }
    }
}
