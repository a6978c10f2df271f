//! Tests the error message, hint and exit code of each start, join or leave that a real node must
//! refuse, and that a refused command leaves the membership unchanged.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::time::Duration;

use quorate_admin::api::TokenRole;
use tempfile::{TempDir, tempdir};

use crate::support::assertions::{
    EXIT_CONFIG, EXIT_NOT_ALLOWED, EXIT_TRY_AGAIN, EXIT_UNAVAILABLE, EXIT_USAGE, assert_refused,
    assert_standalone,
};
use crate::support::cluster::Cluster;
use crate::support::command::CommandOutput;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::stub_replicant::StubReplicant;

const TOKEN_HINT: &str = "quorate token create --role core";

/// Starts two single-node clusters: the target of a join, and the node that is to join it.
fn start_pair() -> (TempDir, Node, Node) {
    let base_dir = tempdir().unwrap();
    let [target, node] =
        ["core1", "core2"].map(|name| Node::start_standalone(base_dir.path(), name));
    (base_dir, target, node)
}

#[track_caller]
fn assert_token_refused(node: &Node, target: &Node, token: &str, error: &str) {
    let output = node.join(&target.core_address(), token);
    assert_refused(&output, EXIT_NOT_ALLOWED, &[error], TOKEN_HINT);
    assert_standalone(node);
}

fn join_with_wipe(node: &Node, core: &str, token: &str) -> CommandOutput {
    node.cli(&format!("node join --core {core} --token {token} --wipe"))
}

#[test]
fn join_to_unreachable_address_fails() {
    let (_base_dir, target, node) = start_pair();
    let token = target.create_core_token();
    let unused_address = format!("127.0.0.1:{}", free_port());
    for (address, tried_address) in [
        (unused_address.as_str(), unused_address.as_str()),
        // No port is given, so the node uses the default.
        ("no-such-host.invalid", "no-such-host.invalid:4370"),
    ] {
        let output = node.join(&format!("core9@{address}"), &token);
        assert_refused(&output, EXIT_UNAVAILABLE, &[tried_address], "");
        assert_standalone(&node);
    }
    // The failed attempts did not consume the token.
    node.join(&target.core_address(), &token).expect_success();
}

#[test]
fn join_through_replicant_is_refused() {
    let base_dir = tempdir().unwrap();
    let replicant = StubReplicant::start();
    let node = Node::start_standalone(base_dir.path(), "core2");
    let output = node.join(&replicant.core_address, &replicant.token);
    let address = replicant.core_address.replace("rep1@", "");
    let error = format!("{address} is a replicant; name a core");
    let hint = "pass a core of that cluster to --core";
    assert_refused(&output, EXIT_NOT_ALLOWED, &[&error], hint);
    assert_standalone(&node);
}

#[test]
fn join_with_incompatible_protocol_version_fails() {
    let base_dir = tempdir().unwrap();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let mut node = Node::new(base_dir.path(), "core2");
    // Makes a debug build pretend to speak only version 7 of the cluster protocol.
    node.environment = vec![("SPEAK_QUORATE_PROTOCOL", "7".to_owned())];
    node.start_as_member();
    let output = node.join(&target.core_address(), &target.create_core_token());
    let error = ["it speaks protocols 7 to 7, this build 4 to 4"];
    let hint = "run the same version on both nodes";
    assert_refused(&output, EXIT_UNAVAILABLE, &error, hint);
    assert_standalone(&node);
    assert_eq!(target.member_count(), Ok(1));
}

