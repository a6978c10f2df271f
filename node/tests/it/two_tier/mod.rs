//! Tests of clusters of cores and replicants under crashes, pauses and partitions.
//!
//! - `failover_clients`, `udp_proxy`: the clients and network under test.
//! - `shim`: an `LD_PRELOAD` library that injects disk faults.
//! - `routing`, `sessions`, `faults`, `admin_api`: scenarios that this file runs.
//! - The other modules: self-contained tests.

mod admin_api;
mod exactly_once;
mod failover_clients;
mod faults;
mod ownership;
mod partitions;
mod rejected_replicants;
mod routing;
mod sessions;
mod shared_strategies;
#[path = "../../../../raft-store/tests/it/common/shim.rs"]
#[allow(dead_code, unreachable_pub)]
mod shim;
mod udp_proxy;
mod visibility;

use std::time::Duration;

use quorate_faults::LoopDisk;

use crate::support::cluster::Cluster;
use crate::support::load::{LargeClusterPermit, exclusive_cpu_if_full, quick_or_full};
use crate::support::node::Node;

/// Indexes of the replicants that the session scenarios connect their clients to.
const SUBSCRIBER_NODE: usize = 0;
const PUBLISHER_NODE: usize = 2;

/// Runs `scenario` on three cores and three replicants with default timeouts.
fn with_cluster(scenario: impl FnOnce(&mut Cluster)) {
    let _cpu_guard = exclusive_cpu_if_full();
    let _permit = LargeClusterPermit::acquire();
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 3, 3);
    scenario(&mut cluster);
}

#[test]
fn messages_are_routed_between_nodes() {
    with_cluster(|cluster| {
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
fn qos_2_exchange_completes_after_its_subscription_changes() {
    with_cluster(|cluster| {
        sessions::qos_2_exchange_completes_after_its_subscription_changes(cluster);
    });
}

#[test]
fn shared_subscriptions_span_nodes() {
    with_cluster(|cluster| {
        routing::shared_subscription_delivers_once(cluster);
        routing::shared_subscription_skips_offline_members(cluster);
    });
}

#[test]
fn shared_subscriptions_redeliver_when_members_depart() {
    with_cluster(|cluster| {
        routing::shared_subscription_redelivers_on_mass_disconnect(cluster);
        routing::shared_subscription_redelivers_on_node_shutdown(cluster);
        routing::shared_subscription_redelivers_on_node_crash(cluster);
    });
}

#[test]
fn traffic_survives_a_core_crash() {
    with_cluster(|cluster| {
        faults::core_crash(cluster, |cluster| cluster.follower_index());
        faults::core_crash(cluster, |cluster| cluster.leader_index());
        faults::core_crash(cluster, faults::upstream_of_first_replicant);
    });
}

#[test]
fn traffic_survives_quorum_loss() {
    with_cluster(faults::quorum_loss);
}

#[test]
fn traffic_survives_a_restart_of_all_cores() {
    with_cluster(faults::all_cores_crash);
}

#[test]
fn traffic_survives_a_disk_failure() {
    with_cluster(faults::disk_failure);
}

#[test]
fn traffic_survives_a_replicant_crash() {
    with_cluster(faults::replicant_crash);
}

#[test]
fn paused_replicant_recovers_from_a_flood() {
    with_cluster(|cluster| faults::replicant_pause(cluster));
}

#[test]
fn sessions_survive_a_crash_of_the_subscriber_node() {
    with_cluster(|cluster| sessions::replicant_crash(cluster, "subscriber", SUBSCRIBER_NODE));
}

#[test]
fn sessions_survive_a_crash_of_the_publisher_node() {
    with_cluster(|cluster| sessions::replicant_crash(cluster, "publisher", PUBLISHER_NODE));
}

#[test]
fn qos_2_retransmission_reaches_clean_sessions_once() {
    with_cluster(exactly_once::retransmission_after_a_crash_is_not_delivered_again);
}

#[test]
fn qos_2_packet_id_can_be_reused_after_moving() {
    with_cluster(|cluster| {
        exactly_once::reused_packet_id_is_not_taken_for_a_retransmission(cluster);
    });
}

#[test]
fn qos_2_packet_id_can_be_reused_after_a_client_restart() {
    with_cluster(exactly_once::abandoned_packet_id_is_not_taken_for_a_retransmission);
}

#[test]
fn sessions_survive_a_core_crash() {
    with_cluster(|cluster| {
        // The first core formed the cluster and leads the Raft groups that store messages for
        // persistent sessions, so a quick run crashes only that one.
        for core in 0..quick_or_full(1, 3) {
            sessions::core_crash(cluster, &format!("core{core}"), &[core]);
        }
    });
}

#[test]
fn sessions_survive_quorum_loss() {
    with_cluster(|cluster| sessions::core_crash(cluster, "majority", &[0, 1]));
}

#[test]
fn sessions_survive_a_full_restart() {
    with_cluster(|cluster| {
        // `None`: no disk loses power, so unsynced writes survive.
        sessions::full_cluster_crash(cluster, "everything", None);
    });
}

#[test]
fn sessions_survive_a_paused_replicant() {
    with_cluster(sessions::replicant_pause);
}

#[test]
fn sessions_and_shared_subscriptions_follow_reconnecting_clients() {
    with_cluster(|cluster| {
        let interval = Some(Duration::from_millis(200));
        sessions::check_session(cluster, "reconnecting", interval, |_| {});
        sessions::check_shared_subscription(cluster, "reconnecting-group", interval, |_| {});
    });
}

#[test]
fn shared_subscriptions_deliver_every_message() {
    with_cluster(|cluster| {
        sessions::check_shared_subscription(cluster, "no-fault", None, |_| {});
        sessions::stalled_member_does_not_block_group(cluster);
    });
}

#[test]
fn shared_subscriptions_survive_a_replicant_crash() {
    with_cluster(|cluster| {
        sessions::check_shared_subscription(cluster, "member", None, |cluster| {
            // Each replicant serves one member of the shared subscription.
            cluster.replicants[0].kill();
        });
    });
}

#[test]
fn shared_subscriptions_survive_a_leader_crash() {
    with_cluster(|cluster| {
        sessions::check_shared_subscription(cluster, "leader-crash", None, |cluster| {
            let leader = cluster.leader_index();
            cluster.cores[leader].kill();
            cluster.cores[leader].start();
        });
        cluster.wait_healthy();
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
