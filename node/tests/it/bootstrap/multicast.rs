//! Tests of multicast discovery: waiting for `cluster.bootstrap_expect` cores before forming a
//! cluster, and how far queries travel depending on the TTL and loopback settings.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use quorate_admin::api::Phase;
use quorate_model::timing::Timing;

use super::lan::Lan;
use super::{new_core, wait_for_discovery};
use crate::support::assertions::{EXIT_NOT_ALLOWED, assert_refused};
use crate::support::load::reserve_nodes;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::ports::free_port;
use crate::support::wait::{ensure, holds_for, wait_for_value, wait_until};

/// Configures, but does not start, a core that uses multicast discovery on the interface `address`.
fn multicast_core(dir: &Path, name: &str, address: &str, settings: &[String]) -> Node {
    let mut core = new_core(dir, name).with([FAST_TIMING, "cluster.discovery_strategy=mcast"]);
    core.name = format!("{name}@{address}");
    let bind = format!("transport.bind={address}:{}", core.transport_port);
    core.with([bind, format!("cluster.mcast.iface={address}")])
        .with(settings)
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn cores_wait_until_expected_count_is_reached() {
    reserve_nodes(3);
    let dir = tempfile::tempdir().unwrap();
    // The cores share a host, so each needs its own port. A core listens on the first free one, and
    // sends its queries to all of them.
    let ports = [free_port(), free_port(), free_port()].map(|port| port.to_string());
    let settings = [
        "cluster.bootstrap_expect=3".to_owned(),
        "cluster.mcast.addr=239.192.0.79".to_owned(),
        format!("cluster.mcast.ports={}", ports.join(",")),
    ];
    let mut cores = ["core1", "core2", "core3"]
        .map(|name| multicast_core(dir.path(), name, "127.0.0.1", &settings));
    cores[..2].iter_mut().for_each(Node::start);
    wait_for_discovery(&cores[0], &["found 2 of 3 cores"]);
    // A cluster forms once the set of discovered cores has been stable for `bootstrap_settle`. Wait
    // longer than that, to show that two cores are not enough: both stay `Idle` (in no cluster).
    holds_for(3 * Timing::FAST.bootstrap_settle, || {
        for core in &cores[..2] {
            assert_eq!(core.phase(), Ok(Phase::Idle));
        }
    });
    // Joining a core that is itself still waiting fails, and does not prevent the cluster from
    // forming later.
    let join_output = cores[1].run_cli(&["node", "join", "--core", &cores[0].core_address()]);
    let refusal = "refused this node: it is not in a cluster yet and is waiting for one to form";
    assert_refused(&join_output, EXIT_NOT_ALLOWED, &[refusal], "");
    cores[2].start();
    wait_for_value("the voter count", Ok(3), || {
        cores[2].status().map(|status| status.quorum.voters)
    });
}

#[test]
#[ignore = "needs root and iproute2"]
fn ttl_and_loop_settings_limit_query_range() {
    let dir = tempfile::tempdir().unwrap();
    let lan = Lan::new(2);
    let start_on_host = |host_index: usize, name: &str, settings: &[String]| {
        let mut core = multicast_core(dir.path(), name, &lan.hosts[host_index].address, settings);
        core.namespace = Some(lan.hosts[host_index].namespace.clone());
        core.start();
        core
    };
    let same_host = start_on_host(0, "same-host", &[]);
    let other_host = start_on_host(1, "other-host", &[]);
    // Each case gives a querier's settings and the cores that it must discover. A TTL of 0 keeps
    // queries on the querier's host; disabling loopback hides them from the other cores on that
    // host.
    for (ttl, loopback, expected) in [
        (1, true, vec![&same_host, &other_host]),
        (1, false, vec![&other_host]),
        (0, true, vec![&same_host]),
    ] {
        let settings = [
            format!("cluster.mcast.ttl={ttl}"),
            format!("cluster.mcast.loop={loopback}"),
        ];
        let mut querier = start_on_host(0, &format!("querier{ttl}{loopback}"), &settings);
        let expected: BTreeSet<&str> = expected.iter().map(|node| node.name.as_str()).collect();
        let discovered_cores = || {
            let status = querier.cli("cluster discovery status").stdout;
            let others = [&same_host, &other_host].map(|node| node.name.as_str());
            let discovered = others.into_iter().filter(|name| status.contains(name));
            discovered.collect::<BTreeSet<_>>()
        };
        wait_until("the cores in range are discovered", || {
            let discovered = discovered_cores();
            ensure(discovered.is_superset(&expected), discovered)
        });
        // Allow several more queries, to show that no other core responds.
        std::thread::sleep(Duration::from_secs(4));
        assert_eq!(discovered_cores(), expected, "ttl {ttl}, loop {loopback}");
        querier.terminate();
    }
}
