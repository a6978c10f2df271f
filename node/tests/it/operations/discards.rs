//! Administration discards no acknowledged message unless that is confirmed.

use std::fs;
use std::path::Path;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::assertions::{
    EXIT_NOT_ALLOWED, EXIT_USAGE, assert_contains, assert_refused, assert_standalone,
};
use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::mqtt::{
    connect_with, expect_numbers, incompressible_payload, offline_session, publish_numbers, resume,
    retained_message,
};
use crate::support::node::{FAST_TIMING, Node};
use crate::support::wait::{ensure, wait_for_text, wait_until};

#[track_caller]
fn assert_asks(node: &Node, line: &str, loss: &str) {
    assert_contains(node.cli(line).expect_failure(EXIT_USAGE), loss);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn changes_ask_only_if_they_would_discard_messages() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "solo", Vec::new());
    let address = node.mqtt_address();
    offline_session(address, "idle");
    offline_session(address, "meter");
    let mut worker = resume(address, "worker");
    worker.subscribe_to("$share/g/meter", QoS::AtLeastOnce);
    worker.disconnect();
    node.cli("queue create jobs -t large").expect_success();
    publish_numbers(address, "meter", 0..5);
    let payload = incompressible_payload();
    let mut publisher = connect_v5(address, "publisher");
    for _ in 0..4 {
        publisher.publish(&message("large", QoS::AtLeastOnce, &payload));
    }

    for line in [
        "client kick meter",
        "session drop idle",
        "config set sessions.max_backlog_messages 5 sessions.max_message_age 1h",
        "queue update jobs --max-bytes 1MB --max-age 1h",
    ] {
        node.cli(line).expect_success();
    }
    for (line, loss) in [
        ("session drop meter", "discards 5 messages"),
        // A group is counted twice, 2 s apart, so the messages are then older than the ages below.
        ("session drop worker", "subscriptions with 5 messages"),
        ("config set sessions.max_backlog_messages 2", "3 messages"),
        ("config set sessions.max_message_age 1s", "10 messages"),
        ("queue update jobs --overflow drop-oldest", "2 messages"),
        ("queue update jobs --max-age 1s", "4 messages"),
    ] {
        assert_asks(&node, line, loss);
    }
    expect_numbers(&mut resume(address, "meter"), 5);

    let file = dir.path().join("objects.toml");
    let apply = format!("apply --prune {}", file.display());
    fs::write(&file, "discard_messages = false").unwrap();
    assert_asks(&node, &apply, "holds 4 messages");
    fs::write(&file, "discard_messages = true").unwrap();
    node.cli(&apply).expect_success();
}

#[test]
fn transfer_asks_if_the_session_loses_its_protection() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("access.toml");
    fs::write(&file, "[[user]]\nname = 'ann'\npassword = 'secret'\n").unwrap();
    let settings = vec![
        format!("auth.file={}", file.display()),
        String::from("sessions.refuse_when_full=user:ann,user:bob"),
        String::from("sessions.max_backlog_messages=2"),
    ];
    let node = Node::start_serving(dir.path(), "solo", settings);
    wait_for_text(&["ann"], || Ok(node.cli("user list").stdout));
    let mut client = connect_with(node.mqtt_address(), &login("ann"));
    client.subscribe_to("t", QoS::AtLeastOnce);
    client.disconnect();
    let publisher = Connect {
        client_id: "publisher",
        ..login("ann")
    };
    let mut publisher = connect_with(node.mqtt_address(), &publisher);
    for _ in 0..5 {
        publisher.publish(&message("t", QoS::AtLeastOnce, b"kept"));
    }

    node.cli("session transfer meter --to-user bob")
        .expect_success();
    assert_asks(&node, "session transfer meter --to-user eve", "3 messages");
    assert_asks(&node, "session drop meter", "discards 5 messages");
}

#[test]
fn new_tenant_asks_if_it_takes_over_a_protecting_pattern() {
    let dir = tempfile::tempdir().unwrap();
    let settings = vec![
        String::from("sessions.refuse_when_full=client:plant:1,group:shop:*"),
        String::from("sessions.max_backlog_messages=2"),
    ];
    let node = Node::start_serving(dir.path(), "solo", settings);
    offline_session(node.mqtt_address(), "plant:1");
    publish_numbers(node.mqtt_address(), "plant:1", 0..5);

    assert_asks(&node, "tenant create plant", "client:plant:1");
    assert_asks(&node, "tenant create plant", "3 messages");
    // The group does not exist yet.
    assert_asks(&node, "tenant create shop", "group:shop:*");
    node.cli("tenant create shop --yes").expect_success();
    node.cli("tenant create plan").expect_success();
    assert_asks(&node, "session drop plant:1", "discards 5 messages");
}

#[test]
fn join_says_how_many_messages_it_would_wipe() {
    let dir = tempfile::tempdir().unwrap();
    let target = Node::start_standalone(dir.path(), "core1");
    let node = Node::start_serving(dir.path(), "core2", Vec::new());
    let address = node.mqtt_address();
    offline_session(address, "meter");
    node.cli("queue create jobs -t jobs").expect_success();
    publish_numbers(address, "meter", 0..5);
    publish_numbers(address, "jobs", 0..3);
    publish_numbers(address, "$delayed/3600/later", 0..2);
    connect_v5(address, "sensor").publish(&retained_message("state", b"on"));

    let core = target.core_address();
    let token = target.create_core_token();
    let join = format!("node join --core {core} --token {token}");
    let loss = "joining discards 11 messages (5 of sessions and shared subscriptions; \
                3 of streams, queues and connectors; 2 scheduled for later; \
                1 in the retained store)";
    assert_asks(&node, &format!("{join} --wipe"), loss);
    let output = node.cli(&format!("{join} --yes"));
    assert_refused(&output, EXIT_NOT_ALLOWED, &[loss], "--wipe");
    assert_standalone(&node);
    node.cli(&format!("{join} --wipe --yes")).expect_success();
    assert_eq!(node.member_count(), Ok(2));
}

