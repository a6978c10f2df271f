//! Tests the output, exit codes and admin API requests of `quorate cluster`, `node` and `token`
//! against a fake node.
//!
//! The token secret in these tests is `hush`. Exit code 75 means "try again" (`EX_TEMPFAIL`).

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use quorate_admin::api::{
    ClusterStatus, Code, HistoryEvent, NodeState, NodeStatus, OperationKind, Phase, Problem,
    Quorum, ThisNode,
};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::common::{ScriptedServer, finished_operation, running_operation};
use crate::support::signal;

const STATUS: &str = "GET /cluster/status";
/// A join or leave runs in the background on the node, and the command polls this endpoint.
const OPERATION: &str = "GET /node/operation";

/// A healthy cluster of two cores.
fn status() -> ClusterStatus {
    let node = |name: &str, state| NodeStatus {
        name: name.to_owned(),
        id: "1".to_owned(),
        roles: vec!["core".to_owned()],
        state,
        revision: Some(42),
        lag: Some(0),
        clients: None,
        version: "0.1.0".to_owned(),
        address: "127.0.0.1:4370".to_owned(),
    };
    ClusterStatus {
        cluster_name: "quorate".to_owned(),
        cluster_id: Some("6f1c0a2b".to_owned()),
        leader: Some("core1@127.0.0.1".to_owned()),
        term: 3,
        quorum: Quorum {
            alive: 2,
            voters: 2,
            needed: 2,
        },
        stale: false,
        nodes: vec![
            node("core1@127.0.0.1", NodeState::Leader),
            node("core2@127.0.0.1", NodeState::Follower),
        ],
        this_node: ThisNode {
            name: "core1@127.0.0.1".to_owned(),
            id: "1".to_owned(),
            phase: Phase::Member,
            detail: None,
        },
    }
}

#[tokio::test]
async fn status_prints_table_or_json() {
    let server = ScriptedServer::start().await;
    server.node.respond(STATUS, status());
    let table = server.run(&["cluster", "status"]).await;
    let expected = "\
CLUSTER quorate (6f1c…)   QUORUM 2/2   LEADER core1@127.0.0.1
NODE             ROLES  STATE     REVISION  LAG  CLIENTS  VERSION
core1@127.0.0.1  core   leader          42    0        -  0.1.0
core2@127.0.0.1  core   follower        42    0        -  0.1.0
";
    assert_eq!((table.code, table.stderr.as_str()), (0, ""), "{table:?}");
    assert_eq!(table.stdout, expected);
    let json = server.run(&["cluster", "status", "--json"]).await;
    let parsed: ClusterStatus = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(parsed, status());
    server.stop().await;
}

#[tokio::test]
async fn piped_output_is_coloured_only_when_forced() {
    let server = ScriptedServer::start().await;
    server.node.respond(STATUS, status());
    let args = ["cluster", "status", "--color"];
    for (choice, coloured) in [("auto", false), ("always", true), ("never", false)] {
        let arguments: Vec<_> = args.into_iter().chain([choice]).collect();
        let output = server.run(&arguments).await;
        assert_eq!(output.stdout.contains('\u{1b}'), coloured, "{output:?}");
    }
    server.stop().await;
}

#[tokio::test]
async fn stale_status_warns_but_succeeds() {
    let server = ScriptedServer::start().await;
    let mut stale = status();
    stale.stale = true;
    stale.quorum.alive = 1;
    server.node.respond(STATUS, stale);
    let output = server.run(&["cluster", "status"]).await;
    assert_eq!(output.code, 0);
    assert!(
        output.stdout.lines().next().unwrap().ends_with("STALE"),
        "{output:?}"
    );
    assert!(
        output
            .stderr
            .starts_with("warning: no quorum, so this status may be stale"),
        "{output:?}"
    );
    server.stop().await;
}

#[tokio::test]
async fn status_without_cluster_suggests_init() {
    let server = ScriptedServer::start().await;
    let mut idle = status();
    idle.nodes.clear();
    idle.this_node.phase = Phase::Idle;
    server.node.respond(STATUS, idle);
    let output = server.run(&["cluster", "status"]).await;
    assert!(output.stdout.contains("quorate node init"), "{output:?}");
    server.stop().await;
}

