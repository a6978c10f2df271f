//! Cores and replicants as processes, and real connections of MQTT clients: many nodes are
//! one broker, whatever happens to some of them.

mod cuts;
mod faults;
pub(crate) mod fixture;
mod lasting;
mod link;
mod messages;
mod operators;
mod outsiders;
mod sessions;
#[path = "../../../../raft-store/tests/it/common/shim.rs"]
#[allow(dead_code, unreachable_pub)]
mod shim;

use std::time::{Duration, Instant};

use fixture::Tiers;
use quorate_faults::LoopDisk;

#[test]
fn many_nodes_are_one_broker() {
    let home = tempfile::tempdir().unwrap();
    let start = Instant::now();
    let told = |what: &str| println!("{:>6.1?}  {what}", start.elapsed());
    let mut tiers = Tiers::start(home.path(), 3, 3);
    told("three cores, three replicants");
    messages::every_pair(&tiers);
    told("messages between all pairs");
    messages::seen_by_all_after_the_suback(&tiers, 10_000);
    told("10,000 subscriptions were seen by all");
    messages::nobody_listens(&tiers);
    messages::retained_everywhere(&tiers);
    messages::shared_among_nodes(&tiers);
    messages::shared_with_who_is_there(&tiers);
    messages::shared_when_a_node_stops(&mut tiers);
    messages::taken_over(&tiers);
    messages::version_3_too(&tiers);
    operators::clients_of_all_nodes(&tiers);
    told("retained, shared, taken over, seen by operators");
    faults::a_core_dies(&mut tiers, |tiers| tiers.cores.follower());
    told("a follower was killed");
    faults::a_core_dies(&mut tiers, |tiers| tiers.cores.leader());
    told("the leader was killed");
    faults::a_core_dies(&mut tiers, faults::followed);
    told("a core that is followed was killed");
    faults::most_cores_die(&mut tiers);
    told("two cores were killed");
    faults::all_cores_die(&mut tiers);
    told("all cores were killed");
    faults::a_disk_fails(&mut tiers);
    told("the disk of a core failed");
    faults::a_replicant_is_paused(&tiers);
    told("a replicant was paused");
    faults::a_replicant_dies(&mut tiers);
    told("a replicant was killed");
}

#[test]
fn sessions_outlive_their_node() {
    let home = tempfile::tempdir().unwrap();
    let start = Instant::now();
    let told = |what: &str| println!("{:>6.1?}  {what}", start.elapsed());
    let mut tiers = Tiers::start(home.path(), 3, 3);
    told("three cores, three replicants");
    sessions::many_publish_for_who_is_away(&tiers);
    told("what waited came in its order");
    sessions::the_replicant_dies(&mut tiers, "subscriber", 0);
    told("the subscriber's node was killed");
    sessions::the_replicant_dies(&mut tiers, "publisher", 2);
    told("a publisher's node was killed");
    for core in 0..3 {
        sessions::cores_die(&mut tiers, &format!("core{core}"), &[core]);
    }
    told("each core was killed");
    sessions::cores_die(&mut tiers, "majority", &[0, 1]);
    told("two cores were killed");
    sessions::everything_dies(&mut tiers, "everything", None);
    told("everything was killed");
    let stay = Some(Duration::from_millis(200));
    sessions::go_on(&mut tiers, "hopping", stay, |_| {});
    told("the subscriber went from node to node");
    sessions::the_replicant_is_paused(&mut tiers);
    told("the subscriber's node was paused");
}

#[test]
fn groups_outlive_their_members_nodes() {
    let home = tempfile::tempdir().unwrap();
    let mut tiers = Tiers::start(home.path(), 3, 3);
    sessions::share(&mut tiers, "calm", None, |_| {});
    sessions::a_member_keeps_what_it_gets(&tiers);
    sessions::share(&mut tiers, "member", None, |tiers| {
        tiers.replicants[0].node.kill();
    });
    tiers.replicants[0].node.start();
    tiers.replicants[0].wait_ready();
    sessions::share(&mut tiers, "dealer", None, |tiers| {
        let leader = tiers.cores.leader();
        tiers.cores.nodes[leader].kill();
        tiers.cores.nodes[leader].start();
    });
    tiers.cores.wait_whole();
    let stay = Some(Duration::from_millis(200));
    sessions::share(&mut tiers, "hopping", stay, |_| {});
}

/// All of them have one disk, so it is the same moment for each.
#[test]
#[ignore = "mounts a file system, which needs root; .ci/run disk"]
fn sessions_outlive_the_power_of_all_nodes() {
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
fn a_node_that_is_cut_off() {
    let home = tempfile::tempdir().unwrap();
    cuts::a_node_is_cut_off(home.path(), false);
}

#[test]
fn a_node_that_is_cut_off_from_the_cores() {
    let home = tempfile::tempdir().unwrap();
    cuts::a_node_is_cut_off(home.path(), true);
}

#[test]
fn a_core_that_is_gone() {
    let home = tempfile::tempdir().unwrap();
    cuts::all_cores_are_gone(home.path());
}

#[test]
fn a_node_that_is_told_to_serve_on() {
    let home = tempfile::tempdir().unwrap();
    cuts::a_node_serves_on(home.path());
}

#[test]
fn nodes_that_do_not_reach_each_other() {
    let home = tempfile::tempdir().unwrap();
    cuts::a_link_breaks(home.path());
}