#[test]
fn join_needs_wipe_for_api_keys_and_undeclared_objects() {
    let dir = tempfile::tempdir().unwrap();
    let target = Node::start_standalone(dir.path(), "core1");
    let node = start_with_declared_queue(dir.path());
    node.cli("queue create extra -t extra").expect_success();
    node.cli("api-key create --role admin").expect_success();

    let output = node.join(&target.core_address(), &target.create_core_token());
    let data = ["API keys: 1", "streams, queues and connectors: 1"];
    assert_refused(&output, EXIT_NOT_ALLOWED, &data, "--wipe");

    // The file would not bring this edit back.
    node.cli("queue update jobs --max-attempts 3")
        .expect_success();
    let output = node.join(&target.core_address(), &target.create_core_token());
    let data = ["streams, queues and connectors: 2"];
    assert_refused(&output, EXIT_NOT_ALLOWED, &data, "--wipe");
    assert_standalone(&node);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn waiting_join_keeps_the_messages_of_a_declared_queue() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::form(dir.path(), 2);
    let core = cluster.cores[0].core_address();
    let token = cluster.cores[0].create_core_token();
    let node = start_with_declared_queue(dir.path());
    cluster.cores[1].kill();
    let line = format!("node join --core {core} --token {token}");
    let join = node.spawn_cli(&line);
    node.wait_for_detail(&["the cluster is unavailable"]);
    publish_numbers(node.mqtt_address(), "jobs", 0..3);
    cluster.cores[1].start();

    let output = join.join().unwrap();
    assert_refused(&output, EXIT_NOT_ALLOWED, &["stored messages: 3"], "--wipe");
    assert_eq!(node.member_count(), Ok(1));
}

fn start_with_declared_queue(dir: &Path) -> Node {
    let path = dir.join("declarations.toml");
    fs::write(&path, "[[queue]]\nname = 'jobs'\ntopics = ['jobs']\n").unwrap();
    let setting = format!("cluster.declarations={}", path.display());
    let node = Node::start_serving(dir, "joiner", vec![setting]);
    node.wait_for_log("applied the declarations file");
    node
}

fn login(user: &str) -> Connect<'_> {
    Connect {
        clean_start: false,
        session_expiry_s: Some(3_600),
        user_name: Some(user),
        password: Some(b"secret"),
        ..Connect::new(Version::V5, "meter")
    }
}

#[track_caller]
fn assert_cannot_resume(node: &Node, user: &str) {
    let mut client = Client::open(node.mqtt_address(), Version::V5);
    client.send(&Packet::Connect(login(user)));
    assert_ne!(client.receive().as_connack().reason, ReasonCode::Success);
}

#[test]
fn backlog_survives_a_kick_a_transfer_and_an_incomplete_access_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("access.toml");
    let declare = |header: &str, users: &[&str]| {
        let mut text = format!("{header}\n");
        for user in users {
            text.push_str(&format!("[[user]]\nname = '{user}'\npassword = 'secret'\n"));
        }
        fs::write(&file, text).unwrap();
    };
    declare("", &["ann", "bob"]);
    let settings = vec![
        format!("auth.file={}", file.display()),
        FAST_TIMING.to_owned(),
    ];
    let node = Node::start_serving(dir.path(), "solo", settings);
    let wait_for_users = |is_expected: fn(&str) -> bool| {
        wait_until("the access file is applied", || {
            ensure(is_expected(&node.cli("user list").stdout), "other users")
        });
    };
    // The message is never acknowledged, so each connection gets it again.
    let resume_as = |user: &str| {
        let mut client = connect_with(node.mqtt_address(), &login(user));
        client.expect_message("t", b"kept");
        client
    };
    let mut client = connect_with(node.mqtt_address(), &login("ann"));
    client.subscribe_to("t", QoS::AtLeastOnce);
    let publisher = Connect {
        client_id: "publisher",
        ..login("ann")
    };
    connect_with(node.mqtt_address(), &publisher).publish(&message("t", QoS::AtLeastOnce, b"kept"));
    client.expect_message("t", b"kept");

    node.cli("client kick meter").expect_success();
    client.expect_disconnect(ReasonCode::AdministrativeAction);
    let mut client = resume_as("ann");

    node.cli("session transfer meter --to-user bob")
        .expect_success();
    client.expect_disconnect(ReasonCode::SessionTakenOver);
    assert_cannot_resume(&node, "ann");
    resume_as("bob").disconnect();
    assert_asks(&node, "session drop --user bob", "discards 1 message");

    declare("", &["ann"]);
    wait_for_users(|users| users.contains("locked"));
    wait_for_text(&["are locked"], || Ok(node.cli("cluster alarms").stdout));
    assert_cannot_resume(&node, "bob");
    declare("", &["ann", "bob"]);
    wait_for_users(|users| !users.contains("locked"));
    resume_as("bob").disconnect();

    declare("discard_messages = true", &["ann"]);
    wait_for_users(|users| !users.contains("bob"));
}
