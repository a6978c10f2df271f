//! Bootstrap tests: new nodes start at the same time, in any order, and must form exactly one
//! cluster. This file has a test for each discovery strategy.
//!
//! - `concurrent_start`, `lan`: fixtures that start the nodes and simulate a network.
//! - `bad_seeds`, `commands`, `leaving`, `multicast`: further tests of discovery.
//!
//! Tests that need external servers or root are ignored by default; `.ci/full discovery` runs them.
//! To measure how long bootstrap takes:
//!
//! ```text
//! ROUNDS=50 cargo test -p quorate-node --test it bootstrap:: -- --include-ignored --show-output
//! ```

mod bad_seeds;
mod commands;
mod concurrent_start;
mod lan;
mod leaving;
mod multicast;

use std::net::TcpStream;
use std::path::Path;

use concurrent_start::{ConcurrentStart, NodeLocation};
use lan::Lan;
use quorate_test_support::servers::api_server::{ApiServer, endpoint_slice};
use quorate_test_support::servers::etcd_cluster::EtcdCluster;
use quorate_test_support::servers::name_server::NameServer;

use crate::support::assertions::assert_contains;
use crate::support::ca::TestCa;
use crate::support::command::words;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::wait::{ensure, wait_for_listener, wait_for_text, wait_until};

const COOKIE_SETTING: &str = "node.cookie=a secret of all these nodes";
const REPLICANT_SECRET_SETTING: &str = "node.replicant_secret=a secret of the replicants";

/// Configures a core that has both secrets. Without discovery, it forms a cluster of its own.
fn new_core(dir: &Path, name: &str) -> Node {
    Node::new(dir, name).with([COOKIE_SETTING, REPLICANT_SECRET_SETTING])
}

fn new_replicant(dir: &Path, name: &str) -> Node {
    let mut node = Node::new(dir, name).with([REPLICANT_SECRET_SETTING, "node.roles=replicant"]);
    node.listen_mqtt();
    node
}

fn static_discovery(seeds: &[String]) -> [String; 2] {
    [
        "cluster.discovery_strategy=static".to_owned(),
        format!("cluster.static.seeds={}", seeds.join(",")),
    ]
}

/// Waits until the discovery status of `node` contains all of `parts`, and returns it.
#[track_caller]
fn wait_for_discovery(node: &Node, parts: &[&str]) -> String {
    wait_for_text(parts, || Ok(node.cli("cluster discovery status").stdout))
}

/// Serves an A record for each core, and returns the settings with which nodes find them.
fn serve_a_records(fixture: &ConcurrentStart<'_>) -> (NameServer, [String; 3]) {
    let record = |core: NodeLocation| format!("cores A {}\n", core.host);
    let server = NameServer::start(&fixture.cores().map(record).collect::<String>());
    let settings = [
        "cluster.dns.name=cores.test".to_owned(),
        format!("cluster.dns.servers={}", server.address()),
        format!("cluster.dns.port={}", fixture.port()),
    ];
    (server, settings)
}

#[test]
fn cluster_forms_from_static_seeds() {
    let fixture = ConcurrentStart::new("static");
    let seeds = fixture
        .cores()
        .map(|core| format!("{}:{}", core.name, core.port));
    let seeds = seeds.collect::<Vec<_>>().join(",");
    fixture.run(&[format!("cluster.static.seeds={seeds}")]);
}

#[test]
#[ignore = "needs bind9"]
fn cluster_forms_from_dns_a_records() {
    let fixture = ConcurrentStart::on_one_port("dns");
    let (_server, settings) = serve_a_records(&fixture);
    fixture.run(&settings);
}

/// The DNS name resolves to three addresses, but only one leads to a core. The fixture puts a
/// replicant at another, and nothing listens at the third.
#[test]
#[ignore = "needs bind9"]
fn node_joins_despite_stale_dns_records() {
    let fixture = ConcurrentStart::on_one_port("dns");
    let (_server, settings) = serve_a_records(&fixture);
    fixture.join_despite_stale_addresses(&settings);
}

#[test]
#[ignore = "needs bind9"]
fn replicant_joins_via_dns_aaaa_record() {
    let dir = tempfile::tempdir().unwrap();
    let server = NameServer::start("cores AAAA ::1\n");
    let start_on_ipv6 = |node: Node| {
        let port = node.transport_port;
        let settings = ["bind", "advertise"].map(|key| format!("transport.{key}=[::1]:{port}"));
        node.with(settings).started()
    };
    let core = start_on_ipv6(new_core(dir.path(), "core1"));
    start_on_ipv6(new_replicant(dir.path(), "rep1").with([
        "cluster.discovery_strategy=dns".to_owned(),
        "cluster.dns.name=cores.test".to_owned(),
        "cluster.dns.record_type=aaaa".to_owned(),
        format!("cluster.dns.servers={}", server.address()),
        format!("cluster.dns.port={}", core.transport_port),
    ]));
}

