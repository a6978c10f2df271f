//! Tests of the `mcast` discovery strategy on the loopback interface. The `node` crate's
//! integration tests cover networks with several hosts.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use quorate_conf::McastConfig;
use quorate_discovery::{LocalCore, LookupResult, Mcast, Strategy};
use quorate_faults::ports::free_port;
use quorate_model::cluster::node_name::NodeName;

use crate::{assert_error, find_error};

const SECRET: &[u8; 32] = &[7; 32];

fn config(ports: &[u16]) -> McastConfig {
    McastConfig {
        group: Ipv4Addr::new(239, 192, 0, 77),
        ports: ports.to_vec(),
        interface: Ipv4Addr::LOCALHOST,
        ..McastConfig::default()
    }
}

fn new_core(config: McastConfig) -> Mcast {
    let local_core = LocalCore {
        name: NodeName::new("core1@127.0.0.1").unwrap(),
        address: "127.0.0.1:4370".to_owned(),
    };
    Mcast::new(config, SECRET, Some(local_core))
}

/// Runs one lookup on `searcher` while `core` responds to queries.
async fn lookup(core: &Mcast, searcher: &Mcast) -> LookupResult {
    tokio::select! {
        // `register` answers queries. Poll it first, so that it binds its socket before the query
        // is sent.
        biased;
        () = core.register() => panic!("the responder stopped"),
        result = searcher.find() => result.unwrap(),
    }
}

/// Retries until the core is found: a lookup waits only for a fixed time, so a busy machine may
/// need several.
async fn wait_until_found(config: McastConfig) {
    let retry_loop = async { while !finds(config.clone(), config.clone(), SECRET).await {} };
    tokio::time::timeout(Duration::from_secs(30), retry_loop)
        .await
        .expect("the core was not found");
}

/// Whether a core configured with `core` is found by a node configured with `searcher` and
/// `secret`.
async fn finds(core: McastConfig, searcher: McastConfig, secret: &[u8; 32]) -> bool {
    let result = lookup(&new_core(core), &Mcast::new(searcher, secret, None)).await;
    // A lookup must warn if, and only if, it finds nothing.
    assert_eq!(result.warning.is_some(), result.addresses.is_empty());
    result.addresses == ["127.0.0.1:4370"]
}

#[tokio::test]
async fn discovery_requires_matching_secret_group_and_port() {
    let port = free_port();
    let base_config = || config(&[port]);
    wait_until_found(base_config()).await;
    assert!(!finds(base_config(), base_config(), &[1; 32]).await);
    let mut mismatched = base_config();
    mismatched.group = Ipv4Addr::new(239, 192, 0, 78);
    assert!(!finds(base_config(), mismatched, SECRET).await);
    assert!(!finds(base_config(), config(&[free_port()]), SECRET).await);
}

#[tokio::test]
async fn replicant_secret_finds_cores_but_cannot_pose_as_one() {
    let config = config(&[free_port()]);
    let replicant_secret = &[8; 32];
    let mut core = new_core(config.clone());
    core.accept_replicants(replicant_secret);
    let replicant = Mcast::new(config.clone(), replicant_secret, None);
    let retry_loop = async { while lookup(&core, &replicant).await.addresses.is_empty() {} };
    tokio::time::timeout(Duration::from_secs(30), retry_loop)
        .await
        .expect("the core was not found");

    let fake_core = LocalCore {
        name: NodeName::new("fake@127.0.0.1").unwrap(),
        address: "127.0.0.1:1".to_owned(),
    };
    let impostor = Mcast::new(config, replicant_secret, Some(fake_core));
    assert!(lookup(&impostor, &core).await.addresses.is_empty());
}

#[tokio::test]
async fn port_in_use_is_skipped() {
    let ports = [free_port(), free_port()];
    let occupying_socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, ports[0])).unwrap();
    wait_until_found(config(&ports)).await;
    // With only the occupied port, the core cannot respond, and its own lookup says why.
    let core = new_core(config(&ports[..1]));
    let warning = lookup(&core, &core).await.warning.unwrap();
    let message = "cannot respond by multicast on 127.0.0.1: ";
    assert_error(&warning, message, "cluster.mcast.ports");
    drop(occupying_socket);
}

#[tokio::test]
async fn nonexistent_interface_is_reported() {
    let mut bad_interface = config(&[free_port()]);
    bad_interface.interface = Ipv4Addr::new(192, 0, 2, 1);
    let error = find_error(&Mcast::new(bad_interface, SECRET, None)).await;
    let message = "cannot query by multicast on 192.0.2.1: ";
    assert_error(&error, message, "cluster.mcast.iface");
}
