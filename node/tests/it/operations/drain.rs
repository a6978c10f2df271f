//! `quorate node drain` and `quorate cluster rebalance`.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::wait_serving;
use crate::support::client::{Client, connect_v5};
use crate::support::cluster::Cluster;
use crate::support::mqtt::{expect_numbers, publish_numbers, resume};
use crate::support::wait::{ensure, wait_until};

fn connect_many(address: SocketAddr, count: usize) -> Vec<Client> {
    (0..count)
        .map(|number| connect_v5(address, &format!("client{number}")))
        .collect()
}

#[test]
fn drain_turns_unready_first_and_then_moves_every_client() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(directory.path(), 1, 2);
    let node = &cluster.replicants[0];
    let address = cluster.address(0);
    let mut clients = connect_many(address, 20);
    let mut device = resume(address, "device");
    device.subscribe_to("device", QoS::AtLeastOnce);

    node.cli("node drain --delay 1h --no-wait").expect_success();
    node.wait_for_http(
        "/readyz?verbose",
        &["[-] serving: this node is draining", "not ready"],
    );
    clients.iter_mut().for_each(Client::expect_nothing_pending);
    node.cli("node undrain").expect_success();
    wait_serving(node);

    // From a core, as the console does it.
    let drained = cluster.cores[0].cli(&format!(
        "node drain --delay 0 --rate 50 --node {}",
        node.name
    ));
    assert_eq!(drained.expect_success(), "drained: 21 clients moved\n");
    for client in &mut clients {
        client.expect_disconnect(ReasonCode::UseAnotherServer);
    }
    device.expect_closed();
    for (version, code) in [(Version::V5, 0x9c), (Version::V3_1_1, 3)] {
        assert_eq!(
            Client::open(address, version).try_connect(&Connect::new(version, "late")),
            code
        );
    }
    publish_numbers(cluster.address(1), "device", 0..10);
    expect_numbers(&mut resume(cluster.address(1), "device"), 10);
    assert!(node.cli("cluster alarms").stdout.contains("being drained"));

    node.cli("node undrain").expect_success();
    wait_until("a client is accepted", || {
        let code =
            Client::open(address, Version::V5).try_connect(&Connect::new(Version::V5, "late"));
        ensure(code == 0, code)
    });
    let audit = cluster.cores[0].cli("audit list").stdout;
    assert_eq!(
        (
            audit.matches("node.drain").count(),
            audit.matches("node.undrain").count()
        ),
        (2, 2)
    );
}

#[test]
fn drain_can_check_that_its_node_is_safe_to_stop() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(directory.path(), 1, 1);
    let core = &cluster.cores[0];
    let drain = "node drain --delay 0 --catch-up-timeout 1h";
    let of_replicant = core.cli(&format!("{drain} --node {}", cluster.replicants[0].name));
    assert_eq!(
        of_replicant.expect_success(),
        "drained: 0 clients moved\nsafe to stop\n"
    );

    // The hook of a cluster's only pod succeeds, although the cluster stops with it.
    let of_core = core.cli(drain);
    assert_eq!(of_core.code, 0, "{of_core:?}");
    assert!(of_core.stdout.starts_with("drained"), "{of_core:?}");
    assert!(of_core.stdout.ends_with("to wait for\n"), "{of_core:?}");

    let check = core.cli("node health --safe-to-stop");
    assert_ne!(check.code, 0);
    assert!(check.stderr.contains("lose its majority"), "{check:?}");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn rebalance_outlives_the_leader() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path(), 3, 2);
    let leader = cluster.leader_index();
    let other = cluster.follower_index();
    let mut staying = connect_many(cluster.address(0), 40);
    let mut moved = Vec::new();
    let target = cluster.address(1);
    cluster.cores[other]
        .cli("cluster rebalance --rate 4 --no-wait")
        .expect_success();
    wait_until("the nodes are balanced", || {
        thread::sleep(Duration::from_millis(100));
        staying.retain_mut(|client| {
            let Some(packet) = client.receive_within(Duration::from_millis(1)).unwrap() else {
                return true;
            };
            assert_eq!(packet.as_disconnect().reason, ReasonCode::UseAnotherServer);
            moved.push(connect_v5(target, &format!("moved{}", moved.len())));
            false
        });
        if !moved.is_empty() && cluster.cores[leader].is_running() {
            cluster.cores[leader].kill();
        }
        let status = cluster.cores[other]
            .cli("cluster rebalance --status")
            .stdout;
        ensure(status.starts_with("balanced"), status)
    });
    assert_eq!((staying.len(), moved.len()), (20, 20));
}
