//! End-to-end tests of the `jepsen` fault-injection harness, run through its command line. Its exit
//! codes are 0 (valid), 1 (invalid), 2 (inconclusive), 254 (usage error) and 255 (failed or
//! interrupted).
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Returns the path of the broker binary, which `cargo test --workspace` has built for the `node`
/// crate's tests. Letting the harness build its own would compile the broker again with different
/// features.
fn quorate_binary() -> PathBuf {
    let path = Path::new(env!("CARGO_BIN_EXE_jepsen")).with_file_name("quorate");
    assert!(
        path.exists(),
        "{} is missing: run the tests with --workspace",
        path.display()
    );
    path
}

fn jepsen_command(dir: &Path, args: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jepsen"));
    // Use a private TMPDIR, so that tests can check for leftover temporary files.
    command
        .args(args.split(' '))
        .current_dir(dir)
        .env("TMPDIR", dir.join("tmp"));
    if args.starts_with("run ") && !args.contains("--binary") {
        command.arg("--binary").arg(quorate_binary());
    }
    fs::create_dir_all(dir.join("tmp")).unwrap();
    command
}

/// Runs `jepsen` in `dir` and returns its exit code and combined output.
fn run(dir: &Path, args: &str) -> (i32, String) {
    let output = jepsen_command(dir, args).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Asserts that a run violated no property, except perhaps availability. That one depends on the
/// speed of the machine, so the simulator and `.ci/full harness` check it. Other tests may also
/// starve the machine, which is the only reason for which the run may be inconclusive.
#[track_caller]
fn assert_safe(code: i32, output: &str) {
    let violated: Vec<&str> = output
        .lines()
        .filter(|line| line.contains("VIOLATED"))
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    let is_valid = code == 0 && violated.is_empty();
    let is_only_slow = code == 1 && violated == ["availability"];
    let reasons: Vec<&str> = output.lines().filter(|line| line.ends_with('.')).collect();
    let is_only_starved =
        code == 2 && matches!(reasons[..], [reason] if reason.contains("starved"));
    assert!(is_valid || is_only_slow || is_only_starved, "{output}");
}

fn only_subdirectory(dir: &Path) -> PathBuf {
    let mut entries = fs::read_dir(dir).unwrap();
    let path = entries.next().unwrap().unwrap().path();
    assert!(entries.next().is_none());
    path
}

fn wait_for<T>(failure: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "{failure}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Counts the processes whose command line contains `pattern`.
fn count_processes(pattern: &str) -> usize {
    let entries = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    let command_lines = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    command_lines
        .filter(|line| String::from_utf8_lossy(line).contains(pattern))
        .count()
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn run_with_killed_replicant_is_valid_and_can_be_rechecked() {
    let dir = tempfile::tempdir().unwrap();
    // The rate is low so that a busy machine still completes enough operations for a verdict.
    let args =
        "run --workload qos --nemesis kill --time 9 --clients 6 --rate 30 --seed 2 --tier process";
    let (code, output) = run(dir.path(), args);
    assert_safe(code, &output);
    let run_dir = only_subdirectory(&dir.path().join("results"));
    let report = fs::read_to_string(run_dir.join("report.html")).unwrap();
    assert_eq!(report.contains("no violations found"), code == 0);
    assert!(report.contains("untested") && report.contains("Over the limit"));
    assert!(report.contains("/quorate</code>"));
    assert!(report.contains(concat!("quorate ", env!("CARGO_PKG_VERSION"))));
    assert_eq!(report.contains("(debug build)"), cfg!(debug_assertions));
    assert!(run_dir.join("nodes/core1.log").exists() && run_dir.join("rate.svg").exists());
    let (recheck_code, output) = run(dir.path(), &format!("check {}", run_dir.display()));
    assert_eq!(recheck_code, code, "{output}");

    // Without its deliveries, the same history must be reported as message loss.
    let history = run_dir.join("history.jsonl");
    let text = fs::read_to_string(&history).unwrap();
    let without_deliveries: Vec<&str> = text
        .lines()
        .filter(|line| !line.contains("{\"received\":{"))
        .collect();
    fs::write(&history, without_deliveries.join("\n") + "\n").unwrap();
    let (code, output) = run(dir.path(), &format!("check {}", run_dir.display()));
    assert_eq!(code, 1, "{output}");
    let verdict = fs::read_to_string(run_dir.join("verdict.json")).unwrap();
    assert!(verdict.contains("never received"), "{output}");
}

#[test]
fn run_with_mqtt_3_tls_and_both_roles_is_valid_and_reports_overrides() {
    let dir = tempfile::tempdir().unwrap();
    let args = "run --workload session --nemesis none --time 5 --clients 16 --rate 20 --seed 1 \
                --cores 1 --replicants 2 --mqtt3 --tls --both-roles --set mqtt.max_inflight=7 \
                --tier process";
    let (code, output) = run(dir.path(), args);
    assert_safe(code, &output);
    assert!(output.contains("mqtt.max_inflight=7"), "{output}");
    let run_dir = only_subdirectory(&dir.path().join("results"));
    let report = fs::read_to_string(run_dir.join("report.html")).unwrap();
    assert!(report.contains("mqtt.max_inflight=7"));
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn interrupted_run_keeps_history_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = jepsen_command(
        dir.path(),
        "run --workload qos --nemesis pause --time 600 --rate 10 --seed 1 --tier process",
    );
    let mut child = command.stderr(Stdio::null()).spawn().unwrap();
    let results = dir.path().join("results");
    let run_dir = wait_for("the cluster did not start", || {
        // The default cluster has six nodes.
        let is_up = results.exists() && count_processes(dir.path().to_str().unwrap()) >= 6;
        is_up.then(|| only_subdirectory(&results))
    });
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let status = wait_for("the harness did not exit after SIGINT", || {
        child.try_wait().unwrap()
    });
    assert_eq!(status.code(), Some(255));
    assert_eq!(count_processes(dir.path().to_str().unwrap()), 0);
    assert_eq!(fs::read_dir(dir.path().join("tmp")).unwrap().count(), 0);
    let (code, output) = run(dir.path(), &format!("check {}", run_dir.display()));
    assert_eq!(code, 2, "{output}");
    assert!(output.contains("aborted before it finished"), "{output}");
}

#[test]
fn invalid_arguments_give_distinct_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    for (args, expected_code, expected) in [
        ("run --workload quos", 254, "'qos'"),
        ("run --cores 0", 254, "1..=7"),
        ("run --set mqtt.max_inflight", 254, "KEY=VALUE"),
        ("check nowhere", 255, "cannot read nowhere"),
        (
            "run --mutant DropMessages --seed 1 --tier process",
            255,
            "testing/mutants/build",
        ),
        ("run --binary nowhere", 255, "cannot run"),
        ("mutants --binary /bin/true", 255, "not a quorate binary"),
        ("--help", 0, "Exit codes"),
    ] {
        let (code, output) = run(dir.path(), args);
        assert_eq!(code, expected_code, "{args}: {output}");
        assert!(output.contains(expected), "{args}: {output}");
    }
}
