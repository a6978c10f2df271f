//! `quorate backup`, and what happens to the nodes of the original cluster.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;
use serde_json::Value;

use super::{cli_with_key, wait_serving};
use crate::support::client::{Client, connect_v5, message};
use crate::support::cluster::Cluster;
use crate::support::command::{CommandOutput, quorate, run, run_to_exit};
use crate::support::load::reserve_cpu;
use crate::support::mqtt::{
    LARGE_PAYLOAD_BYTES, expect_numbers, incompressible_payload, offline_session, publish_numbers,
    resume, retained_message, subscribed,
};
use crate::support::node::Node;
use crate::support::wait::wait_for_value;

fn back_up(node: &Node, file: &Path) {
    node.run_cli(&["backup", "create", file.to_str().unwrap()])
        .expect_success();
}

fn restore(node: &Node, file: &Path) -> CommandOutput {
    node.run_cli(&["backup", "restore", file.to_str().unwrap()])
}

#[test]
fn restored_cluster_has_all_data_and_accepts_new_members() {
    let directory = tempfile::tempdir().unwrap();
    let base_dir = directory.path();
    let file = directory.path().join("backup");
    let old = Cluster::start(base_dir, 3, 1);
    // A replicant forwards changes to a core, and reads a stream by itself.
    for line in ["stream create log -t other", "stream update log -t state"] {
        cli_with_key(&old.replicants[0], &old.cores[0], line).expect_success();
    }
    offline_session(old.address(0), "device");
    publish_numbers(old.address(0), "device", 0..200);
    connect_v5(old.address(0), "sensor").publish(&retained_message("state", b"on"));
    let mut add_user = quorate(&["user", "add", "alice", "--password-stdin", "--dir"]);
    add_user.arg(&old.cores[0].dir);
    run_to_exit(add_user, "secret\n").expect_success();
    for line in [
        "acl add allow --action all --topic #",
        "config set mqtt.max_inflight 7",
    ] {
        old.cores[0].cli(line).expect_success();
    }
    // Through a replicant, which has to fetch it from a core.
    let create = format!("backup create {}", file.display());
    cli_with_key(&old.replicants[0], &old.cores[0], &create).expect_success();
    let verified = run(&["backup", "verify", file.to_str().unwrap()]);
    let summary = "1 users, 1 rules, 1 retained messages, 1 sessions, \
                   1 streams, queues and connectors, \
                   201 stored messages";
    assert!(
        verified.expect_success().contains(summary),
        "{}",
        verified.stdout
    );
    let mut from_stdin = quorate(&["backup", "verify", "-"]);
    let status = from_stdin.stdin(fs::File::open(&file).unwrap()).output();
    assert!(status.unwrap().status.success());
    let from_pipe = run(&["backup", "restore", "-"]);
    assert!(from_pipe.expect_failure(64).contains("cannot read - twice"));
    let old_id = old.cores[0].status().unwrap().cluster_id;
    drop(old);

    let first = Node::new(base_dir, "new1");
    restore(&first, &file).expect_success();
    let mut new = Cluster::new(vec![first.started()]);
    assert_ne!(new.cores[0].status().unwrap().cluster_id, old_id);
    wait_for_value("the session's lag", Some(200), || {
        let shown = new.cores[0].cli("session show device --json").stdout;
        serde_json::from_str::<Value>(&shown).ok()?["lag"].as_u64()
    });
    for name in ["new2", "new3"] {
        new.add(Node::start_standalone(base_dir, name));
    }
    new.add_replicant(
        new.new_replicant(base_dir, "new4")
            .with(["auth.allow_anonymous=true"]),
    );
    // The joined cores must have received everything.
    new.cores[0].cli("node leave").expect_success();
    drop(new.remove(0));
    publish_numbers(new.address(0), "device", 200..210);
    expect_numbers(&mut resume(new.address(0), "device"), 210);
    subscribed(new.address(0), "reader", "state").expect_message("state", b"on");
    let output = |line| new.cores[0].cli(line).expect_success().to_owned();
    let replay = new.replicants[0].cli("stream read log");
    assert!(replay.expect_success().ends_with(" state on\n"));
    assert!(output("user list").contains("alice"));
    assert!(output("audit list").contains("backup.restore"));
    assert!(output("config show --origin").contains("mqtt.max_inflight = 7  # cluster"));
}

