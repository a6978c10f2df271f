//! The parts of a node that keep state of its cluster: the broker, the connectors' workers and the
//! admin API's background work.
//!
//! A core can change its cluster while the process runs. They are then stopped and built anew, as
//! by a restart, and the core waits for the stop. See `docs/design/membership.md`.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quorate_admin::api::Problem;
use quorate_broker::Peers;
use quorate_conf::Isolation;
use quorate_core::Tenure;
use quorate_wiring::{ClusterHandle, evict_clients_when_isolated, run_fencing};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::admin::{self, LocalNode};
use crate::live_config::LiveConfig;
use crate::mqtt;
use crate::process::NodeRuntimes;

/// How long shutdown waits for clients to be disconnected after a fatal error of the core or
/// replicant.
const FAILED_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Services<'a> {
    node: Arc<LocalNode>,
    live_config: Arc<LiveConfig>,
    peers: Peers,
    runtimes: &'a NodeRuntimes,
    /// `None` while a core is in no cluster.
    running: Option<Running>,
}

struct Running {
    admin_tasks: JoinSet<()>,
    /// These outlast the broker, whose drain depends on the lease.
    fencing_tasks: JoinSet<()>,
    mqtt: JoinHandle<Result<(), Problem>>,
    stop_mqtt: watch::Sender<bool>,
    /// `None` on a replicant.
    tenure: Option<Tenure>,
}

impl<'a> Services<'a> {
    /// The lease of `peers` must have been set to expired.
    pub(crate) const fn new(
        node: Arc<LocalNode>,
        live_config: Arc<LiveConfig>,
        peers: Peers,
        runtimes: &'a NodeRuntimes,
    ) -> Self {
        Self {
            node,
            live_config,
            peers,
            runtimes,
            running: None,
        }
    }

    /// Runs the services in one cluster after another. Returns only if the broker fails.
    pub(crate) async fn run(&mut self) -> Problem {
        loop {
            let tenure = match &self.node.cluster {
                ClusterHandle::Core(core) => Some(core.hold_tenure().await),
                ClusterHandle::Replicant(_) => None,
            };
            let started = self.start(tenure);
            let running = self.running.insert(started);
            tokio::select! {
                exit = &mut running.mqtt => return mqtt::exit_problem(exit),
                () = ending(running.tenure.as_mut()) => {}
            }
            tracing::info!("no longer in this cluster; disconnecting any clients");
            running.stop(&self.node, true).await;
            running.admin_tasks.shutdown().await;
            running.fencing_tasks.shutdown().await;
            self.peers.detach();
            tokio::task::block_in_place(|| self.live_config.detach());
            self.node.forget_cluster();
            // Lets the core go on.
            self.running = None;
        }
    }

    /// Follows a cancelled or finished [`Self::run`]. `is_planned` is false after a fatal error.
    pub(crate) async fn stop(self, is_planned: bool) {
        if let Some(mut running) = self.running {
            running.stop(&self.node, is_planned).await;
        }
    }

    fn start(&self, tenure: Option<Tenure>) -> Running {
        let node = &self.node;
        let cluster = &node.cluster;
        let peers = &self.peers;
        if let Some(runtime) = &self.runtimes.connectors {
            admin::start_workers(node, runtime.handle());
        }
        // Boxed tasks share one copy of tokio's task code.
        let mut admin_tasks = JoinSet::new();
        admin_tasks.spawn(admin::collect_stats(Arc::clone(node)).boxed());
        admin_tasks.spawn(admin::watch_lone_stall(Arc::clone(node)).boxed());
        admin_tasks.spawn(admin::run_rebalances(Arc::clone(node)).boxed());
        admin_tasks.spawn(admin::run_tenant_deletions(Arc::clone(node)).boxed());
        admin_tasks.spawn(admin::run_relocations(Arc::clone(node)).boxed());
        if matches!(cluster, ClusterHandle::Replicant(_)) {
            admin_tasks.spawn(admin::await_files_of_cores(Arc::clone(node)).boxed());
        }

        let threads = self.runtimes.cluster.handle();
        let mut fencing_tasks = JoinSet::new();
        // The operator may choose to keep serving without a lease, at the risk of losing messages.
        let serve_when_isolated = node.config.cluster.isolation == Isolation::Serve;
        let fencing = run_fencing(cluster.clone(), peers.clone(), serve_when_isolated);
        fencing_tasks.spawn_on(fencing.boxed(), threads);
        let grace = node.config.cluster.isolation_grace.get();
        let eviction = evict_clients_when_isolated(cluster.clone(), peers.clone(), grace);
        fencing_tasks.spawn_on(eviction.boxed(), threads);

        let (stop_mqtt, mqtt_stopping) = watch::channel(false);
        let local_node = Arc::clone(node);
        let has_pending_file = move || admin::has_pending_file(&local_node);
        let mqtt = mqtt::serve(
            Arc::clone(&self.live_config),
            cluster.clone(),
            peers.clone(),
            node.broker.clone(),
            has_pending_file,
            wait_for_stop(mqtt_stopping),
        );
        Running {
            admin_tasks,
            fencing_tasks,
            mqtt: threads.spawn(mqtt),
            stop_mqtt,
            tenure,
        }
    }
}

impl Running {
    /// May be cancelled and called again.
    async fn stop(&mut self, node: &LocalNode, is_planned: bool) {
        self.admin_tasks.abort_all();
        // A source needs the broker to finish its batch. After a fatal error, nothing can be
        // committed.
        if is_planned && let Some(workers) = node.workers() {
            workers.stop().await;
        }
        if self.mqtt.is_finished() {
            return;
        }
        self.stop_mqtt.send_replace(true);
        // Cut the drain short after a fatal error: this node can commit nothing more, and other
        // nodes wait until it has exited.
        let limit = match node.cluster.failed().now_or_never() {
            Some(_) => FAILED_DRAIN_TIMEOUT,
            None => Duration::MAX,
        };
        if let Ok(Ok(Err(problem))) = tokio::time::timeout(limit, &mut self.mqtt).await {
            tracing::warn!(error = %problem.error, "failed to drain MQTT clients");
        }
    }
}

async fn ending(tenure: Option<&mut Tenure>) {
    match tenure {
        Some(tenure) => tenure.ending().await,
        None => std::future::pending().await,
    }
}

pub(crate) async fn wait_for_stop(mut stop: watch::Receiver<bool>) {
    // A closed channel means that the node has shut down, which also counts as a stop.
    let _ = stop.wait_for(|is_stopping| *is_stopping).await;
}
