//! Bootstrap tests: new nodes start at the same time, in any order, and must form exactly one
//! cluster of cores (Raft members) and replicants (which only replicate its state). This file has a
//! test for each discovery strategy, that is, each way of finding the cores' addresses.
//!
//! - `concurrent_start`, `lan`: fixtures that start the nodes and simulate a network.
//! - `bad_seeds`, `commands`, `leaving`, `multicast`: further tests of discovery.
//!
//! A `ConcurrentStart` is created with the name of a strategy. Its `run` starts three cores and
//! three replicants with the given settings and waits for the cluster to form. That is one *round*;
//! the `ROUNDS` environment variable repeats it with new nodes. With `new`, the nodes share an IP
//! address and use different ports. With `on_one_port`, each has its own loopback address and all
//! use the same port.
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

use concurrent_start::{ConcurrentStart, NodeLocation};
use lan::Lan;
use quorate_test_support::servers::api_server::{ApiServer, endpoint_slice};
use quorate_test_support::servers::etcd_cluster::{EtcdCluster, TlsFiles};
use quorate_test_support::servers::name_server::NameServer;

use crate::support::ca::TestCa;
use crate::support::node::Node;
use crate::support::wait::wait_until;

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
    let records = fixture
        .cores()
        .map(|core| format!("cores A {}\n", core.host));
    let server = NameServer::start(&records.collect::<String>());
    fixture.run(&[
        "cluster.dns.name=cores.test".to_owned(),
        format!("cluster.dns.servers={}", server.address()),
        format!("cluster.dns.port={}", fixture.port()),
    ]);
}

/// The DNS name resolves to three addresses, but only one leads to a core. The fixture puts a
/// replicant at another, and nothing listens at the third.
#[test]
#[ignore = "needs bind9"]
fn node_joins_despite_stale_dns_records() {
    let fixture = ConcurrentStart::on_one_port("dns");
    let cores: Vec<NodeLocation> = fixture.cores().collect();
    let records = cores.iter().map(|core| format!("cores A {}\n", core.host));
    let server = NameServer::start(&records.collect::<String>());
    fixture.join_despite_stale_addresses(&[
        "cluster.dns.name=cores.test".to_owned(),
        format!("cluster.dns.servers={}", server.address()),
        format!("cluster.dns.port={}", fixture.port()),
    ]);
}

#[test]
#[ignore = "needs bind9"]
fn replicant_joins_via_dns_aaaa_record() {
    let dir = tempfile::tempdir().unwrap();
    let server = NameServer::start("cores AAAA ::1\n");
    let start_on_ipv6 = |name: &str, settings: &[String]| {
        let mut node = Node::new(dir.path(), name);
        let port = node.transport_port;
        node.settings = vec![
            // The cookie is a shared secret that lets nodes join the cluster.
            "node.cookie=a secret of all these nodes".to_owned(),
            format!("transport.bind=[::1]:{port}"),
            format!("transport.advertise=[::1]:{port}"),
        ];
        node.settings.extend_from_slice(settings);
        node.start();
        node.wait_until_member();
        node
    };
    // Without a discovery strategy, the core forms a cluster of one.
    let core = start_on_ipv6("core1", &["node.roles=core".to_owned()]);
    let mqtt_port = crate::support::ports::free_port();
    start_on_ipv6(
        "rep1",
        &[
            "node.roles=replicant".to_owned(),
            format!("listeners.tcp.default.bind=127.0.0.1:{mqtt_port}"),
            "cluster.discovery_strategy=dns".to_owned(),
            "cluster.dns.name=cores.test".to_owned(),
            "cluster.dns.record_type=aaaa".to_owned(),
            format!("cluster.dns.servers={}", server.address()),
            format!("cluster.dns.port={}", core.transport_port),
        ],
    );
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
    // A single etcd server that requires client certificates.
    let server = EtcdCluster::start(
        1,
        Some(TlsFiles {
            ca,
            cert,
            key,
            requires_client_cert: true,
        }),
    );
    let etcdctl = |command: &str| server.etcdctl(&command.split(' ').collect::<Vec<_>>());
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
            assert!(keys.contains("/cores/core1@127.0.0.1"), "{keys}");
            let leases = etcdctl("--user root:hush lease list");
            let (_, lease) = leases.trim_end().rsplit_once('\n').unwrap();
            let lease_info = etcdctl(&format!("--user root:hush lease timetolive {lease}"));
            assert!(lease_info.contains("TTL(7s)"), "{lease_info}");
            let leave_output = nodes[0].run_cli(&["node", "leave"]);
            assert_eq!(leave_output.code, 0, "{leave_output:?}");
            wait_until("the departed core's key is deleted", || {
                let keys = list_keys();
                let is_deleted = !keys.contains("/cores/core1@127.0.0.1");
                is_deleted.then_some(()).ok_or(keys)
            });
        })
        .run(&settings.collect::<Vec<_>>());
}

#[test]
fn cluster_forms_from_kubernetes_service() {
    // A fake Kubernetes API server, whose responses are set through `state()`.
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
