//! Tests of the `dns` and `etcd` discovery strategies against real BIND and etcd servers. They are
//! ignored by default; `.ci/full` installs the servers and runs them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_conf::{DnsConfig, DnsRecord, EtcdConfig, Secret};
use quorate_discovery::{Dns, Etcd, LocalCore, Strategy};
use quorate_model::cluster::node_name::NodeName;
use quorate_test_support::ca::TestCa;
use quorate_test_support::servers::etcd_cluster::EtcdCluster;
use quorate_test_support::servers::name_server::NameServer;

use crate::{assert_error, find_addresses, find_error};

/// TTL of the etcd lease under which a core registers.
const TTL: Duration = Duration::from_secs(5);

fn dns(server: &NameServer, name: &str, record_type: DnsRecord) -> Dns {
    Dns::new(DnsConfig {
        name: name.to_owned(),
        record_type,
        servers: vec![server.address()],
        ..DnsConfig::default()
    })
}

/// Repeats the lookup until it returns the `expected` addresses.
async fn wait_for_addresses(strategy: &dyn Strategy, expected: &[&str]) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let result = strategy.find().await.map(|mut result| {
            result.addresses.sort_unstable();
            result.addresses
        });
        if result.as_deref() == Ok(&expected.iter().map(ToString::to_string).collect::<Vec<_>>()) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "expected {expected:?}, got {result:?}"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bind9: run by .ci/full"]
