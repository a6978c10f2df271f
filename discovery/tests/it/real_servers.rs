//! Strategies against servers that are installed on this machine; `.ci/full` does that.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_discovery::{
    Dns, DnsConfig, Etcd, EtcdConfig, Files, Own, RecordType, Server, Strategy,
};
use quorate_model::cluster::node_name::NodeName;

use crate::servers::authority;
use crate::servers::etcd_cluster::{EtcdCluster, TlsFiles};
use crate::servers::name_server::NameServer;

const TTL: Duration = Duration::from_secs(5);

fn dns(server: &NameServer, name: &str, record_type: RecordType) -> Dns {
    Dns::new(DnsConfig {
        name: name.to_owned(),
        record_type,
        port: 4370,
        servers: vec![server.address()],
    })
}

async fn places(strategy: &dyn Strategy) -> Vec<String> {
    let mut places = strategy.find().await.unwrap().places;
    places.sort_unstable();
    places
}

/// Asks again until it is so.
async fn wait_for(strategy: &dyn Strategy, expected: &[&str]) {
    let end = Instant::now() + Duration::from_secs(60);
    loop {
        let found = strategy.find().await.map(|mut found| {
            found.places.sort_unstable();
            found.places
        });
        if found.as_deref() == Ok(&expected.iter().map(ToString::to_string).collect::<Vec<_>>()) {
            return;
        }
        assert!(Instant::now() < end, "{found:?}, not {expected:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bind9: run by .ci/full"]
async fn records_of_each_type() {
    let server = NameServer::start(
        "cores A 10.0.0.1\ncores A 10.0.0.2\ncores AAAA fd00::1\n\
         _quorate._udp SRV 0 0 5001 core1\n_quorate._udp SRV 0 0 5002 core2\n\
         _quorate._udp SRV 0 0 5003 gone\ncore1 A 10.0.0.1\ncore2 AAAA fd00::2",
    );
    let a = dns(&server, "cores.test", RecordType::A);
    assert_eq!(places(&a).await, ["10.0.0.1:4370", "10.0.0.2:4370"]);
    let aaaa = dns(&server, "cores.test.", RecordType::Aaaa);
    assert_eq!(places(&aaaa).await, ["[fd00::1]:4370"]);
    let srv = dns(&server, "_quorate._udp.test", RecordType::Srv);
    let found = srv.find().await.unwrap();
    let remark = found.remark.unwrap().what;
    assert!(
        remark.starts_with("gone.test, which _quorate._udp.test names"),
        "{remark}"
    );
    // Who may be where a name leads that has no address, nobody knows.
    assert_eq!(
        places(&srv).await,
        ["10.0.0.1:5001", "[fd00::2]:5002", "gone.test:5003"]
    );
    let remark = dns(&server, "core1.test", RecordType::Aaaa)
        .find()
        .await
        .unwrap()
        .remark;
    assert_eq!(
        remark.unwrap().what,
        "the name core1.test exists and has no AAAA records"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bind9: run by .ci/full"]
async fn a_name_that_comes_and_servers_that_cannot_say() {
    let mut server = NameServer::start("");
    let cores = dns(&server, "cores.test", RecordType::A);
    let absent = cores.find().await.unwrap();
    assert!(absent.places.is_empty());
    let remark = absent.remark.unwrap();
    assert_eq!(remark.what, "the name cores.test does not exist (NXDOMAIN)");
    server.change("cores A 10.0.0.1");
    // The zone lets others remember for ten minutes that it is not there.
    wait_for(&cores, &["10.0.0.1:4370"]).await;
    server.change("cores A 10.0.0.1\ncores A 10.0.0.2");
    wait_for(&cores, &["10.0.0.1:4370", "10.0.0.2:4370"]).await;
    let broken = dns(&server, "cores.broken", RecordType::A);
    let fault = broken.find().await.unwrap_err();
    assert!(
        fault.what.contains("cannot say what cores.broken is"),
        "{fault}"
    );
    drop(server);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let fault = cores.find().await.unwrap_err();
    assert!(
        fault
            .what
            .starts_with("no name server answers for cores.test"),
        "{fault}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bind9: run by .ci/full"]
async fn an_answer_that_is_too_long_for_udp() {
    let records = (0..100).map(|it| format!("cores A 10.0.1.{it}\n"));
    let server = NameServer::start(&records.collect::<String>());
    assert_eq!(
        places(&dns(&server, "cores.test", RecordType::A))
            .await
            .len(),
        100
    );
}

fn etcd_config(cluster: &EtcdCluster, is_tls: bool) -> EtcdConfig {
    let servers = cluster.ports().into_iter().map(|port| Server {
        is_tls,
        host: "127.0.0.1".to_owned(),
        port,
    });
    EtcdConfig {
        servers: servers.collect(),
        prefix: "iot/quorate".to_owned(),
        cluster_name: "main".to_owned(),
        node_ttl: TTL,
        user: None,
        files: Files::default(),
    }
}

fn core(number: u32) -> Own {
    Own {
        name: NodeName::new(format!("core{number}@h")).unwrap(),
        address: format!("10.0.0.{number}:4370"),
    }
}

/// Is found until the task ends.
fn announced(config: &EtcdConfig, number: u32) -> (Arc<Etcd>, tokio::task::JoinHandle<()>) {
    let etcd = Arc::new(Etcd::new(config.clone(), Some(core(number))));
    let kept = Arc::clone(&etcd);
    (etcd, tokio::spawn(async move { kept.announce().await }))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn cores_are_in_etcd_for_as_long_as_they_live() {
    let server = EtcdCluster::start(1, None);
    let config = etcd_config(&server, false);
    let (first, kept) = announced(&config, 1);
    let (_second, dies) = announced(&config, 2);
    let searcher = Etcd::new(config.clone(), None);
    let both = ["10.0.0.1:4370", "10.0.0.2:4370"];
    wait_for(&searcher, &both).await;
    let keys = server.control(&["get", "--prefix", "iot/quorate/main/cores/", "--keys-only"]);
    assert_eq!(
        keys.split_whitespace().collect::<Vec<_>>(),
        [
            "iot/quorate/main/cores/core1@h",
            "iot/quorate/main/cores/core2@h"
        ]
    );
    // Those of other clusters are none of this one.
    server.control(&["put", "iot/quorate/other/cores/core1@h", "10.9.9.9:1"]);
    server.control(&["put", "iot/quorate/main2/cores/core1@h", "10.9.9.9:1"]);
    // It lives on for longer than a lease lasts.
    tokio::time::sleep(TTL + TTL / 2).await;
    assert_eq!(places(&searcher).await, both);
    let leases = server.control(&["lease", "list"]);
    let leases: Vec<&str> = leases.lines().skip(1).collect();
    let life = server.control(&["lease", "timetolive", leases[0]]);
    assert!(life.contains(&format!("TTL({}s)", TTL.as_secs())), "{life}");
    // Somebody ends all leases: a core that lives makes another one.
    for lease in leases {
        server.control(&["lease", "revoke", lease]);
    }
    assert!(places(&searcher).await.is_empty());
    wait_for(&searcher, &both).await;
    // Or of the keys.
    server.control(&["del", "--prefix", "iot/quorate/main/"]);
    wait_for(&searcher, &both).await;
    dies.abort();
    wait_for(&searcher, &both[..1]).await;
    kept.abort();
    first.withdraw().await;
    assert!(places(&searcher).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn one_of_three_servers_may_die_and_all_may_come_back() {
    let mut servers = EtcdCluster::start(3, None);
    let config = etcd_config(&servers, false);
    let (etcd, _kept) = announced(&config, 1);
    wait_for(&*etcd, &["10.0.0.1:4370"]).await;
    servers.kill(0);
    // The lease is kept with those that are left.
    tokio::time::sleep(2 * TTL).await;
    assert_eq!(places(&*etcd).await, ["10.0.0.1:4370"]);
    servers.kill_all();
    let fault = etcd.find().await.unwrap_err();
    assert!(
        fault.what.starts_with("no etcd server answers: "),
        "{fault}"
    );
    assert!(fault.hint.unwrap().contains("cluster.etcd.server"));
    // For much longer than a lease.
    tokio::time::sleep(Duration::from_secs(60)).await;
    servers.start_all();
    wait_for(&*etcd, &["10.0.0.1:4370"]).await;
    tokio::time::sleep(2 * TTL).await;
    wait_for(&*etcd, &["10.0.0.1:4370"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn with_certificates_and_a_password() {
    let home = tempfile::tempdir().unwrap();
    let [ca, cert, key] = authority::write_certificates(home.path());
    let files = Files {
        ca: Some(ca.clone()),
        own: None,
    };
    let server = EtcdCluster::start(
        1,
        Some(TlsFiles {
            ca,
            cert,
            key,
            asks_clients: false,
        }),
    );
    for words in [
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
        server.control(&words.split(' ').collect::<Vec<_>>());
    }
    let with = |user: Option<(&str, &str)>, prefix: &str| EtcdConfig {
        user: user.map(|(name, password)| (name.to_owned(), password.to_owned())),
        prefix: prefix.to_owned(),
        files: files.clone(),
        ..etcd_config(&server, true)
    };
    let right = with(Some(("quorate", "whisper")), "iot/quorate");
    let (etcd, _kept) = announced(&right, 1);
    wait_for(&*etcd, &["10.0.0.1:4370"]).await;
    let (reader, _unheard) = announced(&with(Some(("reader", "look")), "iot/quorate"), 2);
    let end = Instant::now() + Duration::from_secs(20);
    let remark = loop {
        match reader.find().await.unwrap().remark {
            Some(remark) => break remark.what,
            None => assert!(
                Instant::now() < end,
                "nobody says that this core is not found"
            ),
        }
    };
    assert!(
        remark.starts_with("others do not find this core: etcd does not let"),
        "{remark}"
    );
    for wrong in [
        with(None, "iot/quorate"),
        with(Some(("quorate", "wisper")), "iot/quorate"),
        with(Some(("quorate", "whisper")), "elsewhere"),
    ] {
        let fault = Etcd::new(wrong, None).find().await.unwrap_err();
        assert!(
            fault.what.starts_with("etcd does not let this node in: "),
            "{fault}"
        );
        assert!(fault.hint.unwrap().contains("cluster.etcd.user"));
    }
    let distrusting = EtcdConfig {
        files: Files::default(),
        ..right
    };
    let fault = Etcd::new(distrusting, None).find().await.unwrap_err();
    assert!(fault.what.contains("is not trusted"), "{fault}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn a_server_that_asks_for_a_certificate() {
    let home = tempfile::tempdir().unwrap();
    let [ca, cert, key] = authority::write_certificates(home.path());
    let server = EtcdCluster::start(
        1,
        Some(TlsFiles {
            ca: ca.clone(),
            cert: cert.clone(),
            key: key.clone(),
            asks_clients: true,
        }),
    );
    let with = |own| EtcdConfig {
        files: Files {
            ca: Some(ca.clone()),
            own,
        },
        ..etcd_config(&server, true)
    };
    let (etcd, _kept) = announced(&with(Some((cert, key))), 1);
    wait_for(&*etcd, &["10.0.0.1:4370"]).await;
    let fault = Etcd::new(with(None), None).find().await.unwrap_err();
    let hint = fault.hint.unwrap();
    assert!(hint.contains("cluster.etcd."), "{}; {hint}", fault.what);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: run by .ci/full"]
async fn one_cluster_is_formed_by_a_key() {
    let server = EtcdCluster::start(1, None);
    let config = etcd_config(&server, false);
    let claims = (0..10).map(|number| {
        let etcd = Etcd::new(config.clone(), None);
        async move { etcd.claim(format!("cluster{number}")).await.is_ok() }
    });
    let claimed = futures::future::join_all(claims).await;
    assert_eq!(claimed.iter().filter(|it| **it).count(), 1);
    let winner = claimed.iter().position(|it| *it).unwrap();
    let etcd = Etcd::new(config, None);
    etcd.claim(format!("cluster{winner}")).await.unwrap();
    let refused = etcd.claim("late".to_owned()).await.unwrap_err();
    assert_eq!(
        refused.what,
        format!("etcd says that the cluster cluster{winner} was formed already")
    );
    assert!(
        refused
            .hint
            .unwrap()
            .ends_with("etcdctl del iot/quorate/main/formed")
    );
}
