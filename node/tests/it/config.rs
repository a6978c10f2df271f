//! Tests the `quorate config` subcommands: `check`, `show`, `example`, `import` and `hash-password`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use tempfile::TempDir;

use crate::support::assertions::{EXIT_CONFIG, EXIT_USAGE, assert_contains};
use crate::support::command::{quorate, run, run_to_exit};

/// Returns the path of the new file.
fn write_file(dir: &TempDir, name: &str, content: &str) -> String {
    let path = dir.path().join(name);
    fs::write(&path, content).unwrap();
    path.display().to_string()
}

#[test]
fn check_accepts_default_config() {
    let output = run(&["config", "check"]);
    assert_eq!(output.expect_quiet_success(), "configuration ok\n");
}

/// If these files were not validated with the configuration, a node would fail on them only after
/// it had formed a cluster.
#[test]
fn check_rejects_invalid_key_and_certificate_files() {
    let temp_dir = tempfile::tempdir().unwrap();
    let pem = write_file(&temp_dir, "pem", "no PEM\n");
    let jwt_key = format!("auth.jwt.public_key={pem}");
    let cert = format!("listeners.tls.a.cert={pem}");
    let key = format!("listeners.tls.a.key={pem}");
    for (settings, hint) in [
        (vec![jwt_key.as_str()], "auth.jwt.public_key"),
        (
            vec!["auth.http.url=http://a/${user}"],
            "unknown placeholder",
        ),
        (vec!["auth.scram_users=users"], "quorate user add"),
        (vec![&cert, &key], "listeners.tls.a.cert"),
    ] {
        let set_flags = settings.into_iter().flat_map(|setting| ["--set", setting]);
        let args: Vec<&str> = ["config", "check"].into_iter().chain(set_flags).collect();
        assert_contains(run(&args).expect_failure(EXIT_CONFIG), hint);
    }
}

#[test]
fn hash_password_prints_a_hash_of_the_first_line() {
    let hash_password = |input| run_to_exit(quorate(&["config", "hash-password"]), input);
    let output = hash_password("wonderland\nnot this\n");
    let hash = quorate_auth::password::parse(output.expect_success().trim_end()).unwrap();
    assert!(quorate_auth::password::verify(&hash, b"wonderland"));
    let output = hash_password("\n");
    assert_eq!(output.code, EXIT_USAGE, "{output:?}");
}

#[test]
fn check_reports_all_errors_at_once() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = write_file(&temp_dir, "q.toml", "[node]\nnmae = \"core1@h\"\n");
    let args = ["config", "check", "-c", &file, "--set", "log.level=inof"];
    let output = run(&args);
    // Each typo gets an error and a hint that suggests the correct spelling. `:2` is the line
    // number in the file.
    let expected = [
        ("error: ", "nmae"),
        ("hint: ", "node.name"),
        ("error: ", "log.level"),
        ("hint: ", "info"),
    ];
    let lines: Vec<_> = output.expect_failure(EXIT_CONFIG).lines().collect();
    assert_eq!(lines.len(), expected.len(), "{output:?}");
    for (line, (prefix, part)) in lines.iter().zip(expected) {
        assert!(line.starts_with(prefix) && line.contains(part), "{line}");
    }
    assert_contains(lines[0], ":2");
}

#[test]
fn check_prints_warning_but_succeeds() {
    let temp_dir = tempfile::tempdir().unwrap();
    // A cookie in a world-readable file causes a warning, which must not reveal the cookie.
    let content = format!("[node]\ncookie = \"{}\"\n", "5e".repeat(32));
    let file = write_file(&temp_dir, "q.toml", &content);
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    let output = run(&["config", "check", "-c", &file]);
    assert_eq!(output.expect_success(), "configuration ok\n");
    assert!(output.stderr.starts_with("warning: "), "{output:?}");
    assert!(!output.stderr.contains("5e5e"), "{output:?}");
}

#[test]
fn flags_override_environment() {
    let mut command = quorate(&["config", "show", "--origin"]);
    command.args(["--set", "node.name=core9@127.0.0.1", "--dir", "/d"]);
    command.env("QUORATE_NODE__NAME", "core1@127.0.0.1");
    command.env("QUORATE_NODE__ROLES", "core");
    let output = run_to_exit(command, "");
    let lines: Vec<_> = output.expect_quiet_success().lines().collect();
    for line in [
        "name = \"core9@127.0.0.1\"  # --set node.name",
        "roles = [\"core\"]  # env QUORATE_NODE__ROLES",
        "data_dir = \"/d\"  # --set node.data_dir",
    ] {
        assert!(lines.contains(&line), "{line}: {output:?}");
    }
    let without_origin = run(&["config", "show"]);
    assert!(!without_origin.stdout.contains('#'), "{without_origin:?}");
}

#[test]
fn example_defaults_to_a_valid_single_node_config() {
    let single = run(&["config", "example"]);
    let single = single.expect_success();
    for kind in ["core", "replicant", "single"] {
        let output = run(&["config", "example", kind]);
        assert_eq!(output.expect_quiet_success() == single, kind == "single");
    }
    let temp_dir = tempfile::tempdir().unwrap();
    let file = write_file(&temp_dir, "q.toml", single);
    let output = run(&["config", "check", "-c", &file]);
    assert_eq!(output.stdout, "configuration ok\n", "{output:?}");
}

#[test]
fn import_writes_private_files_and_replaces_them_only_with_force() {
    let dir = tempfile::tempdir().unwrap();
    write_file(&dir, "mosquitto.conf", "acl_file acl\npid_file pid\n");
    write_file(&dir, "acl", "topic old\n");
    let import = |flags: &[&str]| {
        let mut command = quorate(&["config", "import", "--format", "mosquitto"]);
        command.arg("mosquitto.conf").args(flags);
        command.current_dir(dir.path());
        run_to_exit(command, "")
    };
    let output = import(&[]);
    assert_contains(&output.stderr, "mosquitto.conf:2: pid_file: not converted");
    let config = write_file(&dir, "quorate.toml", output.expect_success());
    run(&["config", "check", "--config", &config]).expect_quiet_success();
    let access_file = dir.path().join("quorate-access.toml");
    let mode = fs::metadata(&access_file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    import(&[]).expect_success();

    write_file(&dir, "acl", "topic new\n");
    assert_contains(import(&[]).expect_failure(EXIT_USAGE), "--force");
    assert_contains(&fs::read_to_string(&access_file).unwrap(), "old");
    import(&["--force"]).expect_success();
    assert_contains(&fs::read_to_string(&access_file).unwrap(), "new");
}

#[test]
fn failed_import_does_not_leave_a_valid_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let source = write_file(&dir, "mosquitto.conf", "listener none\n");
    let config = write_file(&dir, "quorate.toml", "");
    let mut command = quorate(&["config", "import", "--format", "mosquitto", &source]);
    command.stdout(fs::File::create(&config).unwrap());
    assert_eq!(command.output().unwrap().status.code(), Some(EXIT_CONFIG));
    run(&["config", "check", "--config", &config]).expect_failure(EXIT_CONFIG);
}
