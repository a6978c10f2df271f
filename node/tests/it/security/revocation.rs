//! `quorate user revoke`, and the other commands that hold back delayed messages.

use std::path::Path;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Publish};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use serde_json::json;

use super::credentials::{JWT_SECRET, TOKEN_WITH_EXP};
use super::users_and_rules::{add_user, can_log_in, cli_json, cli_with_input, credentials, login};
use crate::support::assertions::{EXIT_USAGE, assert_contains};
use crate::support::client::{Client, message};
use crate::support::command::words;
use crate::support::mqtt::{connect_with, last_will};
use crate::support::node::Node;

fn publish(client: &mut Client, topic: &str) {
    client.publish(&message(topic, QoS::AtLeastOnce, b"x"));
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn stolen_credentials_leave_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let settings = vec![format!("auth.jwt.secret={JWT_SECRET}")];
    let node = Node::start_serving(dir.path(), "solo", settings);
    add_user(&node, "ann");
    add_user(&node, "bob");
    let source = ["user", "add", "source:plant", "--password-stdin"];
    let refusal = cli_with_input(&node, &source, "secret");
    assert_contains(refusal.expect_failure(EXIT_USAGE), "reserved for sources");
    let mut bystander = login(node.mqtt_address(), "bob", "bob");
    bystander.subscribe_to("door/#", QoS::AtLeastOnce);

    revoke_a_token(&node, &mut bystander);
    change_a_password(&node, &mut bystander);
    let audit = node.cli("audit list");
    for action in [
        "user.revoke",
        "user.purge",
        "user.reinstate",
        "delayed.release",
    ] {
        assert_contains(audit.expect_success(), action);
    }
}

fn start_with_tokens(dir: &Path) -> Node {
    let settings = vec![format!("auth.jwt.secret={JWT_SECRET}")];
    Node::start_serving(dir, "solo", settings)
}

#[test]
fn undo_asks_before_it_forgets_earlier_revocations() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_with_tokens(dir.path());
    let address = node.mqtt_address();
    let mut thief = connect_with(address, &credentials("thief", "x", TOKEN_WITH_EXP));
    publish(&mut thief, "$delayed/3600/door/open");
    for command in ["revoke", "reinstate", "revoke"] {
        node.cli(&format!("user {command} carol")).expect_success();
    }

    let question = node.cli("user reinstate carol --undo");
    assert_contains(question.expect_failure(EXIT_USAGE), "any earlier ones");
    assert_contains(&question.stderr, "1 delayed message");
    assert!(!can_log_in(address, "x", TOKEN_WITH_EXP));
    node.cli("user reinstate carol --undo --yes")
        .expect_success();
    assert!(can_log_in(address, "x", TOKEN_WITH_EXP));
}

#[test]
fn reports_say_what_a_revocation_ends() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_with_tokens(dir.path());
    node.cli("user revoke carol").expect_success();
    let connect = credentials("thief", "x", TOKEN_WITH_EXP);
    let code = Client::open(node.mqtt_address(), Version::V5).try_connect(&connect);
    assert_ne!(code, 0);
    let shown = node.cli("client show thief");
    let shown = format!("{}{}", shown.stdout, shown.stderr);
    assert_contains(&shown, "carol");
    assert_contains(&shown, "have been revoked");

    let revoked = node.cli("user revoke clientid:dev");
    assert_contains(&revoked.stderr, "under another client ID");

    add_user(&node, "ann");
    node.cli("user revoke ann").expect_success();
    let rotate = words("user passwd ann --password-stdin --keep-old 1h");
    let refusal = cli_with_input(&node, &rotate, "second");
    assert_contains(refusal.expect_failure(EXIT_USAGE), "cannot be kept");
}

fn revoke_a_token(node: &Node, bystander: &mut Client) {
    let address = node.mqtt_address();
    node.cli("stream create plant --topic plant/#")
        .expect_success();
    node.cli("queue create jobs --topic plant/#")
        .expect_success();
    let connect = Connect {
        session_expiry_s: Some(3_600),
        will: Some(last_will("door/will", false)),
        ..credentials("thief", "carol", TOKEN_WITH_EXP)
    };
    let mut thief = connect_with(address, &connect);
    for (client, topic) in [
        (&mut thief, "plant/forged"),
        (&mut *bystander, "plant/real"),
    ] {
        client.publish(&Publish {
            retain: true,
            ..message(topic, QoS::AtLeastOnce, b"x")
        });
        publish(client, "$delayed/3600/door/open");
    }

    let revoked = cli_json(node, "user revoke carol");
    assert_eq!(
        revoked["held_back"],
        json!({"messages": 1, "complete": true})
    );
    thief.expect_disconnect(ReasonCode::NotAuthorized);
    assert!(!can_log_in(address, "carol", TOKEN_WITH_EXP));
    assert_contains(node.cli("user revocations").expect_success(), "carol");
    node.cli("user reinstate carol").expect_success();
    assert!(can_log_in(address, "carol", TOKEN_WITH_EXP));
    assert_contains(node.cli("delayed list").expect_success(), "user revoked");

    let question = node.cli("user revoke carol --purge");
    assert_contains(
        question.expect_failure(EXIT_USAGE),
        "4 messages are affected",
    );
    assert_eq!(
        cli_json(node, "user revoke carol --purge --yes")["purged"],
        json!({"sessions": 1, "delayed": 1, "retained": 1, "messages": 2, "dead_letters": 0})
    );
    assert_eq!(cli_json(node, "delayed list")["total"], 1);
    assert_eq!(
        cli_json(node, "retained list")["messages"][0]["topic"],
        "plant/real"
    );
    bystander.expect_nothing_pending();
}

fn change_a_password(node: &Node, bystander: &mut Client) {
    let address = node.mqtt_address();
    let passwd = |password| {
        cli_with_input(
            node,
            &["user", "passwd", "ann", "--password-stdin"],
            password,
        )
    };
    publish(
        &mut login(address, "ann", "ann"),
        "$delayed/3600/door/stolen",
    );
    assert_contains(&passwd("second").stderr, "holding back 1 delayed message");
    let released = node.cli("delayed release --user ann");
    assert_eq!(released.expect_success(), "released 1 delayed message\n");

    node.cli("user revoke ann").expect_success();
    assert!(!can_log_in(address, "ann", "second"));
    passwd("third").expect_success();
    let mut owner = connect_with(address, &credentials("ann", "ann", "third"));
    publish(&mut owner, "$delayed/0/door/genuine");
    bystander.expect_and_ack("door/genuine", b"x");
    assert_contains(node.cli("delayed list").expect_success(), "user revoked");

    node.cli("acl add allow --action all --topic #")
        .expect_success();
    let denial = node.cli("acl add deny --first --action publish --topic door/open");
    assert_contains(&denial.stderr, "holding back 1 delayed message");
}
