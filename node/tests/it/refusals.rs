//! Tests the error message, hint and exit code of each start, join or leave that a real node must
//! refuse, and that a refused command leaves the membership unchanged.
//!
//! A core is a Raft member. A replicant only serves MQTT clients, and cannot admit nodes. A
//! standalone node is the only member of its own cluster. To join another cluster, it needs a token
//! created there.
//!
//! The helpers take these arguments:
//!
//! - `assert_refused`: the exit code, fragments of the error message and a fragment of the hint
//!   (empty to accept any).
//! - `Node::join`: the core to contact, as `NAME@HOST:PORT` (its `core_address`), and a token.
//! - `create_token`: the role that the token admits, and its lifetime in seconds.
//! - `Cluster::form`: the number of cores.
//! - `run_to_exit`: the text for stdin.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::time::Duration;

use quorate_admin::api::TokenRole;
use tempfile::TempDir;

use crate::common::{quorate, run_to_exit};
use crate::support::assertions::{
    EXIT_CONFIG, EXIT_NOT_ALLOWED, EXIT_TRY_AGAIN, EXIT_UNAVAILABLE, EXIT_USAGE, assert_refused,
    assert_standalone,
};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::stub_replicant::StubReplicant;
use crate::support::wait::wait_until;

fn temp_dir() -> TempDir {
    tempfile::tempdir().unwrap()
}

#[test]
fn join_without_core_flag_is_refused() {
    let base_dir = temp_dir();
    let node = Node::start_standalone(base_dir.path(), "core1");
    let output = node.run_cli(&["node", "join"]);
    let hint = "quorate node join --core NAME@HOST[:PORT]";
    assert_refused(&output, EXIT_USAGE, &["--core"], hint);
    assert_standalone(&node);
}

#[test]
fn join_to_unreachable_address_fails() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let token = target.create_core_token();
    let node = Node::start_standalone(base_dir.path(), "core2");
    let unused_port = free_port();
    for (core, tried_address) in [
        (
            format!("core9@127.0.0.1:{unused_port}"),
            format!("127.0.0.1:{unused_port}"),
        ),
        (
            // No port is given, so the node uses the default, 4370.
            "core9@no-such-host.invalid".to_owned(),
            "no-such-host.invalid:4370".to_owned(),
        ),
    ] {
        let output = node.join(&core, &token);
        assert_refused(&output, EXIT_UNAVAILABLE, &[&tried_address], "");
        assert_standalone(&node);
    }
    // The failed attempts did not consume the token.
    let output = node.join(&target.core_address(), &token);
    assert_eq!(output.code, 0, "{output:?}");
}

#[test]
fn join_through_replicant_is_refused() {
    let base_dir = temp_dir();
    let replicant = StubReplicant::start();
    let node = Node::start_standalone(base_dir.path(), "core2");
    let output = node.join(&replicant.core_address, &replicant.token);
    let address = replicant.core_address.replace("rep1@", "");
    let error = format!("{address} is a replicant; name a core");
    assert_refused(
        &output,
        EXIT_NOT_ALLOWED,
        &[&error],
        "pass a core of that cluster to --core",
    );
    assert_standalone(&node);
}

#[test]
fn join_with_incompatible_protocol_version_fails() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let mut node = Node::new(base_dir.path(), "core2");
    // Makes a debug build pretend to speak only version 7 of the cluster protocol.
    node.environment = vec![("SPEAK_QUORATE_PROTOCOL", "7".to_owned())];
    node.start();
    node.wait_until_member();
    let output = node.join(&target.core_address(), &target.create_core_token());
    let error = ["it speaks protocols 7 to 7, this build 1 to 1"];
    let hint = "run the same version on both nodes";
    assert_refused(&output, EXIT_UNAVAILABLE, &error, hint);
    assert_standalone(&node);
    assert_eq!(target.status().unwrap().nodes.len(), 1);
}