/// If this were allowed, the node would wait for itself forever.
#[test]
fn join_to_itself_is_refused() {
    let (_base_dir, other, node) = start_pair();
    let core = node.core_address();
    let alias_address = core.replace("127.0.0.1:", "localhost:");
    let own_token = node.create_core_token();
    for (core, token) in [
        (&core, other.create_core_token()),
        (&core, own_token.clone()),
        (&alias_address, own_token),
    ] {
        // Creating a token gave the node data of its own; `--wipe` permits a join to delete it.
        let output = join_with_wipe(&node, core, &token);
        let hint = "specify a core of the cluster to join";
        assert_refused(&output, EXIT_USAGE, &["leads to this node itself"], hint);
        assert_standalone(&node);
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn core_token_is_single_use() {
    let (base_dir, target, first) = start_pair();
    let token = target.create_core_token();
    first.join(&target.core_address(), &token).expect_success();
    let second = Node::start_standalone(base_dir.path(), "core3");
    assert_token_refused(&second, &target, &token, "core tokens are single-use");
}

#[test]
fn expired_token_is_refused() {
    let base_dir = tempdir().unwrap();
    let target = Node::start_standalone(base_dir.path(), "core1");
    // The token is valid for one second.
    let token = target.create_token(TokenRole::Core, 1);
    let node = Node::start_standalone(base_dir.path(), "core2");
    std::thread::sleep(Duration::from_millis(1_500));
    // "20" is the start of the year in the timestamp.
    assert_token_refused(&node, &target, &token, "the token expired at 20");
}

#[test]
fn token_for_another_role_is_refused() {
    let (_base_dir, target, node) = start_pair();
    let token = target.create_token(TokenRole::Replicant, 600);
    let error = "the token is for the role replicant";
    assert_token_refused(&node, &target, &token, error);
}

#[test]
fn token_from_another_cluster_is_refused() {
    let (base_dir, target, node) = start_pair();
    let other = Node::start_standalone(base_dir.path(), "other1");
    let output = node.join(&target.core_address(), &other.create_core_token());
    let core = target.core_address().replace("core1@", "");
    let error = [
        core.as_str(),
        "does not belong to the cluster that the token names",
    ];
    let hint = "use a token created by the cluster";
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, hint);
    assert_standalone(&node);
}

#[test]
fn revoked_token_is_refused() {
    let (_base_dir, target, node) = start_pair();
    let token = target.create_core_token();
    let id = target.token_ids().unwrap().remove(0);
    target.run_cli(&["token", "revoke", &id]).expect_success();
    assert_token_refused(&node, &target, &token, "no such token");
}

#[test]
fn malformed_token_is_refused_and_not_echoed() {
    let (_base_dir, target, node) = start_pair();
    let mut truncated = target.create_core_token();
    truncated.truncate(truncated.len() / 2);
    for token in ["garbage", &truncated] {
        let output = node.join(&target.core_address(), token);
        assert_refused(&output, EXIT_USAGE, &["token"], TOKEN_HINT);
        assert!(!output.stderr.contains(token), "{output:?}");
    }
    assert_standalone(&node);
}

#[test]
fn join_without_token_is_refused() {
    let (_base_dir, target, node) = start_pair();
    let output = node.run_cli(&["node", "join", "--core", &target.core_address()]);
    let error = ["a join token is required"];
    assert_refused(&output, EXIT_USAGE, &error, TOKEN_HINT);
    assert_standalone(&node);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn join_without_quorum_reports_the_cause_and_keeps_retrying() {
    let base_dir = tempdir().unwrap();
    let mut cluster = Cluster::form(base_dir.path(), 2);
    let token = cluster.cores[0].create_core_token();
    let node = Node::start_standalone(base_dir.path(), "core3");
    cluster.cores[1].kill();
    let core = cluster.cores[0].core_address();
    let first_join = node.spawn_cli(&format!("node join --core {core} --token {token}"));
    node.wait_for_detail(&["the cluster is unavailable"]);
    // A second `node join` needs no token: it gives the pending join another core to try. This core
    // is unreachable, which must not cancel the attempt through the first one.
    let second_join = node.spawn_cli(&format!("node join --core core9@127.0.0.1:{}", free_port()));
    node.wait_for_detail(&["no node responded"]);
    assert!(!first_join.is_finished());
    cluster.cores[1].start();
    for join_thread in [first_join, second_join] {
        let output = join_thread.join().unwrap();
        let mut lines = output.expect_success().lines();
        // The progress output may show either error, the missing quorum or the unreachable core.
        // Both name the core that was tried.
        let is_reported = lines
            .any(|line| line.starts_with("requesting admission: ") && line.contains("127.0.0.1:"));
        assert!(is_reported, "{output:?}");
    }
    cluster.cores.push(node);
    cluster.wait_healthy();
}

/// After a timeout, the token may still be committed, although the operator never sees its secret.
/// The error therefore gives the ID needed to revoke the token.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn timed_out_token_creation_reports_the_token_id() {
    let base_dir = tempdir().unwrap();
    let mut cluster = Cluster::form(base_dir.path(), 2);
    let mut attempts = 0;
    let (leader, follower, output) = loop {
        let leader = cluster.leader_index();
        let follower = 1 - leader;
        cluster.cores[follower].kill();
        let output = cluster.cores[leader].cli("token create --role core");
        attempts += 1;
        // A new cluster makes proposals of its own, behind which this one is never sent.
        if attempts == 3 || !output.stderr.contains("was not sent in time") {
            break (leader, follower, output);
        }
        cluster.cores[follower].start();
        cluster.wait_healthy();
    };
    let error = ["the token ", "may have been created"];
    assert_refused(&output, EXIT_TRY_AGAIN, &error, "quorate token revoke");
    let (_, id) = output.stderr.split_once("the token ").unwrap();
    let id = id.split(',').next().unwrap();
    cluster.cores[follower].start();
    cluster.wait_healthy();
    cluster.cores[leader]
        .run_cli(&["token", "revoke", id])
        .expect_success();
}

#[test]
fn join_deletes_existing_data_only_with_wipe() {
    let (_base_dir, target, node) = start_pair();
    // Any write, such as creating a token, gives the node data that a join would delete.
    node.create_token(TokenRole::Replicant, 600);
    let token = target.create_core_token();
    let output = node.join(&target.core_address(), &token);
    assert_refused(&output, EXIT_NOT_ALLOWED, &["data of its own"], "--wipe");
    assert_standalone(&node);
    assert_eq!(node.token_ids().unwrap().len(), 1);
    join_with_wipe(&node, &target.core_address(), &token).expect_success();
    assert_eq!(node.member_count(), Ok(2));
}

#[test]
fn member_of_multi_node_cluster_cannot_join_another() {
    let base_dir = tempdir().unwrap();
    let cluster = Cluster::form(base_dir.path(), 2);
    let target = Node::start_standalone(base_dir.path(), "other1");
    let token = target.create_core_token();
    for node in &cluster.cores {
        let output = node.join(&target.core_address(), &token);
        let error = ["with 1 other node; it must leave first"];
        assert_refused(&output, EXIT_NOT_ALLOWED, &error, "quorate node leave");
        assert_eq!(node.member_count(), Ok(2));
    }
}

#[test]
fn duplicate_node_name_is_refused() {
    let base_dir = tempdir().unwrap();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let token = target.create_core_token();
    let other_dir = tempdir().unwrap();
    let mut node = Node::start_standalone(other_dir.path(), "core1");
    let output = node.join(&target.core_address(), &token);
    let error = ["the name core1@127.0.0.1 belongs to node"];
    let hint = "force-leave core1@127.0.0.1";
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, hint);
    assert_standalone(&node);
    assert!(node.terminate().success());
}

