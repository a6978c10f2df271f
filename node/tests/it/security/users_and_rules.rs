//! `quorate user` and `quorate acl`, and their effect on the clients of every node.

use std::fmt::Write;
use std::fs;
use std::net::SocketAddr;
use std::time::Instant;

use quorate_model::retained::QoS;
use quorate_model::timing::Timing;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use serde_json::{Value, json};

use crate::support::assertions::{EXIT_USAGE, assert_contains, assert_refused};
use crate::support::client::{Client, message};
use crate::support::cluster::Cluster;
use crate::support::command::{CommandOutput, quorate, run_to_exit, words};
use crate::support::load::quick_or_full;
use crate::support::mqtt::{connect_with, last_will};
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_until};

/// The password of every user, unless a test changes it.
const PASSWORD: &str = "secret";
/// `PASSWORD` in mosquitto's salted SHA-512 format.
const MOSQUITTO_HASH: &str = "$6$dHdlbHZlIGJ5dGVz$\
    oVMYq+bpyGSukllfY8G/BwgLqTIAw9BrXgAOPSc8vg1V/thNI/ExEbZhTQHqP/DIk0w9bWIDUve2ZYQQLGvYUw==";

pub(super) fn cli_with_input(node: &Node, arguments: &[&str], input: &str) -> CommandOutput {
    let mut command = quorate(arguments);
    command.arg("--dir").arg(&node.dir);
    run_to_exit(command, input)
}

#[track_caller]
pub(super) fn add_user(node: &Node, name: &str) -> CommandOutput {
    let output = cli_with_input(node, &["user", "add", name, "--password-stdin"], PASSWORD);
    output.expect_success();
    output
}

#[track_caller]
pub(super) fn cli_json(node: &Node, line: &str) -> Value {
    serde_json::from_str(node.cli(&format!("{line} --json")).expect_success()).unwrap()
}

/// Returns the IDs on one page of `quorate user list` or `quorate acl list`.
#[track_caller]
pub(super) fn listed_ids(node: &Node, line: &str) -> Value {
    let page = cli_json(node, line);
    let items = page.get("users").unwrap_or(&page["rules"]);
    let items = items.as_array().unwrap().iter();
    items.map(|item| item["id"].clone()).collect()
}

pub(super) fn credentials<'a>(client_id: &'a str, user: &'a str, password: &'a str) -> Connect<'a> {
    Connect {
        user_name: Some(user),
        password: Some(password.as_bytes()),
        ..Connect::new(Version::V5, client_id)
    }
}

#[track_caller]
pub(super) fn login(address: SocketAddr, client_id: &str, user: &str) -> Client {
    connect_with(address, &credentials(client_id, user, PASSWORD))
}

pub(super) fn can_log_in(address: SocketAddr, user: &str, password: &str) -> bool {
    let connect = credentials("", user, password);
    Client::open(address, Version::V5).try_connect(&connect) == 0
}

