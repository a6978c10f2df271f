//! Tests that a node with damaged, missing or restored data rebuilds itself when it is started
//! again, and that it deletes nothing if it cannot.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_model::retained::QoS;

use crate::support::assertions::{EXIT_CONFIG, EXIT_NOT_ALLOWED, assert_refused};
use crate::support::client::connect_v5;
use crate::support::cluster::Cluster;
use crate::support::load::reserve_nodes;
use crate::support::mqtt::retained_message;
use crate::support::node::{FAST_TIMING, Node};
use crate::support::wait::{ensure, wait_until};

const MESSAGE_COUNT: usize = 200;
const NOTHING_DELETED: &str = "has deleted nothing";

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

/// Asserts that the node refuses to start, reporting `error`. Tries twice, to show that a
/// failed start does not hide the damage from the next one.
#[track_caller]
fn assert_refuses_twice(node: &Node, error: &str) {
    for _ in 0..2 {
        let output = node.start_expecting_failure();
        assert_refused(&output, EXIT_CONFIG, &[error, NOTHING_DELETED], "");
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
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

/// The identity file may have come from an old copy of the directory, or from another core.
#[test]
fn store_that_the_identity_does_not_name_is_kept_while_its_own_is_missing() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut core = Node::start_standalone(base_dir.path(), "core1");
    core.wait_for_log("formed a cluster");
    core.kill();
    let other_store = core.dir.join("raft-0000000000000001");
    fs::rename(raft_store_dir(&core), &other_store).unwrap();
    assert_refuses_twice(&core, "is missing");
    assert!(other_store.join("db").exists());
}

/// The store was moved to a host on which a core had already started, and the identity was not.
#[test]
fn store_beside_that_of_the_identity_is_kept() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut core = Node::start_standalone(base_dir.path(), "core1");
    core.terminate();
    let other_store = core.dir.join("raft-0000000000000001");
    fs::create_dir(&other_store).unwrap();
    core.start_as_member();
    assert!(other_store.exists());
}

#[test]
fn join_deletes_only_the_store_that_the_identity_names() {
    reserve_nodes(2);
    let base_dir = tempfile::tempdir().unwrap();
    let seed = Node::start_standalone(base_dir.path(), "core1");
    let core = Node::start_standalone(base_dir.path(), "core2");
    core.wait_for_http("/readyz?verbose", &["\nready\n"]);
    let own_store = raft_store_dir(&core);
    let other_store = core.dir.join("raft-0000000000000001");
    fs::create_dir(&other_store).unwrap();

    let address = seed.core_address();
    let token = seed.create_core_token();
    let join = format!("node join --core {address} --token {token} --wipe");
    core.cli(&join).expect_success();
    assert!(!own_store.exists());
    assert!(other_store.exists());
}

#[test]
fn deleted_message_log_is_not_recreated() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut core = Node::start_standalone(base_dir.path(), "core1");
    let path = raft_store_dir(&core).join("messages");
    core.wait_for_http("/readyz?verbose", &["\nready\n"]);
    core.kill();
    fs::remove_dir_all(&path).unwrap();
    for _ in 0..2 {
        let log_offset = core.full_log().len();
        core.start();
        core.wait_for_exit();
        let log = core.full_log().split_off(log_offset);
        assert!(
            log.contains("shard 0 is missing") && log.contains(NOTHING_DELETED),
            "{log}"
        );
    }
}

/// Starts the stopped core at `index`, and waits until it votes under a new node ID and has deleted
/// `old_store`.
#[track_caller]
fn assert_rebuilds(cluster: &mut Cluster, index: usize, old_store: &Path) {
    cluster.cores[index].start();
    wait_until_rebuilt(cluster, index, old_store);
}

#[track_caller]
fn wait_until_rebuilt(cluster: &mut Cluster, index: usize, old_store: &Path) {
    let core = &cluster.cores[index];
    wait_until("the core has a new node ID", || {
        let store = core
            .dir
            .join(format!("raft-{}", core.status()?.this_node.id));
        let is_replaced = store != old_store && store.exists() && !old_store.exists();
        ensure(is_replaced, core.log_tail())
    });
    cluster.wait_healthy();
}

