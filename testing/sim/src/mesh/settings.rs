//! What the simulated nodes are configured to be.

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

use crate::mesh::machine::{PORT, address};
use crate::mesh::process::Process;
use crate::runtime::NodeContext;
use crate::tier::environment::environment;
use quorate_checkers::rng::Rng;

const CLUSTER: &str = "mesh";

/// Derived once: that takes longer than much of a run, as it should.
static COOKIE: LazyLock<CookieKey> = LazyLock::new(|| CookieKey::derive("simulated", CLUSTER));

pub fn core(process: &Process, neighbours: &Peers) -> NodeSettings {
    let machine = &process.machine;
    let snapshots = process.world.plan.snapshots;
    NodeSettings {
        name: machine.name(),
        roles: machine.roles,
        cluster_name: cluster_name(),
        advertise: vec![format!("{}:{PORT}", address(machine.id))],
        version: String::from("sim"),
        cookie: Some(COOKIE.clone()),
        pki: None,
        beginning: match machine.id {
            1 => BootstrapMode::Alone,
            _ => BootstrapMode::Told,
        },
        shards: 2,
        timing: Timing::DEFAULT,
        transport: transport(),
        environment: environment(),
        courier: Arc::new(neighbours.clone()),
        clients: Arc::new(|| None),
        planted: process.world.planted,
        tune: Box::new(move |config| CoreConfig {
            compaction: CompactionConfig {
                min_log_bytes: snapshots.min_log_bytes,
                tail_entries: snapshots.tail_entries,
                ..config.compaction
            },
            hash_seed: NodeContext::current().draw(Rng::draw),
            ..config
        }),
    }
}

pub fn replicant(process: &Process, neighbours: &Peers) -> ReplicantSettings {
    let machine = &process.machine;
    let cores = 1..=process.world.plan.cores;
    let seeds = cores.map(|it| format!("{}:{PORT}", address(it)));
    ReplicantSettings {
        name: machine.name(),
        cluster_name: cluster_name(),
        places: watch::channel(Some(seeds.collect())).1,
        advertise: vec![format!("{}:{PORT}", address(machine.id))],
        version: String::from("sim"),
        cookie: Some(COOKIE.clone()),
        token: None,
        pki: None,
        timing: Timing::DEFAULT,
        transport: transport(),
        environment: environment(),
        hash_seed: NodeContext::current().draw(Rng::draw),
        heed: Arc::new(BrokerObserver::new(neighbours.clone())),
        courier: Arc::new(neighbours.clone()),
        clients: Arc::new(|| None),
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
            carrier: ListenerTransport::TCP,
        }],
        authentication: AuthenticationConfig::default(),
        limits: Limits::default(),
        max_partial_packet_bytes: 1 << 20,
        max_sessions: 1_000,
        retained_bound: RetainedQuota {
            messages: 1_000,
            bytes: 1 << 20,
        },
        shared_strategy: SharedStrategy::RoundRobin,
        keeps_qos_0: false,
        threads: process.world.plan.reactors,
        server_reference: None,
        hash_seed: NodeContext::current().draw(Rng::draw),
        drain_timeout: Duration::from_secs(1),
        planted: process.world.planted,
    }
}

fn cluster_name() -> ClusterName {
    ClusterName::new(CLUSTER).unwrap_or_else(|error| panic!("{error}"))
}

fn transport() -> TransportConfig {
    TransportConfig {
        discovers_mtu: false,
        ..TransportConfig::default()
    }
}
