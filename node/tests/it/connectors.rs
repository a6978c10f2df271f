//! Sinks and sources between two real nodes. `testing/e2e` tests the other servers.

use quorate_model::retained::QoS;
use quorate_mqtt::packet::Packet;
use serde_json::Value;

use crate::support::assertions::{EXIT_CONFIG, EXIT_USAGE, assert_contains};
use crate::support::client::{connect_v5, message};
use crate::support::node::Node;
use crate::support::wait::{wait_for_listener, wait_for_text, wait_for_value};

#[track_caller]
fn stdout(node: &Node, line: &str) -> String {
    node.cli(line).expect_success().to_owned()
}

fn wait_for_output(node: &Node, line: &str, part: &str) -> String {
    wait_for_text(&[part], || Ok(stdout(node, line)))
}

fn publish(node: &Node, topic: &str, payloads: &[&str]) {
    let mut client = connect_v5(node.mqtt_address(), "publisher");
    for payload in payloads {
        client.publish(&message(topic, QoS::AtLeastOnce, payload.as_bytes()));
    }
}

/// `pointer` selects a number from the JSON output of a `show` command.
fn wait_for_count(node: &Node, line: &str, pointer: &str, expected: u64) {
    wait_for_value(pointer, Some(expected), || {
        let info: Value = serde_json::from_str(&stdout(node, &format!("{line} --json"))).unwrap();
        info.pointer(pointer).and_then(Value::as_u64)
    });
}

#[test]
fn bridge_survives_restarts_keeps_dead_letters_and_does_not_loop() {
    let dir = tempfile::tempdir().unwrap();
    let mut edge = Node::start_serving(dir.path(), "edge", Vec::new());
    let mut hub = Node::start_serving(dir.path(), "hub", Vec::new());
    let url = format!("mqtt://{}", hub.mqtt_address());
    for node in [&edge, &hub] {
        stdout(node, "stream create all --topic #");
    }
    let rule = r#"SELECT * FROM "t/#" WHERE payload.n > 0"#;
    edge.run_cli(&[
        "sink",
        "create",
        "up",
        "--sql",
        rule,
        "--to",
        &url,
        "--remote-prefix",
        "site/",
    ])
    .expect_success();
    stdout(
        &edge,
        &format!("source create down --from {url} --topic site/# --remote-prefix site/"),
    );

    hub.kill();
    publish(
        &edge,
        "t/a",
        &[r#"{"n":1}"#, "poison", r#"{"n":0}"#, r#"{"n":2}"#],
    );
    wait_for_output(&edge, "sink show up", "cannot connect");
    edge.kill();
    hub.start();
    wait_for_listener(hub.mqtt_address());
    publish(&hub, "site/t/b", &[r#"{"n":3}"#]);
    edge.start();
    wait_for_listener(edge.mqtt_address());

    // The source skips two echoes, and the sink must not return the hub's own message.
    wait_for_count(&edge, "source show down", "/connector/worker/skipped", 2);
    wait_for_count(&edge, "sink show up", "/stats/messages", 0);
    assert_eq!(stdout(&hub, "stream read all").lines().count(), 3);
    assert_contains(
        &stdout(&edge, "stream read all --topic t/b --json"),
        "source:down",
    );

    wait_for_output(&edge, "sink dead-letters up", "rule: ");
    edge.run_cli(&["sink", "update", "up", "--sql", "", "--yes"])
        .expect_success();
    stdout(&edge, "sink dead-letters up --retry");
    wait_for_output(&hub, "stream read all", "poison");
    wait_for_count(&edge, "sink show up", "/stats/bytes", 0);

    check_copied_trail(&edge, &hub);
    check_excluded_messages_are_freed(&edge);
    check_secrets(&edge);
}

fn check_copied_trail(edge: &Node, hub: &Node) {
    let mut observer = connect_v5(hub.mqtt_address(), "observer");
    observer.subscribe_to("site/t/c", QoS::AtMostOnce);
    publish(edge, "t/c", &["original"]);
    let received = observer.receive();
    let Packet::Publish(bridged) = received.packet() else {
        panic!("expected a message");
    };
    let mut forged = message("t/c", QoS::AtLeastOnce, b"forged");
    forged.properties.user_properties = bridged.properties.user_properties;
    connect_v5(edge.mqtt_address(), "device").publish(&forged);
    wait_for_output(hub, "stream read all", "forged");
}

fn check_excluded_messages_are_freed(node: &Node) {
    let rule = r#"SELECT * FROM "w" WHERE payload = 'wanted'"#;
    let url = "http://127.0.0.1:1";
    node.run_cli(&[
        "sink",
        "create",
        "trial",
        "--sql",
        rule,
        "--to",
        url,
        "--no-test",
    ])
    .expect_success();
    publish(node, "w", &["wanted", "other", "other", "wanted", "other"]);
    wait_for_count(node, "sink show trial", "/stats/messages", 2);
    let shown = stdout(node, "sink show trial --json");
    assert_contains(&shown, "drop-oldest");
}

fn check_secrets(node: &Node) {
    let create = "sink create hook --topic h --to http://u:hunter2@127.0.0.1:1/?token=hunter2";
    let mut text = node.cli(create).expect_failure(EXIT_CONFIG).to_owned();
    assert_contains(&text, "connection test failed");
    text += &stdout(node, &format!("{create} --no-test --json"));
    for line in [
        "sink pause hook",
        "sink list",
        "sink show hook",
        "export",
        "audit list",
    ] {
        text += &stdout(node, line);
    }
    text += &node.full_log();
    assert_contains(&text, "sink.pause");
    assert!(!text.contains("hunter2"), "{text}");
    let output = node.cli("sink update hook --table t");
    assert_contains(output.expect_failure(EXIT_USAGE), "no option `table`");
}

#[test]
fn sink_backfills_from_a_stream_and_replays_with_the_same_ids() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "node", Vec::new());
    stdout(&node, "stream create history --topic t/#");
    publish(&node, "t/other", &[&"x".repeat(5_000)]);
    publish(&node, "t/a", &[r#"{"n":1}"#, "poison", r#"{"n":2}"#]);
    let mut observer = connect_v5(node.mqtt_address(), "observer");
    observer.subscribe_to("copy/#", QoS::AtMostOnce);
    let mut receive = || {
        let received = observer.receive();
        let Packet::Publish(copy) = received.packet() else {
            panic!("expected a message");
        };
        serde_json::from_slice::<Value>(copy.payload).unwrap()
    };
    let create = format!(
        "sink create copy --stream history --from earliest --max-bytes 1KB --to mqtt://{} \
         --remote-prefix copy/ --sql",
        node.mqtt_address()
    );
    let mut arguments: Vec<&str> = create.split(' ').collect();
    arguments.push(r#"SELECT id, payload.n AS n FROM "t/a" WHERE payload.n > 0"#);
    node.run_cli(&arguments).expect_success();
    let first = [receive(), receive()];
    assert_eq!([&first[0]["n"], &first[1]["n"]], [1, 2]);
    wait_for_count(&node, "sink show copy", "/stats/dead_letters", 1);

    stdout(&node, "sink rewind copy --from 0");
    assert_eq!([receive(), receive()], first);
    publish(&node, "t/a", &[r#"{"n":3}"#]);
    assert_eq!(receive()["n"], 3);
    wait_for_count(&node, "sink show copy", "/stats/messages", 0);
    wait_for_count(&node, "sink show copy", "/stats/dead_letters", 1);
}
