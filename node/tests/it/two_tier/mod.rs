//! Tests of clusters of core and replicant processes. They cover what the simulator cannot: real
//! signals, files, sockets, threads and settings. Other faults belong in
//! `testing/sim/tests/it/scripted/`.
//!
//! - `routing`, `sessions`, `admin_api`: scenarios that this file runs.
//! - `faults`, `rejected_replicants`: self-contained tests.
//! - `failover_clients`: clients that move to another node when theirs fails.
//! - `shim`: an `LD_PRELOAD` library that injects disk faults.

mod admin_api;
mod failover_clients;
mod faults;
mod rejected_replicants;
mod routing;
mod sessions;
#[path = "../../../../raft-store/tests/it/common/shim.rs"]
#[allow(dead_code, unreachable_pub)]
mod shim;

use quorate_faults::LoopDisk;

use crate::support::cluster::Cluster;
use crate::support::load::{quick_or_full, reserve_cpu_if_full};
use crate::support::node::Node;

/// Runs `scenario` on `cores` cores and three replicants with default timeouts.
fn with_cluster(cores: usize, scenario: impl FnOnce(&mut Cluster)) {
    reserve_cpu_if_full();
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), cores, 3);
    scenario(&mut cluster);
}

#[test]
fn messages_are_routed_between_nodes() {
    with_cluster(3, |cluster| {
        routing::delivery_between_every_node_pair(cluster);
        routing::subscription_is_visible_after_suback(cluster, quick_or_full(400, 10_000));
        routing::puback_reports_no_matching_subscribers(cluster);
        routing::retained_message_is_visible_on_every_node(cluster);
        routing::takeover_across_nodes(cluster);
        routing::delivery_from_v5_to_v3(cluster);
        admin_api::manage_clients_from_any_node(cluster);
        sessions::offline_session_keeps_order_across_publishers(cluster);
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn shared_subscriptions_span_nodes() {
    with_cluster(1, |cluster| {
        routing::shared_subscription_delivers_once(cluster);
        routing::shared_subscription_skips_offline_members(cluster);
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn shared_subscriptions_redeliver_when_members_depart() {
    with_cluster(1, |cluster| {
        routing::shared_subscription_redelivers_on_mass_disconnect(cluster);
        routing::shared_subscription_redelivers_on_node_shutdown(cluster);
        routing::shared_subscription_redelivers_on_node_crash(cluster);
    });
}

#[test]
fn sessions_survive_a_full_restart() {
    with_cluster(3, |cluster| {
        // `None`: no disk loses power, so unsynced writes survive.
        sessions::full_cluster_crash(cluster, "everything", None);
    });
}

/// All nodes share one loop device, so they lose power simultaneously.
#[test]
#[ignore = "mounts a file system, which needs root; .ci/full disk"]
fn sessions_survive_cluster_power_loss() {
    let mut disk = LoopDisk::new().unwrap();
    let mut cluster = Cluster::start(&disk.mount_point(), 3, 3);
    for round in 1..=10 {
        let name = format!("power{round}");
        sessions::full_cluster_crash(&mut cluster, &name, Some(&mut disk));
    }
    cluster.replicants.iter_mut().for_each(Node::kill);
    cluster.cores.iter_mut().for_each(Node::kill);
}