/// If this were allowed, the node would wait for itself forever.
#[test]
fn join_to_itself_is_refused() {
    let base_dir = temp_dir();
    let node = Node::start_standalone(base_dir.path(), "core1");
    let other = Node::start_standalone(base_dir.path(), "core2");
    let core = node.core_address();
    let alias_address = core.replace("127.0.0.1:", "localhost:");
    let own_token = node.create_core_token();
    for (core, token) in [
        (&core, other.create_core_token()),
        (&core, own_token.clone()),
        (&alias_address, own_token),
    ] {
        // Creating a token gave the node data of its own; `--wipe` permits a join to delete it.
        let output = node.run_cli(&["node", "join", "--core", core, "--token", &token, "--wipe"]);
        let hint = "specify a core of the cluster to join";
        assert_refused(&output, EXIT_USAGE, &["leads to this node itself"], hint);
        assert_standalone(&node);
    }
}

#[test]
fn core_token_is_single_use() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let token = target.create_core_token();
    let first = Node::start_standalone(base_dir.path(), "core2");
    let output = first.join(&target.core_address(), &token);
    assert_eq!(output.code, 0, "{output:?}");
    let second = Node::start_standalone(base_dir.path(), "core3");
    let output = second.join(&target.core_address(), &token);
    let hint = "quorate token create --role core";
    assert_refused(
        &output,
        EXIT_NOT_ALLOWED,
        &["core tokens are single-use"],
        hint,
    );
    assert_standalone(&second);
}

#[test]
fn expired_token_is_refused() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    // The token is valid for one second.
    let token = target.create_token(TokenRole::Core, 1);
    let node = Node::start_standalone(base_dir.path(), "core2");
    std::thread::sleep(Duration::from_millis(1_500));
    let output = node.join(&target.core_address(), &token);
    let hint = "quorate token create --role core";
    assert_refused(
        &output,
        EXIT_NOT_ALLOWED,
        // "20" is the start of the year in the timestamp.
        &["the token expired at 20"],
        hint,
    );
    assert_standalone(&node);
}

#[test]
fn token_for_another_role_is_refused() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let token = target.create_token(TokenRole::Replicant, 600);
    let node = Node::start_standalone(base_dir.path(), "core2");
    let output = node.join(&target.core_address(), &token);
    let error = ["the token is for the role replicant"];
    let hint = "quorate token create --role core";
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, hint);
    assert_standalone(&node);
}

#[test]
fn token_from_another_cluster_is_refused() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let other = Node::start_standalone(base_dir.path(), "other1");
    let token = other.create_core_token();
    let node = Node::start_standalone(base_dir.path(), "core2");
    let output = node.join(&target.core_address(), &token);
    let core = target.core_address().replace("core1@", "");
    assert_refused(
        &output,
        EXIT_NOT_ALLOWED,
        &[&core, "does not belong to the cluster that the token names"],
        "use a token created by the cluster",
    );
    assert_standalone(&node);
}

#[test]
fn revoked_token_is_refused() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let token = target.create_core_token();
    let id = target.token_ids().unwrap().remove(0);
    assert_eq!(target.run_cli(&["token", "revoke", &id]).code, 0);
    let node = Node::start_standalone(base_dir.path(), "core2");
    let output = node.join(&target.core_address(), &token);
    let hint = "quorate token create --role core";
    assert_refused(&output, EXIT_NOT_ALLOWED, &["no such token"], hint);
    assert_standalone(&node);
}

#[test]
fn malformed_token_is_refused_and_not_echoed() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let node = Node::start_standalone(base_dir.path(), "core2");
    let mut truncated = target.create_core_token();
    truncated.truncate(truncated.len() / 2);
    for token in ["garbage", &truncated] {
        let output = node.join(&target.core_address(), token);
        let hint = "quorate token create --role core";
        assert_refused(&output, EXIT_USAGE, &["token"], hint);
        assert!(!output.stderr.contains(token), "{output:?}");
    }
    assert_standalone(&node);
}

#[test]
fn join_without_token_is_refused() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let node = Node::start_standalone(base_dir.path(), "core2");
    let output = node.run_cli(&["node", "join", "--core", &target.core_address()]);
    let hint = "quorate token create --role core";
    assert_refused(&output, EXIT_USAGE, &["a join token is required"], hint);
    assert_standalone(&node);
}