#[tokio::test]
async fn join_prints_one_line_per_step() {
    let server = ScriptedServer::start().await;
    let operations = [
        running_operation("learner", Some(0)),
        running_operation("learner", Some(1_200)),
        running_operation("voter", None),
        finished_operation("core2@127.0.0.1 is a core of quorate", None),
    ];
    server.node.respond_in_turn(OPERATION, operations);
    let args = [
        "node",
        "join",
        "--core",
        "core1@127.0.0.1:4370",
        "--token",
        "-",
        "--wipe",
    ];
    // `--token -` reads the token from stdin. The closure leaves the command unmodified.
    let output = server.run_with(&args, "hush\n", |_| ()).await;
    assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
    assert_eq!(
        output.stdout,
        "learner\nvoter\ncore2@127.0.0.1 is a core of quorate\n"
    );
    assert_eq!(
        server.node.changes(),
        [r#"POST /node/join {"core":"core1@127.0.0.1:4370","token":"hush","wipe":true}"#]
    );
    server.stop().await;
}

#[tokio::test]
async fn join_reads_token_from_environment() {
    let server = ScriptedServer::start().await;
    server
        .node
        .respond(OPERATION, finished_operation("joined", None));
    let args = ["node", "join", "--core", "core1@127.0.0.1"];
    let set_token = |command: &mut std::process::Command| {
        command.env("QUORATE_TOKEN", "hush");
    };
    let output = server.run_with(&args, "", set_token).await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "joined\n"),
        "{output:?}"
    );
    assert_eq!(
        server.node.changes(),
        [r#"POST /node/join {"core":"core1@127.0.0.1","token":"hush","wipe":false}"#]
    );
    server.stop().await;
}

#[tokio::test]
async fn api_errors_map_to_exit_codes() {
    let server = ScriptedServer::start().await;
    for code in Code::ALL {
        let problem = Problem::new(code, "it can't\nbe done").with_hint("do that first");
        let expected = "error: it can't be done\nhint: do that first\n";
        // The error is reported the same way whether the request is refused or the operation fails
        // later.
        server.node.fail("POST /node/leave", problem.clone());
        let refused = server.run(&["node", "leave"]).await;
        assert_eq!(refused.code, i32::from(code.exit_code()), "{refused:?}");
        assert_eq!(refused.stderr, expected);
        server.node.respond("POST /node/leave", ());
        let failure = finished_operation("failed", Some(problem));
        server.node.respond(OPERATION, failure);
        let failed = server.run(&["node", "leave"]).await;
        assert_eq!(failed.code, i32::from(code.exit_code()), "{failed:?}");
        assert_eq!(
            (failed.stdout.as_str(), failed.stderr.as_str()),
            ("", expected)
        );
    }
    server.stop().await;
}

#[tokio::test]
async fn command_fails_if_node_forgets_the_operation() {
    let server = ScriptedServer::start().await;
    // The script has no operations, so the node reports none when polled.
    let output = server.run(&["node", "leave"]).await;
    assert_eq!(output.code, 75, "{output:?}");
    assert!(
        output.stderr.contains("it may have restarted"),
        "{output:?}"
    );
    server.stop().await;
}

#[tokio::test]
async fn join_cancelled_by_a_leave_fails() {
    let server = ScriptedServer::start().await;
    // The node reports only its latest operation, and a leave replaces a running join. The join
    // command must treat this result as a failure, and the leave command as a success.
    let mut cancellation = finished_operation("join cancelled", None);
    cancellation.kind = OperationKind::Leave;
    let operations = [
        running_operation("requesting admission", None),
        cancellation,
    ];
    server.node.respond_in_turn(OPERATION, operations);
    let args = ["node", "join", "--core", "core1@127.0.0.1"];
    let output = server.run(&args).await;
    assert_eq!(output.code, 75, "{output:?}");
    assert!(
        output.stderr.contains("the join was cancelled"),
        "{output:?}"
    );
    let output = server.run(&["node", "leave"]).await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "join cancelled\n"),
        "{output:?}"
    );
    server.stop().await;
}

#[tokio::test]
async fn ctrl_c_leaves_the_operation_running() {
    let server = ScriptedServer::start().await;
    server
        .node
        .respond(OPERATION, running_operation("learner", Some(1)));
    let mut command = server.command(&["node", "leave"]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let (code, stderr) = spawn_blocking(move || {
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        stdout.read_line(&mut line).unwrap();
        assert_eq!(line, "learner\n");
        signal(child.id(), Signal::INT);
        let mut stderr = String::new();
        child
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut stderr)
            .unwrap();
        (child.wait().unwrap().code(), stderr)
    })
    .await
    .unwrap();
    assert_eq!(code, Some(75), "{stderr}");
    assert!(
        stderr.starts_with("note: the leave continues in the background"),
        "{stderr}"
    );
    server.stop().await;
}

