//! Multi-process cluster tests with real MQTT clients, under crashes, pauses and partitions.

mod cuts;
mod faults;
pub(crate) mod fixture;
mod lasting;
mod link;
mod messages;
mod operators;
mod outsiders;
mod sessions;
mod shared_strategies;
#[path = "../../../../raft-store/tests/it/common/shim.rs"]
#[allow(dead_code, unreachable_pub)]
mod shim;

use std::time::Duration;

use cuts::Partition;
use fixture::Tiers;
use quorate_faults::LoopDisk;

use crate::support::load::{exclusive_cpu_if_full, quick_or_full};

/// Indexes of the replicants that the session scenarios connect their clients to.
const SUBSCRIBER_NODE: usize = 0;
const PUBLISHER_NODE: usize = 2;

/// Runs `scenario` on three cores and three replicants with default timeouts.
fn with_tiers(scenario: impl FnOnce(&mut Tiers)) {
    let _cpu = exclusive_cpu_if_full();
    let home = tempfile::tempdir().unwrap();
    let mut tiers = Tiers::start(home.path(), 3, 3);
    scenario(&mut tiers);
}

#[test]
fn messages_are_routed_between_nodes() {
    with_tiers(|tiers| {
        messages::every_pair(tiers);
        messages::seen_by_all_after_the_suback(tiers, quick_or_full(400, 10_000));
        messages::nobody_listens(tiers);
        messages::retained_everywhere(tiers);
        messages::taken_over(tiers);
        messages::version_3_too(tiers);
        operators::clients_of_all_nodes(tiers);
        sessions::many_publish_for_who_is_away(tiers);
    });
}

#[test]
fn shared_subscriptions_span_nodes() {
    with_tiers(|tiers| {
        messages::shared_among_nodes(tiers);
        messages::shared_with_who_is_there(tiers);
        messages::shared_when_a_node_stops(tiers);
    });
}

#[test]
fn traffic_survives_a_core_crash() {
    with_tiers(|tiers| {
        faults::a_core_dies(tiers, |tiers| tiers.cores.follower());
        faults::a_core_dies(tiers, |tiers| tiers.cores.leader());
        faults::a_core_dies(tiers, faults::followed);
    });
}

#[test]
fn traffic_survives_quorum_loss() {
    with_tiers(faults::most_cores_die);
}

#[test]
fn traffic_survives_a_restart_of_all_cores() {
    with_tiers(faults::all_cores_die);
}

#[test]
fn traffic_survives_a_disk_failure() {
    with_tiers(faults::a_disk_fails);
}

#[test]
fn traffic_survives_a_replicant_crash() {
    with_tiers(faults::a_replicant_dies);
}

#[test]
fn paused_replicant_blocks_only_its_publishers() {
    with_tiers(|tiers| {
        faults::a_replicant_is_paused(tiers);
    });
}

#[test]
fn sessions_survive_a_crash_of_the_subscriber_node() {
    with_tiers(|tiers| {
        sessions::the_replicant_dies(tiers, "subscriber", SUBSCRIBER_NODE);
    });
}

#[test]
fn sessions_survive_a_crash_of_the_publisher_node() {
    with_tiers(|tiers| {
        sessions::the_replicant_dies(tiers, "publisher", PUBLISHER_NODE);
    });
}

#[test]
fn sessions_survive_a_core_crash() {
    with_tiers(|tiers| {
        // The first core formed the cluster and leads the shards.
        for core in 0..quick_or_full(1, 3) {
            sessions::cores_die(tiers, &format!("core{core}"), &[core]);
        }
    });
}

#[test]
fn sessions_survive_quorum_loss() {
    with_tiers(|tiers| {
        sessions::cores_die(tiers, "majority", &[0, 1]);
    });
}

#[test]
fn sessions_survive_a_full_restart() {
    with_tiers(|tiers| {
        sessions::everything_dies(tiers, "everything", None);
    });
}

#[test]
fn sessions_survive_a_paused_replicant() {
    with_tiers(sessions::the_replicant_is_paused);
}

#[test]
fn sessions_and_shared_subscriptions_follow_reconnecting_clients() {
    with_tiers(|tiers| {
        let reconnect_interval = Some(Duration::from_millis(200));
        sessions::go_on(tiers, "hopping", reconnect_interval, |_| {});
        sessions::share(tiers, "hopping-group", reconnect_interval, |_| {});
    });
}

#[test]
fn shared_subscriptions_deliver_every_message() {
    with_tiers(|tiers| {
        sessions::share(tiers, "no-fault", None, |_| {});
        sessions::a_member_keeps_what_it_gets(tiers);
    });
}

#[test]
fn shared_subscriptions_survive_a_replicant_crash() {
    with_tiers(|tiers| {
        sessions::share(tiers, "member", None, |tiers| {
            tiers.replicants[0].node.kill();
        });
    });
}

#[test]
fn shared_subscriptions_survive_a_leader_crash() {
    with_tiers(|tiers| {
        sessions::share(tiers, "leader-crash", None, |tiers| {
            let leader = tiers.cores.leader();
            tiers.cores.nodes[leader].kill();
            tiers.cores.nodes[leader].start();
        });
        tiers.cores.wait_whole();
    });
}

/// All nodes share one loop device, so they lose power simultaneously.
#[test]
#[ignore = "mounts a file system, which needs root; .ci/full disk"]
fn sessions_survive_cluster_power_loss() {
    let mut disk = LoopDisk::new().unwrap();
    let mut tiers = Tiers::start(&disk.mount_point(), 3, 3);
    for round in 1..=10 {
        let name = format!("power{round}");
        sessions::everything_dies(&mut tiers, &name, Some(&mut disk));
    }
    tiers.replicants.iter_mut().for_each(|it| it.node.kill());
    tiers.cores.nodes.iter_mut().for_each(|it| it.kill());
}

#[test]
fn isolated_replicant_is_fenced_and_redirects_its_clients() {
    let home = tempfile::tempdir().unwrap();
    cuts::a_node_is_cut_off(home.path(), Partition::FromAllNodes);
}

#[test]
fn replicant_cut_off_from_cores_is_fenced_and_redirects_its_clients() {
    let home = tempfile::tempdir().unwrap();
    cuts::a_node_is_cut_off(home.path(), Partition::FromCores);
}

#[test]
fn replicants_keep_their_clients_while_all_cores_are_down() {
    let home = tempfile::tempdir().unwrap();
    cuts::all_cores_are_gone(home.path());
}

#[test]
fn replicant_keeps_serving_with_fencing_disabled() {
    let home = tempfile::tempdir().unwrap();
    cuts::a_node_serves_on(home.path());
}

#[test]
fn core_relays_messages_between_partitioned_replicants() {
    let _cpu = exclusive_cpu_if_full();
    let home = tempfile::tempdir().unwrap();
    cuts::a_link_breaks(home.path());
}