pub(super) fn may_publish(client: &mut Client, topic: &str) -> bool {
    let reason = client.publish_for_reason(&message(topic, QoS::AtLeastOnce, b""));
    assert!(
        !reason.is_error() || reason == ReasonCode::NotAuthorized,
        "{reason:?}"
    );
    !reason.is_error()
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn changes_hold_on_every_replicant_and_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 3, 2);
    let follower = cluster.follower_index();
    let core = &cluster.cores[follower];
    let addresses = [0, 1].map(|n| cluster.address(n));

    assert_contains(
        &add_user(core, "alice").stderr,
        "anonymous access has ended",
    );
    let mut clients = [0, 1].map(|n| login(addresses[n], &format!("alice{n}"), "alice"));
    for address in addresses {
        let anonymous = Connect::new(Version::V5, "anonymous");
        assert_ne!(
            Client::open(address, Version::V5).try_connect(&anonymous),
            0
        );
    }

    let first = core.cli("acl add allow --action all --topic ${username}/#");
    assert_eq!(first.expect_success(), "added rule 1\n");
    assert_contains(&first.stderr, "the default is now deny");
    for _ in 0..5 {
        let rule = cli_json(
            core,
            "acl add allow --user alice --action publish --topic t",
        );
        assert_eq!(rule["unconfirmed"], json!([]));
        assert!(clients.iter_mut().all(|client| may_publish(client, "t")));
        core.cli(&format!("acl remove {} --yes", rule["id"]))
            .expect_success();
        assert!(clients.iter_mut().all(|client| !may_publish(client, "t")));
    }

    let rule = cli_json(core, "acl add allow --user eve --action publish --topic u");
    let update = |flags: &str| cli_json(core, &format!("acl update {} {flags}", rule["id"]));
    assert_eq!(update("--topic t")["rule"]["user"], "eve");
    update("--clear user");
    assert!(clients.iter_mut().all(|client| may_publish(client, "t")));
    update("deny");
    assert!(clients.iter_mut().all(|client| !may_publish(client, "t")));

    core.cli("user set alice --superuser true").expect_success();
    assert!(clients.iter_mut().all(|client| may_publish(client, "t")));
    core.cli("user remove alice --yes").expect_success();
    for (mut client, address) in clients.into_iter().zip(addresses) {
        assert!(!can_log_in(address, "alice", PASSWORD));
        client.expect_disconnect(ReasonCode::NotAuthorized);
    }

    add_user(core, "bob");
    let mut bob = login(addresses[0], "bob", "bob");
    let rotate = |period: &str| {
        let line = format!("user passwd bob --password-stdin --keep-old {period}");
        cli_with_input(core, &words(&line), "interim").expect_success();
    };
    rotate("1h");
    assert!(may_publish(&mut bob, "bob/a") && can_log_in(addresses[1], "bob", PASSWORD));
    let renewed = connect_with(addresses[1], &credentials("renewed", "bob", "interim"));
    rotate("1s");
    bob.expect_disconnect(ReasonCode::NotAuthorized);
    let mut bob = renewed;
    assert!(may_publish(&mut bob, "bob/a"));
    cli_with_input(core, &words("user passwd bob --password-stdin"), "new\n").expect_success();
    bob.expect_disconnect(ReasonCode::NotAuthorized);
    assert_eq!(
        listed_ids(&cluster.replicants[1], "user list"),
        json!(["bob"])
    );

    cluster.replicants.iter_mut().for_each(Node::kill);
    cluster.cores.iter_mut().for_each(Node::kill);
    cluster.cores.iter_mut().for_each(Node::start);
    cluster.replicants.iter_mut().for_each(Node::start);
    for replicant in &cluster.replicants {
        replicant.wait_ready();
        let address = replicant.mqtt_address();
        assert!(!can_log_in(address, "alice", PASSWORD));
        assert!(!can_log_in(address, "bob", PASSWORD));
        let mut bob = connect_with(address, &credentials("", "bob", "new"));
        assert!(may_publish(&mut bob, "bob/a") && !may_publish(&mut bob, "t"));
    }
}

#[test]
fn ban_waits_for_the_lease_of_a_paused_replicant() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 1);
    let paused_at = Instant::now();
    cluster.replicants[0].pause();
    cluster.cores[0]
        .cli("ban add client:rogue")
        .expect_success();
    // The lease was last renewed shortly before the pause.
    assert!(paused_at.elapsed() > Timing::DEFAULT.lease() / 2);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn revocation_waits_for_the_lease_of_a_paused_replicant() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 2);
    let core = &cluster.cores[0];
    let paused = &cluster.replicants[0];
    let address = paused.mqtt_address();
    add_user(core, "alice");
    for line in [
        "acl add allow --action subscribe --topic secret",
        "acl add allow --action subscribe --topic end",
        "acl add allow --action publish --topic #",
    ] {
        core.cli(line).expect_success();
    }
    let mut subscriber = login(address, "subscriber", "alice");
    subscriber.subscribe_to("secret", QoS::AtMostOnce);
    subscriber.subscribe_to("end", QoS::AtMostOnce);
    let mut publisher = login(address, "publisher", "alice");
    publisher.publish(&message("secret", QoS::AtLeastOnce, b"before"));
    subscriber.expect_message("secret", b"before");

    let paused_at = Instant::now();
    paused.pause();
    let removal = core.cli("acl remove 1 --yes");
    removal.expect_success();
    // The lease was last renewed shortly before the pause.
    assert!(paused_at.elapsed() > Timing::DEFAULT.lease() / 2);
    // Only a node that the leader has suspended is named.
    assert_contains(&removal.stderr, &format!("return: {}\n", paused.name));

    publisher.send_publish(&message("secret", QoS::AtMostOnce, b"after"));
    publisher.send_publish(&message("secret", QoS::AtLeastOnce, b"after"));
    paused.resume();
    // The replicant acknowledges the second message or disconnects; either ends its handling.
    publisher.try_receive();
    paused.wait_ready();
    wait_until("the replicant accepts clients", || {
        ensure(can_log_in(address, "alice", PASSWORD), "refused")
    });
    login(address, "closer", "alice").publish(&message("end", QoS::AtLeastOnce, b""));
    if let Some(received) = subscriber.try_receive()
        && let Packet::Publish(publish) = received.packet()
    {
        assert_eq!(publish.topic, "end");
    }
}

