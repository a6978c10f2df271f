//! Tests the `quorate config` subcommands (`check`, `show`, `example` and `user`) by running the
//! binary. Exit code 64 is a usage error, and 78 a configuration error.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::common::{quorate, run, run_to_exit};

fn lines(text: &str) -> Vec<&str> {
    text.lines().collect()
}

#[test]
fn check_accepts_default_config() {
    let output = run(&["config", "check"]);
    assert_eq!(output.stdout, "configuration ok\n", "{output:?}");
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
}

/// If these files were not validated with the configuration, a node would fail on them only after
/// it had formed a cluster.
#[test]
fn check_rejects_invalid_users_and_certificate_files() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = |name: &str| temp_dir.path().join(name).display().to_string();
    fs::write(path("users"), "alice\n").unwrap();
    fs::write(path("pem"), "no PEM\n").unwrap();
    let users = format!("auth.scram_users={}", path("users"));
    let cert = format!("listeners.tls.a.cert={}", path("pem"));
    let key = format!("listeners.tls.a.key={}", path("pem"));
    for (settings, hint) in [
        (vec![users.as_str()], "quorate config user"),
        (vec![&cert, &key], "listeners.tls.a.cert"),
    ] {
        let set_flags = settings.into_iter().flat_map(|setting| ["--set", setting]);
        let args: Vec<&str> = ["config", "check"].into_iter().chain(set_flags).collect();
        let output = run(&args);
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (78, ""),
            "{output:?}"
        );
        assert!(output.stderr.contains(hint), "{output:?}");
    }
}

#[test]
fn user_prints_a_valid_users_file_entry() {
    let temp_dir = tempfile::tempdir().unwrap();
    let command = quorate(&["config", "user", "alice"]);
    // The password is the first line of stdin.
    let output = run_to_exit(command, "wonderland\nnot this\n");
    assert_eq!(output.code, 0, "{output:?}");
    let entry = output.stdout;
    assert!(
        entry.starts_with("alice:") && entry.ends_with('\n'),
        "{entry}"
    );
    let file = temp_dir.path().join("users");
    fs::write(&file, &entry).unwrap();
    let users = format!("auth.scram_users={}", file.display());
    assert_eq!(run(&["config", "check", "--set", &users]).code, 0);
    // A colon ends the user name in the file, so a name must not contain one.
    let output = run(&["config", "user", "a:b"]);
    assert_eq!(output.code, 64, "{output:?}");
}

#[test]
fn check_reports_all_errors_at_once() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("q.toml");
    fs::write(&file, "[node]\nnmae = \"core1@h\"\n").unwrap();
    let file = file.display().to_string();
    let args = ["config", "check", "-c", &file, "--set", "log.level=inof"];
    let output = run(&args);
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (78, ""),
        "{output:?}"
    );
    // Each typo gets an error and a hint that suggests the correct spelling. `:2` is the line
    // number in the file.
    let stderr_lines = lines(&output.stderr);
    let prefixes: Vec<_> = stderr_lines
        .iter()
        .map(|line| line.split(' ').next().unwrap())
        .collect();
    assert_eq!(
        prefixes,
        ["error:", "hint:", "error:", "hint:"],
        "{output:?}"
    );
    assert!(
        stderr_lines[0].contains("nmae") && stderr_lines[0].contains(":2"),
        "{output:?}"
    );
    assert!(stderr_lines[1].contains("node.name"), "{output:?}");
    assert!(stderr_lines[2].contains("log.level"), "{output:?}");
    assert!(stderr_lines[3].contains("info"), "{output:?}");
}

#[test]
fn check_prints_warning_but_succeeds() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("q.toml");
    // The cookie is the secret that admits nodes to the cluster, so keeping it in a world-readable
    // file causes a warning. The warning must not reveal the cookie.
    fs::write(&file, format!("[node]\ncookie = \"{}\"\n", "5e".repeat(32))).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    let file = file.display().to_string();
    let output = run(&["config", "check", "-c", &file]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(output.stdout, "configuration ok\n");
    assert!(output.stderr.starts_with("warning: "), "{output:?}");
    assert!(!output.stderr.contains("5e5e"), "{output:?}");
}

#[test]
fn flags_override_environment() {
    // `--origin` adds a comment to each value that says where it was set.
    let mut command = quorate(&["config", "show", "--origin"]);
    command.args(["--set", "node.name=core9@127.0.0.1", "--dir", "/d"]);
    command.env("QUORATE_NODE__NAME", "core1@127.0.0.1");
    command.env("QUORATE_NODE__ROLES", "core");
    let output = run_to_exit(command, "");
    assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
    for line in [
        "name = \"core9@127.0.0.1\"  # --set node.name",
        "roles = [\"core\"]  # env QUORATE_NODE__ROLES",
        "data_dir = \"/d\"  # --set node.data_dir",
    ] {
        assert!(lines(&output.stdout).contains(&line), "{line}: {output:?}");
    }
    let without_origin = run(&["config", "show"]);
    assert!(!without_origin.stdout.contains('#'), "{without_origin:?}");
}

#[test]
fn example_defaults_to_a_valid_single_node_config() {
    let single = run(&["config", "example"]);
    assert_eq!(single.code, 0, "{single:?}");
    for kind in ["core", "replicant", "single"] {
        let output = run(&["config", "example", kind]);
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
        assert_eq!(output.stdout == single.stdout, kind == "single");
    }
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("q.toml");
    fs::write(&file, single.stdout).unwrap();
    let file = file.display().to_string();
    let check_output = run(&["config", "check", "-c", &file]);
    assert_eq!(
        check_output.stdout, "configuration ok\n",
        "{check_output:?}"
    );
}
