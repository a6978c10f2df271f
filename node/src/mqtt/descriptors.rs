//! Divides the process's file descriptors between MQTT clients and everything else.
//!
//! A core stops if its storage cannot open a file, so clients get only what remains after a reserve
//! for the most that the node's other parts can need.

use std::convert::Infallible;
use std::num::NonZeroUsize;
use std::time::Duration;

use quorate_broker::Descriptors;
use quorate_conf::{Config, ListenerKind};
use quorate_transport::sleep_aligned;
use quorate_wiring::ClusterHandle;

use crate::live_config::LiveConfig;
use crate::process::{admin_connection_limit, open_file_limit};

/// The limit can be changed from outside, and the size of the message log in the configuration.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The standard streams, runtimes, the transport, discovery, the metadata store, snapshots and
/// files that are read briefly.
const FIXED_RESERVE: u64 = 64;
/// An event loop's poller, a second handle to it, and its waker, with one to spare.
const PER_THREAD: u64 = 4;
/// A segment file of the message log is open once for reading and once for writing.
const PER_SEGMENT: u64 = 2;
const SEGMENT_BYTES: u64 = 64 << 20;
/// A shard's first segments are smaller, and it has a few other files.
const EXTRA_SEGMENTS_PER_SHARD: u64 = 20;
/// The least growth of the object shard that is provided for, once a stream or queue exists.
const OBJECT_HEADROOM_BYTES: u64 = 2 << 30;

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
            "the limit on open files is too low for the node's reserve, so a core stops once its \
             message log has grown; raise it with `ulimit -n` or LimitNOFILE"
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
) -> Infallible {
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
    let cpus = std::thread::available_parallelism().map_or(1, NonZeroUsize::get) as u64;
    let reactors = config
        .broker
        .threads
        .map_or(cpus, |count| count.get().into());
    let threads = reactors * (1 + quic_listeners.count() as u64);
    // A listener has its socket, and one accepted connection that waits for room.
    let mut reserve = FIXED_RESERVE + PER_THREAD * threads + 2 * listeners.len() as u64;
    // The admin API has a server for its socket and one for TCP.
    reserve += 2 * admin_connection_limit(Some(limit)) as u64;
    if config.auth_http.url.is_some() {
        reserve += u64::from(config.auth_http.max_requests);
    }
    if config.node.roles.is_core() {
        // Appends wait before the log is this large.
        let log_bytes = config.sessions.max_log_bytes.bytes().saturating_mul(2);
        let log_bytes = log_bytes.saturating_add(object_bytes(cluster));
        let segments = log_bytes / SEGMENT_BYTES + EXTRA_SEGMENTS_PER_SHARD * u64::from(shards);
        reserve += PER_SEGMENT * segments;
    }
    reserve
}

/// The size of the object shard to provide for. It follows the actual size, because the limits of
/// many idle objects would leave no descriptors for clients.
fn object_bytes(cluster: &ClusterHandle) -> u64 {
    let ClusterHandle::Core(core) = cluster else {
        return 0;
    };
    let shards = core.shards();
    let shard = shards.iter().find(|shard| shard.stores_objects);
    let mut bytes = shard.map_or(0, |shard| 2 * shard.bytes);
    cluster.view(|view| {
        if !view.catalog().is_empty() {
            bytes += OBJECT_HEADROOM_BYTES;
        }
    });
    bytes
}