#[test]
fn user_on_another_node_cannot_take_over_a_clean_session() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 2);
    add_user(&cluster.cores[0], "alice");
    add_user(&cluster.cores[0], "mallory");
    let mut watcher = login(cluster.address(0), "watcher", "alice");
    watcher.subscribe_to("status", QoS::AtLeastOnce);
    let connect = Connect {
        will: Some(last_will("status", false)),
        ..credentials("device", "alice", PASSWORD)
    };
    let mut device = connect_with(cluster.address(0), &connect);

    let mut mallory = Client::open(cluster.address(1), Version::V5);
    mallory.send(&Packet::Connect(credentials("device", "mallory", PASSWORD)));
    mallory.expect_refusal(ReasonCode::NotAuthorized);

    device.publish(&message("status", QoS::AtLeastOnce, b"alive"));
    watcher.expect_and_ack("status", b"alive");
    watcher.expect_nothing_pending();
}

#[test]
fn rule_that_names_a_group_keeps_other_users_out_of_it() {
    const GROUP: &str = "$share/ingest/t";
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "core1", Vec::new());
    node.cli("acl add allow --action all --topic #")
        .expect_success();
    let [mut backend, mut eve] = ["backend", "eve"].map(|user| {
        add_user(&node, user);
        let mut member = login(node.mqtt_address(), user, user);
        member.subscribe_to(GROUP, QoS::AtLeastOnce);
        member
    });
    let rule = "acl add allow --user backend --topic # --group ingest --action";
    let nonsense = node.cli(&format!("{rule} publish"));
    assert_refused(&nonsense, EXIT_USAGE, &["only to subscribing"], "");
    node.cli(&format!("{rule} subscribe")).expect_success();
    assert_eq!(listed_ids(&node, "acl list --group ingest"), json!([2]));
    let check = "acl check --user eve --action subscribe --topic t --group ingest";
    assert_eq!(cli_json(&node, check)["reason"], "protected_group");

    let mut publisher = login(node.mqtt_address(), "publisher", "backend");
    for _ in 0..10 {
        publisher.publish(&message("t", QoS::AtLeastOnce, b"job"));
        backend.expect_and_ack("t", b"job");
    }
    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    let codes = eve.subscribe(&[(GROUP, options)]);
    assert_eq!(codes, [ReasonCode::NotAuthorized]);

    // Only the loss of its last rule opens the group.
    let warning = "no rule names the group \"ingest\" any more";
    node.cli(&format!("{rule} subscribe")).expect_success();
    assert!(!node.cli("acl remove 2").stderr.contains(warning));
    assert_contains(&node.cli("acl remove 3").stderr, warning);
    node.cli(&format!("{rule} subscribe")).expect_success();
    assert_contains(&node.cli("acl update 4 --clear group").stderr, warning);
}

#[test]
fn import_with_a_rule_that_could_never_match_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "core1", Vec::new());
    let import = |text| cli_with_input(&node, &["acl", "import", "--format=mosquitto", "-"], text);
    let refused = import("topic read #\ntopic deny $stream/log/secret/#\n");
    let expected = ["$stream/log/secret/#", "would never match"];
    assert_refused(&refused, EXIT_USAGE, &expected, "`$stream/log`");
    assert_eq!(listed_ids(&node, "acl list"), json!([]));
}

#[test]
fn import_warns_if_an_existing_rule_overrides_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "core1", Vec::new());
    let import = |options: &str, text: &str| {
        let command = format!("acl import --format=emqx {options}");
        cli_with_input(&node, &words(&command), text).stderr
    };
    let denial = r#"{deny, all, publish, ["y"]}. {allow, all}."#;
    assert!(!import("-", "{allow, all}.").contains("never matches"));
    assert_contains(&import("-", denial), "never matches");
    assert!(!import("--replace --yes -", denial).contains("never matches"));
}

