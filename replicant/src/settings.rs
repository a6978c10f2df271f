//! What a replicant is started with, and why it may fail to start.

use std::sync::Arc;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::zone::Zone;
use quorate_model::timing::Timing;
use quorate_transport::{
    CookieKey, Credentials, Environment, ForwardHandler, JoinToken, TransportConfig,
};
use tokio::sync::watch;

use crate::observer::ViewObserver;
use crate::platform::DiskError;

/// The configuration and callbacks that a replicant starts with.
pub struct ReplicantSettings {
    pub name: NodeName,
    pub cluster_name: ClusterName,
    /// The `host:port` addresses at which cores may be found. `None` until discovery has a result.
    pub discovered_cores: watch::Receiver<Option<Vec<String>>>,
    pub advertise: Vec<String>,
    pub version: String,
    /// The memory that the node may use, if it is known. It bounds the default quotas.
    pub memory_limit: Option<u64>,
    pub zone: Option<Zone>,
    /// The cores' shared secret. Used only without `token` and `replicant_secret`.
    pub cookie: Option<CookieKey>,
    /// The shared secret that admits replicants. Used only without `token`.
    pub replicant_secret: Option<CookieKey>,
    pub token: Option<JoinToken>,
    /// Credentials from an external PKI, used instead of those issued by the cluster's CA.
    pub pki: Option<Credentials>,
    pub timing: Timing,
    pub transport: TransportConfig,
    /// The runtime, clock and DNS resolver, which the simulator replaces.
    pub environment: Environment,
    /// Seeds the hash tables of the view.
    pub hash_seed: u64,
    pub observer: Arc<dyn ViewObserver>,
    /// Receives the messages that other brokers forward to this node.
    pub forward_handler: Arc<dyn ForwardHandler>,
    /// Describes what keeps this node's broker from serving its clients.
    pub broker_problems: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    /// Returns the number of connected MQTT clients, or `None` if the broker has not started.
    pub client_count: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
}

#[derive(Debug, thiserror::Error)]
pub enum ReplicantError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(
        "node.name is {configured}, but the data directory belongs to node {stored}; \
         a node cannot be renamed"
    )]
    NameMismatch {
        stored: NodeName,
        configured: NodeName,
    },
    #[error(
        "cluster.name is {configured}, but this node is a member of cluster {stored}; \
         a cluster cannot be renamed"
    )]
    ClusterMismatch {
        stored: ClusterName,
        configured: ClusterName,
    },
    #[error("failed to generate the node key: {0}")]
    Key(String),
    /// The message starts with the configuration key to set, `node.token`.
    #[error("node.token: a replicant needs a join token or node.replicant_secret to join")]
    MissingCredentials,
}