#[tokio::test]
async fn token_create_list_and_revoke() {
    let server = ScriptedServer::start().await;
    let expires = "2030-01-01T00:00:00Z";
    let new_tokens = ["core", "replicant"]
        .map(|role| json!({"id": "t1", "token": "hush", "role": role, "expires": expires}));
    server.node.respond_in_turn("POST /tokens", new_tokens);
    server.node.respond("GET /tokens", json!([]));
    let created = server
        .run(&["token", "create", "--role", "core", "--ttl", "30m"])
        .await;
    assert_eq!(
        (created.code, created.stdout.as_str()),
        (0, "hush\n"),
        "{created:?}"
    );
    assert!(
        created.stderr.contains("2030-01-01T00:00:00Z"),
        "{created:?}"
    );
    assert!(!created.stderr.contains("hush"), "{created:?}");
    let json = server
        .run(&["token", "create", "--role", "replicant", "--json"])
        .await;
    let json: serde_json::Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(
        (&json["token"], &json["role"]),
        (&"hush".into(), &"replicant".into())
    );
    let listed = server.run(&["token", "list"]).await;
    assert!(listed.stdout.starts_with("no tokens"), "{listed:?}");
    let listed = server.run(&["token", "list", "--json"]).await;
    assert_eq!(listed.stdout, "[]\n");
    let revoked = server.run(&["token", "revoke", "t1"]).await;
    assert_eq!(revoked.stdout, "revoked token t1\n");
    // The second token has the default lifetime of one day.
    let expected_calls = [
        r#"POST /tokens {"role":"core","ttl_s":1800}"#,
        r#"POST /tokens {"role":"replicant","ttl_s":86400}"#,
        "DELETE /tokens/t1",
    ];
    assert_eq!(server.node.changes(), expected_calls);
    server.stop().await;
}

#[tokio::test]
async fn init_force_leave_and_rotate_ca_print_results() {
    let server = ScriptedServer::start().await;
    server.node.respond(STATUS, status());
    for (args, stdout) in [
        (
            "node init",
            "core1@127.0.0.1 created cluster quorate (6f1c…)\n",
        ),
        (
            "cluster force-leave core2@h",
            "removed core2@h from the cluster\n",
        ),
        (
            "cluster rotate-ca",
            "CA rotation started: both CAs are trusted while nodes renew their certificates\n",
        ),
        (
            "cluster rotate-ca --finish",
            "CA rotation finished: only the new CA is trusted\n",
        ),
    ] {
        let output = server.run(&args.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (0, stdout),
            "{output:?}"
        );
    }
    let expected_calls = [
        "POST /node/init {}",
        r#"POST /cluster/force-leave {"name":"core2@h"}"#,
        "POST /cluster/ca/rotate {}",
        "POST /cluster/ca/finish {}",
    ];
    assert_eq!(server.node.changes(), expected_calls);
    server.stop().await;
}

#[tokio::test]
async fn closed_stdout_pipe_is_not_an_error() {
    let server = ScriptedServer::start().await;
    let event = HistoryEvent {
        revision: 1,
        time: "2030-01-01T00:00:00Z".to_owned(),
        event: "x".repeat(1_000),
        by: None,
    };
    server
        .node
        .respond("GET /cluster/history", vec![event; 1_000]);
    let mut command = server.command(&["cluster", "history", "--limit", "1000"]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let (code, stderr) = spawn_blocking(move || {
        // Read a little and close the pipe, as `head -1` does. The 1 MB of output exceeds the pipe
        // buffer, so a write fails.
        let mut first_bytes = [0_u8; 8];
        child
            .stdout
            .take()
            .unwrap()
            .read_exact(&mut first_bytes)
            .unwrap();
        let mut stderr = String::new();
        child
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut stderr)
            .unwrap();
        (child.wait().unwrap().code(), stderr)
    })
    .await
    .unwrap();
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    server.stop().await;
}

#[tokio::test]
async fn watch_prints_status_only_when_it_changes() {
    let server = ScriptedServer::start().await;
    server.node.respond(STATUS, status());
    let mut command = server.command(&["cluster", "status", "--watch"]);
    command.stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let (first_table, reader) = spawn_blocking(move || {
        let mut text = String::new();
        // The table has a summary line, a header and two nodes.
        for _ in 0..4 {
            stdout.read_line(&mut text).unwrap();
        }
        (text, stdout)
    })
    .await
    .unwrap();
    assert!(
        first_table.starts_with("CLUSTER quorate") && first_table.contains("leader"),
        "{first_table}"
    );
    // Leave the status unchanged for longer than the refresh interval, then change it.
    tokio::time::sleep(std::time::Duration::from_millis(2_500)).await;
    let mut leaderless = status();
    leaderless.leader = None;
    server.node.respond(STATUS, leaderless);
    let second_table = spawn_blocking(move || {
        let lines = reader.lines().take(2).map(Result::unwrap);
        lines.collect::<Vec<_>>()
    });
    let second_table = second_table.await.unwrap();
    assert_eq!(
        second_table,
        ["", "CLUSTER quorate (6f1c…)   QUORUM 2/2   LEADER -"]
    );
    child.kill().unwrap();
    child.wait().unwrap();
    server.stop().await;
}