#[test]
fn join_without_quorum_reports_the_cause_and_keeps_retrying() {
    let base_dir = temp_dir();
    let mut cluster = Cluster::form(base_dir.path(), 2);
    let token = cluster.cores[0].create_core_token();
    let node = Node::start_standalone(base_dir.path(), "core3");
    cluster.cores[1].kill();
    let core = cluster.cores[0].core_address();
    let spawn_join = |arguments: &[&str]| {
        let mut command = quorate(&["node", "join"]);
        command.args(arguments).arg("--dir").arg(&node.dir);
        std::thread::spawn(move || run_to_exit(command, ""))
    };
    let first_join = spawn_join(&["--core", &core, "--token", &token]);
    let no_quorum_error = "the cluster is unavailable";
    wait_until("the node reports why the join is blocked", || {
        let detail = node.status()?.this_node.detail.unwrap_or_default();
        detail.contains(no_quorum_error).then_some(()).ok_or(detail)
    });
    // A second `node join` needs no token: it gives the pending join another core to try. This core
    // is unreachable, which must not cancel the attempt through the first one.
    let unreachable_core = format!("core9@127.0.0.1:{}", free_port());
    let second_join = spawn_join(&["--core", &unreachable_core]);
    wait_until("the node has also tried the unreachable core", || {
        let detail = node.status()?.this_node.detail.unwrap_or_default();
        let has_tried = detail.contains("no node responded");
        has_tried.then_some(()).ok_or(detail)
    });
    assert!(!first_join.is_finished());
    cluster.cores[1].start();
    for join_thread in [first_join, second_join] {
        let output = join_thread.join().unwrap();
        assert_eq!(output.code, 0, "{output:?}");
        // The progress output may show either error, the missing quorum or the unreachable core.
        // Both name the core that was tried.
        let is_reported = output
            .stdout
            .lines()
            .any(|line| line.starts_with("requesting admission: ") && line.contains("127.0.0.1:"));
        assert!(is_reported, "{output:?}");
    }
    cluster.cores.push(node);
    cluster.wait_healthy();
}

/// After a timeout, the token may still be committed, although the operator never sees its secret.
/// The error therefore gives the ID needed to revoke the token.
#[test]
fn timed_out_token_creation_reports_the_token_id() {
    let base_dir = temp_dir();
    let mut cluster = Cluster::form(base_dir.path(), 2);
    let leader = cluster.leader_index();
    let follower = 1 - leader;
    cluster.cores[follower].kill();
    let output = cluster.cores[leader].run_cli(&["token", "create", "--role", "core"]);
    let error = ["the token ", "may have been created"];
    assert_refused(&output, EXIT_TRY_AGAIN, &error, "quorate token revoke");
    let (_, id) = output.stderr.split_once("the token ").unwrap();
    let id = id.split(',').next().unwrap();
    cluster.cores[follower].start();
    cluster.wait_healthy();
    let revoke_output = cluster.cores[leader].run_cli(&["token", "revoke", id]);
    assert_eq!(revoke_output.code, 0, "{revoke_output:?}");
}

#[test]
fn join_deletes_existing_data_only_with_wipe() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let node = Node::start_standalone(base_dir.path(), "core2");
    // Any write, such as creating a token, gives the node data that a join would delete.
    node.create_token(TokenRole::Replicant, 600);
    let token = target.create_core_token();
    let output = node.join(&target.core_address(), &token);
    assert_refused(&output, EXIT_NOT_ALLOWED, &["data of its own"], "--wipe");
    assert_standalone(&node);
    assert_eq!(node.token_ids().unwrap().len(), 1);
    let args = [
        "node",
        "join",
        "--core",
        &target.core_address(),
        "--token",
        &token,
        "--wipe",
    ];
    let output = node.run_cli(&args);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(node.status().unwrap().nodes.len(), 2);
}

#[test]
fn member_of_multi_node_cluster_cannot_join_another() {
    let base_dir = temp_dir();
    let cluster = Cluster::form(base_dir.path(), 2);
    let target = Node::start_standalone(base_dir.path(), "other1");
    let token = target.create_core_token();
    for node in &cluster.cores {
        let output = node.join(&target.core_address(), &token);
        let error = ["must leave first"];
        assert_refused(&output, EXIT_NOT_ALLOWED, &error, "quorate node leave");
        assert_eq!(node.status().unwrap().nodes.len(), 2);
    }
}

