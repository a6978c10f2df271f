//! Faults that involve signals, the data directory or a node's settings.

use std::net::UdpSocket;
use std::num::NonZeroU16;
use std::process::Command;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::shim::Shim;
use crate::support::assertions::assert_contains;
use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::load::{reserve_cpu_if_full, reserve_nodes};
use crate::support::mqtt::{qos1_packet, subscribed};
use crate::support::node::Node;
use crate::support::wait::{ensure, holds_for, wait_for_value, wait_until};

/// The core recovers once its disk works again.
#[test]
fn core_logs_a_disk_error_and_exits() {
    let dir = tempfile::tempdir().unwrap();
    let shim = Shim::new();
    let mut core = Node::new(dir.path(), "core1");
    core.environment = shim.environment(&core.dir).into();
    for (fault, expected_error) in [
        ("eio", "Input/output error"),
        ("enospc", "No space left on device"),
    ] {
        core.start_as_member();
        shim.set_fault(fault);
        // Creating a token appends to the Raft log. The command fails.
        core.cli("token create --role core");
        core.wait_for_exit();
        assert_contains(&core.log_tail(), expected_error);
        shim.set_fault("none");
    }
    core.start_as_member();
}

/// Like a container without a volume.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn replicant_that_lost_its_data_directory_is_listed_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 1, 1);
    let replicant = &mut cluster.replicants[0];
    replicant.kill();
    std::fs::remove_dir_all(&replicant.dir).unwrap();
    replicant.start();
    replicant.wait_ready();
    wait_until("the replicant is listed exactly once", || {
        let status = cluster.cores[0].status()?;
        let name = &cluster.replicants[0].name;
        let listings = status.nodes.iter().filter(|node| node.name == *name);
        ensure(listings.count() == 1, &status)
    });
}

/// Like a cloned VM image. Both copies start with the same incarnation.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn copy_of_a_running_replicant_exits_and_does_not_displace_it() {
    let dir = tempfile::tempdir().unwrap();
    reserve_nodes(4);
    let mut cluster = Cluster::start(dir.path(), 1, 1);
    let mut copies = ["moved", "same"].map(|name| cluster.new_replicant(dir.path(), name));
    let original = &mut cluster.replicants[0];
    // A copy that advertises the original's address passes the handshake.
    let advertise = format!("transport.advertise=127.0.0.1:{}", original.transport_port);
    copies[1].settings.push(advertise);
    original.terminate();
    for copy in &mut copies {
        copy.name.clone_from(&original.name);
        let mut cp = Command::new("cp");
        cp.arg("-a").arg(&original.dir).arg(&copy.dir);
        assert!(cp.status().unwrap().success());
    }
    original.start();
    original.wait_ready();

    for copy in &mut copies {
        copy.start();
        copy.wait_for_log("another process is running as this replicant");
        copy.wait_for_exit();
        // A supervisor would restart it.
        copy.start();
        copy.wait_for_detail(&["belongs to node"]);
    }
    original.wait_ready();
    let mut subscriber = subscribed(original.mqtt_address(), "subscriber", "t");
    let mut publisher = connect_v5(original.mqtt_address(), "publisher");
    publisher.publish(&message("t", QoS::AtLeastOnce, b"kept"));
    subscriber.expect_message("t", b"kept");
}

