//! Tests of discovery with unsuitable seeds. A seed is a configured address at which a node looks
//! for cores (Raft members). Here, seeds lead to replicants (nodes that are not Raft members),
//! other clusters, incompatible nodes, and ports that respond with garbage or not at all. None may
//! count as a core of the new cluster, and the node's status must explain each one.
//!
//! A seed is written `name@host:port`, which is what `core_address` returns. `Node::new` takes the
//! name, and configures a core that, without discovery settings, forms a cluster of its own.

use std::net::UdpSocket;

use quorate_admin::api::Phase;
use quorate_model::timing::Timing;
use quorate_transport::TransportConfig;

use crate::support::node::{FAST_TIMING, Node};
use crate::support::stub_replicant::StubReplicant;
use crate::support::wait::{holds_for, wait_until};

/// The cookie is a shared secret that lets nodes join without a token.
const COOKIE_SETTING: &str = "node.cookie=a secret of all these nodes";

/// Settings for a core that waits for a second core among `seeds`.
fn core_settings(seeds: &[String]) -> Vec<String> {
    vec![
        "node.roles=core".to_owned(),
        FAST_TIMING.to_owned(),
        COOKIE_SETTING.to_owned(),
        "cluster.discovery_strategy=static".to_owned(),
        "cluster.bootstrap_expect=2".to_owned(),
        format!("cluster.static.seeds={}", seeds.join(",")),
    ]
}

#[test]
fn unsuitable_seeds_do_not_count_as_cores() {
    let dir = tempfile::tempdir().unwrap();
    // A fake node that answers discovery as a replicant would.
    let replicant = StubReplicant::start();
    let mut foreign = Node::new(dir.path(), "foreign");
    foreign
        .settings
        .extend([COOKIE_SETTING.to_owned(), "cluster.name=others".to_owned()]);
    foreign.start();
    foreign.wait_until_member();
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
    let mut core = Node::new(dir.path(), "core1");
    let own_address = core.core_address();
    let seeds = [
        own_address,
        replicant.core_address.clone(),
        foreign.core_address(),
    ];
    core.settings = core_settings(&seeds);
    core.start();
    let status = wait_until("every seed has been probed", || {
        let status = core.run_cli(&["cluster", "discovery", "status"]).stdout;
        let expected = ["it is a replicant", "it belongs to cluster others"];
        let all_probed = expected.iter().all(|text| status.contains(text));
        all_probed.then(|| status.clone()).ok_or(status)
    });
    // The core also finds itself among the seeds, and counts itself only once.
    assert!(status.contains("found 1 of 2 cores"), "{status}");
    // The core stays `Idle` (in no cluster) well beyond `bootstrap_settle`, the time for which a
    // new core waits for further peers before it forms a cluster.
    let phase = |node: &Node| node.status().unwrap().this_node.phase;
    holds_for(3 * Timing::FAST.bootstrap_settle, || {
        assert_eq!(phase(&core), Phase::Idle);
    });
    assert_eq!(foreign.status().unwrap().nodes.len(), 1);
    // A second core completes the expected count, but must not form a cluster yet. Its garbage seed
    // gives no valid response, so it cannot rule out that a cluster already exists at that address.
    // The core with the lowest name creates the cluster, so the decision falls to `core0`.
    let mut second = Node::new(dir.path(), "core0");
    second.settings = core_settings(&[&seeds[..], &[garbage_seed]].concat());
    second.start();
    wait_until("the unresponsive seed is reported", || {
        let status = second.run_cli(&["cluster", "discovery", "status"]).stdout;
        // The first string is the status of the seed `core1`. The second starts the line that says
        // why `core0` itself is still waiting, which must give the garbage seed's address.
        let is_reported = status.contains("core1@127.0.0.1, not in a cluster yet")
            && status.contains("not in a cluster yet: 127.0.0.1:")
            && status.contains("connection timed out");
        is_reported.then_some(()).ok_or(status)
    });
    // Each discovery round also waits for the connection to the garbage seed to time out.
    let round_duration = TransportConfig::default().timing.dial_timeout;
    holds_for(2 * (round_duration + Timing::FAST.bootstrap_settle), || {
        assert_eq!(phase(&second), Phase::Idle);
    });
    core.terminate();
    second.terminate();
}