#[test]
#[ignore = "needs bind9"]
fn cluster_forms_from_dns_srv_records() {
    let fixture = ConcurrentStart::new("dns");
    // Each core gets an SRV record, and an A record for the SRV target, which is named `at{port}`.
    let records = fixture.cores().map(|NodeLocation { host, port, .. }| {
        format!("_quorate._udp SRV 0 0 {port} at{port}\nat{port} A {host}\n")
    });
    let server = NameServer::start(&records.collect::<String>());
    fixture.run(&[
        "cluster.dns.name=_quorate._udp.test".to_owned(),
        "cluster.dns.record_type=srv".to_owned(),
        format!("cluster.dns.servers={}", server.address()),
    ]);
}

#[test]
#[ignore = "needs etcd"]
fn cluster_forms_from_etcd_keys() {
    let test_ca = TestCa::generate();
    let [ca, cert, key] = test_ca.files();
    let settings = [("ca", &ca), ("cert", &cert), ("key", &key)]
        .map(|(name, file)| format!("cluster.etcd.{name}={}", file.display()));
    let server = EtcdCluster::start_with_tls(&test_ca, true);
    let etcdctl = |command: &str| server.etcdctl(&words(command));
    for command in [
        "user add root:hush",
        "user grant-role root root",
        "auth enable",
    ] {
        etcdctl(command);
    }
    let settings = settings.into_iter().chain([
        format!("cluster.etcd.server={}", server.urls().join(",")),
        "cluster.etcd.user=root".to_owned(),
        "cluster.etcd.password=hush".to_owned(),
        "cluster.etcd.prefix=iot/quorate".to_owned(),
        "cluster.etcd.node_ttl=7s".to_owned(),
    ]);
    ConcurrentStart::new("etcd")
        .after_cluster_forms(|nodes| {
            // Each core registers a key under the prefix, with an etcd lease of `node_ttl`.
            let list_keys = || etcdctl("--user root:hush get --prefix iot/quorate/ --keys-only");
            let keys = list_keys();
            assert_contains(&keys, "/cores/core1@127.0.0.1");
            let leases = etcdctl("--user root:hush lease list");
            let (_, lease) = leases.trim_end().rsplit_once('\n').unwrap();
            let lease_info = etcdctl(&format!("--user root:hush lease timetolive {lease}"));
            assert_contains(&lease_info, "TTL(7s)");
            nodes[0].cli("node leave").expect_success();
            wait_until("the departed core's key is deleted", || {
                let keys = list_keys();
                let is_deleted = !keys.contains("/cores/core1@127.0.0.1");
                ensure(is_deleted, keys)
            });
        })
        .run(&settings.collect::<Vec<_>>());
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn cluster_forms_from_kubernetes_service() {
    let server = ApiServer::start();
    let fixture = ConcurrentStart::on_one_port("k8s");
    let cores: Vec<NodeLocation> = fixture.cores().collect();
    // Each pod is (IP address, hostname, is terminating).
    let pods = cores.iter().map(|core| (core.host.as_str(), "pod", false));
    server.state().slices = vec![endpoint_slice(fixture.port(), &pods.collect::<Vec<_>>())];
    server.state().namespace = "plant";
    server.state().service = "brokers";
    // A Kubernetes Lease object records that a cluster was formed, and would stop the next round
    // from forming a new one.
    fixture
        .before_each_round(|| server.state().leases.clear())
        .run(&[
            format!("cluster.k8s.apiserver=https://127.0.0.1:{}", server.port),
            format!("cluster.k8s.ca={}", server.ca.display()),
            format!("cluster.k8s.token={}", server.token.display()),
            "cluster.k8s.namespace=plant".to_owned(),
            "cluster.k8s.service_name=brokers".to_owned(),
        ]);
}

#[test]
#[ignore = "needs root and iproute2"]
fn cluster_forms_by_multicast() {
    // One host for each of the fixture's three cores and three replicants.
    let lan = Lan::new(6);
    let fixture = ConcurrentStart::on_lan(&lan, "mcast");
    fixture.run(&["cluster.mcast.ttl=1".to_owned()]);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn new_cluster_serves_no_clients_until_the_expected_cores_vote() {
    let dir = tempfile::tempdir().unwrap();
    let mut cores = ["core1", "core2"].map(|name| new_core(dir.path(), name));
    let seeds = cores.each_ref().map(Node::core_address);
    cores[0]
        .settings
        .push("node.roles=core,replicant".to_owned());
    cores[0].listen_mqtt();
    cores[1].crash_at = Some("JoinIntentPersisted");
    for core in &mut cores {
        let settings = [FAST_TIMING, "cluster.bootstrap_expect=2"];
        core.settings.extend(settings.map(String::from));
        core.settings.extend(static_discovery(&seeds));
        core.start();
    }
    let [founder, joiner] = &mut cores;
    joiner.wait_for_exit();
    // The lease is the last thing that a single node waits for.
    founder.wait_for_http("/readyz?verbose", &["[+] lease", "[-] bootstrap"]);
    let alarms = || Ok(founder.cli("cluster alarms").stdout);
    wait_for_text(&["serves no clients until 2 cores vote"], alarms);
    assert!(TcpStream::connect(founder.mqtt_address()).is_err());

    joiner.crash_at = None;
    joiner.start();
    wait_for_listener(founder.mqtt_address());
    assert_eq!(founder.status().unwrap().quorum.voters, 2);
}
