//! Node configuration for the simulation that tests membership changes among cores, the nodes that
//! run Raft.
//!
//! The run's `plan`, generated from its seed, says whether the cores find each other through
//! discovery and form one cluster. Otherwise each starts as its own single-node cluster.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_core::{BootstrapMode, NodeSettings};
use quorate_core::{CompactionConfig, CoreConfig};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::Roles;
use quorate_model::timing::Timing;
use quorate_transport::{CookieKey, NoForwarding, TransportConfig};

use crate::membership::discovery::FakeDiscovery;
use crate::membership::environment::environment;
use crate::membership::machine::PORT;
use crate::membership::process::Process;
use crate::runtime::NodeContext;
use quorate_checkers::rng::Rng;

/// Cluster name in runs that bootstrap through discovery.
const BOOTSTRAP_CLUSTER_NAME: &str = "together";

/// Key derived from the cluster's shared secret (here "simulated"), which admits nodes without a
/// join token. Cached because key derivation is deliberately slow.
static COOKIE: LazyLock<CookieKey> =
    LazyLock::new(|| CookieKey::derive("simulated", BOOTSTRAP_CLUSTER_NAME));

/// Returns the settings for `process`, one run of a node on a simulated machine.
pub fn node_settings(process: &Process) -> NodeSettings {
    let machine = &process.machine;
    let discovery = process.world.plan.discovery.as_ref();
    let name = match discovery {
        Some(_) => BOOTSTRAP_CLUSTER_NAME.to_owned(),
        None => format!("sim{}", machine.id),
    };
    let snapshots = process.world.plan.snapshots;
    NodeSettings {
        name: machine.name(),
        roles: Roles::Core,
        cluster_name: ClusterName::new(name).unwrap_or_else(|error| panic!("{error}")),
        advertise: vec![format!("{}:{PORT}", machine.address())],
        version: String::from("sim"),
        cookie: discovery.map(|_| COOKIE.clone()),
        // No external certificates: the cluster's own certificate authority issues them.
        pki: None,
        bootstrap_mode: match discovery {
            Some(_) => BootstrapMode::Discovery(Arc::new(FakeDiscovery::new(process))),
            None => BootstrapMode::SingleNode,
        },
        // The number of shards of the message log, which stores MQTT messages.
        shards: 1,
        timing: Timing::DEFAULT,
        transport: TransportConfig {
            // The simulated network has no MTU.
            enable_mtu_discovery: false,
            ..TransportConfig::default()
        },
        // The simulated runtime, clock and randomness for the transport.
        environment: environment(),
        // These nodes have no MQTT broker, so they forward nothing and have no client count.
        forward_handler: Arc::new(NoForwarding),
        client_count: Arc::new(|| None),
        // The deliberate bug, if any, that this run must detect.
        mutant: process.world.plan.mutant,
        adjust_config: Box::new(move |config| CoreConfig {
            propose_timeout: Duration::from_secs(3),
            compaction: CompactionConfig {
                // The size that the Raft log must reach before a snapshot is built.
                min_log_bytes: snapshots.min_log_bytes,
                // The number of Raft entries kept in the log after a snapshot.
                tail_entries: snapshots.tail_entries,
                ..config.compaction
            },
            // No size limit for the message log: this simulation has no sessions, and its workload
            // trims that log itself.
            max_log_bytes: None,
            // Seeds the state's hash index, from the node's deterministic random stream.
            hash_seed: NodeContext::current().with_rng(Rng::next_u64),
            ..config
        }),
    }
}
