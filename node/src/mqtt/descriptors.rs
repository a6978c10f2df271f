//! Divides the process's file descriptors between MQTT clients and everything else.
//!
//! A core waits if its storage cannot open a file, so clients get only what remains after a reserve
//! for the most that the node's other parts can need.

use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::time::Duration;

use quorate_broker::Descriptors;
use quorate_conf::{Config, ListenerKind};
use quorate_transport::sleep_aligned;
use quorate_wiring::ClusterHandle;

use crate::live_config::LiveConfig;
use crate::process::{admin_connection_limit, connector_socket_limit, open_file_limit};

/// The limit can be changed from outside, and the cluster decides the number of shards.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The standard streams, runtimes, the transport, discovery, the metadata store, snapshots and
/// files that are read briefly.
const FIXED_RESERVE: u64 = 64;
/// An event loop's poller, a second handle to it, and its waker, with one to spare.
const PER_THREAD: u64 = 4;
/// A shard has up to 9 files of its own: its writer, watermark, cached readers and new files. Each
/// read in progress can hold another: 10 for clients and retention, and about one for each follower.
const PER_SHARD: u64 = 24;

/// Counted once, as for the reactors, because that reads several files of the cgroup.
static CPUS: LazyLock<u64> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZeroUsize::get) as u64);

/// How many descriptors client connections may use at present.
pub(super) fn for_clients(config: &Config, cluster: &ClusterHandle) -> usize {
    let Some(limit) = open_file_limit() else {
        return usize::MAX;
    };
    let spare = limit.saturating_sub(reserve(config, cluster, limit));
    spare.max(min_for_clients(limit)) as usize
}

pub(super) fn warn_if_limit_is_too_low(config: &Config, cluster: &ClusterHandle) {
    let Some(limit) = open_file_limit() else {
        return;
    };
    let reserve = reserve(config, cluster, limit);
    if reserve + min_for_clients(limit) > limit {
        tracing::warn!(
            limit,
            reserve,
            "the limit on open files is too low for the node's reserve, so a core can stop \
             under load; raise it with `ulimit -n` or LimitNOFILE"
        );
    }
}

/// A limit that is far too low still leaves the node of some use.
const fn min_for_clients(limit: u64) -> u64 {
    limit / 8
}

pub(super) async fn follow_limit(
    live_config: &LiveConfig,
    cluster: &ClusterHandle,
    descriptors: &Descriptors,
) -> ! {
    loop {
        sleep_aligned(cluster.clock().now(), CHECK_INTERVAL).await;
        descriptors.set_limit(for_clients(&live_config.get().config, cluster));
    }
}

fn reserve(config: &Config, cluster: &ClusterHandle, limit: u64) -> u64 {
    // The object shard comes in addition to the configured ones.
    let mut shards = config.sessions.shard_count(config.cluster.bootstrap_expect) + 1;
    cluster.view(|view| shards = view.log_layout().map_or(shards, |log| log.shard_count()));
    let listeners = &config.listeners.enabled;
    let quic_listeners = listeners.iter();
    let quic_listeners = quic_listeners.filter(|listener| listener.id.kind == ListenerKind::Quic);
    let reactors = config
        .broker
        .threads
        .map_or(*CPUS, |count| count.get().into());
    let threads = reactors * (1 + quic_listeners.count() as u64);
    // A listener has its socket, and one accepted connection that waits for room.
    let mut reserve = FIXED_RESERVE + PER_THREAD * threads + 2 * listeners.len() as u64;
    // The admin API has a server for its socket and one for TCP.
    reserve += 2 * admin_connection_limit(Some(limit)) as u64;
    let mut has_connectors = false;
    cluster.view(|view| has_connectors = view.catalog().connectors().next().is_some());
    if has_connectors {
        reserve += connector_socket_limit(Some(limit)) as u64;
    }
    if config.auth_http.url.is_some() {
        reserve += u64::from(config.auth_http.max_requests);
    }
    if config.auth_postgres.is_enabled() {
        reserve += u64::from(config.auth_postgres.pool_size);
    }
    if config.node.roles.is_core() {
        reserve += PER_SHARD * u64::from(shards);
    }
    reserve
}
