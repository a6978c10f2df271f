//! Configuration of the nodes in the full-cluster simulation: cores (Raft nodes), replicants (nodes
//! that copy the cluster state from a core) and their MQTT brokers.
//!
//! Each function configures one simulated `Process`. Its `world` is the state shared by the whole
//! run, including the *plan* (the run's parameters) and the *mutant* (an injected bug, if any).
//! `Peers` is the broker's handle to its links with other nodes. Hash seeds come from the simulated
//! node's seeded random number generator, which keeps runs reproducible.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_broker::{
    AuthenticationConfig, BrokerConfig, ListenerConfig, ListenerTransport, Peers, SharedStrategy,
};
use quorate_core::{BootstrapMode, NodeSettings};
use quorate_core::{CompactionConfig, CoreConfig};
use quorate_model::cluster::ClusterName;
use quorate_model::retained::RetainedQuota;
use quorate_model::timing::Timing;
use quorate_mqtt::limits::Limits;
use quorate_replicant::ReplicantSettings;
use quorate_transport::{CookieKey, TransportConfig};
use quorate_wiring::BrokerObserver;
use tokio::sync::watch;

use crate::full_cluster::machine::{PORT, address};
use crate::full_cluster::process::Process;
use crate::membership::environment::environment;
use crate::runtime::NodeContext;
use quorate_checkers::rng::Rng;

const CLUSTER_NAME: &str = "mesh";

/// Key derived from the *cookie*, the shared secret that admits nodes to the cluster. Cached
/// because key derivation is deliberately slow.
static COOKIE: LazyLock<CookieKey> = LazyLock::new(|| CookieKey::derive("simulated", CLUSTER_NAME));

pub fn core(process: &Process, peers: &Peers) -> NodeSettings {
    let machine = &process.machine;
    let snapshots = process.world.plan.snapshots;
    NodeSettings {
        name: machine.name(),
        roles: machine.roles,
        cluster_name: cluster_name(),
        advertise: vec![format!("{}:{PORT}", address(machine.id))],
        version: String::from("sim"),
        cookie: Some(COOKIE.clone()),
        // Use the cluster's built-in CA.
        pki: None,
        // Machine 1 forms the cluster; the others wait to be told to join it.
        bootstrap_mode: match machine.id {
            1 => BootstrapMode::SingleNode,
            _ => BootstrapMode::Manual,
        },
        // Partitions of the log that stores messages for persistent sessions.
        shards: 2,
        timing: Timing::DEFAULT,
        transport: transport(),
        // The transport's runtime, clock and randomness, all simulated.
        environment: environment(),
        // Receives the MQTT messages that other brokers forward to this one.
        forward_handler: Arc::new(peers.clone()),
        // The number of connected MQTT clients is not reported.
        client_count: Arc::new(|| None),
        mutant: process.world.mutant,
        adjust_config: Box::new(move |config| CoreConfig {
            // The Raft log size needed for a snapshot, and how many entries it leaves in the log.
            compaction: CompactionConfig {
                min_log_bytes: snapshots.min_log_bytes,
                tail_entries: snapshots.tail_entries,
                ..config.compaction
            },
            hash_seed: NodeContext::current().with_rng(Rng::next_u64),
            ..config
        }),
    }
}

pub fn replicant(process: &Process, peers: &Peers) -> ReplicantSettings {
    let machine = &process.machine;
    let cores = 1..=process.world.plan.cores;
    let core_addresses = cores.map(|core_id| format!("{}:{PORT}", address(core_id)));
    ReplicantSettings {
        name: machine.name(),
        cluster_name: cluster_name(),
        // A fixed list, so only the receiving end of the channel is kept.
        discovered_cores: watch::channel(Some(core_addresses.collect())).1,
        advertise: vec![format!("{}:{PORT}", address(machine.id))],
        version: String::from("sim"),
        cookie: Some(COOKIE.clone()),
        // The cookie admits the node, so it needs no join token.
        token: None,
        pki: None,
        timing: Timing::DEFAULT,
        transport: transport(),
        environment: environment(),
        hash_seed: NodeContext::current().with_rng(Rng::next_u64),
        // Tells the broker about changes to the cluster state.
        observer: Arc::new(BrokerObserver::new(peers.clone())),
        forward_handler: Arc::new(peers.clone()),
        client_count: Arc::new(|| None),
    }
}

pub fn broker(process: &Process) -> BrokerConfig {
    BrokerConfig {
        listeners: vec![ListenerConfig {
            name: String::from("simulated"),
            bind: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            max_connections: 1_000,
            max_connect_rate: None,
            first_packet_timeout: Duration::from_secs(5),
            max_bytes_rate: None,
            max_messages_rate: None,
            transport: ListenerTransport::TCP,
        }],
        authentication: AuthenticationConfig::default(),
        limits: Limits::default(),
        // The total memory for the partially received packets of all clients.
        max_partial_packet_bytes: 1 << 20,
        max_sessions: 1_000,
        retained_quota: RetainedQuota {
            messages: 1_000,
            bytes: 1 << 20,
        },
        shared_strategy: SharedStrategy::RoundRobin,
        // QoS 0 messages are not stored for persistent sessions.
        keep_qos_0: false,
        // A reactor is one event loop of the broker.
        threads: process.world.plan.reactors,
        server_reference: None,
        hash_seed: NodeContext::current().with_rng(Rng::next_u64),
        // How long clients get to receive their remaining packets when the broker stops.
        drain_timeout: Duration::from_secs(1),
        mutant: process.world.mutant,
    }
}

fn cluster_name() -> ClusterName {
    ClusterName::new(CLUSTER_NAME).unwrap_or_else(|error| panic!("{error}"))
}

fn transport() -> TransportConfig {
    TransportConfig {
        // The simulated network has no MTU.
        enable_mtu_discovery: false,
        ..TransportConfig::default()
    }
}
