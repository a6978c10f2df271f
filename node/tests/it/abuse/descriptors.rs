//! Tests that connections cannot use up the file descriptors that the node's storage needs.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use crate::support::assertions::assert_contains;
use crate::support::client::{Client, connect_v5, message, tcp_connect};
use crate::support::mqtt::{expect_numbers, offline_session, publish_numbers, resume};
use crate::support::node::Node;
use crate::support::wait::{wait_for_listener, wait_for_text, wait_until};

/// With one session shard, this leaves clients 32 descriptors.
const OPEN_FILE_LIMIT: usize = 176;

#[test]
fn connections_cannot_exhaust_the_descriptors_of_a_core() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(dir.path(), "node").with([
        "node.roles=core,replicant",
        "broker.threads=2",
        "sessions.log_shards=1",
    ]);
    node.open_file_limit = Some(OPEN_FILE_LIMIT);
    node.listen_mqtt();
    node.start_as_member();
    wait_for_listener(node.mqtt_address());
    let address = node.mqtt_address();
    offline_session(address, "stored");
    let mut established = connect_v5(address, "established");

    // Silent connections make room for clients that log in.
    let silent = (0..OPEN_FILE_LIMIT).map(|_| tcp_connect(address));
    let silent: Vec<_> = silent.collect();
    publish_numbers(address, "stored", 0..5);
    expect_numbers(&mut resume(address, "stored"), 5);
    let alarms = || Ok(node.cli("cluster alarms").stdout);
    wait_for_text(&["file descriptors were in use"], alarms);
    drop(silent);

    // Clients that have logged in stay, and further ones are refused.
    let try_connect = |number| {
        let id = format!("client-{number}");
        let mut client = Client::open(address, Version::V5);
        let connect = Packet::Connect(Connect::new(Version::V5, &id));
        client.try_send(&connect).ok()?;
        let connack = client.try_receive()?;
        (!connack.as_connack().reason.is_error()).then_some(client)
    };
    let clients: Vec<Client> = (0..OPEN_FILE_LIMIT).filter_map(try_connect).collect();
    assert!(clients.len() < OPEN_FILE_LIMIT / 2, "{}", clients.len());
    established.publish(&message("stored", QoS::AtLeastOnce, b"stored while full"));
    let refused = node.cli("client disconnects --limit 1").stdout;
    assert_contains(&refused, "descriptor_limit");

    drop(clients);
    wait_until("a client is accepted again", || {
        try_connect(0).ok_or_else(|| "refused".to_owned())
    });
    assert!(node.is_running(), "{}", node.log_tail());
}
