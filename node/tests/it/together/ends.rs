//! Who leaves, who is forgotten, and who says that it looks for cores.

use std::time::Duration;

use quorate_admin::api::Phase;

use crate::support::cluster::Cluster;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::ports::free_port;
use crate::support::wait::{holds_for, until};

const COOKIE: &str = "node.cookie=a secret of all these nodes";

fn names(node: &Node) -> Result<Vec<String>, String> {
    let nodes = node.status()?.nodes.into_iter();
    Ok(nodes.map(|node| node.name).collect())
}

/// Cores that know each other's places.
fn cores(home: &std::path::Path, count: usize, sets: &[&str]) -> Vec<Node> {
    let mut cores: Vec<Node> = (1..=count)
        .map(|number| Node::new(home, &format!("core{number}")))
        .collect();
    let seeds = cores.iter().map(Node::core_address).collect::<Vec<_>>();
    for core in &mut cores {
        core.sets.extend([
            FAST_TIMING.to_owned(),
            COOKIE.to_owned(),
            "cluster.discovery_strategy=static".to_owned(),
            format!("cluster.static.seeds={}", seeds.join(",")),
            format!("cluster.bootstrap_expect={count}"),
        ]);
        core.sets.extend(sets.iter().map(ToString::to_string));
        core.start();
    }
    cores
}

fn replicant(home: &std::path::Path, cores: &[Node]) -> Node {
    let mut node = Node::new(home, "rep1");
    node.sets = vec![
        "node.roles=replicant".to_owned(),
        COOKIE.to_owned(),
        "cluster.discovery_strategy=static".to_owned(),
        format!("cluster.static.seeds={}", cores[0].core_address()),
        format!("listeners.tcp.default.bind=127.0.0.1:{}", free_port()),
    ];
    node.start();
    node
}

#[test]
fn who_leaves_looks_for_no_cluster_until_it_is_told() {
    let home = tempfile::tempdir().unwrap();
    let mut cores = cores(home.path(), 2, &[]);
    until("they are one cluster", || {
        let count = names(&cores[1])?.len();
        (count == 2).then_some(()).ok_or(format!("{count} nodes"))
    });
    cores.iter_mut().for_each(|core| drop(core.wait_settled()));
    let left = cores[1].run(&["node", "leave"]);
    assert_eq!(left.code, 0, "{left:?}");
    let phase = |node: &Node| node.status().map(|status| status.this_node.phase);
    assert_eq!(phase(&cores[1]), Ok(Phase::Removed));
    until("it looks no more", || {
        let status = cores[1].run(&["cluster", "discovery", "status"]);
        let is_off = status.stdout.contains("DISCOVERY static   ENABLED no");
        is_off.then_some(()).ok_or(format!("{status:?}"))
    });
    // Nor does it after its next start.
    cores[1].terminate();
    cores[1].start();
    until("it runs", || phase(&cores[1]));
    holds_for(Duration::from_secs(3), || {
        assert_eq!(phase(&cores[1]), Ok(Phase::Removed));
    });
    assert_eq!(names(&cores[0]).unwrap().len(), 1);
    let enabled = cores[1].run(&["cluster", "discovery", "enable"]);
    assert_eq!(enabled.code, 0, "{enabled:?}");
    cores[1].wait_settled();
    assert_eq!(names(&cores[0]).unwrap().len(), 2);
}

#[test]
fn a_replicant_that_is_told_to_look_for_no_cores_finds_none() {
    let home = tempfile::tempdir().unwrap();
    let mut core = Node::new(home.path(), "core1");
    core.sets.push(COOKIE.to_owned());
    let cores = [core];
    let mut replicant = replicant(home.path(), &cores);
    until("it says that there is no core", || {
        let status = replicant.status()?;
        let detail = status.this_node.detail.unwrap_or_default();
        let is_told = detail.contains(&cores[0].transport_port.to_string());
        is_told.then_some(()).ok_or(detail)
    });
    let disabled = replicant.run(&["cluster", "discovery", "disable"]);
    assert_eq!(disabled.code, 0, "{disabled:?}");
    let [mut core] = cores;
    core.start();
    core.wait_settled();
    holds_for(Duration::from_secs(3), || {
        assert_eq!(names(&core).unwrap().len(), 1);
    });
    replicant.terminate();
    replicant.start();
    until("it says why it finds none", || {
        let ready = replicant.get("/readyz?verbose").ok_or("no answer")?;
        let is_told = ready.contains("[-] discovery: static is disabled");
        is_told.then_some(()).ok_or(ready)
    });
    assert_eq!(names(&core).unwrap().len(), 1);
    replicant.run(&["cluster", "discovery", "enable"]);
    replicant.wait_settled();
}

#[test]
fn who_is_down_for_long_is_forgotten() {
    let home = tempfile::tempdir().unwrap();
    let sets = ["cluster.autoclean=2s", "cluster.autoclean_cores=4s"];
    let mut cores = cores(home.path(), 4, &sets);
    let mut replicant = replicant(home.path(), &cores);
    let wait_for = |node: &Node, count: usize| {
        until(&format!("there are {count}"), || {
            let found = names(node)?;
            (found.len() == count)
                .then_some(())
                .ok_or(format!("{found:?}"))
        });
    };
    wait_for(&cores[0], 5);
    cores.iter_mut().for_each(|core| drop(core.wait_settled()));
    replicant.wait_settled();
    replicant.kill();
    wait_for(&cores[0], 4);
    // It asks again, and is another one to them.
    replicant.start();
    replicant.wait_settled();
    wait_for(&cores[0], 5);
    cores[3].kill();
    wait_for(&cores[0], 4);
    let mut cluster = Cluster {
        nodes: cores,
        targets: crate::support::writer::Targets::default(),
    };
    let gone = cluster.nodes.pop().unwrap();
    cluster.wait_whole();
    // Three are left, and one of them that is down stays a member.
    cluster.nodes[2].kill();
    holds_for(Duration::from_secs(8), || {
        assert_eq!(names(&cluster.nodes[0]).unwrap().len(), 4);
    });
    drop(gone);
}