/// Flips one bit in the kind, the first field of the identity file.
fn damage_identity(node: &Node) {
    let path = node.dir.join("identity");
    let mut bytes = fs::read(&path).unwrap();
    bytes[0] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Starts three cores that find each other through static discovery.
fn start_with_discovery(base_dir: &Path) -> Cluster {
    reserve_nodes(3);
    let mut cores = Vec::from(["core1", "core2", "core3"].map(|name| Node::new(base_dir, name)));
    let seeds: Vec<String> = cores.iter().map(Node::core_address).collect();
    for core in &mut cores {
        core.settings.extend([
            FAST_TIMING.to_owned(),
            "node.cookie=a secret of all these nodes".to_owned(),
            "cluster.bootstrap_expect=3".to_owned(),
            "cluster.discovery_strategy=static".to_owned(),
            format!("cluster.static.seeds={}", seeds.join(",")),
        ]);
        core.start();
    }
    let mut cluster = Cluster::new(cores);
    cluster.wait_healthy();
    cluster
}

#[test]
fn core_without_identity_or_discovery_forms_no_cluster() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut core = Node::start_standalone(base_dir.path(), "core1");
    core.terminate();
    let store = raft_store_dir(&core);
    damage_identity(&core);
    assert_refuses_twice(&core, "the identity file is damaged");
    assert!(store.exists());
}

/// The store may be the only copy of a cluster, which a new one would seem to replace.
#[test]
fn core_without_identity_refuses_init_while_it_has_a_store() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut core = Node::start_standalone(base_dir.path(), "core1");
    core.terminate();
    let store = raft_store_dir(&core);
    fs::remove_file(core.dir.join("identity")).unwrap();
    let seed = core.core_address();
    core.settings.extend([
        "node.cookie=a secret of all these nodes".to_owned(),
        "cluster.discovery_strategy=static".to_owned(),
        format!("cluster.static.seeds={seed}"),
    ]);
    core.start();
    let detail = wait_until("the node says why it waits", || {
        let detail = core.status()?.this_node.detail.unwrap_or_default();
        ensure(detail.contains("the only copy"), &detail)?;
        Ok(detail)
    });
    assert!(!detail.contains("node init"), "{detail}");

    let output = core.cli("node init");
    let error = ["the identity file is damaged or missing"];
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, "the only copy");
    assert!(store.exists());

    // Nor does a start without discovery form a cluster.
    core.terminate();
    core.settings.retain(|line| !line.starts_with("cluster."));
    assert_refuses_twice(&core, "without discovery");
}

#[test]
fn core_without_identity_keeps_its_store_from_a_cluster_that_does_not_know_it() {
    reserve_nodes(2);
    let base_dir = tempfile::tempdir().unwrap();
    let cookie = "node.cookie=a secret of all these nodes";
    let mut stranger = Node::new(base_dir.path(), "core2");
    stranger.settings.push(cookie.to_owned());
    stranger.start_as_member();
    let mut core = Node::start_standalone(base_dir.path(), "core1");
    core.terminate();
    let store = raft_store_dir(&core);
    fs::remove_file(core.dir.join("identity")).unwrap();
    core.settings.extend([
        cookie.to_owned(),
        "cluster.discovery_strategy=static".to_owned(),
        format!("cluster.static.seeds={}", stranger.core_address()),
    ]);
    core.start();
    core.wait_for_log("which joining would delete");
    assert!(store.exists());
}

#[test]
fn core_that_awaits_repair_needs_wipe_to_join_another_cluster() {
    reserve_nodes(3);
    let base_dir = tempfile::tempdir().unwrap();
    let stranger = Node::start_standalone(base_dir.path(), "other1");
    let mut cluster = Cluster::form(base_dir.path(), 2);
    for core in &mut cluster.cores {
        core.kill();
    }
    let core = &mut cluster.cores[0];
    let store = raft_store_dir(core);
    fs::remove_file(store.join("db")).unwrap();
    core.start();
    core.wait_for_log("rebuilding this core from its peers");
    wait_until("the node responds", || core.status());

    let address = stranger.core_address();
    let token = stranger.create_core_token();
    let join = format!("node join --core {address} --token {token}");
    let error = ["which joining would delete"];
    assert_refused(&core.cli(&join), EXIT_NOT_ALLOWED, &error, "--wipe");
    assert!(store.exists());
    core.cli(&format!("{join} --wipe")).expect_success();
    assert!(!store.exists());
}

