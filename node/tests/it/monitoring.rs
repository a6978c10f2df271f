//! Tests what a real node reports about itself: client counts in the cluster status, readiness
//! during shutdown, and metrics.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use quorate_mqtt::codec::encode;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::{WAIT_TIMEOUT, wait_until};

/// Connects an MQTT 3.1.1 client and checks the CONNACK.
fn connect_client(port: u16, client_id: &str) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let mut bytes = Vec::new();
    let connect = Connect::new(Version::V3_1_1, client_id);
    encode(Version::V3_1_1, &Packet::Connect(connect), &mut bytes);
    stream.write_all(&bytes).unwrap();
    let mut connack = [0; 4];
    stream.read_exact(&mut connack).unwrap();
    assert_eq!(connack, [0x20, 2, 0, 0]);
    stream
}

/// Every node's status gives the client count of each node in the cluster. For a node that does not
/// serve MQTT, the count is `None` rather than zero.
#[test]
fn status_reports_client_count_per_node() {
    let base_dir = tempfile::tempdir().unwrap();
    // The first node is only a Raft member and serves no MQTT. The second one serves clients.
    let mut cluster = Cluster::form(base_dir.path(), 1);
    let port = free_port();
    let mut broker = Node::new(base_dir.path(), "serving");
    broker.settings = vec![format!("listeners.tcp.default.bind=127.0.0.1:{port}")];
    // `broker` starts as a single-node cluster of its own, and `add` joins it to the first node.
    broker.start();
    broker.wait_until_member();
    cluster.add(broker);
    let wait_for_count = |clients: u64| {
        for node in &cluster.nodes {
            wait_until("the status shows the expected client count", || {
                let status = node.status()?;
                let counts = status.nodes.iter();
                let mut counts: Vec<_> = counts.map(|node| node.clients).collect();
                counts.sort_unstable();
                let is_expected = counts == [None, Some(clients)];
                is_expected.then_some(()).ok_or(format!("{status:?}"))
            });
        }
    };
    wait_for_count(0);
    // A socket that has not sent CONNECT does not count as a client.
    let without_connect = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let first = connect_client(port, "one");
    let second = connect_client(port, "other");
    wait_for_count(2);
    // Reusing the client ID takes over the first connection, so the count stays the same.
    let replacement = connect_client(port, "one");
    wait_for_count(2);
    drop((without_connect, first, replacement));
    wait_for_count(1);
    drop(second);
    wait_for_count(0);
}

/// Starts a single-node cluster that serves MQTT, and returns the node and its MQTT port.
fn start_single_node(base_dir: &Path) -> (Node, u16) {
    let port = free_port();
    let mut node = Node::new(base_dir, "single");
    node.settings = vec![format!("listeners.tcp.default.bind=127.0.0.1:{port}")];
    node.start();
    node.wait_until_member();
    wait_until("the MQTT port accepts connections", || {
        let stream = TcpStream::connect(("127.0.0.1", port));
        stream.map(drop).map_err(|error| error.to_string())
    });
    (node, port)
}

/// Shutdown waits for clients to read their pending output, so the node must report that it is not
/// ready in the meantime.
#[test]
fn node_is_not_ready_while_shutting_down() {
    let base_dir = tempfile::tempdir().unwrap();
    let (mut node, port) = start_single_node(base_dir.path());
    let mut stalled_subscriber = connect_client(port, "stalled-subscriber");
    // SUBSCRIBE to topic `t` with QoS 0.
    stalled_subscriber
        .write_all(b"\x82\x06\x00\x01\x00\x01t\x00")
        .unwrap();
    let mut suback = [0; 5];
    stalled_subscriber.read_exact(&mut suback).unwrap();
    let mut publisher = connect_client(port, "publisher");
    // QoS 0 PUBLISH packets on topic `t`. They total 16 MiB, which is more than the socket buffers
    // hold, so the node is left with pending output for the subscriber.
    let publish = [&b"\x30\x83\x80\x10\x00\x01t"[..], &[0; 256 * 1024]].concat();
    (0..64).for_each(|_| publisher.write_all(&publish).unwrap());
    let readiness = |node: &Node| {
        node.http_get("/readyz?verbose")
            .ok_or("no response".to_owned())
    };
    wait_until("the node is ready", || {
        let response = readiness(&node)?;
        response
            .ends_with("\nready\n")
            .then_some(())
            .ok_or(response)
    });
    node.send_sigterm();
    // `[-]` marks a failed readiness check; `serving` fails once the broker is shutting down.
    wait_until("the node reports that it is shutting down", || {
        let response = readiness(&node)?;
        response
            .contains("[-] serving")
            .then_some(())
            .ok_or(response)
    });
    // Closing the connection lets the shutdown finish.
    drop(stalled_subscriber);
    node.wait_for_exit();
}

/// One client subscribes to a topic, publishes a retained message to it and receives that message.
#[test]
fn metrics_reflect_client_activity() {
    let base_dir = tempfile::tempdir().unwrap();
    let (node, port) = start_single_node(base_dir.path());
    let mut client = connect_client(port, "one");
    let subscribe = b"\x82\x06\x00\x01\x00\x01t\x00";
    let publish = b"\x31\x05\x00\x01tHi";
    client.write_all(subscribe).unwrap();
    client.write_all(publish).unwrap();
    // A SUBACK of 5 bytes, then a PUBLISH of 7.
    let mut responses = [0; 5 + 7];
    client.read_exact(&mut responses).unwrap();
    assert_eq!(responses[..5], *b"\x90\x03\x00\x01\x00");
    assert_eq!(responses[5..], *b"\x30\x05\x00\x01tHi");

    let expected = [
        "quorate_clients 1",
        "quorate_sessions 1",
        "quorate_messages_published_total 1",
        "quorate_messages_delivered_total 1",
        "quorate_messages_dropped_total{reason=\"queue_full\"} 0",
        // A route records that a node has subscribers for a topic filter.
        "quorate_cluster_routes 1",
        "quorate_retained_messages 1",
        "quorate_raft_is_leader 1",
        "quorate_raft_has_leader 1",
        "quorate_raft_voters 1",
    ];
    wait_until("the metrics have the expected values", || {
        let response = node.http_get("/metrics").ok_or("no response")?;
        let is_missing = |line: &&&str| !response.lines().any(|actual| actual == **line);
        match expected.iter().find(is_missing) {
            None => Ok(()),
            Some(line) => Err(format!("no `{line}` in {response}")),
        }
    });
}