#[test]
fn second_node_on_same_data_dir_is_refused() {
    let base_dir = tempdir().unwrap();
    let first = Node::start_standalone(base_dir.path(), "core1");
    let mut second = Node::new(base_dir.path(), "core1");
    second.name.clone_from(&first.name);
    let output = second.start_expecting_failure();
    let dir = first.dir.display().to_string();
    let error = ["is in use by another node", &dir];
    let hint = "node.data_dir";
    assert_refused(&output, EXIT_TRY_AGAIN, &error, hint);
    assert_standalone(&first);
}

#[test]
fn leave_that_would_lose_quorum_is_refused() {
    let base_dir = tempdir().unwrap();
    let mut cluster = Cluster::form(base_dir.path(), 3);
    let killed = cluster.follower_index();
    cluster.cores[killed].kill();
    let leaver = (killed + 1) % 3;
    let output = cluster.cores[leaver].cli("node leave");
    let error = ["1 of 2 cores would be responding and 2 are needed"];
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, "");
    let status = cluster.cores[leaver].status().unwrap();
    assert_eq!(status.nodes.len(), 3, "{status:?}");
    cluster.cores[killed].start();
    cluster.wait_healthy();
}

#[test]
fn force_leave_of_live_or_unknown_node_is_refused() {
    let base_dir = tempdir().unwrap();
    let cluster = Cluster::form(base_dir.path(), 2);
    let name = &cluster.cores[1].name;
    let output = cluster.cores[0].run_cli(&["cluster", "force-leave", name]);
    let error = ["the node is still responding; ask it to leave instead"];
    let hint = "run `quorate node leave` on that node";
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, hint);
    let output = cluster.cores[0].cli("cluster force-leave core9@h");
    assert_refused(&output, EXIT_USAGE, &["core9@h"], "quorate cluster status");
}

#[test]
fn start_with_changed_node_name_is_refused() {
    let base_dir = tempdir().unwrap();
    let mut node = Node::start_standalone(base_dir.path(), "core1");
    assert!(node.terminate().success());
    node.name = "core7@127.0.0.1".to_owned();
    let output = node.start_expecting_failure();
    let error = ["core1@127.0.0.1", "core7@127.0.0.1"];
    let hint = "set node.name back to core1@127.0.0.1";
    assert_refused(&output, EXIT_CONFIG, &error, hint);
    node.name = "core1@127.0.0.1".to_owned();
    node.start_as_member();
}

#[test]
fn start_fails_if_port_is_in_use() {
    let base_dir = tempdir().unwrap();
    let node = Node::new(base_dir.path(), "core1");
    let udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, node.transport_port)).unwrap();
    let address = udp.local_addr().unwrap().to_string();
    let output = node.start_expecting_failure();
    let error = [address.as_str(), "in use"];
    assert_refused(&output, EXIT_UNAVAILABLE, &error, "transport.bind");
    drop(udp);

    let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, node.admin_port)).unwrap();
    let address = tcp.local_addr().unwrap().to_string();
    let output = node.start_expecting_failure();
    let error = [address.as_str(), "in use"];
    assert_refused(&output, EXIT_UNAVAILABLE, &error, "admin.bind");
}

#[test]
fn start_fails_if_data_dir_cannot_be_created() {
    let base_dir = tempdir().unwrap();
    let mut node = Node::new(base_dir.path(), "core1");
    // Make the parent a regular file: unlike missing permissions, this also stops root.
    std::fs::write(&node.dir, "").unwrap();
    node.dir = node.dir.join("data");
    let output = node.start_expecting_failure();
    let dir = node.dir.display().to_string();
    assert_refused(&output, EXIT_CONFIG, &[&dir], "node.data_dir");
}
