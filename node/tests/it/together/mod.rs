//! Nodes that start together for the first time, in any order, and find each other: by each
//! strategy, they are one cluster in the end.
//!
//! Tests that need external servers or root are ignored by default; `.ci/full discovery` runs them.
//! `ROUNDS=50 cargo test -p quorate-node --test it together:: -- --include-ignored --show-output` says how
//! long it takes.

#[path = "../../../../discovery/tests/it/servers/api_server.rs"]
#[allow(dead_code)]
mod api_server;
#[path = "../../../../discovery/tests/it/servers/authority.rs"]
mod authority;
mod ends;
#[path = "../../../../discovery/tests/it/servers/etcd_cluster.rs"]
#[allow(dead_code)]
mod etcd_cluster;
mod hostile;
mod lan;
mod matrix;
#[path = "../../../../discovery/tests/it/servers/name_server.rs"]
#[allow(dead_code)]
mod name_server;
mod questions;
mod starts;

use api_server::{ApiServer, slice};
use etcd_cluster::{EtcdCluster, TlsFiles};
use lan::Lan;
use name_server::NameServer;
use starts::{Place, Starts};

use crate::support::node::Node;
use crate::support::wait::until;

#[test]
fn seeds() {
    let starts = Starts::new("static");
    let seeds = starts
        .cores()
        .map(|core| format!("{}:{}", core.name, core.port));
    let seeds = seeds.collect::<Vec<_>>().join(",");
    starts.run(&[format!("cluster.static.seeds={seeds}")]);
}

#[test]
#[ignore = "needs bind9"]
fn a_name_with_many_addresses() {
    let starts = Starts::on_one_port("dns");
    let records = starts
        .cores()
        .map(|core| format!("cores A {}\n", core.host));
    let server = NameServer::start(&records.collect::<String>());
    starts.run(&[
        "cluster.dns.name=cores.test".to_owned(),
        format!("cluster.dns.servers={}", server.address()),
        format!("cluster.dns.port={}", starts.port()),
    ]);
}

/// A node that joins finds the core among addresses of others, and of nobody.
#[test]
#[ignore = "needs bind9"]
fn a_name_with_odd_addresses() {
    let starts = Starts::on_one_port("dns");
    let places: Vec<Place> = starts.cores().collect();
    let records = places.iter().map(|it| format!("cores A {}\n", it.host));
    let server = NameServer::start(&records.collect::<String>());
    starts.join_among_others(&[
        "cluster.dns.name=cores.test".to_owned(),
        format!("cluster.dns.servers={}", server.address()),
        format!("cluster.dns.port={}", starts.port()),
    ]);
}

#[test]
#[ignore = "needs bind9"]
fn a_name_with_an_address_of_ipv6() {
    let home = tempfile::tempdir().unwrap();
    let server = NameServer::start("cores AAAA ::1\n");
    let at_home = |name: &str, sets: &[String]| {
        let mut node = Node::new(home.path(), name);
        let port = node.transport_port;
        node.sets = vec![
            "node.cookie=a secret of all these nodes".to_owned(),
            format!("transport.bind=[::1]:{port}"),
            format!("transport.advertise=[::1]:{port}"),
        ];
        node.sets.extend_from_slice(sets);
        node.start();
        node.wait_settled();
        node
    };
    let core = at_home("core1", &["node.roles=core".to_owned()]);
    let listener = crate::support::ports::free_port();
    at_home(
        "rep1",
        &[
            "node.roles=replicant".to_owned(),
            format!("listeners.tcp.default.bind=127.0.0.1:{listener}"),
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
fn a_name_with_ports() {
    let starts = Starts::new("dns");
    let records = starts.cores().map(|Place { host, port, .. }| {
        format!("_quorate._udp SRV 0 0 {port} at{port}\nat{port} A {host}\n")
    });
    let server = NameServer::start(&records.collect::<String>());
    starts.run(&[
        "cluster.dns.name=_quorate._udp.test".to_owned(),
        "cluster.dns.record_type=srv".to_owned(),
        format!("cluster.dns.servers={}", server.address()),
    ]);
}

#[test]
#[ignore = "needs etcd"]
fn keys_in_etcd() {
    let home = tempfile::tempdir().unwrap();
    let [ca, cert, key] = authority::write_certificates(home.path());
    let sets = [("ca", &ca), ("cert", &cert), ("key", &key)]
        .map(|(name, file)| format!("cluster.etcd.{name}={}", file.display()));
    let server = EtcdCluster::start(
        1,
        Some(TlsFiles {
            ca,
            cert,
            key,
            asks_clients: true,
        }),
    );
    let control = |words: &str| server.control(&words.split(' ').collect::<Vec<_>>());
    for words in [
        "user add root:hush",
        "user grant-role root root",
        "auth enable",
    ] {
        control(words);
    }
    let sets = sets.into_iter().chain([
        format!("cluster.etcd.server={}", server.urls().join(",")),
        "cluster.etcd.user=root".to_owned(),
        "cluster.etcd.password=hush".to_owned(),
        "cluster.etcd.prefix=iot/quorate".to_owned(),
        "cluster.etcd.node_ttl=7s".to_owned(),
    ]);
    Starts::new("etcd")
        .when_all_are_in(|nodes| {
            let keys = || control("--user root:hush get --prefix iot/quorate/ --keys-only");
            let listed = keys();
            assert!(listed.contains("/cores/core1@127.0.0.1"), "{listed}");
            let leases = control("--user root:hush lease list");
            let (_, lease) = leases.trim_end().rsplit_once('\n').unwrap();
            let life = control(&format!("--user root:hush lease timetolive {lease}"));
            assert!(life.contains("TTL(7s)"), "{life}");
            let left = nodes[0].run(&["node", "leave"]);
            assert_eq!(left.code, 0, "{left:?}");
            until("its key is gone", || {
                let listed = keys();
                let is_gone = !listed.contains("/cores/core1@127.0.0.1");
                is_gone.then_some(()).ok_or(listed)
            });
        })
        .run(&sets.collect::<Vec<_>>());
}

#[test]
fn pods_behind_a_service() {
    let server = ApiServer::start();
    let starts = Starts::on_one_port("k8s");
    let cores: Vec<Place> = starts.cores().collect();
    let pods = cores.iter().map(|core| (core.host.as_str(), "pod", false));
    server.state().slices = vec![slice(starts.port(), &pods.collect::<Vec<_>>())];
    server.state().namespace = "plant";
    server.state().service = "brokers";
    starts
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
fn questions_to_a_network() {
    let lan = Lan::new(6);
    let starts = Starts::on(&lan, "mcast");
    starts.run(&["cluster.mcast.ttl=1".to_owned()]);
}
