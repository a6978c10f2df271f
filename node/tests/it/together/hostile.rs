//! Whatever discovery leads to, it makes nobody a member.

use std::net::UdpSocket;

use quorate_admin::api::Phase;
use quorate_model::timing::Timing;
use quorate_transport::TransportConfig;

use crate::support::node::{FAST_TIMING, Node};
use crate::support::replicant::Replicant;
use crate::support::wait::{holds_for, until};

const COOKIE: &str = "node.cookie=a secret of all these nodes";

fn sets(seeds: &[String]) -> Vec<String> {
    vec![
        "node.roles=core".to_owned(),
        FAST_TIMING.to_owned(),
        COOKIE.to_owned(),
        "cluster.discovery_strategy=static".to_owned(),
        "cluster.bootstrap_expect=2".to_owned(),
        format!("cluster.static.seeds={}", seeds.join(",")),
    ]
}

#[test]
fn replicants_strangers_and_garbage_are_no_cores() {
    let home = tempfile::tempdir().unwrap();
    let replicant = Replicant::start();
    let mut foreign = Node::new(home.path(), "foreign");
    foreign
        .sets
        .extend([COOKIE.to_owned(), "cluster.name=others".to_owned()]);
    foreign.start();
    foreign.wait_settled();
    // Answers each datagram with another one that says nothing.
    let babbler = UdpSocket::bind("127.0.0.1:0").unwrap();
    let babbles = format!("babbler@{}", babbler.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut bytes = [0; 2_000];
        while let Ok((length, from)) = babbler.recv_from(&mut bytes) {
            bytes[..length].reverse();
            if babbler.send_to(&bytes[..length], from).is_err() {
                return;
            }
        }
    });
    let mut core = Node::new(home.path(), "core1");
    let own = core.core_address();
    let around = [own, replicant.core_address.clone(), foreign.core_address()];
    core.sets = sets(&around);
    core.start();
    let status = until("it has asked everybody", || {
        let status = core.run(&["cluster", "discovery", "status"]).stdout;
        let has_asked = ["it is a replicant", "it is of the cluster others"];
        let has_asked = has_asked.iter().all(|answer| status.contains(answer));
        has_asked.then(|| status.clone()).ok_or(status)
    });
    // It has found itself as well, and counts once.
    assert!(status.contains("1 of 2 cores are there"), "{status}");
    let phase = |node: &Node| node.status().unwrap().this_node.phase;
    holds_for(3 * Timing::FAST.bootstrap_settle, || {
        assert_eq!(phase(&core), Phase::Idle);
    });
    assert_eq!(foreign.status().unwrap().nodes.len(), 1);
    // It would form one with the first, but somebody is silent who may have a cluster.
    let mut second = Node::new(home.path(), "core0");
    second.sets = sets(&[&around[..], &[babbles]].concat());
    second.start();
    until("it misses an answer", || {
        let status = second.run(&["cluster", "discovery", "status"]).stdout;
        let is_there = status.contains("core1@127.0.0.1, in no cluster yet")
            && status.contains("in no cluster yet: 127.0.0.1:")
            && status.contains("it does not answer");
        is_there.then_some(()).ok_or(status)
    });
    // Each discovery round also waits for the silent address to time out.
    let round = TransportConfig::default().timing.dial;
    holds_for(2 * (round + Timing::FAST.bootstrap_settle), || {
        assert_eq!(phase(&second), Phase::Idle);
    });
    core.terminate();
    second.terminate();
}

/// What a failed search says is why.
#[test]
fn another_version_and_another_secret() {
    let home = tempfile::tempdir().unwrap();
    let mut newer = Node::new(home.path(), "newer");
    newer.environment = vec![("SPEAK_QUORATE_PROTOCOL", "9".to_owned())];
    newer.sets.push(COOKIE.to_owned());
    let mut other = Node::new(home.path(), "other");
    other
        .sets
        .push("node.cookie=another secret of all".to_owned());
    let mut core = Node::new(home.path(), "core1");
    core.sets = sets(&[newer.core_address(), other.core_address()]);
    for node in [&mut newer, &mut other, &mut core] {
        node.start();
    }
    until("it says what is wrong", || {
        let status = core.run(&["cluster", "discovery", "status"]).stdout;
        let version = "it speaks protocols 9 to 9, this build 1 to 1; upgrade the older one";
        let says =
            status.contains(version) && status.contains("it has another node.cookie, or none");
        says.then_some(()).ok_or(status)
    });
    // A replicant that is led to a cluster of another name is told that name.
    let mut named = Node::new(home.path(), "named");
    named
        .sets
        .extend([COOKIE.to_owned(), "cluster.name=others".to_owned()]);
    named.start();
    let mut replicant = Node::new(home.path(), "rep1");
    replicant.sets = sets(&[named.core_address()]);
    let port = crate::support::ports::free_port();
    replicant.sets.extend([
        "node.roles=replicant".to_owned(),
        format!("listeners.tcp.default.bind=127.0.0.1:{port}"),
    ]);
    replicant.start();
    until("it names the cluster", || {
        let detail = replicant.status()?.this_node.detail.unwrap_or_default();
        let says =
            detail.contains("is of the cluster others, and this node's configuration says quorate");
        says.then_some(()).ok_or(detail)
    });
}

#[test]
fn ten_thousand_addresses_hold_nobody_up_for_ever() {
    let home = tempfile::tempdir().unwrap();
    let mut host = Node::new(home.path(), "host");
    host.sets.push(COOKIE.to_owned());
    host.start();
    host.wait_settled();
    // Nobody listens at most of them; the first in their order is the one.
    let nobody = (0..10_000).map(|it| format!("n@127.1.{}.{}:9", it / 250, 1 + it % 250));
    let seeds: Vec<String> = nobody.chain([host.core_address()]).collect();
    let file = home.path().join("core.toml");
    std::fs::write(&file, format!("[cluster.static]\nseeds = {seeds:?}\n")).unwrap();
    let mut core = Node::new(home.path(), "core1");
    core.sets = sets(&[]);
    core.sets.pop();
    core.config = Some(file);
    core.start();
    core.wait_settled();
    assert!(core.peak_rss_kb() < 200_000, "{} kB", core.peak_rss_kb());
    assert_eq!(host.status().unwrap().nodes.len(), 2);
}