/// The restored snapshot precedes the entry that forms its cluster.
#[test]
fn core_that_joins_a_restored_cluster_enforces_its_users() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let old = Node::start_standalone(directory.path(), "old");
    let mut add_user = quorate(&["user", "add", "alice", "--password-stdin", "--dir"]);
    add_user.arg(&old.dir);
    run_to_exit(add_user, "secret\n").expect_success();
    back_up(&old, &file);
    drop(old);

    let first = Node::new(directory.path(), "first");
    restore(&first, &file).expect_success();
    let mut cluster = Cluster::new(vec![first.started()]);
    cluster.add(Node::start_serving(directory.path(), "joined", Vec::new()));
    let joined = &cluster.cores[1];
    wait_serving(joined);
    let is_admitted = |connect: &Connect<'_>| {
        Client::open(joined.mqtt_address(), Version::V5).try_connect(connect) == 0
    };
    let mut connect = Connect::new(Version::V5, "device");
    assert!(!is_admitted(&connect), "an anonymous client is admitted");
    connect.user_name = Some("alice");
    connect.password = Some(b"secret");
    assert!(is_admitted(&connect));
}

/// The backlog spans three generations of shards, and the object shards lie between them.
#[test]
fn resized_log_is_restored_and_resized_again() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let old = Node::start_serving(directory.path(), "old", Vec::new());
    old.cli("queue create jobs -t device").expect_success();
    offline_session(old.mqtt_address(), "device");
    publish_numbers(old.mqtt_address(), "device", 0..10);
    let resized = old.cli("cluster resize --shards 3 --yes");
    assert_eq!(
        resized.expect_success(),
        "the message log has 3 session shards and 3 object shards\n"
    );
    publish_numbers(old.mqtt_address(), "device", 10..20);
    let too_many = old.cli("cluster resize --shards 60 --yes");
    assert!(too_many.expect_failure(64).contains("can create 57 more"));
    back_up(&old, &file);
    drop(old);
    run(&["backup", "verify", file.to_str().unwrap()]).expect_success();

    restore(&Node::new(directory.path(), "new"), &file).expect_success();
    let new = Node::start_serving(directory.path(), "new", Vec::new());
    publish_numbers(new.mqtt_address(), "device", 20..30);
    new.cli("cluster resize --shards 2 --yes").expect_success();
    publish_numbers(new.mqtt_address(), "device", 30..40);
    expect_numbers(&mut resume(new.mqtt_address(), "device"), 40);
    let topology = new.cli("cluster topology");
    assert_eq!(topology.expect_success().matches("(closed)").count(), 4);
}

/// The client may hold any packet ID from after the backup, and would take a message with that ID
/// for a duplicate.
#[test]
fn restored_session_releases_a_packet_id_before_it_is_used_at_qos_2() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let old = Node::start_serving(directory.path(), "old", Vec::new());
    resume(old.mqtt_address(), "device").subscribe_to("commands", QoS::ExactlyOnce);
    back_up(&old, &file);
    drop(old);

    restore(&Node::new(directory.path(), "new"), &file).expect_success();
    let new = Node::start_serving(directory.path(), "new", Vec::new());
    let mut restored = resume(new.mqtt_address(), "device");
    let mut fresh = resume(new.mqtt_address(), "fresh");
    fresh.subscribe_to("commands", QoS::ExactlyOnce);
    let command = message("commands", QoS::ExactlyOnce, b"open");
    let mut operator = connect_v5(new.mqtt_address(), "operator");
    operator.publish(&command);
    assert_eq!(fresh.receive().as_publish().payload, b"open");
    expect_releases_then_messages(&mut restored, 1);

    for topic in ["state/a", "state/b"] {
        let mut state = message(topic, QoS::ExactlyOnce, b"on");
        state.retain = true;
        operator.publish(&state);
    }
    restored.subscribe_to("state/+", QoS::ExactlyOnce);
    expect_releases_then_messages(&mut restored, 2);
}

/// Expects `count` PUBRELs in one round trip, and then as many messages with their packet IDs.
fn expect_releases_then_messages(client: &mut Client, count: usize) {
    let releases: Vec<_> = (0..count).map(|_| client.receive()).collect();
    let mut released = Vec::new();
    for release in releases {
        let Packet::PubRel(pubrel) = release.packet() else {
            panic!("expected a PUBREL, got {:?}", release.packet());
        };
        released.push(pubrel.packet_id);
        client.send(&Packet::PubComp(pubrel));
    }
    for packet_id in released {
        assert_eq!(client.receive().as_publish().packet_id, Some(packet_id));
    }
}

