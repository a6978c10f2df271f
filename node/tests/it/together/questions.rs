//! Cores that ask a network for each other.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use quorate_admin::api::Phase;
use quorate_model::timing::Timing;

use super::lan::Lan;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::ports::free_port;
use crate::support::wait::{holds_for, until};

fn core(home: &Path, name: &str, address: &str, sets: &[String]) -> Node {
    let mut core = Node::new(home, name);
    core.name = format!("{name}@{address}");
    core.sets = vec![
        "node.roles=core".to_owned(),
        FAST_TIMING.to_owned(),
        "node.cookie=a secret of all these nodes".to_owned(),
        "cluster.discovery_strategy=mcast".to_owned(),
        format!("cluster.mcast.iface={address}"),
        format!("transport.bind={address}:{}", core.transport_port),
    ];
    core.sets.extend_from_slice(sets);
    core
}

#[test]
fn too_few_wait_for_the_others() {
    let home = tempfile::tempdir().unwrap();
    let ports = [free_port(), free_port(), free_port()].map(|port| port.to_string());
    let sets = [
        "cluster.bootstrap_expect=3".to_owned(),
        "cluster.mcast.addr=239.192.0.79".to_owned(),
        format!("cluster.mcast.ports={}", ports.join(",")),
    ];
    let mut cores = ["core1", "core2", "core3"].map(|it| core(home.path(), it, "127.0.0.1", &sets));
    cores[..2].iter_mut().for_each(Node::start);
    until("they miss one", || {
        let status = cores[0].run(&["cluster", "discovery", "status"]).stdout;
        let misses = status.contains("2 of 3 cores are there");
        misses.then_some(()).ok_or(status)
    });
    // For longer than it takes when all are there.
    holds_for(3 * Timing::FAST.bootstrap_settle, || {
        for core in &cores[..2] {
            assert_eq!(core.status().unwrap().this_node.phase, Phase::Idle);
        }
    });
    // To join one that waits itself leads nowhere, and keeps nobody from forming a cluster.
    let joined = cores[1].run(&["node", "join", "--core", &cores[0].core_address()]);
    let refusal = "refused this node: it is in no cluster itself, and waits for one to be formed";
    assert!(
        joined.code == 77 && joined.stderr.contains(refusal),
        "{joined:?}"
    );
    cores[2].start();
    until("the three are one cluster", || {
        let status = cores[2].status()?;
        let voters = status.quorum.voters;
        (voters == 3)
            .then_some(())
            .ok_or_else(|| format!("{status:?}"))
    });
}

#[test]
#[ignore = "needs root and iproute2"]
fn they_go_as_far_as_they_are_to() {
    let home = tempfile::tempdir().unwrap();
    let lan = Lan::new(2);
    let on_host = |number: usize, name: &str, sets: &[String]| {
        let mut core = core(home.path(), name, &lan.hosts[number].address, sets);
        core.namespace = Some(lan.hosts[number].namespace.clone());
        core.start();
        core
    };
    let neighbour = on_host(0, "neighbour", &[]);
    let distant = on_host(1, "distant", &[]);
    for (ttl, loops, expected) in [
        (1, true, vec![&neighbour, &distant]),
        (1, false, vec![&distant]),
        (0, true, vec![&neighbour]),
    ] {
        let sets = [
            format!("cluster.mcast.ttl={ttl}"),
            format!("cluster.mcast.loop={loops}"),
        ];
        let mut asker = on_host(0, &format!("asker{ttl}{loops}"), &sets);
        let expected: BTreeSet<&str> = expected.iter().map(|it| it.name.as_str()).collect();
        let heard = || {
            let status = asker.run(&["cluster", "discovery", "status"]).stdout;
            let others = [&neighbour, &distant].map(|it| it.name.as_str());
            let heard = others.into_iter().filter(|name| status.contains(name));
            heard.collect::<BTreeSet<_>>()
        };
        until("it hears who is in reach", || {
            let heard = heard();
            heard
                .is_superset(&expected)
                .then_some(())
                .ok_or(format!("{heard:?}"))
        });
        // Some more questions.
        std::thread::sleep(Duration::from_secs(4));
        assert_eq!(heard(), expected, "ttl {ttl}, loop {loops}");
        asker.terminate();
    }
}
