//! Tests that `quorate client show` names the problem of each broken client.

use std::io::Write;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};

use quorate_admin::api::Diagnosis;
use quorate_faults::ports::free_port;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use serde_json::Value;

use crate::support::assertions::{EXIT_USAGE, assert_contains};
use crate::support::ca::TestCa;
use crate::support::client::{Client, connect_v5, message, tcp_connect};
use crate::support::mqtt::{last_will, offline_session, publish_numbers, resume};
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_for_listener, wait_until};

fn diagnose(node: &Node, arguments: &str) -> Diagnosis {
    let output = node.cli(&format!("client show {arguments} --json"));
    let mut shown: Value = serde_json::from_str(&output.stdout).unwrap();
    serde_json::from_value(shown["diagnosis"].take()).unwrap()
}

/// Waits for the finding `name`, which must have `text` in one of its fields.
fn expect_finding(node: &Node, arguments: &str, name: &str, text: &str) {
    wait_until(&format!("{arguments} has the finding {name}"), || {
        let findings = diagnose(node, arguments).findings;
        let mut named = findings.iter().filter(|finding| finding.name == name);
        let is_found = named.any(|finding| format!("{finding:?}").contains(text));
        ensure(is_found, findings)
    });
}

#[test]
fn client_show_names_the_problem_of_each_broken_client() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::generate();
    let tls_address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut node = Node::new(dir.path(), "node").with([
        "node.roles=core,replicant".to_owned(),
        "auth.allow_anonymous=true".to_owned(),
        "mqtt.max_packet_size=2KB".to_owned(),
        "mqtt.max_queue_messages=2".to_owned(),
        "listeners.tcp.default.enabled=true".to_owned(),
        format!("listeners.tls.default.bind={tls_address}"),
    ]);
    node.settings.extend(ca.listener_settings("tls.default"));
    node.listen_mqtt();
    node.start_as_member();
    wait_for_listener(node.mqtt_address());
    node.cli("acl add allow --action all --topic open/#")
        .expect_success();

    check_clients_that_never_got_in(&node, tls_address);
    check_requests(&node);
    check_deliveries(&node);

    // It shares its address with all of them.
    let _healthy = connect_v5(node.mqtt_address(), "healthy");
    let findings = diagnose(&node, "healthy").findings;
    let names: Vec<_> = findings.iter().map(|found| found.name.as_str()).collect();
    assert_eq!(names, ["no_subscriptions"]);
    let output = node.cli("client show healthy");
    for part in ["refused logins", "in-flight window", "not checked"] {
        assert_contains(output.expect_success(), part);
    }
}

#[test]
fn backlog_of_an_unloaded_session_is_withheld_while_it_lacks_part_of_its_filter() {
    let dir = tempfile::tempdir().unwrap();
    let settings = vec!["mqtt.max_offline_sessions=0".to_owned()];
    let node = Node::start_serving(dir.path(), "solo", settings);
    node.cli("acl add allow --action all --topic open/#")
        .expect_success();
    let mut client = resume(node.mqtt_address(), "meter");
    client.subscribe_to("#", QoS::AtLeastOnce);
    client.disconnect();
    publish_numbers(node.mqtt_address(), "open/a", 0..2);
    // It never had a right to the rest of its filter.
    expect_finding(&node, "meter", "messages_waiting", "2 messages");
    node.cli("acl add deny --first --action subscribe --topic open/a")
        .expect_success();
    expect_finding(&node, "meter", "messages_withheld", "2 messages");
    node.cli("acl remove 2 --yes").expect_success();
    expect_finding(&node, "meter", "messages_waiting", "2 messages");
}

#[test]
fn messages_that_expire_in_a_backlog_are_reported_for_its_session() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "solo", Vec::new());
    offline_session(node.mqtt_address(), "meter");
    offline_session(node.mqtt_address(), "bystander");
    let mut short_lived = message("meter", QoS::AtLeastOnce, b"");
    short_lived.properties.expiry_s = Some(1);
    let mut publisher = connect_v5(node.mqtt_address(), "publisher");
    publisher.publish(&short_lived);
    publisher.publish(&short_lived);
    expect_finding(&node, "meter", "backlog_expired", "count: 2,");
    let findings = diagnose(&node, "bystander").findings;
    assert!(findings.iter().all(|found| found.name != "backlog_expired"));
}

#[test]
fn remedies_for_a_tenants_client_stay_in_the_tenant() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "solo", Vec::new());
    node.cli("tenant create acme").expect_success();
    node.cli("ban add client:meter --tenant acme")
        .expect_success();
    let remedy = "`quorate --tenant acme ban remove`";
    expect_finding(&node, "meter --tenant acme", "banned", remedy);
}