#[test]
fn stopped_core_is_backed_up_also_after_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::start_serving(directory.path(), "one", Vec::new());
    offline_session(node.mqtt_address(), "device");
    publish_numbers(node.mqtt_address(), "device", 0..10);
    // The restored stores have snapshots, and their messages are compacted.
    for name in ["first", "second"] {
        let file = directory.path().join(name);
        let create = format!(
            "backup create {} --from {}",
            file.display(),
            node.dir.display()
        );
        assert!(node.cli(&create).expect_failure(75).contains("is running"));
        node.terminate();
        node.cli(&create).expect_success();
        fs::remove_dir_all(&node.dir).unwrap();
        restore(&node, &file).expect_success();
        node.start();
        wait_serving(&node);
    }
    expect_numbers(&mut resume(node.mqtt_address(), "device"), 10);
}

/// A recovery rebuilds the stores in the same way, from the replicas that have survived.
#[test]
fn rebuild_keeps_the_partitions_that_its_catalog_has_missed() {
    let directory = tempfile::tempdir().unwrap();
    let older = directory.path().join("older");
    let file = directory.path().join("backup");
    let mut node = Node::start_serving(directory.path(), "one", Vec::new());
    node.cli("queue create jobs -t jobs --ordered")
        .expect_success();
    publish_numbers(node.mqtt_address(), "jobs", 0..5);
    node.terminate();
    let copied = Command::new("cp")
        .arg("-a")
        .arg(&node.dir)
        .arg(&older)
        .status();
    assert!(copied.unwrap().success());
    node.start();
    wait_serving(&node);
    for (partitions, numbers) in [(3, 5..10), (2, 10..15)] {
        let update = format!("queue update jobs --partitions {partitions}");
        node.cli(&update).expect_success();
        publish_numbers(node.mqtt_address(), "jobs", numbers);
    }
    node.terminate();

    // Combine the older cluster state with the newer shards.
    let entries = fs::read_dir(&older).unwrap();
    let mut names = entries.map(|entry| entry.unwrap().file_name());
    let store = names.find(|name| name.to_string_lossy().starts_with("raft-"));
    let shards = Path::new(&store.unwrap()).join("messages");
    fs::remove_dir_all(older.join(&shards)).unwrap();
    fs::rename(node.dir.join(&shards), older.join(&shards)).unwrap();
    fs::remove_dir_all(&node.dir).unwrap();
    let create = format!(
        "backup create {} --from {}",
        file.display(),
        older.display()
    );
    node.cli(&create).expect_success();
    restore(&node, &file).expect_success();
    node.start();
    wait_serving(&node);

    publish_numbers(node.mqtt_address(), "jobs", 15..20);
    let mut worker = subscribed(node.mqtt_address(), "worker", "$queue/jobs/#");
    expect_numbers(&mut worker, 20);
}

#[test]
fn damaged_backups_and_used_directories_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let base_dir = directory.path();
    let file = directory.path().join("backup");
    let mut node = Node::start_serving(base_dir, "one", Vec::new());
    offline_session(node.mqtt_address(), "device");
    publish_numbers(node.mqtt_address(), "device", 0..10);
    back_up(&node, &file);
    let again = node.run_cli(&["backup", "create", file.to_str().unwrap()]);
    assert!(again.expect_failure(64).contains("already exists"));

    let intact = fs::read(&file).unwrap();
    let damaged = base_dir.join("damaged");
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    let target = Node::new(base_dir, "target");
    for bytes in [&flipped, &intact[..intact.len() - 1], b"text"] {
        fs::write(&damaged, bytes).unwrap();
        restore(&target, &damaged).expect_failure(64);
        assert!(!target.dir.exists());
    }

    assert!(restore(&node, &file).expect_failure(75).contains("in use"));
    node.terminate();
    assert!(
        restore(&node, &file)
            .expect_failure(78)
            .contains("not empty")
    );
    node.start();
    wait_serving(&node);
    expect_numbers(&mut resume(node.mqtt_address(), "device"), 10);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn replicant_of_the_original_cluster_cannot_join_the_restored_one() {
    let directory = tempfile::tempdir().unwrap();
    let base_dir = directory.path();
    let file = directory.path().join("backup");
    let mut cluster = Cluster::start(base_dir, 1, 1);
    let core = &mut cluster.cores[0];
    let replicant = &mut cluster.replicants[0];
    back_up(core, &file);
    core.kill();
    fs::remove_dir_all(&core.dir).unwrap();
    restore(core, &file).expect_success();
    core.start_as_member();
    replicant.wait_for_http("/readyz", &["not ready"]);
    replicant.kill();
    replicant.start();
    let remedy = "empty its data directory";
    replicant.wait_for_http("/readyz?verbose", &["[-] view", remedy]);
    replicant.wait_for_detail(&["cluster", remedy]);
    assert_eq!(core.member_count(), Ok(1));
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn replicant_does_not_stay_ready_when_its_cores_are_rolled_back() {
    let directory = tempfile::tempdir().unwrap();
    let base_dir = directory.path();
    let copy = directory.path().join("copy");
    let mut cluster = Cluster::start(base_dir, 1, 1);
    let address = cluster.address(0);
    let core = &mut cluster.cores[0];
    let replicant = &mut cluster.replicants[0];
    core.kill();
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(&core.dir)
            .arg(&copy)
            .status()
            .unwrap()
            .success()
    );
    core.start_as_member();
    wait_serving(replicant);
    let mut sensor = connect_v5(address, "sensor");
    for _ in 0..100 {
        sensor.publish(&retained_message("state", b"lost"));
    }
    core.kill();
    fs::remove_dir_all(&core.dir).unwrap();
    fs::rename(&copy, &core.dir).unwrap();
    core.start_as_member();
    replicant.wait_for_exit();
    replicant.wait_for_log("have lost history");
    replicant.start();
    wait_serving(replicant);
    subscribed(address, "reader", "state").expect_nothing_pending();
}