/// Pauses a replicant and floods its subscriber. Every publish is acknowledged, the subscriber is
/// disconnected with a reason, and the node serves again.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn paused_replicant_recovers_from_a_flood() {
    const FLOOD_MESSAGES: u16 = 160;
    reserve_cpu_if_full();
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 2);
    // The default window would hold the whole flood.
    let mut paused_subscriber = Client::open(cluster.address(1), Version::V5);
    paused_subscriber.connect(&Connect {
        receive_maximum: NonZeroU16::new(32),
        ..Connect::new(Version::V5, "slow")
    });
    paused_subscriber.subscribe_to("slow", QoS::AtLeastOnce);
    let _route_holder = subscribed(cluster.address(0), "route-holder", "unaffected");
    let mut flood_publisher = connect_v5(cluster.address(0), "flood");
    cluster.replicants[1].pause();
    let flood_thread = std::thread::spawn(move || {
        // 40 MiB in total: several times the amount at which a responsive peer causes backpressure.
        let payload = vec![0; 40 * 1024 * 1024 / usize::from(FLOOD_MESSAGES)];
        for number in 1..=FLOOD_MESSAGES {
            flood_publisher.send(&qos1_packet(number, "slow", &payload));
        }
        flood_publisher
    });
    let mut subscriber = subscribed(cluster.address(0), "unaffected", "unaffected");
    let mut publisher = connect_v5(cluster.address(0), "publisher");
    for number in 1..=16_u16 {
        let payload = number.to_be_bytes();
        publisher.send(&qos1_packet(number, "unaffected", &payload));
        publisher.expect_puback(number);
        subscriber.expect_and_ack("unaffected", &payload);
    }
    let mut flood_publisher = flood_thread.join().unwrap();
    for number in 1..=FLOOD_MESSAGES {
        flood_publisher.expect_puback(number);
    }
    cluster.replicants[1].resume();
    // The backlog arrives at once and overflows the subscriber's queue, unless the machine is so
    // busy that the pause has outlasted the lease.
    let reasons = [ReasonCode::QuotaExceeded, ReasonCode::UseAnotherServer];
    loop {
        if let Packet::Disconnect(disconnect) = paused_subscriber.receive().packet() {
            assert!(reasons.contains(&disconnect.reason), "{disconnect:?}");
            break;
        }
    }
    cluster.replicants[1].wait_ready();
}

/// `transport.dial` points each replicant at a socket that never responds instead of at the other.
#[test]
fn replicants_report_that_a_core_relays_their_messages() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 1, 0);
    let silent_socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let silent_address = silent_socket.local_addr().unwrap();
    let dial = |node: &Node| format!("transport.dial.\"{}\"={silent_address}", node.name);
    let east = cluster.new_replicant(dir.path(), "east");
    let west = cluster
        .new_replicant(dir.path(), "west")
        .with([dial(&east)]);
    cluster.add_replicant(east.with([dial(&west)]));
    cluster.add_replicant(west);
    let mut subscriber = subscribed(cluster.address(1), "subscriber", "across");
    let mut publisher = connect_v5(cluster.address(0), "publisher");
    publisher.send(&qos1_packet(1, "across", b"!"));
    subscriber.expect_and_ack("across", b"!");
    wait_for_value("the relayed peer count", 1, || {
        cluster.replicants[0].metric("quorate_relayed_peers")
    });
}

/// Without a core, the replicant with `cluster.isolation=serve` keeps serving. The other one is
/// fenced, and redirects its clients after `cluster.isolation_grace` once it is alone.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn isolation_settings_decide_what_a_replicant_does_without_a_lease() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 1, 0);
    for (name, setting) in [
        ("serving", "cluster.isolation=serve"),
        ("fenced", "cluster.isolation_grace=1s"),
    ] {
        let replicant = cluster.new_replicant(dir.path(), name);
        cluster.add_replicant(replicant.with([setting]));
    }
    let mut subscriber = subscribed(cluster.address(0), "subscriber", "news");
    let mut publisher = connect_v5(cluster.address(0), "publisher");
    let mut fenced_client = connect_v5(cluster.address(1), "fenced");
    cluster.cores[0].kill();
    for replicant in &cluster.replicants {
        wait_for_value("readiness", 0, || {
            replicant.metric("quorate_replicant_ready")
        });
    }
    cluster.replicants[1].wait_for_http("/readyz", &["HTTP/1.1 503"]);
    holds_for(Duration::from_secs(1), || {
        publisher.send(&qos1_packet(1, "news", b"still there"));
        publisher.expect_puback(1);
        subscriber.expect_and_ack("news", b"still there");
    });
    cluster.replicants[0].kill();
    fenced_client.expect_disconnect(ReasonCode::UseAnotherServer);
    // Shutdown must succeed although no core is left to record the client's disconnect.
    assert!(cluster.replicants[1].terminate().success());
}