#[test]
fn login_that_the_cluster_refuses_names_the_quota() {
    let dir = tempfile::tempdir().unwrap();
    let settings = vec!["quotas.max_will_bytes=1".to_owned()];
    let node = Node::start_serving(dir.path(), "solo", settings);
    // The leader puts the quota in force after the node has started.
    wait_until("a refusal names the quota", || {
        let mut client = Client::open(node.mqtt_address(), Version::V5);
        client.send(&Packet::Connect(Connect {
            will: Some(last_will("gone", false)),
            ..Connect::new(Version::V5, "meter")
        }));
        let findings = diagnose(&node, "meter").findings;
        let is_named = format!("{findings:?}").contains("quotas.max_will_bytes");
        ensure(is_named, findings)
    });
}

fn check_clients_that_never_got_in(node: &Node, tls_address: SocketAddr) {
    let mut plaintext = tcp_connect(tls_address);
    plaintext.write_all(b"this is not TLS").unwrap();
    expect_finding(node, "plain", "refused_tls_handshake", "unidentified");
    expect_finding(
        node,
        "plain --address 127.0.0.1",
        "refused_tls_handshake",
        "Critical",
    );
    let elsewhere = diagnose(node, "plain --address 10.0.0.1").findings;
    assert_eq!(
        (elsewhere.len(), &*elsewhere[0].name),
        (1, "unknown_client")
    );

    let mut client = Client::open(node.mqtt_address(), Version::V5);
    client.send(&Packet::Connect(Connect {
        auth_method: Some("guess"),
        user_name: Some("alice"),
        ..Connect::new(Version::V5, "guesser")
    }));
    client.expect_refusal(ReasonCode::BadAuthenticationMethod);
    let output = node.cli("client show guesser");
    assert_eq!(output.code, EXIT_USAGE);
    for part in ["critical", "alice", "quorate user passwd"] {
        assert_contains(&output.stdout, part);
    }
}

/// The evidence outlives the session, which the last packet ends.
fn check_requests(node: &Node) {
    let mut client = connect_v5(node.mqtt_address(), "sender");
    client.send_publish(&message("closed/out", QoS::AtMostOnce, b""));
    client.publish_for_reason(&message("$queue/jobs", QoS::AtLeastOnce, b""));
    let mut not_text = message("open/text", QoS::AtLeastOnce, b"\xff");
    not_text.properties.payload_is_utf8 = Some(true);
    let reason = client.publish_for_reason(&not_text);
    assert_eq!(reason, ReasonCode::PayloadFormatInvalid);
    let mut marked = message("open/marked", QoS::AtLeastOnce, b"");
    marked.properties.content_type = Some("\u{feff}text");
    assert!(!client.publish_for_reason(&marked).is_error());
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    client.subscribe(&[("closed/in", options), ("$exclusive/open", options)]);
    client.send_publish(&message("open/large", QoS::AtMostOnce, &[0; 4_096]));
    client.expect_disconnect(ReasonCode::PacketTooLarge);
    for (name, text) in [
        ("disconnected_packet_too_large", "exceeds the limit"),
        ("publish_denied", "closed/out"),
        ("publish_invalid", "$queue/jobs"),
        ("payload_invalid", "open/text"),
        ("byte_order_mark", "open/marked"),
        ("subscription_denied", "closed/in"),
        ("subscription_refused", "$exclusive/open"),
    ] {
        expect_finding(node, "sender", name, text);
    }
}

fn check_deliveries(node: &Node) {
    let mut receiver = Client::open(node.mqtt_address(), Version::V5);
    receiver.connect(&Connect {
        receive_maximum: NonZeroU16::new(1),
        maximum_packet_size: NonZeroU32::new(200),
        ..Connect::new(Version::V5, "receiver")
    });
    receiver.subscribe_to("open/#", QoS::AtLeastOnce);
    let mut publisher = connect_v5(node.mqtt_address(), "publisher");
    publisher.publish(&message("open/large", QoS::AtLeastOnce, &[0; 500]));
    expect_finding(node, "receiver", "delivery_too_large", "open/large");

    let small = message("open/small", QoS::AtLeastOnce, b"");
    publisher.publish(&small);
    expect_finding(node, "receiver", "window_full", "1 message");
    for _ in 0..3 {
        publisher.publish(&small);
    }
    expect_finding(
        node,
        "receiver",
        "dropped_queue_full",
        "mqtt.max_queue_messages",
    );
}
