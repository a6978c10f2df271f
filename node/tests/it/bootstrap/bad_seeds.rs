//! Tests of discovery with unsuitable seeds: replicants, other clusters, incompatible nodes, and
//! ports that respond with garbage or not at all. None may count as a core of the new cluster, and
//! the node's status must explain each one.

use std::net::UdpSocket;

use quorate_admin::api::Phase;
use quorate_model::timing::Timing;
use quorate_transport::TransportConfig;

use super::{new_core, new_replicant, static_discovery, wait_for_discovery};
use crate::support::assertions::assert_contains;
use crate::support::load::reserve_nodes;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::stub_replicant::StubReplicant;
use crate::support::wait::holds_for;

/// Makes `node` wait for a second core among `seeds`.
fn with_seeds(node: Node, seeds: &[String]) -> Node {
    node.with([FAST_TIMING, "cluster.bootstrap_expect=2"])
        .with(static_discovery(seeds))
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn unsuitable_seeds_do_not_count_as_cores() {
    reserve_nodes(3);
    let dir = tempfile::tempdir().unwrap();
    let replicant = StubReplicant::start();
    let foreign = new_core(dir.path(), "foreign").with(["cluster.name=others"]);
    let foreign = foreign.started();
    // Responds to every datagram with garbage: the same bytes reversed.
    let garbage_socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let garbage_seed = format!("garbage@{}", garbage_socket.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut bytes = [0; 2_000];
        while let Ok((length, from)) = garbage_socket.recv_from(&mut bytes) {
            bytes[..length].reverse();
            if garbage_socket.send_to(&bytes[..length], from).is_err() {
                return;
            }
        }
    });
    let core = new_core(dir.path(), "core1");
    let seeds = [
        core.core_address(),
        replicant.core_address.clone(),
        foreign.core_address(),
    ];
    let mut core = with_seeds(core, &seeds);
    core.start();
    let expected = ["it is a replicant", "it belongs to cluster others"];
    let status = wait_for_discovery(&core, &expected);
    // The core also finds itself among the seeds, and counts itself only once.
    assert_contains(&status, "found 1 of 2 cores");
    // The core stays `Idle` (in no cluster) well beyond `bootstrap_settle`, the time for which a
    // new core waits for further peers before it forms a cluster.
    holds_for(3 * Timing::FAST.bootstrap_settle, || {
        assert_eq!(core.phase(), Ok(Phase::Idle));
    });
    assert_eq!(foreign.member_count(), Ok(1));
    // A second core completes the expected count, but must not form a cluster yet. Its garbage seed
    // gives no valid response, so it cannot rule out that a cluster already exists at that address.
    // The core with the lowest name creates the cluster, so the decision falls to `core0`.
    let seeds = [&seeds[..], &[garbage_seed]].concat();
    let mut second = with_seeds(new_core(dir.path(), "core0"), &seeds);
    second.start();
    // The first string is the status of the seed `core1`. The second starts the line that says why
    // `core0` itself is still waiting, which must give the garbage seed's address.
    let expected = [
        "core1@127.0.0.1, not in a cluster yet",
        "not in a cluster yet: 127.0.0.1:",
        "connection timed out",
    ];
    wait_for_discovery(&second, &expected);
    // Each discovery round also waits for the connection to the garbage seed to time out.
    let round_duration = TransportConfig::default().timing.dial_timeout;
    holds_for(2 * (round_duration + Timing::FAST.bootstrap_settle), || {
        assert_eq!(second.phase(), Ok(Phase::Idle));
    });
    core.terminate();
    second.terminate();
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn version_cookie_and_name_mismatches_are_reported() {
    reserve_nodes(5);
    let dir = tempfile::tempdir().unwrap();
    let mut newer = new_core(dir.path(), "newer");
    // Makes a debug build pretend to speak only version 9 of the cluster protocol.
    newer.environment = vec![("SPEAK_QUORATE_PROTOCOL", "9".to_owned())];
    let mut other = Node::new(dir.path(), "other").with(["node.cookie=another secret of all"]);
    let seeds = [newer.core_address(), other.core_address()];
    let mut core = with_seeds(new_core(dir.path(), "core1"), &seeds);
    for node in [&mut newer, &mut other, &mut core] {
        node.start();
    }
    let expected = [
        "it speaks protocols 9 to 9, this build 3 to 4; upgrade the older one",
        "it has a different node.cookie, or none",
    ];
    wait_for_discovery(&core, &expected);

    let mut named = new_core(dir.path(), "named").with(["cluster.name=others"]);
    named.start();
    let mut replicant = with_seeds(new_replicant(dir.path(), "rep1"), &[named.core_address()]);
    replicant.start();
    let expected = "belongs to cluster others, but this node's cluster.name is quorate";
    replicant.wait_for_detail(&[expected]);
}

#[test]
#[ignore = "slow: run by .ci/full discovery"]
fn core_joins_despite_ten_thousand_dead_seeds() {
    let dir = tempfile::tempdir().unwrap();
    let existing_core = new_core(dir.path(), "host").started();
    // Nothing listens at these addresses. Discovery sorts the seeds and uses only the first 1,000.
    // The one live seed is among those, because its node's name, `host`, sorts before `n`.
    let dead_seeds = (0..10_000).map(|i| format!("n@127.1.{}.{}:9", i / 250, 1 + i % 250));
    let seeds: Vec<String> = dead_seeds.chain([existing_core.core_address()]).collect();
    let config_path = dir.path().join("core.toml");
    let config = format!("[cluster.static]\nseeds = {seeds:?}\n");
    std::fs::write(&config_path, config).unwrap();
    let mut core = with_seeds(new_core(dir.path(), "core1"), &[]);
    // Drop the empty seed list, which would override the configuration file.
    core.settings.pop();
    core.config_file = Some(config_path);
    core.start_as_member();
    // The long seed list must not inflate memory use: the peak stays below 200 MB.
    assert!(core.peak_rss_kb() < 200_000, "{} kB", core.peak_rss_kb());
    assert_eq!(existing_core.member_count(), Ok(2));
}