/// The memory that backing up and restoring a log took.
#[derive(Debug)]
struct PeakMemory {
    /// The growth of the node.
    backup_kb: u64,
    /// The anonymous memory of the restoring process.
    restore_kb: u64,
}

fn back_up_and_restore(node: &Node, base_dir: &Path, name: &str) -> PeakMemory {
    let file = base_dir.join(format!("{name}.backup"));
    node.reset_peak_rss();
    let before_kb = node.rss_kb();
    back_up(node, &file);
    let backup_kb = node.peak_rss_kb().saturating_sub(before_kb);

    let mut command = quorate(&["backup", "restore"]);
    command.arg(&file).arg("--dir").arg(base_dir.join(name));
    let mut restore = command.spawn().unwrap();
    let mut restore_kb = 0;
    while restore.try_wait().unwrap().is_none() {
        let status = fs::read_to_string(format!("/proc/{}/status", restore.id())).unwrap();
        let anonymous = status
            .lines()
            .find_map(|line| line.strip_prefix("RssAnon:"));
        let kb = anonymous.and_then(|text| text.split_whitespace().next()?.parse().ok());
        restore_kb = restore_kb.max(kb.unwrap_or(0));
        thread::sleep(Duration::from_millis(10));
    }
    assert!(restore.wait().unwrap().success());
    PeakMemory {
        backup_kb,
        restore_kb,
    }
}

/// Compares two sizes, because the fixed part of the memory depends on the build and the machine.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn large_log_is_backed_up_and_restored_in_bounded_memory() {
    const SMALL_LOG_MESSAGES: usize = 60;
    const LARGE_LOG_MESSAGES: usize = 260;
    reserve_cpu();
    let directory = tempfile::tempdir().unwrap();
    let base_dir = directory.path();
    let node = Node::start_serving(base_dir, "one", Vec::new());
    offline_session(node.mqtt_address(), "device");
    let payload = incompressible_payload();
    let publish = |count| {
        let mut publisher = connect_v5(node.mqtt_address(), "publisher");
        for _ in 0..count {
            publisher.publish(&message("device", QoS::AtLeastOnce, &payload));
        }
    };

    publish(SMALL_LOG_MESSAGES);
    let small = back_up_and_restore(&node, base_dir, "small");
    let added_messages = LARGE_LOG_MESSAGES - SMALL_LOG_MESSAGES;
    publish(added_messages);
    let large = back_up_and_restore(&node, base_dir, "large");

    // Holding the log in memory would add twice as much.
    let allowed_kb = (added_messages * LARGE_PAYLOAD_BYTES / 1024 / 2) as u64;
    println!("{small:?}, {large:?}; allowed difference: {allowed_kb} KB");
    assert!(large.backup_kb < small.backup_kb + allowed_kb);
    assert!(large.restore_kb < small.restore_kb + allowed_kb);

    let restored = Node::start_serving(base_dir, "large", Vec::new());
    wait_serving(&restored);
    let mut device = resume(restored.mqtt_address(), "device");
    for _ in 0..LARGE_LOG_MESSAGES {
        device.expect_and_ack("device", &payload);
    }
}