#[test]
fn core_with_a_lost_shard_rebuilds_itself() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::form(base_dir.path(), 3);
    cluster.cores[2].kill();
    let old_store = raft_store_dir(&cluster.cores[2]);
    fs::remove_dir_all(old_store.join("messages/0")).unwrap();
    assert_rebuilds(&mut cluster, 2, &old_store);
}

/// The copy is one restart old, so its incarnation does not give it away.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn core_restored_from_a_copy_rebuilds_itself() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::form(base_dir.path(), 3);
    let index = cluster.follower_index();
    let dir = cluster.cores[index].dir.clone();
    let copy = base_dir.path().join("copy");
    cluster.cores[index].terminate();
    let copied = Command::new("cp").arg("-a").args([&dir, &copy]).status();
    assert!(copied.unwrap().success());
    cluster.cores[index].start();
    cluster.wait_healthy();
    // The second write shows that the core has had time to acknowledge the first.
    for _ in 0..2 {
        cluster.cores[index].create_core_token();
    }
    cluster.cores[index].terminate();
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&copy, &dir).unwrap();
    let old_store = raft_store_dir(&cluster.cores[index]);
    assert_rebuilds(&mut cluster, index, &old_store);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn wiped_core_rejoins_through_discovery() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = start_with_discovery(base_dir.path());
    cluster.cores[0].kill();
    let old_store = raft_store_dir(&cluster.cores[0]);
    fs::remove_dir_all(&cluster.cores[0].dir).unwrap();
    assert_rebuilds(&mut cluster, 0, &old_store);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn core_with_a_damaged_identity_rejoins_through_discovery() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = start_with_discovery(base_dir.path());
    cluster.cores[1].kill();
    let old_store = raft_store_dir(&cluster.cores[1]);
    damage_identity(&cluster.cores[1]);
    assert_rebuilds(&mut cluster, 1, &old_store);
}

#[test]
fn replicant_with_a_damaged_identity_joins_again() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(base_dir.path(), 1, 1);
    let replicant = &mut cluster.replicants[0];
    replicant.terminate();
    // Frees the name at once. Otherwise the replicant waits until its predecessor has been down
    // for ten seconds.
    let force_leave = ["cluster", "force-leave", replicant.name.as_str()];
    cluster.cores[0].run_cli(&force_leave).expect_success();
    damage_identity(replicant);
    replicant.start();
    replicant.wait_ready();
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn corrupt_core_waits_for_a_quorum_and_rebuilds_without_loss() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(base_dir.path(), 3, 1);
    // The last core misses the writes, so only the other two hold them.
    let intact = 0;
    let corrupt = 1;
    let lagging = 2;
    cluster.cores[lagging].terminate();
    cluster.cores[intact].wait_until_member();
    cluster.replicants[0].wait_ready();
    publish_retained(cluster.address(0));
    cluster.replicants[0].terminate();
    cluster.cores[intact].kill();
    cluster.cores[corrupt].kill();
    let old_store = raft_store_dir(&cluster.cores[corrupt]);
    flip_byte(&cluster.cores[corrupt]);

    // These two would be a majority that lacks the writes.
    cluster.cores[lagging].start();
    cluster.cores[corrupt].start();
    cluster.cores[corrupt].wait_for_detail(&["db is corrupt", "waiting for a majority"]);
    let status = wait_until("the lagging core responds", || {
        cluster.cores[lagging].status()
    });
    assert_eq!((status.leader, status.quorum.alive), (None, 1));
    assert!(old_store.exists());

    cluster.cores[intact].start();
    wait_until_rebuilt(&mut cluster, corrupt, &old_store);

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
