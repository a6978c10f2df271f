//! Tests `quorate pub`, `sub` and `retained` against a real node.

use serde_json::Value;
use tempfile::TempDir;

use crate::support::assertions::{
    EXIT_NOT_ALLOWED, EXIT_TRY_AGAIN, EXIT_UNAVAILABLE, EXIT_USAGE, assert_contains, assert_refused,
};
use crate::support::ca::TestCa;
use crate::support::command::{CommandOutput, quorate, run, run_to_exit, words};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::{ensure, wait_until};

fn start_node(settings: Vec<String>) -> (TempDir, Node) {
    let base_dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(base_dir.path(), "solo", settings);
    (base_dir, node)
}

/// Runs `pub` or `sub` against the node's MQTT listener, with `input` on stdin.
fn mqtt(node: &Node, line: &str, input: &str) -> CommandOutput {
    let line = format!("{line} --port {}", node.mqtt_address().port());
    run_to_exit(quorate(&words(&line)), input)
}

#[test]
fn messages_arrive_in_order_at_every_qos() {
    let (_base_dir, node) = start_node(Vec::new());
    let port = node.mqtt_address().port();
    let lines: String = (0..200).map(|number| format!("{number}\n")).collect();
    for qos in 0..=2 {
        let subscriber = node.spawn_cli(&format!("sub -p {port} -q {qos} -C 200 -W 60 q{qos}/#"));
        wait_until("the subscriber has a route", || {
            let routes = node.cli(&format!("route match q{qos}/a")).stdout;
            ensure(routes.contains("/#"), &routes)
        });
        let publish = format!("pub -t q{qos}/a -q {qos} --lines");
        mqtt(&node, &publish, &lines).expect_quiet_success();
        assert_eq!(subscriber.join().unwrap().expect_quiet_success(), lines);
    }
}

#[test]
fn persistent_session_keeps_the_messages_that_were_not_printed() {
    let (_base_dir, node) = start_node(Vec::new());
    let subscribe = "sub -i logger --session-expiry 1h -q 2 -v -W 60 a/#";
    mqtt(&node, &format!("{subscribe} -E"), "").expect_quiet_success();
    mqtt(&node, "pub -q 2 -l a/b", "one\ntwo\n").expect_quiet_success();
    for expected in ["a/b one\n", "a/b two\n"] {
        let output = mqtt(&node, &format!("{subscribe} -C 1"), "");
        assert_eq!(output.expect_quiet_success(), expected);
    }
}

#[test]
fn retained_message_is_delivered_listed_and_deleted() {
    let (_base_dir, node) = start_node(Vec::new());
    mqtt(&node, "pub -h 127.0.0.1 -q 1 -r plant/heat -3.5", "").expect_quiet_success();
    let output = mqtt(&node, "sub --json -C 1 -W 60 plant/+", "");
    let message: Value = serde_json::from_str(output.expect_quiet_success()).unwrap();
    assert_eq!(message["topic"], "plant/heat");
    assert_eq!(message["payload"], "-3.5");
    assert_eq!(message["retain"], true);

    for line in ["retained list plant/#", "retained show plant/heat"] {
        assert_contains(node.cli(line).expect_success(), "-3.5");
    }
    let output = node.cli("retained delete plant/# --yes");
    assert_eq!(output.expect_success(), "deleted 1 retained message\n");
    mqtt(&node, "sub -C 1 -W 200ms plant/+", "").expect_failure(EXIT_TRY_AGAIN);
}

#[test]
fn retained_topic_that_exceeds_a_url_does_not_stop_paging() {
    let (_base_dir, node) = start_node(Vec::new());
    let long = format!("é/{}", "x".repeat(30_000));
    for topic in ["è", &long] {
        mqtt(&node, &format!("pub -q 1 -r {topic} x"), "").expect_quiet_success();
    }
    let page = |options: &str| -> Value {
        let output = node.cli(&format!("retained list {options} --json"));
        serde_json::from_str(output.expect_success()).unwrap()
    };
    let second = page(&format!(
        "--from {}",
        page("--limit 1")["next"].as_str().unwrap()
    ));
    assert_eq!(second["messages"][0]["topic"], long);
    let output = node.cli(&format!("retained list {long}"));
    assert_refused(&output, EXIT_USAGE, &["too long"], "wildcard");

    let output = node.cli(&format!("retained show {long} --json"));
    let shown: Value = serde_json::from_str(output.expect_success()).unwrap();
    assert_eq!(shown["topic"], long);
    let output = node.cli(&format!("retained show {long}x"));
    assert_contains(&output.stderr, "no retained message");
}

