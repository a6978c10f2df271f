//! A node with both roles takes nothing of its former cluster into the next one.

use std::fs;
use std::net::SocketAddr;

use quorate_model::retained::QoS;

use super::wait_serving;
use crate::support::ca::TestCa;
use crate::support::client::Client;
use crate::support::mqtt::{expect_numbers, publish_numbers, resume, subscribed};
use crate::support::node::{FAST_TIMING, Node};
use crate::support::ports::free_port;
use crate::support::wait::wait_for_listener;

fn join(node: &Node, target: &Node) {
    let core = target.core_address();
    let token = target.create_core_token();
    let line = format!("node join --core {core} --token {token} --wipe --yes");
    node.cli(&line).expect_success();
    wait_serving(node);
}

/// Has a persistent session on `node` receive `count` messages that are published on `source`.
#[track_caller]
fn deliver_to_new_session(node: &Node, source: &Node, id: &str, count: usize) -> Client {
    let mut client = resume(node.mqtt_address(), id);
    client.subscribe_to(id, QoS::AtLeastOnce);
    publish_numbers(source.mqtt_address(), id, 0..count);
    expect_numbers(&mut client, count);
    client
}

#[test]
fn new_session_gets_its_messages_after_its_node_changes_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let target = Node::start_serving(dir.path(), "core1", Vec::new());
    let node = Node::start_serving(dir.path(), "core2", Vec::new());
    // Each cluster's log is shorter than that of the one before.
    deliver_to_new_session(&node, &node, "alone", 20).disconnect();

    join(&node, &target);
    deliver_to_new_session(&node, &target, "joined", 10).disconnect();

    node.cli("node leave").expect_success();
    node.cli("node init").expect_success();
    wait_serving(&node);
    deliver_to_new_session(&node, &node, "founded", 5).disconnect();
}

#[test]
fn clients_are_disconnected_when_their_node_joins_or_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let target = Node::start_serving(dir.path(), "core1", Vec::new());
    let node = Node::start_serving(dir.path(), "core2", Vec::new());
    let mut client = subscribed(node.mqtt_address(), "before-join", "news");
    join(&node, &target);
    assert!(client.close_reason().is_some());

    let mut client = subscribed(node.mqtt_address(), "before-leave", "news");
    node.cli("node leave").expect_success();
    assert!(client.close_reason().is_some());

    join(&node, &target);
    let mut client = subscribed(node.mqtt_address(), "after-rejoin", "news");
    publish_numbers(target.mqtt_address(), "news", 0..3);
    expect_numbers(&mut client, 3);
}

#[test]
fn node_is_not_ready_after_a_join_until_its_own_key_is_readable() {
    let dir = tempfile::tempdir().unwrap();
    let with_listeners = |ca: &TestCa, listeners: &[(&str, SocketAddr)]| {
        let mut settings = vec![FAST_TIMING.to_owned()];
        for (name, address) in listeners {
            settings.extend(ca.listener_settings(name));
            settings.push(format!("listeners.{name}.bind={address}"));
        }
        settings
    };
    let free_address = || SocketAddr::from(([127, 0, 0, 1], free_port()));
    let target_ca = TestCa::generate();
    let settings = with_listeners(&target_ca, &[("tls.tuned", free_address())]);
    let target = Node::start_serving(dir.path(), "core1", settings);
    target
        .cli("config set listeners.tls.tuned.min_tls_version 1.3")
        .expect_success();
    let ca = TestCa::generate();
    let address = free_address();
    let listeners = [("tls.default", address), ("tls.tuned", free_address())];
    let settings = with_listeners(&ca, &listeners);
    let node = Node::start_serving(dir.path(), "core2", settings);
    wait_serving(&node);
    let key = ca.file_path("server.key");
    let moved = ca.file_path("moved.key");
    fs::rename(&key, &moved).unwrap();

    node.join(&target.core_address(), &target.create_core_token())
        .expect_success();
    let report = [
        "[+] serving",
        "[-] listeners: tls.default, tls.tuned",
        "not ready",
    ];
    node.wait_for_http("/readyz?verbose", &report);

    fs::rename(&moved, &key).unwrap();
    wait_serving(&node);
    wait_for_listener(address);
}
