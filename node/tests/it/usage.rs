//! Tests the CLI without a running node: usage errors, help, shell completions and connection
//! errors.

use crate::support::assertions::{EXIT_UNAVAILABLE, EXIT_USAGE, assert_contains, assert_refused};
use crate::support::command::{CommandOutput, quorate, run, run_to_exit, words};

/// Asserts the exit code, an empty stdout, and that stderr is one `error:` line followed by one
/// `hint:` line (or none, if `hint` is empty).
fn assert_error(output: &CommandOutput, code: i32, error: &str, hint: &str) {
    assert_refused(output, code, &[error], hint);
    let lines: Vec<_> = output.expect_failure(code).lines().collect();
    assert!(lines[0].starts_with("error: "), "{output:?}");
    let expected_count = if hint.is_empty() { 1 } else { 2 };
    assert_eq!(lines.len(), expected_count, "{output:?}");
}

#[test]
fn usage_errors_exit_64_with_a_hint() {
    // Each row has the arguments and a part of the expected error and hint. Typos are deliberate.
    for (command_line, error, hint) in [
        ("clutser stauts", "'clutser'", "`quorate cluster status`"),
        ("status", "'status'", "`quorate cluster status`"),
        ("cluster status --jsn", "'--jsn'", "`--json`"),
        (
            "node join",
            "--core",
            "quorate node join --core NAME@HOST[:PORT]",
        ),
        (
            "node join --core 10.0.0.1",
            "the @ is missing",
            "NAME@HOST[:PORT]",
        ),
        ("node join --core c@h:port", "port", "NAME@HOST[:PORT]"),
        (
            "node join --core c@h --token=",
            "the token is empty",
            "quorate token create",
        ),
        ("completions bahs", "'bahs'", "`bash`"),
        ("token create", "--role", "quorate token create --help"),
        ("token create --role coer", "core, replicant", "`core`"),
        ("token create --role core --ttl 1", "30m, 24h or 7d", ""),
        ("token create --role core --ttl -1h", "30m, 24h or 7d", ""),
        (
            "token create --role core --ttl 1000d",
            "between 1s and 366d",
            "",
        ),
        ("token revoke a.b", "invalid token ID", "quorate token list"),
        (
            "cluster force-leave core1",
            "the @ is missing",
            "quorate cluster status",
        ),
        ("cluster history --limit 0", "1..=1000", ""),
        (
            "--admin ftp://h cluster status",
            "invalid admin address",
            "",
        ),
    ] {
        assert_error(&run(&words(command_line)), EXIT_USAGE, error, hint);
    }
}

#[test]
fn help_succeeds_only_when_requested() {
    for arguments in [&["--help"][..], &["node", "join", "--help"], &["--version"]] {
        run(arguments).expect_quiet_success();
    }
    for arguments in [&[][..], &["node"], &["cluster"]] {
        assert_contains(run(arguments).expect_failure(EXIT_USAGE), "Usage: quorate");
    }
}

#[test]
fn help_hides_token_from_environment() {
    let mut command = quorate(&["node", "join", "--help"]);
    command.env("QUORATE_TOKEN", "s3cret");
    let output = run_to_exit(command, "");
    assert_contains(&output.stdout, "QUORATE_TOKEN");
    assert!(!output.stdout.contains("s3cret"), "{output:?}");
}

#[test]
fn commands_fail_when_no_node_is_running() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path().join("absent");
    let assert_not_running = |command| {
        let output = run_to_exit(command, "");
        let hint = "quorate node start";
        assert_error(&output, EXIT_UNAVAILABLE, "absent/admin.sock", hint);
    };
    for command_line in [
        "cluster status",
        "cluster status --watch",
        "cluster history",
        "cluster force-leave core2@h",
        "cluster rotate-ca",
        "node init",
        "node join --core core1@h",
        "node leave",
        "token list",
        "token create --role core",
        "token revoke t1",
    ] {
        let mut command = quorate(&words(command_line));
        command.arg("--dir").arg(&dir);
        assert_not_running(command);
    }
    let mut command = quorate(&["cluster", "status"]);
    command.env("QUORATE_NODE__DATA_DIR", &dir);
    assert_not_running(command);
    let url = "http://127.0.0.1:1";
    let output = run(&["--admin", url, "cluster", "status"]);
    assert_error(&output, EXIT_UNAVAILABLE, url, "admin.bind");
}

#[test]
fn completions_are_generated_for_known_shells() {
    for shell in ["bash", "zsh", "fish"] {
        let output = run(&["completions", shell]);
        assert_contains(output.expect_quiet_success(), "force-leave");
    }
}