#[test]
fn occupied_client_id_is_freed_by_user_and_protected_by_a_pattern() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "core1", Vec::new());
    // Opens a persistent session and disconnects. Returns the reason code and Session Present.
    let visit = |client_id: &str, user: &str| {
        let mut client = Client::open(node.mqtt_address(), Version::V5);
        client.send(&Packet::Connect(Connect {
            clean_start: false,
            session_expiry_s: Some(3_600),
            ..credentials(client_id, user, PASSWORD)
        }));
        let received = client.receive();
        let connack = received.as_connack();
        if connack.reason == ReasonCode::Success {
            client.disconnect();
        }
        (connack.reason, connack.session_present)
    };
    let new_session = (ReasonCode::Success, false);
    add_user(&node, "alice");
    add_user(&node, "eve");
    assert_eq!(visit("eve:1", "eve"), new_session);
    node.cli("user remove eve --yes").expect_success();
    add_user(&node, "eve");
    assert_eq!(visit("eve:1", "eve"), new_session);

    assert_eq!(visit("alice:1", "eve"), new_session);
    assert_eq!(visit("alice:1", "alice").0, ReasonCode::NotAuthorized);
    let result = cli_json(&node, "session drop --user eve --yes");
    assert_eq!(result["dropped"], 2);
    wait_until("the client ID is free", || {
        ensure(visit("alice:1", "alice") == new_session, "refused")
    });

    node.cli("config set auth.client_id_pattern ${username}:*")
        .expect_success();
    wait_until("the pattern is in force", || {
        let (reason, _) = visit("alice:2", "eve");
        ensure(reason == ReasonCode::ClientIdentifierNotValid, "accepted")
    });
    assert_eq!(visit("alice:1", "alice"), (ReasonCode::Success, true));
}

/// The node serves no clients, so there is also no node for a change to wait for.
#[test]
fn any_valid_name_can_be_managed() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_standalone(dir.path(), "core1");
    let names = [".", "..", "a/b %2F+&?#", "import"];
    for name in names {
        add_user(&node, name);
    }
    assert_eq!(listed_ids(&node, "user list"), json!(names));
    assert_eq!(cli_json(&node, "user list --limit 1")["next"], "..");
    assert!(!node.cli("user list --json").expect_success().contains('$'));

    let again = cli_with_input(&node, &words("user add import --password-stdin"), PASSWORD);
    assert_refused(&again, EXIT_USAGE, &["already exists"], "user passwd");
    for name in names {
        node.run_cli(&["user", "remove", name, "--yes"])
            .expect_success();
    }
    let missing = node.cli("user remove import --yes");
    assert_refused(&missing, EXIT_USAGE, &["there is no user"], "user list");
}

#[test]
fn rules_are_ordered_listed_and_checked() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "core1", Vec::new());
    node.cli("acl add allow --action all --topic plant/#")
        .expect_success();
    let deny = "acl add deny --user eve --action all --topic plant/keys";
    assert_contains(&node.cli(deny).stderr, "rule 2 never matches");
    let first = cli_json(&node, &format!("{deny} --first"));
    assert_eq!(first["priority"], -1);
    assert_eq!(first["shadowed_by"], Value::Null);
    node.cli("acl add deny --action publish --topic plant/# --retain --qos 1,2 --priority -5")
        .expect_success();

    assert_eq!(listed_ids(&node, "acl list"), json!([4, 3, 1, 2]));
    assert_eq!(listed_ids(&node, "acl list --user eve"), json!([3, 2]));
    let page = cli_json(&node, "acl list --limit 1");
    let rest = format!("acl list --from {}", page["next"].as_str().unwrap());
    assert_eq!(listed_ids(&node, &rest), json!([3, 1, 2]));

    for (request, expected) in [
        ("publish --topic plant/a", "allow: rule 1 "),
        ("publish --topic plant/a --retain --qos 1", "deny: rule 4 "),
        ("publish --topic plant/keys", "deny: rule 3 "),
        ("publish --topic office", "deny: no rule matches"),
        ("publish --topic $SYS/a", "deny: only the broker"),
        ("subscribe --topic plant/+", "allowed in part: rule 1 "),
        ("subscribe --topic $share/g/plant/+", "deny: a shared"),
    ] {
        let output = node.cli(&format!("acl check --user eve --action {request}"));
        assert!(output.expect_success().starts_with(expected), "{output:?}");
    }

    let mosquitto_style = node.cli("acl add allow --action all --topic home/%u/#");
    assert_contains(&mosquitto_style.stderr, "%u and %c are not placeholders");
    let invalid = node.cli("acl add allow --action all --topic ${user}/#");
    assert_refused(&invalid, EXIT_USAGE, &["unknown placeholder"], "");
    let missing = node.cli("acl remove 9 --yes");
    assert_refused(&missing, EXIT_USAGE, &["there is no rule 9"], "acl list");
}

