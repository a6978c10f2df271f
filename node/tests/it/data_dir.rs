//! Tests the file permissions of a node's data directory, its loss, and that an unwritable log does
//! not stop the node.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::support::assertions::{EXIT_CONFIG, assert_contains, assert_refused};
use crate::support::node::Node;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn create_dir_with_mode(path: &Path, mode: u32) {
    fs::create_dir(path).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[track_caller]
fn assert_private(files: &[PathBuf]) {
    for file in files {
        assert_eq!(mode(file) & 0o077, 0, "others can access {file:?}");
    }
}

/// Lists `root` and everything below it, recursively.
fn list_recursively(root: &Path) -> Vec<PathBuf> {
    let mut paths = vec![root.to_owned()];
    if root.is_dir() {
        for entry in fs::read_dir(root).unwrap() {
            paths.extend(list_recursively(&entry.unwrap().path()));
        }
    }
    paths
}

#[test]
fn created_files_are_accessible_only_to_the_owner() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(base_dir.path(), "core1");
    node.dir = base_dir.path().join("created/nested/data dir");
    node.start_as_member();
    // Creating a join token makes the node write to its Raft store.
    node.create_core_token();
    // Stop the node first, so that files do not appear or disappear during the listing.
    node.terminate();
    let files = list_recursively(&base_dir.path().join("created"));
    let count_matching = |name: &str| {
        let paths = files.iter().map(|file| file.display().to_string());
        paths.filter(|file| file.contains(name)).count()
    };
    // The listing must include the Raft store and the node's identity file.
    assert!(
        count_matching("/raft-") > 2 && count_matching("/identity") == 1,
        "{files:?}"
    );
    assert_private(&files);
}

#[test]
fn world_readable_directory_is_left_unchanged_with_a_warning() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(base_dir.path(), "core1");
    create_dir_with_mode(&node.dir, 0o755);
    node.start_as_member();
    let log = node.full_log();
    assert_contains(&log, "data directory is accessible to other users");
    assert_eq!(mode(&node.dir), 0o755);
    node.terminate();
    // Skip the data directory itself, which is listed first.
    assert_private(&list_recursively(&node.dir)[1..]);
}

#[test]
fn group_writable_directory_is_refused() {
    let base_dir = tempfile::tempdir().unwrap();
    let node = Node::new(base_dir.path(), "core1");
    create_dir_with_mode(&node.dir, 0o775);
    let output = node.start_expecting_failure();
    let dir = node.dir.display().to_string();
    let error = ["is writable by other users", &dir, "0775"];
    assert_refused(&output, EXIT_CONFIG, &error, &format!("chmod 700 {dir}"));
    assert_eq!(mode(&node.dir), 0o775);
    assert_eq!(fs::read_dir(&node.dir).unwrap().count(), 0);
}

/// Writing log output can fail because the disk is full or the process reading it has exited. Here
/// the output goes to `/dev/full`, where every write fails.
#[test]
fn unwritable_log_does_not_stop_the_node() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(base_dir.path(), "core1");
    node.log_path = "/dev/full".into();
    node.start_as_member();
    assert!(node.terminate().success());
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn core_that_was_set_up_forms_no_cluster_after_losing_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("quorate.toml");
    fs::write(&config, "").unwrap();
    let mut node = Node::new(dir.path(), "core1");
    node.config_file = Some(config);
    node.start_as_member();
    // As `quorate setup` does when it has completed.
    fs::write(dir.path().join("cluster-id"), "1\n").unwrap();
    node.kill();
    node.start_as_member();

    node.kill();
    fs::remove_dir_all(&node.dir).unwrap();
    // The second start finds what the first has written.
    for _ in 0..2 {
        node.start();
        node.wait_for_http("/readyz?verbose", &["not ready", "has lost its data"]);
        node.kill();
    }

    node.start();
    node.wait_for_detail(&["has lost its data"]);
    let other = Node::start_standalone(dir.path(), "core2");
    let token = other.create_core_token();
    node.join(&other.core_address(), &token).expect_success();
    assert_eq!(node.member_count(), Ok(2));
}
