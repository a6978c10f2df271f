//! Tests the CLI without a running node: usage errors (exit code 64), help, shell completions and
//! connection errors (exit code 69).

use crate::common::{CommandOutput, nonexistent_path, quorate, run, run_to_exit};

/// Asserts the exit code, an empty stdout, and that stderr is one `error:` line followed by one
/// `hint:` line (or none, if `hint` is empty).
fn assert_error(output: &CommandOutput, code: i32, error: &str, hint: &str) {
    let lines: Vec<_> = output.stderr.lines().collect();
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (code, ""),
        "{output:?}"
    );
    assert!(
        lines[0].starts_with("error: ") && lines[0].contains(error),
        "{output:?}"
    );
    assert_eq!(
        lines.len(),
        if hint.is_empty() { 1 } else { 2 },
        "{output:?}"
    );
    if !hint.is_empty() {
        assert!(
            lines[1].starts_with("hint: ") && lines[1].contains(hint),
            "{output:?}"
        );
    }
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
            "--admin https://h cluster status",
            "does not support HTTPS",
            "",
        ),
    ] {
        let arguments: Vec<_> = command_line.split(' ').collect();
        assert_error(&run(&arguments), 64, error, hint);
    }
}

#[test]
fn help_succeeds_only_when_requested() {
    for arguments in [&["--help"][..], &["node", "join", "--help"], &["--version"]] {
        let output = run(arguments);
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
    }
    for arguments in [&[][..], &["node"], &["cluster"]] {
        let output = run(arguments);
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (64, ""),
            "{output:?}"
        );
        assert!(output.stderr.contains("Usage: quorate"), "{output:?}");
    }
}

#[test]
fn help_hides_token_from_environment() {
    let mut command = quorate(&["node", "join", "--help"]);
    command.env("QUORATE_TOKEN", "s3cret");
    let output = run_to_exit(command, "");
    assert!(output.stdout.contains("QUORATE_TOKEN"), "{output:?}");
    assert!(!output.stdout.contains("s3cret"), "{output:?}");
}

#[test]
fn commands_fail_when_no_node_is_running() {
    let temp_dir = tempfile::tempdir().unwrap();
    // A data directory, named `absent`, that does not exist.
    let dir = nonexistent_path(temp_dir.path());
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
        let mut command = quorate(&command_line.split(' ').collect::<Vec<_>>());
        command.args(["--dir", &dir]);
        assert_error(
            &run_to_exit(command, ""),
            69,
            "absent/admin.sock",
            "quorate node start",
        );
    }
    let mut command = quorate(&["cluster", "status"]);
    command.env("QUORATE_NODE__DATA_DIR", &dir);
    assert_error(
        &run_to_exit(command, ""),
        69,
        "absent/admin.sock",
        "quorate node start",
    );
    let unreachable_output = run(&["--admin", "http://127.0.0.1:1", "cluster", "status"]);
    assert_error(&unreachable_output, 69, "http://127.0.0.1:1", "admin.bind");
}

#[test]
fn completions_are_generated_for_known_shells() {
    for shell in ["bash", "zsh", "fish"] {
        let output = run(&["completions", shell]);
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
        assert!(output.stdout.contains("force-leave"), "{shell}");
    }
    assert_error(&run(&["completions", "bahs"]), 64, "'bahs'", "`bash`");
}