#[test]
fn import_is_all_or_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "core1", Vec::new());
    let import = |kind: &str, text: &str| {
        let line = format!("{kind} --format mosquitto -");
        cli_with_input(&node, &words(&line), text)
    };
    let users = format!("alice:{MOSQUITTO_HASH}\nbob:{MOSQUITTO_HASH}\n");
    let broken = import("user import", &format!("{users}no separator\n"));
    assert_refused(&broken, EXIT_USAGE, &["line 3"], "nothing was imported");
    let broken = import("acl import", "user alice\ntopic a\ntopic read a/#/b\n");
    assert_refused(&broken, EXIT_USAGE, &["line 3"], "nothing was imported");
    let latin1 = dir.path().join("latin1");
    fs::write(&latin1, b"user alice\ntopic caf\xe9\n").unwrap();
    let broken = node.cli(&format!(
        "acl import --format mosquitto {}",
        latin1.display()
    ));
    assert_refused(&broken, EXIT_USAGE, &["line 2: invalid UTF-8"], "");
    // The cluster rejects this one after ten batches have been staged.
    let topics = (0..10_001).map(|n| format!("topic t/{n}\n"));
    let too_many = format!("user alice\n{}", String::from_iter(topics));
    let broken = import("acl import", &too_many);
    assert_refused(&broken, EXIT_USAGE, &["nothing was imported"], "wildcards");
    assert_eq!(cli_json(&node, "user list")["total"], 0);
    let rules = cli_json(&node, "acl list");
    assert_eq!(rules["total"], 0);
    assert_eq!(rules["no_match"], "allow");

    add_user(&node, "bob");
    let imported = import("user import", &users);
    assert_eq!(imported.expect_success(), "imported 2 users, replacing 1\n");
    let mut alice = login(node.mqtt_address(), "alice", "alice");
    import("acl import", "# no rules\n").expect_success();
    assert!(!may_publish(&mut alice, "a"));
    import("acl import", "user alice\ntopic a\n").expect_success();
    import("acl import", "user alice\ntopic b\n").expect_success();
    assert!(may_publish(&mut alice, "a") && may_publish(&mut alice, "b"));
    import("acl import --replace --yes", "user alice\ntopic b\n").expect_success();
    assert!(!may_publish(&mut alice, "a") && may_publish(&mut alice, "b"));

    let csv = "user_id,password,is_superuser\nroot,secret,true\n";
    cli_with_input(&node, &words("user import --format emqx -"), csv).expect_success();
    assert!(may_publish(
        &mut login(node.mqtt_address(), "", "root"),
        "a"
    ));
}

#[test]
fn large_imports_run_concurrently() {
    let count: usize = quick_or_full(5_000, 100_000);
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 1);
    let mut users = String::new();
    let mut rules = String::new();
    for n in 0..count {
        writeln!(users, "user{n}:{MOSQUITTO_HASH}").unwrap();
        writeln!(rules, "user user{n}\ntopic devices/{n}").unwrap();
    }
    let imports = [("user", users), ("acl", rules)].map(|(kind, text)| {
        let path = dir.path().join(kind);
        fs::write(&path, text).unwrap();
        let line = format!("{kind} import --format mosquitto {}", path.display());
        cluster.cores[0].spawn_cli(&line)
    });
    for import in imports {
        import.join().unwrap().expect_success();
    }
    for list in ["user list", "acl list"] {
        assert_eq!(cli_json(&cluster.replicants[0], list)["total"], count);
    }
    let last = count - 1;
    let mut client = login(cluster.address(0), "last", &format!("user{last}"));
    assert!(may_publish(&mut client, &format!("devices/{last}")));
    assert!(!may_publish(&mut client, "devices/0"));
}

#[test]
fn quota_holds_once_config_set_has_returned() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "solo", Vec::new());
    let address = node.mqtt_address();
    add_user(&node, "ann");
    let mut clients = Vec::new();
    for quota in 1..=3 {
        node.cli(&format!(
            "config set quotas.max_clients_per_principal {quota}"
        ))
        .expect_success();
        clients.push(login(address, &format!("ann-{quota}"), "ann"));
        let excess = credentials("excess", "ann", PASSWORD);
        assert_ne!(Client::open(address, Version::V5).try_connect(&excess), 0);
    }
}
