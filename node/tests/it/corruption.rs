//! Tests that a core that has lost acknowledged data refuses to start, and that following the
//! advice in its error message restores the cluster. The advice is to remove the core with
//! `force-leave`, then start it again with an empty data directory.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_model::retained::QoS;

use crate::support::assertions::{EXIT_CONFIG, assert_refused};
use crate::support::client::connect_v5;
use crate::support::cluster::Cluster;
use crate::support::mqtt::retained_message;
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_until};

const MESSAGE_COUNT: usize = 200;
const ADVICE: &str = "quorate cluster force-leave";

fn publish_retained(address: SocketAddr) {
    let mut publisher = connect_v5(address, "publisher");
    for number in 0..MESSAGE_COUNT {
        let topic = format!("retained/{number}");
        publisher.publish(&retained_message(&topic, b"payload"));
    }
}

fn find_entry(directory: &Path, name_part: &str) -> PathBuf {
    let mut entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let entry = entries.find(|entry| entry.file_name().to_string_lossy().contains(name_part));
    entry.unwrap().path()
}

/// The directory that holds the core's Raft data. Its name contains the node ID, so a core that
/// starts again with a new ID uses a different directory.
fn raft_store_dir(node: &Node) -> PathBuf {
    find_entry(&node.dir, "raft-")
}

/// Flips one byte in the middle of the written part of the database.
fn flip_byte(node: &Node) {
    let path = raft_store_dir(node).join("db");
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2;
    bytes[middle] ^= 0xff;
    fs::write(path, bytes).unwrap();
}

/// Asserts that the node refuses to start, reporting `error` and the advice. Tries twice, to show
/// that a failed start does not hide the damage from the next one.
#[track_caller]
fn assert_refuses_twice(node: &Node, error: &str) {
    for _ in 0..2 {
        let output = node.start_expecting_failure();
        assert_refused(&output, EXIT_CONFIG, &[error, ADVICE], "");
    }
}

#[test]
fn single_core_refuses_to_start_after_a_flipped_byte() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(base_dir.path(), 1, 1);
    publish_retained(cluster.address(0));
    let core = &mut cluster.cores[0];
    core.terminate();
    flip_byte(core);
    assert_refuses_twice(core, "db is corrupt");
}

#[test]
fn deleted_or_emptied_store_is_not_recreated() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut core = Node::start_standalone(base_dir.path(), "core1");
    core.wait_for_log("formed a cluster");
    core.kill();
    let path = raft_store_dir(&core);
    fs::remove_dir_all(&path).unwrap();
    assert_refuses_twice(&core, "is missing");
    fs::create_dir(&path).unwrap();
    assert_refuses_twice(&core, "is missing");
}

#[test]
fn deleted_message_log_is_not_recreated() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut core = Node::start_standalone(base_dir.path(), "core1");
    let path = raft_store_dir(&core).join("messages");
    wait_until("the message log is created", || {
        fs::metadata(&path).map_err(|error| error.to_string())
    });
    core.kill();
    fs::remove_dir_all(&path).unwrap();
    for _ in 0..2 {
        let log_offset = core.full_log().len();
        core.start();
        core.wait_for_exit();
        let log = core.full_log().split_off(log_offset);
        assert!(log.contains("is corrupt") && log.contains(ADVICE), "{log}");
    }
}

#[test]
fn following_the_advice_replaces_a_corrupt_core_without_loss() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(base_dir.path(), 3, 1);
    // The last core misses the writes, so only the other two hold them.
    let (lagging, intact) = (2, 0);
    cluster.cores[lagging].terminate();
    cluster.cores[intact].wait_until_member();
    cluster.replicants[0].wait_ready();
    publish_retained(cluster.address(0));
    cluster.replicants[0].terminate();
    cluster.cores[intact].kill();
    cluster.cores[1].kill();
    cluster.cores[lagging].start();
    // `remove` only takes the node out of the test's list; it remains a member of the cluster.
    let mut corrupt = cluster.remove(1);
    let old_store = raft_store_dir(&corrupt);
    flip_byte(&corrupt);
    assert_refuses_twice(&corrupt, "db is corrupt");

    // Only the lagging core is running, so there is no quorum and the first step of the advice
    // (`force-leave`) is refused.
    let force_leave = ["cluster", "force-leave", corrupt.name.as_str()];
    // The lagging core is at index 1 now that the corrupt one has been taken out of the list.
    let survivor = &cluster.cores[1];
    wait_until("the lagging core responds", || survivor.status());
    assert_ne!(survivor.run_cli(&force_leave).code, 0);

    cluster.cores[intact].start();
    wait_until("the corrupt core is removed", || {
        let output = cluster.cores[intact].run_cli(&force_leave);
        ensure(output.code == 0, output.stderr)
    });
    cluster.wait_healthy();
    // Second step: start the core with an empty data directory. It forms a cluster of its own, and
    // `add` then joins it to the original one.
    fs::rename(&corrupt.dir, base_dir.path().join("corrupt")).unwrap();
    corrupt.start_as_member();
    cluster.add(corrupt);
    assert!(!old_store.exists(), "the old node ID was reused");

    // A new replicant has no state of its own, so it can get the messages only from the cores.
    let replicant = cluster.new_replicant(base_dir.path(), "rep2");
    cluster.add_replicant(replicant);
    let mut subscriber = connect_v5(cluster.address(1), "subscriber");
    subscriber.subscribe_to("retained/#", QoS::AtLeastOnce);
    let mut topics = BTreeSet::new();
    for _ in 0..MESSAGE_COUNT {
        let received = subscriber.receive();
        topics.insert(received.as_publish().topic.to_owned());
        subscriber.acknowledge(&received.as_publish());
    }
    assert_eq!(topics.len(), MESSAGE_COUNT);
}
