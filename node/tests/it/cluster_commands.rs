//! Tests the output, exit codes and admin API requests of `quorate cluster`, `node` and `token`
//! against a fake node.

use std::io::{self, BufRead, BufReader, Read};
use std::process::{Child, ChildStdout, Stdio};

use quorate_admin::api::{
    ClusterStatus, Code, HistoryEvent, NodeState, NodeStatus, Operation, OperationKind,
    OperationResult, Phase, Problem, Quorum, ThisNode,
};
use rustix::process::Signal;
use serde_json::json;

use crate::support::assertions::{EXIT_TRY_AGAIN, EXIT_UNAVAILABLE, assert_contains};
use crate::support::command::{run_to_exit, signal, words};
use crate::support::scripted_node::ScriptedNode;

const STATUS: &str = "GET /cluster/status";
/// A join or leave runs in the background on the node, and the command polls this endpoint.
const OPERATION: &str = "GET /node/operation";

/// A healthy cluster of two cores.
fn status() -> ClusterStatus {
    let node = |name: &str, state| NodeStatus {
        name: name.to_owned(),
        id: "1".to_owned(),
        roles: vec!["core".to_owned()],
        zone: None,
        state,
        suspended: false,
        revision: Some(42),
        lag: Some(0),
        clients: None,
        problems: Vec::new(),
        version: "0.1.0".to_owned(),
        address: "127.0.0.1:4370".to_owned(),
        disk_alarm: None,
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
        survives: None,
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

/// A join that has replicated `done` Raft log entries, out of an arbitrary total.
fn running_operation(step: &str, done: Option<u64>) -> Operation {
    Operation {
        kind: OperationKind::Join,
        step: step.to_owned(),
        done,
        total: done.map(|_| 3_400),
        last_error: None,
        finished: None,
    }
}

fn finished_operation(message: &str, error: Option<Problem>) -> Operation {
    let mut operation = running_operation("done", None);
    operation.finished = Some(OperationResult {
        ok: error.is_none(),
        message: message.to_owned(),
        error,
    });
    operation
}

fn spawn(node: &ScriptedNode, line: &str) -> (Child, BufReader<ChildStdout>) {
    let mut command = node.command(&words(line));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let stdout = BufReader::new(child.stdout.take().unwrap());
    (child, stdout)
}

fn code_and_stderr(child: Child) -> (Option<i32>, String) {
    let output = child.wait_with_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    (output.status.code(), stderr)
}

#[test]
fn status_prints_table_or_json() {
    let node = ScriptedNode::start();
    node.respond(STATUS, status());
    let table = node.cli("cluster status");
    let expected = "\
CLUSTER quorate (6f1c…)   QUORUM 2/2   LEADER core1@127.0.0.1
NODE             ROLES  STATE     REVISION  LAG  CLIENTS  VERSION
core1@127.0.0.1  core   leader          42    0        -  0.1.0
core2@127.0.0.1  core   follower        42    0        -  0.1.0
";
    assert_eq!(table.expect_quiet_success(), expected);
    let json = node.cli("cluster status --json");
    let parsed: ClusterStatus = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(parsed, status());
}

#[test]
fn piped_output_is_coloured_only_when_forced() {
    let node = ScriptedNode::start();
    node.respond(STATUS, status());
    for (choice, coloured) in [("auto", false), ("always", true), ("never", false)] {
        let output = node.cli(&format!("cluster status --color {choice}"));
        assert_eq!(output.stdout.contains('\u{1b}'), coloured, "{output:?}");
    }
}

#[test]
fn stale_status_warns_but_succeeds() {
    let node = ScriptedNode::start();
    let mut stale = status();
    stale.stale = true;
    stale.quorum.alive = 1;
    node.respond(STATUS, stale);
    let output = node.cli("cluster status");
    let summary = output.expect_success().lines().next().unwrap();
    assert!(summary.ends_with("STALE"), "{output:?}");
    let warning = "warning: no quorum, so this status may be stale";
    assert!(output.stderr.starts_with(warning), "{output:?}");
}

#[test]
fn status_without_cluster_suggests_init() {
    let node = ScriptedNode::start();
    let mut idle = status();
    idle.nodes.clear();
    idle.this_node.phase = Phase::Idle;
    node.respond(STATUS, idle);
    let output = node.cli("cluster status");
    assert_contains(&output.stdout, "quorate node init");
}

#[test]
fn join_prints_one_line_per_step() {
    let node = ScriptedNode::start();
    let operations = [
        running_operation("learner", Some(0)),
        running_operation("learner", Some(1_200)),
        running_operation("voter", None),
        finished_operation("core2@127.0.0.1 is a core of quorate", None),
    ];
    node.respond_in_turn(OPERATION, operations);
    let arguments = words("node join --core core1@127.0.0.1:4370 --token - --wipe");
    let output = run_to_exit(node.command(&arguments), "hush\n");
    assert_eq!(
        output.expect_quiet_success(),
        "learner\nvoter\ncore2@127.0.0.1 is a core of quorate\n"
    );
    assert_eq!(
        node.changes(),
        [r#"POST /node/join {"core":"core1@127.0.0.1:4370","token":"hush","wipe":true}"#]
    );
}

#[test]
fn join_reads_token_from_environment() {
    let node = ScriptedNode::start();
    node.respond(OPERATION, finished_operation("joined", None));
    let mut command = node.command(&words("node join --core core1@127.0.0.1"));
    command.env("QUORATE_TOKEN", "hush");
    assert_eq!(run_to_exit(command, "").expect_success(), "joined\n");
    assert_eq!(
        node.changes(),
        [r#"POST /node/join {"core":"core1@127.0.0.1","token":"hush","wipe":false}"#]
    );
}

#[test]
fn api_errors_map_to_exit_codes() {
    let node = ScriptedNode::start();
    for code in Code::ALL {
        let problem = Problem::new(code, "it can't\nbe done").with_hint("do that first");
        let expected = "error: it can't be done\nhint: do that first\n";
        // The error is reported the same way whether the request is refused or the operation fails
        // later.
        node.fail("POST /node/leave", problem.clone());
        let refused = node.cli("node leave");
        assert_eq!(refused.code, i32::from(code.exit_code()), "{refused:?}");
        assert_eq!(refused.stderr, expected);
        node.respond("POST /node/leave", ());
        let failure = finished_operation("failed", Some(problem));
        node.respond(OPERATION, failure);
        let failed = node.cli("node leave");
        assert_eq!(failed.expect_failure(code.exit_code().into()), expected);
    }
}

#[test]
fn command_fails_if_node_forgets_the_operation() {
    let node = ScriptedNode::start();
    // The script has no operations, so the node reports none when polled.
    let output = node.cli("node leave");
    assert_eq!(output.code, EXIT_TRY_AGAIN, "{output:?}");
    assert_contains(&output.stderr, "it may have restarted");
}

#[test]
fn join_cancelled_by_a_leave_fails() {
    let node = ScriptedNode::start();
    // The node reports only its latest operation, and a leave replaces a running join. The join
    // command must treat this result as a failure, and the leave command as a success.
    let mut cancellation = finished_operation("join cancelled", None);
    cancellation.kind = OperationKind::Leave;
    let operations = [
        running_operation("requesting admission", None),
        cancellation,
    ];
    node.respond_in_turn(OPERATION, operations);
    let output = node.cli("node join --core core1@127.0.0.1");
    assert_eq!(output.code, EXIT_TRY_AGAIN, "{output:?}");
    assert_contains(&output.stderr, "the join was cancelled");
    let output = node.cli("node leave");
    assert_eq!(output.expect_success(), "join cancelled\n");
}

#[test]
fn ctrl_c_leaves_the_operation_running() {
    let node = ScriptedNode::start();
    node.respond(OPERATION, running_operation("learner", Some(1)));
    let (child, mut stdout) = spawn(&node, "node leave");
    let mut line = String::new();
    stdout.read_line(&mut line).unwrap();
    assert_eq!(line, "learner\n");
    signal(child.id(), Signal::INT);
    let (code, stderr) = code_and_stderr(child);
    assert_eq!(code, Some(EXIT_TRY_AGAIN), "{stderr}");
    assert!(
        stderr.starts_with("note: the leave continues in the background"),
        "{stderr}"
    );
}

#[test]
fn token_create_list_and_revoke() {
    let node = ScriptedNode::start();
    let expires = "2030-01-01T00:00:00Z";
    let new_tokens = ["core", "replicant"]
        .map(|role| json!({"id": "t1", "token": "hush", "role": role, "expires": expires}));
    node.respond_in_turn("POST /tokens", new_tokens);
    node.respond("GET /tokens", json!([]));
    let created = node.cli("token create --role core --ttl 30m");
    assert_eq!(created.expect_success(), "hush\n");
    assert_contains(&created.stderr, "2030-01-01T00:00:00Z");
    assert!(!created.stderr.contains("hush"), "{created:?}");
    let json = node.cli("token create --role replicant --json");
    let json: serde_json::Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(
        (&json["token"], &json["role"]),
        (&"hush".into(), &"replicant".into())
    );
    let listed = node.cli("token list");
    assert!(listed.stdout.starts_with("no tokens"), "{listed:?}");
    let listed = node.cli("token list --json");
    assert_eq!(listed.stdout, "[]\n");
    let revoked = node.cli("token revoke t1");
    assert_eq!(revoked.stdout, "revoked token t1\n");
    // The second token has the default lifetime of one day.
    let expected_calls = [
        r#"POST /tokens {"role":"core","ttl_s":1800}"#,
        r#"POST /tokens {"role":"replicant","ttl_s":86400}"#,
        "DELETE /tokens/t1",
    ];
    assert_eq!(node.changes(), expected_calls);
}

#[test]
fn init_force_leave_and_rotate_ca_print_results() {
    let node = ScriptedNode::start();
    node.respond(STATUS, status());
    for (args, stdout) in [
        (
            "node init",
            "core1@127.0.0.1 created cluster quorate (6f1c…)\n",
        ),
        (
            "cluster force-leave core2@h --yes",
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
        assert_eq!(node.cli(args).expect_success(), stdout);
    }
    let expected_calls = [
        "POST /node/init {}",
        r#"POST /cluster/force-leave {"name":"core2@h"}"#,
        "POST /cluster/ca/rotate {}",
        "POST /cluster/ca/finish {}",
    ];
    assert_eq!(node.changes(), expected_calls);
}

#[test]
fn closed_stdout_pipe_is_not_an_error() {
    let node = ScriptedNode::start();
    let event = HistoryEvent {
        revision: 1,
        time: "2030-01-01T00:00:00Z".to_owned(),
        event: "x".repeat(1_000),
        by: None,
    };
    node.respond("GET /cluster/history", vec![event; 1_000]);
    let (child, mut stdout) = spawn(&node, "cluster history --limit 1000");
    // Read a little and close the pipe, as `head -1` does. The 1 MB of output exceeds the pipe
    // buffer, so a write fails.
    stdout.read_exact(&mut [0; 8]).unwrap();
    drop(stdout);
    assert_eq!(code_and_stderr(child), (Some(0), String::new()));
}

#[test]
fn closed_stdout_pipe_does_not_hide_a_failure() {
    let node = ScriptedNode::start();
    let metadata = json!({
        "shard": null,
        "verdict": "no_majority",
        "caught_up": ["core2@h"],
        "catching_up": [],
        "damaged": [],
        "absent": ["core3@h"],
    });
    let safety = json!({"verdict": "no_majority", "groups": [metadata]});
    node.respond("GET /node/safe-to-stop", safety);
    let drained = json!({"state": "drained", "clients": 0, "moved": 0});
    node.respond("POST /node/drain", drained);
    let unverified = json!({"cores": [], "unreachable": ["core3@h"]});
    node.respond("POST /cluster/scrub", &unverified);
    node.respond("GET /cluster/scrub", &unverified);
    for (line, error) in [
        ("node health --safe-to-stop", "not safe to stop"),
        ("node drain --catch-up-timeout 1m", "not safe to stop"),
        ("cluster scrub --now", "not all cores were verified"),
    ] {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let mut command = node.command(&words(line));
        command.stdout(writer).stderr(Stdio::piped());
        let (code, stderr) = code_and_stderr(command.spawn().unwrap());
        assert_eq!(code, Some(EXIT_UNAVAILABLE), "{line}");
        assert_contains(&stderr, error);
    }
}

#[test]
fn scrub_fails_if_a_core_responds_again_without_a_new_pass() {
    let responding = |completed_passes: u64| {
        let core = json!({
            "node": "core1@h",
            "is_running": false,
            "completed_passes": completed_passes,
            "completed_at": null,
            "verified_bytes": 0,
            "repairs": 0,
            "fetched_bytes": 0,
            "damaged_files": [],
            "unrepaired": [],
        });
        json!({"cores": [core], "unreachable": []})
    };
    let silent = || json!({"cores": [], "unreachable": ["core1@h"]});
    let node = ScriptedNode::start();
    for (before, later, code) in [
        (silent(), [responding(1), responding(1)], EXIT_UNAVAILABLE),
        (responding(1), [silent(), responding(1)], EXIT_UNAVAILABLE),
        (responding(1), [silent(), responding(2)], 0),
    ] {
        node.respond("POST /cluster/scrub", before);
        node.respond_in_turn("GET /cluster/scrub", later);
        let output = node.cli("cluster scrub --now");
        assert_eq!(output.code, code, "{output:?}");
    }
}

#[test]
fn watch_prints_status_only_when_it_changes() {
    let node = ScriptedNode::start();
    node.respond(STATUS, status());
    let (mut child, stdout) = spawn(&node, "cluster status --watch");
    let mut lines = stdout.lines().map(Result::unwrap);
    // The table has a summary line, a header and two nodes.
    let first_table: String = lines.by_ref().take(4).collect();
    assert!(
        first_table.starts_with("CLUSTER quorate") && first_table.contains("leader"),
        "{first_table}"
    );
    // Leave the status unchanged for longer than the refresh interval, then change it.
    std::thread::sleep(std::time::Duration::from_millis(2_500));
    let mut leaderless = status();
    leaderless.leader = None;
    node.respond(STATUS, leaderless);
    let second_table: Vec<_> = lines.by_ref().take(2).collect();
    assert_eq!(
        second_table,
        ["", "CLUSTER quorate (6f1c…)   QUORUM 2/2   LEADER -"]
    );
    child.kill().unwrap();
    child.wait().unwrap();
}
