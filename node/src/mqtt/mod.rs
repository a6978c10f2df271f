//! Runs the node's MQTT broker: starts it once the node holds a lease, and stops it on request.
//!
//! `file_reload` reloads certificates and keys, and `broker_metrics` exposes the broker's counters
//! to the admin API. `monitor` watches the broker's health and memory.
//! `statistics` publishes `$SYS/broker/`, and `drain` moves clients to other nodes.
//! `descriptors` decides how many connections the limit on open files allows.

mod broker_metrics;
mod descriptors;
mod drain;
mod file_reload;
mod monitor;
mod statistics;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use broker_metrics::BrokerMetricsHandle;
use quorate_admin::api::{Code, Problem};
use quorate_broker::{Broker, BrokerConfig, ListenerError, Peers, StartError};
use quorate_conf::{Config, HttpAuthConfig, JwtConfig, PostgresAuthConfig};
use quorate_transport::sleep_aligned;
use quorate_wiring::{ClusterControlPlane, ClusterHandle};
use tokio::task::JoinError;
use tokio::time::Instant;

use crate::live_config::LiveConfig;
use crate::memory;
use crate::platform::random_seed;

const FENCE_POLL_INTERVAL: Duration = Duration::from_millis(20);
const BROKER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node that could serve waits for files to be applied. A core may fail to do so.
const MAX_FILE_WAIT: Duration = Duration::from_secs(15);

/// Serves MQTT from when the node first holds a lease until `stop` completes. A replicant needs its
/// broker even without listeners, because it can be chosen for sources and delayed messages.
pub(crate) async fn serve(
    live_config: Arc<LiveConfig>,
    cluster: ClusterHandle,
    peers: Peers,
    metrics: BrokerMetricsHandle,
    has_pending_file: impl Fn() -> bool,
    stop: impl Future<Output = ()>,
) -> Result<(), Problem> {
    let config = live_config.get().config.clone();
    if !config.node.roles.is_replicant() {
        stop.await;
        return Ok(());
    }
    let mut stop = std::pin::pin!(stop);
    // Until the declared rules are in force, a client with a token or a certificate would be
    // unrestricted.
    let awaits_file = || config.auth.file.is_some() && !has_access_file(&cluster);
    // The first client is already subject to the cluster-wide limits and authenticators.
    let awaits_values = || live_config.pending(&cluster).is_some();
    let mut could_serve_since = None;
    loop {
        let awaits_cluster = peers.is_fenced() || cluster.awaited_cores() > 0;
        if awaits_cluster || awaits_file() || awaits_values() {
            could_serve_since = None;
        } else if !has_pending_file() {
            break;
        } else if could_serve_since.get_or_insert_with(Instant::now).elapsed() >= MAX_FILE_WAIT {
            tracing::warn!(
                "opening the listeners before auth.file or cluster.declarations is applied"
            );
            break;
        }
        if !peers.is_fenced() && awaits_file() && metrics.start_awaiting_file() {
            tracing::info!("waiting for a core to apply auth.file before opening the listeners");
        }
        tokio::select! {
            () = &mut stop => return Ok(()),
            () = tokio::time::sleep(FENCE_POLL_INTERVAL) => {}
        }
    }
    let max_descriptors = descriptors::for_clients(&live_config.get().config, &cluster);
    let broker_config = BrokerConfig {
        max_descriptors: Some(max_descriptors),
        memory_limit: memory::for_quotas(config.node.max_memory),
        // `LiveConfig::attach` adds these, and decides which failures stop the node.
        listeners: Vec::new(),
        auth_jwt: JwtConfig::default(),
        auth_http: HttpAuthConfig::default(),
        auth_postgres: PostgresAuthConfig::default(),
        ..BrokerConfig::new(&live_config.get().config, random_seed())
    };
    tracing::info!(max_descriptors, "file descriptors available to clients");
    descriptors::warn_if_limit_is_too_low(&config, &cluster);
    let (control_plane, proposer) = ClusterControlPlane::new(cluster.clone());
    let proposer = tokio::spawn(proposer);
    let file_watcher = metrics.reloader.watch(&live_config);
    let broker = Broker::start_with_peers(broker_config, control_plane, peers);
    let broker = broker.map_err(|error| start_problem(&error))?;
    if let Err(error) = tokio::task::block_in_place(|| live_config.attach(broker.configurator())) {
        // The first error is the one to report.
        let _ = tokio::task::spawn_blocking(move || broker.drain()).await;
        return Err(start_problem(&error));
    }
    let monitor = monitor::start(&broker, config.node.max_memory);
    let monitor = monitor.map_err(|error| start_problem(&StartError::System(error)))?;
    metrics.attach_admin(broker.admin());
    metrics.attach(broker.metrics());
    let admin = broker.admin();
    let descriptors = &admin.metrics().descriptors;
    let follow_limit = descriptors::follow_limit(&live_config, &cluster, descriptors);
    let sys_interval = config.mqtt.sys_interval.map(Duration::from);
    let statistics = statistics::publish(broker.admin(), &cluster, sys_interval);
    tokio::select! {
        () = stop => {}
        never = file_watcher.run(broker.configurator()) => never,
        never = metrics.drainer.run(&admin) => never,
        never = follow_limit => never,
        never = statistics => never,
        () = wait_for_broker_exit(&broker, &cluster) => {}
    }
    drop(monitor);
    let drain_result = tokio::task::spawn_blocking(move || broker.drain()).await;
    // The drain has waited for the last proposals. Peers wait for this node until it deregisters.
    proposer.abort();
    let _ = proposer.await;
    match drain_result {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(Problem::new(Code::Internal, error.to_string())),
        Err(panic) => Err(Problem::new(Code::Internal, panic.to_string())),
    }
}