#[test]
fn duplicate_node_name_is_refused() {
    let base_dir = temp_dir();
    let target = Node::start_standalone(base_dir.path(), "core1");
    let token = target.create_core_token();
    let other_dir = tempfile::tempdir().unwrap();
    let mut node = Node::start_standalone(other_dir.path(), "core1");
    let output = node.join(&target.core_address(), &token);
    let error = ["the name core1@127.0.0.1 belongs to node"];
    assert_refused(
        &output,
        EXIT_NOT_ALLOWED,
        &error,
        "force-leave core1@127.0.0.1",
    );
    assert_standalone(&node);
    assert!(node.terminate().success());
}

#[test]
fn second_node_on_same_data_dir_is_refused() {
    let base_dir = temp_dir();
    let first = Node::start_standalone(base_dir.path(), "core1");
    let mut second = Node::new(base_dir.path(), "core1");
    second.name.clone_from(&first.name);
    let output = second.start_expecting_failure();
    let dir = first.dir.display().to_string();
    assert_refused(
        &output,
        EXIT_TRY_AGAIN,
        &["is in use by another node", &dir],
        "node.data_dir",
    );
    assert_standalone(&first);
}

#[test]
fn leave_that_would_lose_quorum_is_refused() {
    let base_dir = temp_dir();
    let mut cluster = Cluster::form(base_dir.path(), 3);
    let killed = cluster.follower_index();
    cluster.cores[killed].kill();
    let leaver = (killed + 1) % 3;
    let output = cluster.cores[leaver].run_cli(&["node", "leave"]);
    let error = ["1 of 2 cores would be responding and 2 are needed"];
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, "");
    let status = cluster.cores[leaver].status().unwrap();
    assert_eq!(status.nodes.len(), 3, "{status:?}");
    cluster.cores[killed].start();
    cluster.wait_healthy();
}

#[test]
fn force_leave_of_live_or_unknown_node_is_refused() {
    let base_dir = temp_dir();
    let cluster = Cluster::form(base_dir.path(), 2);
    let name = &cluster.cores[1].name;
    let output = cluster.cores[0].run_cli(&["cluster", "force-leave", name]);
    let error = ["the node is still responding; ask it to leave instead"];
    let hint = "run `quorate node leave` on that node";
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, hint);
    let output = cluster.cores[0].run_cli(&["cluster", "force-leave", "core9@h"]);
    assert_refused(&output, EXIT_USAGE, &["core9@h"], "quorate cluster status");
}

#[test]
fn last_core_cannot_leave() {
    let base_dir = temp_dir();
    let node = Node::start_standalone(base_dir.path(), "core1");
    let output = node.run_cli(&["node", "leave"]);
    let error = ["this is the last core"];
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, "join another core first");
    assert_standalone(&node);
}

#[test]
fn start_with_changed_node_name_is_refused() {
    let base_dir = temp_dir();
    let mut node = Node::start_standalone(base_dir.path(), "core1");
    assert!(node.terminate().success());
    node.name = "core7@127.0.0.1".to_owned();
    let output = node.start_expecting_failure();
    let error = ["core1@127.0.0.1", "core7@127.0.0.1"];
    assert_refused(
        &output,
        EXIT_CONFIG,
        &error,
        "set node.name back to core1@127.0.0.1",
    );
    node.name = "core1@127.0.0.1".to_owned();
    node.start();
    node.wait_until_member();
}

#[test]
fn start_fails_if_port_is_in_use() {
    let base_dir = temp_dir();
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
    let base_dir = temp_dir();
    let mut node = Node::new(base_dir.path(), "core1");
    // Make the parent a regular file: unlike missing permissions, this also stops root.
    std::fs::write(&node.dir, "").unwrap();
    node.dir = node.dir.join("data");
    let output = node.start_expecting_failure();
    let dir = node.dir.display().to_string();
    assert_refused(&output, EXIT_CONFIG, &[&dir], "node.data_dir");
}