#[test]
fn retained_topics_that_are_no_filter_or_exceed_a_url_can_be_deleted() {
    let (_base_dir, node) = start_node(Vec::new());
    let long = format!("${}", "é".repeat(15_000));
    let sibling = format!("{long}x");
    for topic in ["$share/g/a", "$share/g/b", "$share", "a", &long, &sibling] {
        mqtt(&node, &format!("pub -q 1 -r {topic} x"), "").expect_quiet_success();
    }
    for filter in ["$share/g/a", "$share/+/b", "$share/#", &long] {
        let output = node.cli(&format!("retained delete {filter} --yes"));
        assert_eq!(output.expect_success(), "deleted 1 retained message\n");
    }
    let output = node.cli(&format!("retained delete {long} --yes"));
    assert_contains(output.expect_success(), "no retained messages match");
    let output = node.cli("retained list --json");
    let page: Value = serde_json::from_str(output.expect_success()).unwrap();
    assert_eq!(page["total"], 2);
    assert_eq!(page["messages"][0]["topic"], sibling);
}

#[test]
fn name_with_an_invisible_character_is_printed_quoted() {
    let (_base_dir, node) = start_node(Vec::new());
    let name = "billing\u{200b}";
    let publish = format!("pub -q 1 -r {name} x");
    mqtt(&node, &publish, "").expect_quiet_success();
    let subscribe = format!("sub -i {name} --session-expiry 1h -q 1 -W 60 a -E");
    mqtt(&node, &subscribe, "").expect_quiet_success();
    node.cli(&format!("ban add client:{name}")).expect_success();
    for line in [
        "session list",
        "search billing",
        "retained list",
        "ban list",
    ] {
        wait_until(line, || {
            let text = node.cli(line).stdout;
            ensure(text.contains(r"billing\xe2\x80\x8b'"), &text)
        });
    }
}

#[test]
fn refusals_are_reported_with_their_reason() {
    let (_base_dir, node) = start_node(Vec::new());
    node.cli("acl add deny --action all --topic secret/#")
        .expect_success();
    for (line, error) in [
        ("pub -q 1 secret/a x", "the message to secret/a"),
        ("pub -q 2 secret/a x", "the message to secret/a"),
        ("sub -W 60 secret/#", "the subscription to secret/#"),
    ] {
        let parts = [error, "not authorized"];
        assert_refused(&mqtt(&node, line, ""), EXIT_NOT_ALLOWED, &parts, "acl");
    }
    node.cli("ban add client:mallory").expect_success();
    let output = mqtt(&node, "pub -i mallory a x", "");
    assert_refused(&output, EXIT_NOT_ALLOWED, &["refused the connection"], "");
    assert_refused(&mqtt(&node, "pub a/# x", ""), EXIT_USAGE, &["wildcard"], "");
    let output = run(&words("pub --port 1 a x"));
    assert_refused(&output, EXIT_UNAVAILABLE, &["cannot connect"], "--port");
}

#[test]
fn tls_verifies_the_server() {
    let ca = TestCa::generate();
    let port = free_port();
    let mut settings = ca.listener_settings("tls.default").to_vec();
    settings.push(format!("listeners.tls.default.bind=127.0.0.1:{port}"));
    let (_base_dir, _node) = start_node(settings);
    let publish = |ca: &TestCa| {
        let mut command = quorate(&words(&format!("pub -p {port} -q 1 a x --ca")));
        command.arg(ca.file_path("ca.pem"));
        run_to_exit(command, "")
    };
    publish(&ca).expect_quiet_success();
    let output = publish(&TestCa::generate());
    assert_refused(&output, EXIT_UNAVAILABLE, &["TLS handshake"], "--ca");
}
