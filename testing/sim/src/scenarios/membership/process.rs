//! What each process of the membership scenario runs: a core, and the tasks that administer it and
//! generate load.

use std::sync::{Arc, LazyLock, MutexGuard};
use std::time::Duration;

use quorate_core::{BootstrapMode, CoreConfig, CoreNode, NodeSettings};
use quorate_transport::CookieKey;
use quorate_wiring::ClusterHandle;

use crate::engine::runtime::lock;
use crate::scenarios::membership::admin_client::AdminClient;
use crate::scenarios::membership::admin_state::AdminState;
use crate::scenarios::membership::discovery::FakeDiscovery;
use crate::scenarios::membership::log_workload::LogWorkload;
use crate::scenarios::membership::observer::Observer;
use crate::scenarios::membership::operator::Operator;
use crate::scenarios::membership::{Process, settings_workload};

/// Cluster name in runs that bootstrap through discovery.
const BOOTSTRAP_CLUSTER_NAME: &str = "together";

/// Cached because key derivation is deliberately slow.
static COOKIE: LazyLock<CookieKey> =
    LazyLock::new(|| CookieKey::derive("simulated", BOOTSTRAP_CLUSTER_NAME));

/// Runs the node, and returns its error if it fails.
pub(super) async fn run_node(process: Arc<Process>) -> String {
    let observer = Arc::new(Observer::new(Arc::clone(&process)));
    let node = match process.start_core(settings(&process), observer).await {
        Ok(node) => node,
        Err(error) => return error,
    };
    process.machine.set_node(ClusterHandle::Core(node.clone()));
    quorate_core::spawn(Operator::new(Arc::clone(&process), node.clone()).run());
    quorate_core::spawn(AdminClient::new(Arc::clone(&process), node.clone()).run());
    quorate_core::spawn(AdminClient::new(Arc::clone(&process), node.clone()).run_ca_rotations());
    quorate_core::spawn(settings_workload::run(Arc::clone(&process), node.clone()));
    LogWorkload::start(&process, &node);
    node.failed().await
}

/// Without discovery, each core starts as its own single-node cluster.
fn settings(process: &Process) -> NodeSettings {
    match process.world.plan.discovery {
        None => process.core_settings(&format!("sim{}", process.machine.id), adjust_config),
        Some(_) => NodeSettings {
            cookie: Some(COOKIE.clone()),
            bootstrap_mode: BootstrapMode::Discovery(Arc::new(FakeDiscovery::new(process))),
            ..process.core_settings(BOOTSTRAP_CLUSTER_NAME, adjust_config)
        },
    }
}

fn adjust_config(config: CoreConfig) -> CoreConfig {
    CoreConfig {
        propose_timeout: Duration::from_secs(3),
        // There are no sessions, and the workload trims the message log itself.
        trims_message_log: false,
        ..config
    }
}

impl Process {
    pub(super) fn admin(&self) -> MutexGuard<'_, AdminState> {
        lock(&self.world.state.admin)
    }

    pub(super) fn is_live_member(&self) -> bool {
        let node = self.machine.core_node().filter(|_| !self.is_dead());
        node.is_some_and(|node| self.is_in_target_cluster(&node))
    }

    /// Whether `node` is in the cluster that all machines are meant to join.
    pub(super) fn is_in_target_cluster(&self, node: &CoreNode) -> bool {
        let target = self.admin().target_cluster;
        let identity = node.identity();
        let cluster = identity.membership().map(|membership| membership.cluster);
        cluster.is_some() && cluster == target
    }
}