fn has_access_file(cluster: &ClusterHandle) -> bool {
    let mut is_applied = false;
    cluster.view(|view| is_applied = view.policy().settings().file_digest.is_some());
    is_applied
}

/// Waits until the broker stops on its own, which happens only on a fatal error.
async fn wait_for_broker_exit(broker: &Broker, cluster: &ClusterHandle) {
    while broker.is_serving() {
        sleep_aligned(cluster.clock().now(), BROKER_POLL_INTERVAL).await;
    }
}

fn start_problem(error: &StartError) -> Problem {
    let problem = |code| Problem::new(code, format!("cannot start the MQTT broker: {error}"));
    match error {
        StartError::Listener(ListenerError::Bind { name, .. }) => problem(Code::Unavailable)
            .with_hint(format!(
                "another process may be using the port: stop it, or change listeners.{name}.bind"
            )),
        StartError::Listener(ListenerError::Certificates { name, .. }) => {
            problem(Code::Configuration).with_hint(format!(
                "set listeners.{name}.cert, .key, .client_ca and .crl to matching PEM files"
            ))
        }
        StartError::Authentication(error) => {
            problem(Code::Configuration).with_hint(format!("correct {}", error.key))
        }
        StartError::TooManyListeners(_) => problem(Code::Configuration),
        StartError::System(_) => problem(Code::Unavailable),
    }
}

/// Validates the certificates and keys that the configuration refers to.
pub(crate) fn check_files(config: &Config) -> Result<(), Problem> {
    // No broker is started, so the hash seed does not matter.
    let broker_config = BrokerConfig::new(config, 0);
    Broker::validate_config(&broker_config).map_err(|error| start_problem(&error))
}

/// Explains why the broker task exited without being asked to stop.
pub(crate) fn exit_problem(task_result: Result<Result<(), Problem>, JoinError>) -> Problem {
    match task_result {
        Ok(Ok(())) => Problem::new(Code::Internal, "the MQTT broker stopped unexpectedly"),
        Ok(Err(problem)) => problem,
        Err(panic) => Problem::new(Code::Internal, format!("the MQTT broker failed: {panic}")),
    }
}
