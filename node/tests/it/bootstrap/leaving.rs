//! Tests of how nodes leave a cluster and stay out of it: `node leave`, disabling discovery, and
//! the automatic removal (autoclean) of members that stay down.
//!
//! Cores are the Raft members; replicants only replicate the cluster state and serve MQTT clients.
//! Discovery is how a node finds the cores to join. Leaving turns it off, so that the node does not
//! rejoin at once.

use std::time::Duration;

use quorate_admin::api::Phase;

use crate::support::cluster::Cluster;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::ports::free_port;
use crate::support::wait::{holds_for, wait_until};

/// The cookie is a shared secret that lets nodes join without a token.
const COOKIE_SETTING: &str = "node.cookie=a secret of all these nodes";

/// The names of all cluster members that `node` knows of, whether they are up or down.
fn member_names(node: &Node) -> Result<Vec<String>, String> {
    let nodes = node.status()?.nodes.into_iter();
    Ok(nodes.map(|node| node.name).collect())
}

/// Starts `count` cores that list each other as static seeds (the addresses that discovery tries).
/// They form a cluster once all `count` have found each other (`bootstrap_expect`).
fn start_cores(dir: &std::path::Path, count: usize, settings: &[&str]) -> Vec<Node> {
    let mut cores: Vec<Node> = (1..=count)
        .map(|number| Node::new(dir, &format!("core{number}")))
        .collect();
    let seeds = cores.iter().map(Node::core_address).collect::<Vec<_>>();
    for core in &mut cores {
        core.settings.extend([
            FAST_TIMING.to_owned(),
            COOKIE_SETTING.to_owned(),
            "cluster.discovery_strategy=static".to_owned(),
            format!("cluster.static.seeds={}", seeds.join(",")),
            format!("cluster.bootstrap_expect={count}"),
        ]);
        core.settings
            .extend(settings.iter().map(ToString::to_string));
        core.start();
    }
    cores
}

/// Starts a replicant whose only seed is the first of `cores`. Does not wait for it to join.
fn start_replicant(dir: &std::path::Path, cores: &[Node]) -> Node {
    let mut node = Node::new(dir, "rep1");
    node.settings = vec![
        "node.roles=replicant".to_owned(),
        COOKIE_SETTING.to_owned(),
        "cluster.discovery_strategy=static".to_owned(),
        format!("cluster.static.seeds={}", cores[0].core_address()),
        format!("listeners.tcp.default.bind=127.0.0.1:{}", free_port()),
    ];
    node.start();
    node
}

#[test]
fn leaving_disables_discovery_until_reenabled() {
    let dir = tempfile::tempdir().unwrap();
    let mut cores = start_cores(dir.path(), 2, &[]);
    wait_until("the cores form a cluster", || {
        let count = member_names(&cores[1])?.len();
        (count == 2).then_some(()).ok_or(format!("{count} nodes"))
    });
    cores
        .iter_mut()
        .for_each(|core| drop(core.wait_until_member()));
    let leave_output = cores[1].run_cli(&["node", "leave"]);
    assert_eq!(leave_output.code, 0, "{leave_output:?}");
    let phase = |node: &Node| node.status().map(|status| status.this_node.phase);
    assert_eq!(phase(&cores[1]), Ok(Phase::Removed));
    wait_until("discovery is disabled", || {
        let status = cores[1].run_cli(&["cluster", "discovery", "status"]);
        let is_disabled = status.stdout.contains("DISCOVERY static   ENABLED no");
        is_disabled.then_some(()).ok_or(format!("{status:?}"))
    });
    // Discovery stays disabled across a restart.
    cores[1].terminate();
    cores[1].start();
    wait_until("the node responds", || phase(&cores[1]));
    holds_for(Duration::from_secs(3), || {
        assert_eq!(phase(&cores[1]), Ok(Phase::Removed));
    });
    assert_eq!(member_names(&cores[0]).unwrap().len(), 1);
    let enable_output = cores[1].run_cli(&["cluster", "discovery", "enable"]);
    assert_eq!(enable_output.code, 0, "{enable_output:?}");
    cores[1].wait_until_member();
    assert_eq!(member_names(&cores[0]).unwrap().len(), 2);
}

#[test]
fn replicant_with_discovery_disabled_does_not_join() {
    let dir = tempfile::tempdir().unwrap();
    let mut core = Node::new(dir.path(), "core1");
    core.settings.push(COOKIE_SETTING.to_owned());
    // The core is not started yet, so the replicant cannot join before discovery is disabled.
    let cores = [core];
    let mut replicant = start_replicant(dir.path(), &cores);
    wait_until("the status names the unreachable core", || {
        let status = replicant.status()?;
        let detail = status.this_node.detail.unwrap_or_default();
        let is_reported = detail.contains(&cores[0].transport_port.to_string());
        is_reported.then_some(()).ok_or(detail)
    });
    let disable_output = replicant.run_cli(&["cluster", "discovery", "disable"]);
    assert_eq!(disable_output.code, 0, "{disable_output:?}");
    let [mut core] = cores;
    core.start();
    core.wait_until_member();
    holds_for(Duration::from_secs(3), || {
        assert_eq!(member_names(&core).unwrap().len(), 1);
    });
    replicant.terminate();
    replicant.start();
    wait_until("readiness reports that discovery is disabled", || {
        let readiness = replicant.http_get("/readyz?verbose").ok_or("no response")?;
        let is_reported = readiness.contains("[-] discovery: static is disabled");
        is_reported.then_some(()).ok_or(readiness)
    });
    assert_eq!(member_names(&core).unwrap().len(), 1);
    replicant.run_cli(&["cluster", "discovery", "enable"]);
    replicant.wait_until_member();
}

#[test]
fn autoclean_removes_members_that_stay_down() {
    let dir = tempfile::tempdir().unwrap();
    // How long a replicant and a core, respectively, may be down before they are removed.
    let settings = ["cluster.autoclean=2s", "cluster.autoclean_cores=4s"];
    let mut cores = start_cores(dir.path(), 4, &settings);
    let mut replicant = start_replicant(dir.path(), &cores);
    let wait_for_members = |node: &Node, count: usize| {
        wait_until(&format!("the cluster has {count} members"), || {
            let members = member_names(node)?;
            (members.len() == count)
                .then_some(())
                .ok_or(format!("{members:?}"))
        });
    };
    wait_for_members(&cores[0], 5);
    cores
        .iter_mut()
        .for_each(|core| drop(core.wait_until_member()));
    replicant.wait_until_member();
    replicant.kill();
    wait_for_members(&cores[0], 4);
    // The removed replicant can rejoin, as a new member.
    replicant.start();
    replicant.wait_until_member();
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
        assert_eq!(member_names(&cluster.cores[0]).unwrap().len(), 4);
    });
    drop(removed_core);
}
