//! A core that has lost acknowledged data refuses to run, and its advice restores the cluster.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_model::retained::QoS;

use crate::client::message;
use crate::support::node::Node;
use crate::support::refused::{CONFIGURATION, assert_refused};
use crate::support::wait::until;
use crate::tiers::fixture::{Tiers, client};

const MESSAGES: usize = 200;
const ADVICE: &str = "quorate cluster force-leave";

fn publish_retained(address: SocketAddr) {
    let mut publisher = client(address, "publisher");
    for number in 0..MESSAGES {
        let topic = format!("retained/{number}");
        let mut publish = message(&topic, QoS::AtLeastOnce, b"payload");
        publish.retain = true;
        publisher.publish(&publish);
    }
}

fn find(directory: &Path, name_part: &str) -> PathBuf {
    let mut entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let found = entries.find(|entry| entry.file_name().to_string_lossy().contains(name_part));
    found.unwrap().path()
}

fn store(node: &Node) -> PathBuf {
    find(&node.dir, "raft-")
}

/// Flips one byte in the middle of the written part of the database.
fn flip_byte(node: &Node) {
    let path = store(node).join("db");
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2;
    bytes[middle] ^= 0xff;
    fs::write(path, bytes).unwrap();
}

#[track_caller]
fn assert_refuses_twice(node: &Node, error: &str) {
    for _ in 0..2 {
        assert_refused(&node.start_in_vain(), CONFIGURATION, &[error, ADVICE], "");
    }
}

#[test]
fn single_core_refuses_to_start_after_a_flipped_byte() {
    let home = tempfile::tempdir().unwrap();
    let mut tiers = Tiers::start(home.path(), 1, 1);
    publish_retained(tiers.address(0));
    let core = &mut tiers.cores.nodes[0];
    core.terminate();
    flip_byte(core);
    assert_refuses_twice(core, "db is corrupt");
}

#[test]
fn deleted_or_emptied_store_is_not_recreated() {
    let home = tempfile::tempdir().unwrap();
    let mut core = Node::alone(home.path(), "core1");
    until("the identity records the cluster as formed", || {
        let log = core.whole_log();
        log.contains("formed a cluster").then_some(()).ok_or(log)
    });
    core.kill();
    let path = store(&core);
    fs::remove_dir_all(&path).unwrap();
    assert_refuses_twice(&core, "is missing");
    fs::create_dir(&path).unwrap();
    assert_refuses_twice(&core, "is missing");
}

#[test]
fn deleted_message_log_is_not_recreated() {
    let home = tempfile::tempdir().unwrap();
    let mut core = Node::alone(home.path(), "core1");
    let path = store(&core).join("messages");
    until("the message log is created", || {
        fs::metadata(&path).map_err(|error| error.to_string())
    });
    core.kill();
    fs::remove_dir_all(&path).unwrap();
    for _ in 0..2 {
        let before = core.whole_log().len();
        core.start();
        core.wait_dead();
        let log = core.whole_log().split_off(before);
        assert!(log.contains("is corrupt") && log.contains(ADVICE), "{log}");
    }
}

#[test]
fn following_the_advice_replaces_a_corrupt_core_without_loss() {
    let home = tempfile::tempdir().unwrap();
    let mut tiers = Tiers::start(home.path(), 3, 1);
    // The last core misses the writes, so only the other two hold them.
    let (lagging, intact) = (2, 0);
    tiers.cores.nodes[lagging].terminate();
    tiers.cores.nodes[intact].wait_settled();
    tiers.replicants[0].wait_ready();
    publish_retained(tiers.address(0));
    tiers.replicants[0].node.terminate();
    tiers.cores.nodes[intact].kill();
    tiers.cores.nodes[1].kill();
    tiers.cores.nodes[lagging].start();
    let mut corrupt = tiers.cores.remove(1);
    let old_store = store(&corrupt);
    flip_byte(&corrupt);
    assert_refuses_twice(&corrupt, "db is corrupt");

    // Without a majority, the first step of the advice is refused.
    let force_leave = ["cluster", "force-leave", corrupt.name.as_str()];
    let survivor = &tiers.cores.nodes[1];
    until("the lagging core responds", || survivor.status());
    assert_ne!(survivor.run(&force_leave).code, 0);

    tiers.cores.nodes[intact].start();
    until("the corrupt core is removed", || {
        let ended = tiers.cores.nodes[intact].run(&force_leave);
        (ended.code == 0).then_some(()).ok_or(ended.stderr)
    });
    tiers.cores.wait_whole();
    fs::rename(&corrupt.dir, home.path().join("corrupt")).unwrap();
    corrupt.start();
    corrupt.wait_settled();
    tiers.cores.add(corrupt);
    assert!(!old_store.exists(), "the old node ID was reused");

    let replicant = tiers.new_replicant(home.path(), "rep2");
    tiers.add(replicant);
    let mut subscriber = client(tiers.address(1), "subscriber");
    subscriber.subscribe_to("retained/#", QoS::AtLeastOnce);
    let mut topics = BTreeSet::new();
    for _ in 0..MESSAGES {
        let received = subscriber.receive();
        topics.insert(received.publish().topic.to_owned());
        subscriber.acknowledge(&received.publish());
    }
    assert_eq!(topics.len(), MESSAGES);
}
