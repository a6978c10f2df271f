//! The strategy `mcast` on loopback. On a network with several hosts it is in
//! `node/tests/it/together`.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use quorate_discovery::{Findings, Mcast, McastConfig, Own, Strategy};
use quorate_faults::ports::free_port;
use quorate_model::cluster::node_name::NodeName;

fn config(ports: &[u16]) -> McastConfig {
    McastConfig {
        group: Ipv4Addr::new(239, 192, 0, 77),
        ports: ports.to_vec(),
        interface: Ipv4Addr::LOCALHOST,
        ttl: 1,
        loops: true,
        secret: [7; 32],
    }
}

/// Runs one search while `core` announces itself.
async fn search(core: &Mcast, searcher: &Mcast) -> Findings {
    tokio::select! {
        // The first poll of `announce` binds its socket.
        biased;
        () = core.announce() => panic!("the announcer stopped"),
        found = searcher.find() => found.unwrap(),
    }
}

/// A search listens for a fixed time, so a busy machine may need several.
async fn wait_until_found(config: McastConfig) {
    let found = async { while !finds(config.clone(), config.clone()).await {} };
    tokio::time::timeout(Duration::from_secs(30), found)
        .await
        .expect("the core was not found");
}

/// Whether a core with the one configuration is found with the other.
async fn finds(core: McastConfig, searcher: McastConfig) -> bool {
    let own = Own {
        name: NodeName::new("core1@127.0.0.1").unwrap(),
        address: "127.0.0.1:4370".to_owned(),
    };
    let found = search(&Mcast::new(core, Some(own)), &Mcast::new(searcher, None)).await;
    assert_eq!(found.remark.is_some(), found.places.is_empty());
    found.places == ["127.0.0.1:4370"]
}

#[tokio::test]
async fn cores_are_found_by_those_who_have_the_same() {
    let port = free_port();
    let same = || config(&[port]);
    wait_until_found(same()).await;
    let mut other = same();
    other.secret[0] = 1;
    assert!(!finds(same(), other).await);
    let mut other = same();
    other.group = Ipv4Addr::new(239, 192, 0, 78);
    assert!(!finds(same(), other).await);
    assert!(!finds(same(), config(&[free_port()])).await);
}

#[tokio::test]
async fn a_port_that_is_taken_is_passed_over() {
    let ports = [free_port(), free_port()];
    let taken = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, ports[0])).unwrap();
    wait_until_found(config(&ports)).await;
    let own = Own {
        name: NodeName::new("core1@127.0.0.1").unwrap(),
        address: "127.0.0.1:4370".to_owned(),
    };
    let core = Mcast::new(config(&ports[..1]), Some(own));
    let remark = search(&core, &core).await.remark.unwrap();
    assert!(
        remark
            .what
            .starts_with("cannot be found by multicast on 127.0.0.1: "),
        "{remark}"
    );
    assert!(remark.hint.unwrap().contains("cluster.mcast.ports"));
    drop(taken);
}

#[tokio::test]
async fn an_interface_that_this_machine_has_not() {
    let mut elsewhere = config(&[free_port()]);
    elsewhere.interface = Ipv4Addr::new(192, 0, 2, 1);
    let fault = Mcast::new(elsewhere, None).find().await.unwrap_err();
    assert!(
        fault
            .what
            .starts_with("cannot ask by multicast on 192.0.2.1: "),
        "{fault}"
    );
    assert!(fault.hint.unwrap().contains("cluster.mcast.iface"));
}