async fn dns_resolves_a_aaaa_and_srv_records() {
    let server = NameServer::start(
        "cores A 10.0.0.1\ncores A 10.0.0.2\ncores AAAA fd00::1\n\
         _quorate._udp SRV 0 0 5001 core1\n_quorate._udp SRV 0 0 5002 core2\n\
         _quorate._udp SRV 0 0 5003 gone\ncore1 A 10.0.0.1\ncore2 AAAA fd00::2",
    );
    let a = dns(&server, "cores.test", DnsRecord::A);
    assert_eq!(find_addresses(&a).await, ["10.0.0.1:4370", "10.0.0.2:4370"]);
    let aaaa = dns(&server, "cores.test.", DnsRecord::Aaaa);
    assert_eq!(find_addresses(&aaaa).await, ["[fd00::1]:4370"]);
    let srv = dns(&server, "_quorate._udp.test", DnsRecord::Srv);
    let result = srv.find().await.unwrap();
    let message = "cannot resolve gone.test, an SRV target of _quorate._udp.test";
    assert_error(&result.warning.unwrap(), message, "");
    // An SRV target that does not resolve is still returned, because it may be a core.
    assert_eq!(
        find_addresses(&srv).await,
        ["10.0.0.1:5001", "[fd00::2]:5002", "gone.test:5003"]
    );
    let no_records = dns(&server, "core1.test", DnsRecord::Aaaa);
    let warning = no_records.find().await.unwrap().warning;
    assert_eq!(
        warning.unwrap().message,
        "the name core1.test exists but has no AAAA records"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bind9: run by .ci/full"]
async fn dns_follows_record_changes_and_reports_server_failures() {
    let mut server = NameServer::start("");
    let cores = dns(&server, "cores.test", DnsRecord::A);
    let absent = cores.find().await.unwrap();
    assert!(absent.addresses.is_empty());
    let warning = absent.warning.unwrap();
    assert_eq!(
        warning.message,
        "the name cores.test does not exist (NXDOMAIN)"
    );
    server.set_records("cores A 10.0.0.1");
    // The zone's negative TTL is ten minutes; the strategy must not cache NXDOMAIN that long.
    wait_for_addresses(&cores, &["10.0.0.1:4370"]).await;
    server.set_records("cores A 10.0.0.1\ncores A 10.0.0.2");
    wait_for_addresses(&cores, &["10.0.0.1:4370", "10.0.0.2:4370"]).await;
    // The zone `broken` has an invalid zone file, so the server fails all queries for it.
    let broken = dns(&server, "cores.broken", DnsRecord::A);
    let message = "the name server failed to resolve cores.broken";
    assert_error(&find_error(&broken).await, message, "");
    drop(server);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let message = "no name server responded for cores.test";
    assert_error(&find_error(&cores).await, message, "");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bind9: run by .ci/full"]
async fn dns_falls_back_to_tcp_for_large_responses() {
    let records = (0..100).map(|index| format!("cores A 10.0.1.{index}\n"));
    let server = NameServer::start(&records.collect::<String>());
    let cores = dns(&server, "cores.test", DnsRecord::A);
    assert_eq!(find_addresses(&cores).await.len(), 100);
}

fn etcd_config(cluster: &EtcdCluster) -> EtcdConfig {
    let urls = cluster.urls().into_iter();
    EtcdConfig {
        servers: urls.map(|url| url.parse().unwrap()).collect(),
        prefix: "iot/quorate".to_owned(),
        node_ttl: format!("{}s", TTL.as_secs()).parse().unwrap(),
        ..EtcdConfig::default()
    }
}

fn local_core(number: u32) -> LocalCore {
    LocalCore {
        name: NodeName::new(format!("core{number}@h")).unwrap(),
        address: format!("10.0.0.{number}:4370"),
    }
}

/// Spawns a task that keeps core `number` registered until the task is aborted.
fn spawn_registered(config: &EtcdConfig, number: u32) -> (Arc<Etcd>, tokio::task::JoinHandle<()>) {
    let etcd = Arc::new(Etcd::new(config.clone(), "main", Some(local_core(number))));
    let registrant = Arc::clone(&etcd);
    let task = tokio::spawn(async move { registrant.register().await });
    (etcd, task)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn etcd_lists_cores_while_they_renew_their_leases() {
    let server = EtcdCluster::start(1, None);
    let config = etcd_config(&server);
    let (first, first_task) = spawn_registered(&config, 1);
    let (_second, second_task) = spawn_registered(&config, 2);
    let searcher = Etcd::new(config.clone(), "main", None);
    let both = ["10.0.0.1:4370", "10.0.0.2:4370"];
    wait_for_addresses(&searcher, &both).await;
    let keys = server.etcdctl(&["get", "--prefix", "iot/quorate/main/cores/", "--keys-only"]);
    assert_eq!(
        keys.split_whitespace().collect::<Vec<_>>(),
        [
            "iot/quorate/main/cores/core1@h",
            "iot/quorate/main/cores/core2@h"
        ]
    );
    // Keys of other clusters must be ignored.
    server.etcdctl(&["put", "iot/quorate/other/cores/core1@h", "10.9.9.9:1"]);
    server.etcdctl(&["put", "iot/quorate/main2/cores/core1@h", "10.9.9.9:1"]);
    // Renewal keeps the cores registered beyond the lease TTL.
    tokio::time::sleep(TTL + TTL / 2).await;
    assert_eq!(find_addresses(&searcher).await, both);
    let leases = server.etcdctl(&["lease", "list"]);
    // Skip the heading, which gives the number of leases.
    let leases: Vec<&str> = leases.lines().skip(1).collect();
    let ttl_output = server.etcdctl(&["lease", "timetolive", leases[0]]);
    assert!(
        ttl_output.contains(&format!("TTL({}s)", TTL.as_secs())),
        "{ttl_output}"
    );
    // Running cores register again after their leases are revoked.
    for lease in &leases {
        server.etcdctl(&["lease", "revoke", lease]);
    }
    // A core can register again at any moment, so its absence cannot be observed reliably.
    wait_for_addresses(&searcher, &both).await;
    let current = server.etcdctl(&["lease", "list"]);
    assert_eq!(leases.len(), both.len());
    assert!(
        leases.iter().all(|lease| !current.contains(lease)),
        "{current}"
    );
    // They also register again after their keys are deleted.
    server.etcdctl(&["del", "--prefix", "iot/quorate/main/"]);
    wait_for_addresses(&searcher, &both).await;
    // A core that stops renewing disappears when its lease expires; one that deregisters disappears
    // at once.
    second_task.abort();
    wait_for_addresses(&searcher, &both[..1]).await;
    first_task.abort();
    first.deregister().await;
    assert!(find_addresses(&searcher).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn etcd_registration_survives_failover_and_full_outage() {
    let mut servers = EtcdCluster::start(3, None);
    let config = etcd_config(&servers);
    let (etcd, _task) = spawn_registered(&config, 1);
    wait_for_addresses(&*etcd, &["10.0.0.1:4370"]).await;
    servers.kill(0);
    // The lease is renewed through the remaining servers.
    tokio::time::sleep(2 * TTL).await;
    assert_eq!(find_addresses(&*etcd).await, ["10.0.0.1:4370"]);
    servers.kill_all();
    let message = "no etcd server is available: ";
    assert_error(&find_error(&*etcd).await, message, "cluster.etcd.server");
    // Keep etcd down for much longer than the lease TTL.
    tokio::time::sleep(Duration::from_secs(60)).await;
    servers.start_all();
    wait_for_addresses(&*etcd, &["10.0.0.1:4370"]).await;
    tokio::time::sleep(2 * TTL).await;
    wait_for_addresses(&*etcd, &["10.0.0.1:4370"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn etcd_with_tls_and_password_authentication() {
    let test_ca = TestCa::generate();
    let server = EtcdCluster::start_with_tls(&test_ca, false);
    for command in [
        "user add root:hush",
        "user add quorate:whisper",
        "role add cores",
        "role grant-permission cores readwrite --prefix=true iot/quorate/",
        "user grant-role quorate cores",
        "user add reader:look",
        "role add readers",
        "role grant-permission readers read --prefix=true iot/quorate/",
        "user grant-role reader readers",
        "user grant-role root root",
        "auth enable",
    ] {
        server.etcdctl(&command.split(' ').collect::<Vec<_>>());
    }
    let config_with = |user: Option<(&str, &str)>, prefix: &str| EtcdConfig {
        user: user.map(|(name, _)| name.to_owned()),
        password: user.map(|(_, password)| Secret::new(password)),
        prefix: prefix.to_owned(),
        ca: Some(test_ca.file_path("ca.pem")),
        ..etcd_config(&server)
    };
    let valid = config_with(Some(("quorate", "whisper")), "iot/quorate");
    let (etcd, _task) = spawn_registered(&valid, 1);
    wait_for_addresses(&*etcd, &["10.0.0.1:4370"]).await;
    // A read-only user can look up cores but cannot register, which its lookups report as a
    // warning.
    let (reader, _reader_task) =
        spawn_registered(&config_with(Some(("reader", "look")), "iot/quorate"), 2);
    let deadline = Instant::now() + Duration::from_secs(20);
    let warning = loop {
        match reader.find().await.unwrap().warning {
            Some(warning) => break warning.message,
            None => assert!(
                Instant::now() < deadline,
                "the registration failure was never reported"
            ),
        }
    };
    assert!(
        warning.starts_with("cannot register this core: etcd denied access"),
        "{warning}"
    );
    // No credentials, a wrong password, and a prefix that the user may not access.
    for invalid in [
        config_with(None, "iot/quorate"),
        config_with(Some(("quorate", "wisper")), "iot/quorate"),
        config_with(Some(("quorate", "whisper")), "elsewhere"),
    ] {
        let error = find_error(&Etcd::new(invalid, "main", None)).await;
        assert_error(&error, "etcd denied access: ", "cluster.etcd.user");
    }
    let without_ca = EtcdConfig { ca: None, ..valid };
    let error = find_error(&Etcd::new(without_ca, "main", None)).await;
    assert!(error.message.contains("TLS handshake with"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn etcd_with_client_certificate_authentication() {
    let test_ca = TestCa::generate();
    let server = EtcdCluster::start_with_tls(&test_ca, true);
    let [ca, cert, key] = test_ca.files().map(Some);
    let anonymous = EtcdConfig {
        ca,
        ..etcd_config(&server)
    };
    let config = EtcdConfig {
        cert,
        key,
        ..anonymous.clone()
    };
    let (etcd, _task) = spawn_registered(&config, 1);
    wait_for_addresses(&*etcd, &["10.0.0.1:4370"]).await;
    let error = find_error(&Etcd::new(anonymous, "main", None)).await;
    assert_error(&error, "", "cluster.etcd.");
}

/// Before forming a cluster, a core claims the new cluster's ID in etcd. Only the first claim
/// succeeds; claiming the same ID again is allowed, but any other ID is refused.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn etcd_allows_only_one_cluster_to_form() {
    let server = EtcdCluster::start(1, None);
    let config = etcd_config(&server);
    let claims = (0..10).map(|number| {
        let etcd = Etcd::new(config.clone(), "main", None);
        async move { etcd.claim_cluster(format!("cluster{number}")).await.is_ok() }
    });
    let outcomes = futures::future::join_all(claims).await;
    assert_eq!(outcomes.iter().filter(|succeeded| **succeeded).count(), 1);
    let winner = outcomes.iter().position(|succeeded| *succeeded).unwrap();
    let etcd = Etcd::new(config, "main", None);
    etcd.claim_cluster(format!("cluster{winner}"))
        .await
        .unwrap();
    let error = etcd.claim_cluster("late".to_owned()).await.unwrap_err();
    assert_eq!(
        error.message,
        format!("etcd records that cluster cluster{winner} has already been formed")
    );
    let hint = error.hint.unwrap();
    assert!(hint.ends_with("etcdctl del iot/quorate/main/formed"));
}
