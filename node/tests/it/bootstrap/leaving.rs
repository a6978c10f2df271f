//! Tests of how nodes leave a cluster and stay out of it: `node leave`, disabling discovery, and
//! the automatic removal (autoclean) of members that stay down. Leaving turns discovery off, so
//! that the node does not rejoin at once.

use std::path::Path;
use std::time::Duration;

use quorate_admin::api::Phase;

use super::{new_core, new_replicant, static_discovery, wait_for_discovery};
use crate::support::cluster::Cluster;
use crate::support::load::reserve_nodes;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::wait::{holds_for, wait_for_value, wait_until};

/// Starts `count` cores that list each other as seeds.
fn start_cores(dir: &Path, count: usize, settings: &[&str]) -> Vec<Node> {
    reserve_nodes(count + 1);
    let cores = (1..=count).map(|number| new_core(dir, &format!("core{number}")));
    let mut cores: Vec<Node> = cores.map(|core| core.with(settings)).collect();
    let seeds: Vec<_> = cores.iter().map(Node::core_address).collect();
    for core in &mut cores {
        let expect = format!("cluster.bootstrap_expect={count}");
        core.settings.extend([FAST_TIMING.to_owned(), expect]);
        core.settings.extend(static_discovery(&seeds));
        core.start();
    }
    cores
}

/// Starts a replicant whose only seed is `core`. Does not wait for it to join.
fn start_replicant(dir: &Path, core: &Node) -> Node {
    let mut node = new_replicant(dir, "rep1").with(static_discovery(&[core.core_address()]));
    node.start();
    node
}

#[track_caller]
fn wait_for_members(node: &Node, count: usize) {
    wait_for_value("the member count", Ok(count), || node.member_count());
}

/// Its broker's offsets would make it skip the other cluster's messages.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn removed_replicant_enters_another_cluster_only_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    reserve_nodes(3);
    let mut core = new_core(dir.path(), "core1").started();
    let mut other = new_core(dir.path(), "other1");
    let seeds = [core.core_address(), other.core_address()];
    let mut replicant = new_replicant(dir.path(), "rep1").with(static_discovery(&seeds));
    replicant.start();
    replicant.wait_ready();
    replicant.pause();
    other.start_as_member();
    wait_for_value("the member count", Ok(1), || {
        core.cli(&format!("cluster force-leave {} -y", replicant.name));
        core.member_count()
    });
    core.kill();
    let secret = "node.replicant_secret=a secret that rep1 lacks";
    core.settings.push(secret.to_owned());
    core.start_as_member();
    replicant.resume();
    replicant.wait_for_log("but this node has run in cluster");
    assert_eq!(other.member_count(), Ok(1));

    replicant.kill();
    replicant.start();
    replicant.wait_ready();
    assert_eq!(other.member_count(), Ok(2));
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn leaving_disables_discovery_until_reenabled() {
    let dir = tempfile::tempdir().unwrap();
    let mut cores = start_cores(dir.path(), 2, &[]);
    wait_for_members(&cores[1], 2);
    cores
        .iter_mut()
        .for_each(|core| drop(core.wait_until_member()));
    cores[1].cli("node leave").expect_success();
    assert_eq!(cores[1].phase(), Ok(Phase::Removed));
    wait_for_discovery(&cores[1], &["DISCOVERY static   ENABLED no"]);
    // Discovery stays disabled across a restart.
    cores[1].terminate();
    cores[1].start();
    wait_until("the node responds", || cores[1].phase());
    holds_for(Duration::from_secs(3), || {
        assert_eq!(cores[1].phase(), Ok(Phase::Removed));
    });
    assert_eq!(cores[0].member_count(), Ok(1));
    cores[1].cli("cluster discovery enable").expect_success();
    cores[1].wait_until_member();
    assert_eq!(cores[0].member_count(), Ok(2));
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn replicant_with_discovery_disabled_does_not_join() {
    let dir = tempfile::tempdir().unwrap();
    let mut core = new_core(dir.path(), "core1");
    // The core is not started yet, so the replicant cannot join before discovery is disabled.
    let mut replicant = start_replicant(dir.path(), &core);
    replicant.wait_for_detail(&[&core.transport_port.to_string()]);
    replicant.cli("cluster discovery disable").expect_success();
    core.start_as_member();
    holds_for(Duration::from_secs(3), || {
        assert_eq!(core.member_count(), Ok(1));
    });
    replicant.terminate();
    replicant.start();
    replicant.wait_for_http("/readyz?verbose", &["[-] discovery: static is disabled"]);
    assert_eq!(core.member_count(), Ok(1));
    replicant.cli("cluster discovery enable");
    replicant.wait_until_member();
}

#[test]
#[ignore = "slow: run by .ci/full discovery"]
fn autoclean_removes_members_that_stay_down() {
    let dir = tempfile::tempdir().unwrap();
    // How long a replicant and a core, respectively, may be down before they are removed.
    let settings = ["cluster.autoclean=2s", "cluster.autoclean_cores=4s"];
    let mut cores = start_cores(dir.path(), 4, &settings);
    let mut replicant = start_replicant(dir.path(), &cores[0]);
    wait_for_members(&cores[0], 5);
    cores
        .iter_mut()
        .for_each(|core| drop(core.wait_until_member()));
    replicant.wait_until_member();
    replicant.kill();
    wait_for_members(&cores[0], 4);
    // The removed replicant can rejoin, as a new member.
    replicant.start_as_member();
    wait_for_members(&cores[0], 5);
    cores[3].kill();
    wait_for_members(&cores[0], 4);
    let mut cluster = Cluster::new(cores);
    let removed_core = cluster.cores.pop().unwrap();
    cluster.wait_healthy();
    // Autoclean never leaves fewer than three voters, so it does not remove the next core that goes
    // down. The four members are the three cores and the replicant.
    cluster.cores[2].kill();
    holds_for(Duration::from_secs(8), || {
        assert_eq!(cluster.cores[0].member_count(), Ok(4));
    });
    drop(removed_core);
}
