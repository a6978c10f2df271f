//! Tests the lists whose keys clients choose, and which can be longer than a URL.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Publish;
use serde_json::Value;

use crate::support::client::{connect_v5, to_packet_id};
use crate::support::mqtt::{resume, retained_message};
use crate::support::node::Node;

/// The `field` of all `rows` of a list, which is read one row at a time.
fn read_pages(node: &Node, command: &str, rows: &str, field: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut from = String::new();
    loop {
        let output = node.cli(&format!("{command} --limit 1 --json{from}"));
        let page: Value = serde_json::from_str(output.expect_success()).unwrap();
        found.push(page[rows][0][field].as_str().unwrap().to_owned());
        assert!(found.len() < 10, "{command} repeats its rows");
        let Some(next) = page["next"].as_str() else {
            return found;
        };
        from = format!(" --from {next}");
    }
}

#[test]
fn keys_that_differ_only_beyond_the_length_of_a_url_are_paged() {
    let dir = tempfile::tempdir().unwrap();
    let settings = vec!["mqtt.max_client_id_bytes=65535".to_owned()];
    let node = Node::start_serving(dir.path(), "solo", settings);
    let long = |end| format!("x{}{end}", "é".repeat(15_000));
    let keys = ["a".to_owned(), long(1), long(2), long(3), "z".to_owned()];
    let mut clients = Vec::new();
    for key in &keys {
        let mut client = resume(node.mqtt_address(), key);
        client.subscribe_to(&format!("{key}/in"), QoS::AtLeastOnce);
        client.publish(&retained_message(key, b"x"));
        clients.push(client);
    }

    assert!(read_pages(&node, "client list", "clients", "id") == keys);
    assert!(read_pages(&node, "session list", "sessions", "client") == keys);
    assert!(read_pages(&node, "retained list", "messages", "topic") == keys);
    let filters = keys.map(|key| format!("{key}/in"));
    assert!(read_pages(&node, "route list", "routes", "filter") == filters);
}

#[test]
fn total_of_routes_counts_the_listed_filters() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "solo", Vec::new());
    let mut persistent = resume(node.mqtt_address(), "meter");
    for filter in ["a/b", "a/#", "$share/g/a/b"] {
        persistent.subscribe_to(filter, QoS::AtLeastOnce);
    }
    let mut clean = connect_v5(node.mqtt_address(), "panel");
    clean.subscribe_to("a/b", QoS::AtLeastOnce);

    for command in ["route list", "route list --search a/", "route match a/b"] {
        let output = node.cli(&format!("{command} --json"));
        let page: Value = serde_json::from_str(output.expect_success()).unwrap();
        assert_eq!(page["routes"].as_array().unwrap().len(), 3, "{page}");
        assert_eq!(page["total"], 3, "{page}");
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn thousands_of_keys_that_begin_alike_are_paged() {
    const WINDOW: u16 = 16;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "solo", Vec::new());
    let prefix = "x".repeat(1_024);
    let topics = Vec::from_iter((0..2_016).map(|number| format!("{prefix}{number:04}")));
    let mut client = connect_v5(node.mqtt_address(), "sensor");
    for window in topics.chunks(WINDOW.into()) {
        for (packet_id, topic) in (1..=WINDOW).zip(window) {
            client.send_publish(&Publish {
                packet_id: Some(to_packet_id(packet_id)),
                ..retained_message(topic, b"x")
            });
        }
        for packet_id in 1..=WINDOW {
            client.expect_puback(packet_id);
        }
    }

    let mut from = String::new();
    for expected in topics.chunks(1_000) {
        let output = node.cli(&format!("retained list --limit 1000 --json{from}"));
        let page: Value = serde_json::from_str(output.expect_success()).unwrap();
        let rows = page["messages"].as_array().unwrap().iter();
        let listed = Vec::from_iter(rows.map(|row| row["topic"].as_str().unwrap().to_owned()));
        assert!(listed == expected);
        from = format!(" --from {}", page["next"].as_str().unwrap_or_default());
    }
}
