//! Tests what a real node reports about itself: client counts in the cluster status, readiness
//! during shutdown, and metrics.

use std::net::SocketAddr;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use crate::support::client::{Client, tcp_connect};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::wait::{wait_for_value, wait_until};

fn connect_client(address: SocketAddr, client_id: &str) -> Client {
    let mut client = Client::open(address, Version::V3_1_1);
    let connack = client.connect(&Connect::new(Version::V3_1_1, client_id));
    assert_eq!(connack.body, [0, 0]);
    client
}

/// Every node's status gives the client count of each node in the cluster. For a node that does not
/// serve MQTT, the count is `None` rather than zero.
#[test]
fn status_reports_client_count_per_node() {
    let base_dir = tempfile::tempdir().unwrap();
    // The first node is only a Raft member and serves no MQTT. The second one serves clients.
    let mut cluster = Cluster::form(base_dir.path(), 1);
    // `broker` starts as a single-node cluster of its own, and `add` joins it to the first node.
    let broker = Node::start_serving(base_dir.path(), "serving", Vec::new());
    let address = broker.mqtt_address();
    cluster.add(broker);
    // The node refuses clients until it has a lease from its new cluster.
    cluster.cores[1].wait_for_http("/readyz?verbose", &["\nready\n"]);
    let wait_for_count = |clients: u64| {
        for node in &cluster.cores {
            wait_for_value("the list of counts", Ok(vec![None, Some(clients)]), || {
                node.status().map(|status| {
                    let mut counts: Vec<_> = status.nodes.iter().map(|node| node.clients).collect();
                    counts.sort_unstable();
                    counts
                })
            });
        }
    };
    wait_for_count(0);
    // A socket that has not sent CONNECT does not count as a client.
    let without_connect = tcp_connect(address);
    let first = connect_client(address, "one");
    let second = connect_client(address, "other");
    wait_for_count(2);
    // Reusing the client ID takes over the first connection, so the count stays the same.
    let replacement = connect_client(address, "one");
    wait_for_count(2);
    drop((without_connect, first, replacement));
    wait_for_count(1);
    drop(second);
    wait_for_count(0);
}

/// Shutdown waits for clients to read their pending output, so the node must report that it is not
/// ready in the meantime.
#[test]
fn node_is_not_ready_while_shutting_down() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut node = Node::start_serving(base_dir.path(), "single", Vec::new());
    let address = node.mqtt_address();
    let mut stalled_subscriber = connect_client(address, "stalled-subscriber");
    stalled_subscriber.subscribe_to("t", QoS::AtMostOnce);
    let mut publisher = connect_client(address, "publisher");
    // QoS 0 PUBLISH packets on topic `t`. They total 16 MiB, which is more than the socket buffers
    // hold, so the node is left with pending output for the subscriber.
    let publish = [&b"\x30\x83\x80\x10\x00\x01t"[..], &[0; 256 * 1024]].concat();
    (0..64).for_each(|_| publisher.send_bytes(&publish));
    node.wait_for_http("/readyz?verbose", &["\nready\n"]);
    node.send_sigterm();
    // `[-]` marks a failed readiness check; `serving` fails once the broker is shutting down.
    node.wait_for_http("/readyz?verbose", &["[-] serving"]);
    // Closing the connection lets the shutdown finish.
    drop(stalled_subscriber);
    node.wait_for_exit();
}

/// One client subscribes to a topic, publishes a retained message to it and receives that message.
#[test]
fn metrics_reflect_client_activity() {
    let base_dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(base_dir.path(), "single", Vec::new());
    let address = node.mqtt_address();
    let mut client = connect_client(address, "one");
    let subscribe = b"\x82\x06\x00\x01\x00\x01t\x00";
    let publish = b"\x31\x05\x00\x01tHi";
    client.send_bytes(subscribe);
    client.send_bytes(publish);
    // A SUBACK of 5 bytes, then a PUBLISH of 7.
    let mut responses = [0; 5 + 7];
    client.read_exact(&mut responses);
    assert_eq!(responses[..5], *b"\x90\x03\x00\x01\x00");
    assert_eq!(responses[5..], *b"\x30\x05\x00\x01tHi");

    let expected = [
        "quorate_clients 1",
        "quorate_sessions 1",
        "quorate_messages_published_total 1",
        "quorate_messages_delivered_total 1",
        "quorate_messages_dropped_total{reason=\"queue_full\"} 0",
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

#[test]
fn alarm_history_records_that_all_cores_were_down() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut node = Node::start_standalone(base_dir.path(), "core1");
    node.kill();
    node.start_as_member();
    wait_for_value("whether the outage is recorded", true, || {
        let history = node.cli("cluster alarms --history --json").stdout;
        history.contains("restarted after an outage")
    });
}
