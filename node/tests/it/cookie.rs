//! Tests joining a cluster with a cookie instead of a join token.

use std::fs;
use std::path::Path;

use crate::support::assertions::{
    EXIT_CONFIG, EXIT_NOT_ALLOWED, EXIT_USAGE, assert_refused, assert_standalone,
};
use crate::support::cluster::Cluster;
use crate::support::command::{CommandOutput, run};
use crate::support::node::Node;

const COOKIE_SETTING: &str = "node.cookie=5f2d0c1b9a8e7d6c5b4a39281706f5e4";
const OTHER_COOKIE_SETTING: &str = "node.cookie=00112233445566778899aabbccddeeff";
const MISMATCH_HINT: &str = "the same node.cookie and cluster.name on both nodes";

/// Starts a node and waits until it has formed a cluster of its own.
fn start_node(base_dir: &Path, short_name: &str, settings: &[&str]) -> Node {
    Node::new(base_dir, short_name).with(settings).started()
}

fn join_without_token(node: &Node, target: &Node) -> CommandOutput {
    node.run_cli(&["node", "join", "--core", &target.core_address()])
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn node_with_matching_cookie_joins() {
    let base_dir = tempfile::tempdir().unwrap();
    let first = start_node(base_dir.path(), "core1", &[COOKIE_SETTING]);
    let mut cluster = Cluster::new(vec![first]);
    // core3 reads the same cookie from a file with a trailing newline.
    let file = base_dir.path().join("cookie");
    fs::write(&file, COOKIE_SETTING.replace("node.cookie=", "") + "\n").unwrap();
    let from_file = format!("node.cookie=file://{}", file.display());
    for (short_name, cookie) in [("core2", COOKIE_SETTING), ("core3", &from_file)] {
        let node = start_node(base_dir.path(), short_name, &[cookie]);
        join_without_token(&node, &cluster.cores[0]).expect_quiet_success();
        cluster.cores.push(node);
        cluster.wait_healthy();
    }
    // Joining with a cookie leaves no join token behind.
    assert_eq!(cluster.cores[0].token_ids().unwrap(), Vec::<String>::new());
    for node in &cluster.cores {
        assert!(
            !node.full_log().contains("5f2d0c1b"),
            "the cookie leaked into the log"
        );
    }
}

#[test]
fn node_without_matching_cookie_is_refused() {
    let base_dir = tempfile::tempdir().unwrap();
    let target = start_node(base_dir.path(), "core1", &[COOKIE_SETTING]);
    let cookieless = start_node(base_dir.path(), "core5", &[]);
    let other_cluster_name = "cluster.name=other";
    // Three mismatches: a different cookie, a different cluster name, and a target without a
    // cookie.
    for (short_name, settings, target) in [
        ("core2", &[OTHER_COOKIE_SETTING][..], &target),
        ("core3", &[COOKIE_SETTING, other_cluster_name], &target),
        ("core4", &[COOKIE_SETTING], &cookieless),
    ] {
        let node = start_node(base_dir.path(), short_name, settings);
        let output = join_without_token(&node, target);
        let error = ["that node has a different cookie, or none"];
        assert_refused(&output, EXIT_NOT_ALLOWED, &error, MISMATCH_HINT);
        assert_standalone(&node);
        assert_standalone(target);
    }
    let output = join_without_token(&cookieless, &target);
    let error = ["a join token is required"];
    let hint = "quorate token create --role core";
    assert_refused(&output, EXIT_USAGE, &error, hint);
}

#[test]
fn weak_cookie_is_refused_unless_bound_to_loopback() {
    let base_dir = tempfile::tempdir().unwrap();
    for (cookie, error) in [
        ("", "the cookie is empty"),
        ("changeme", "the cookie is a well-known value"),
        ("short", "the cookie has 5 bytes, fewer than 16"),
    ] {
        let cookie = format!("node.cookie={cookie}");
        let public_bind = "transport.bind=0.0.0.0:4370";
        let hint = "openssl rand -hex 32";
        let check_output = run(&["config", "check", "--set", &cookie, "--set", public_bind]);
        let error = [error, "0.0.0.0:4370 is not loopback"];
        assert_refused(&check_output, EXIT_CONFIG, &error, hint);

        let node = Node::new(base_dir.path(), "core1").with([cookie.as_str(), public_bind]);
        let output = node.start_expecting_failure();
        assert_refused(&output, EXIT_CONFIG, &error, hint);
        assert!(
            !node.dir.exists(),
            "the data directory was created before the check"
        );

        // On loopback, a weak cookie is allowed for experiments.
        let loopback_bind = "transport.bind=127.0.0.1:4370";
        run(&["config", "check", "--set", &cookie, "--set", loopback_bind]).expect_success();
    }
}