/// When discovery fails, its status gives the reason.
#[test]
fn version_cookie_and_name_mismatches_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut newer = Node::new(dir.path(), "newer");
    // Makes a debug build pretend to speak only version 9 of the cluster protocol.
    newer.environment = vec![("SPEAK_QUORATE_PROTOCOL", "9".to_owned())];
    newer.settings.push(COOKIE_SETTING.to_owned());
    let mut other_cookie = Node::new(dir.path(), "other");
    other_cookie
        .settings
        .push("node.cookie=another secret of all".to_owned());
    let mut core = Node::new(dir.path(), "core1");
    core.settings = core_settings(&[newer.core_address(), other_cookie.core_address()]);
    for node in [&mut newer, &mut other_cookie, &mut core] {
        node.start();
    }
    wait_until("both mismatches are reported", || {
        let status = core.run_cli(&["cluster", "discovery", "status"]).stdout;
        // The message gives the range of protocol versions that each side supports.
        let version_error = "it speaks protocols 9 to 9, this build 1 to 1; upgrade the older one";
        let is_reported = status.contains(version_error)
            && status.contains("it has a different node.cookie, or none");
        is_reported.then_some(()).ok_or(status)
    });
    // A replicant that discovers a cluster with a different name reports that name.
    let mut other_cluster = Node::new(dir.path(), "named");
    other_cluster
        .settings
        .extend([COOKIE_SETTING.to_owned(), "cluster.name=others".to_owned()]);
    other_cluster.start();
    let mut replicant = Node::new(dir.path(), "rep1");
    replicant.settings = core_settings(&[other_cluster.core_address()]);
    // Later settings win, so this turns the core's settings into a replicant's.
    let port = crate::support::ports::free_port();
    replicant.settings.extend([
        "node.roles=replicant".to_owned(),
        format!("listeners.tcp.default.bind=127.0.0.1:{port}"),
    ]);
    replicant.start();
    wait_until("the other cluster's name is reported", || {
        let detail = replicant.status()?.this_node.detail.unwrap_or_default();
        let is_reported =
            detail.contains("belongs to cluster others, but this node's cluster.name is quorate");
        is_reported.then_some(()).ok_or(detail)
    });
}

#[test]
fn core_joins_despite_ten_thousand_dead_seeds() {
    let dir = tempfile::tempdir().unwrap();
    let mut existing_core = Node::new(dir.path(), "host");
    existing_core.settings.push(COOKIE_SETTING.to_owned());
    existing_core.start();
    existing_core.wait_until_member();
    // Nothing listens at these addresses. Discovery sorts the seeds and uses only the first 1,000.
    // The one live seed is among those, because its node's name, `host`, sorts before `n`.
    let dead_seeds = (0..10_000).map(|i| format!("n@127.1.{}.{}:9", i / 250, 1 + i % 250));
    let seeds: Vec<String> = dead_seeds.chain([existing_core.core_address()]).collect();
    let config_path = dir.path().join("core.toml");
    std::fs::write(
        &config_path,
        format!("[cluster.static]\nseeds = {seeds:?}\n"),
    )
    .unwrap();
    let mut core = Node::new(dir.path(), "core1");
    core.settings = core_settings(&[]);
    // Drop the empty seed list, which would override the configuration file.
    core.settings.pop();
    core.config_file = Some(config_path);
    core.start();
    core.wait_until_member();
    // The long seed list must not inflate memory use: the peak stays below 200 MB.
    assert!(core.peak_rss_kb() < 200_000, "{} kB", core.peak_rss_kb());
    assert_eq!(existing_core.status().unwrap().nodes.len(), 2);
}
