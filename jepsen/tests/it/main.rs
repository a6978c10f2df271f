//! End-to-end tests of the harness's command line.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Far longer than anything takes here.
const PATIENCE: Duration = Duration::from_secs(180);

/// The binary that `cargo test --workspace` has built for the `node` crate's tests. Letting the
/// harness build its own would compile the server again with different features.
fn quorate() -> PathBuf {
    let path = Path::new(env!("CARGO_BIN_EXE_jepsen")).with_file_name("quorate");
    assert!(
        path.exists(),
        "{} is missing: run the tests with --workspace",
        path.display()
    );
    path
}

fn jepsen(dir: &Path, words: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jepsen"));
    // The temporary files of a run are looked for.
    command
        .args(words.split(' '))
        .current_dir(dir)
        .env("TMPDIR", dir.join("tmp"));
    if words.starts_with("run ") && !words.contains("--binary") {
        command.arg("--binary").arg(quorate());
    }
    fs::create_dir_all(dir.join("tmp")).unwrap();
    command
}

fn run(dir: &Path, words: &str) -> (i32, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = jepsen(dir, words).output().unwrap();
    let said = [stdout, stderr]
        .map(|said| String::from_utf8(said).unwrap())
        .concat();
    (status.code().unwrap(), said)
}

fn only_folder(dir: &Path) -> PathBuf {
    let mut folders = fs::read_dir(dir).unwrap();
    let folder = folders.next().unwrap().unwrap().path();
    assert!(folders.next().is_none());
    folder
}

/// The processes that have this word in their command line.
fn processes(word: &str) -> usize {
    let all = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    let lines = all.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    lines
        .filter(|line| String::from_utf8_lossy(line).contains(word))
        .count()
}

#[test]
fn a_killed_replicant_breaks_no_promise_and_the_history_can_be_judged_again() {
    let dir = tempfile::tempdir().unwrap();
    // The rate is low so that a busy machine still completes enough operations for a verdict.
    let words =
        "run --workload qos --nemesis kill --time 9 --clients 6 --rate 30 --seed 2 --tier process";
    let (code, said) = run(dir.path(), words);
    assert_eq!(code, 0, "{said}");
    let folder = only_folder(&dir.path().join("results"));
    let report = fs::read_to_string(folder.join("report.html")).unwrap();
    assert!(report.contains("no promise was broken"));
    assert!(report.contains("/quorate</code>"));
    assert!(report.contains(concat!("quorate ", env!("CARGO_PKG_VERSION"))));
    assert_eq!(report.contains("(debug build)"), cfg!(debug_assertions));
    assert!(folder.join("nodes/core1.log").exists() && folder.join("rate.svg").exists());
    let (code, said) = run(dir.path(), &format!("check {}", folder.display()));
    assert_eq!(code, 0, "{said}");

    // Without its deliveries, the same history must be reported as message loss.
    let history = folder.join("history.jsonl");
    let text = fs::read_to_string(&history).unwrap();
    let rest: Vec<&str> = text
        .lines()
        .filter(|line| !line.contains("{\"received\":{"))
        .collect();
    fs::write(&history, rest.join("\n") + "\n").unwrap();
    let (code, said) = run(dir.path(), &format!("check {}", folder.display()));
    assert_eq!(code, 1, "{said}");
    let verdict = fs::read_to_string(folder.join("verdict.json")).unwrap();
    assert!(verdict.contains("and never got"), "{said}");
}

#[test]
fn an_interrupted_run_leaves_its_history_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = jepsen(
        dir.path(),
        "run --nemesis pause --time 600 --rate 10 --seed 1 --tier process",
    );
    let child: Child = command.stderr(Stdio::null()).spawn().unwrap();
    let pid = Pid::from_child(&child);
    let mut child = child;
    let end = Instant::now() + PATIENCE;
    let folder = loop {
        let results = dir.path().join("results");
        if results.exists() && processes(dir.path().to_str().unwrap()) >= 6 {
            break only_folder(&results);
        }
        assert!(Instant::now() < end, "no cluster is started");
        std::thread::sleep(Duration::from_millis(100));
    };
    kill_process(pid, Signal::INT).unwrap();
    let end = Instant::now() + PATIENCE;
    let status = loop {
        match child.try_wait().unwrap() {
            Some(status) => break status,
            None => assert!(Instant::now() < end, "it goes on"),
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    assert_eq!(status.code(), Some(255));
    assert_eq!(processes(dir.path().to_str().unwrap()), 0);
    assert_eq!(fs::read_dir(dir.path().join("tmp")).unwrap().count(), 0);
    let (code, said) = run(dir.path(), &format!("check {}", folder.display()));
    assert_eq!(code, 2, "{said}");
    assert!(said.contains("given up before its end"), "{said}");
}

#[test]
fn what_makes_no_sense_is_refused_with_a_code_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    for (words, code, expected) in [
        ("run --workload quos", 254, "'qos'"),
        ("run --cores 0", 254, "1..=7"),
        ("check nowhere", 255, "can't read nowhere"),
        (
            "run --plant Lossing --seed 1 --tier process",
            255,
            "unknown mutant Lossing",
        ),
        ("run --binary nowhere", 255, "cannot run"),
        ("mutants --binary /bin/true", 255, "not a quorate binary"),
        ("--help", 0, "Exit codes"),
    ] {
        let (found, said) = run(dir.path(), words);
        assert_eq!(found, code, "{words}: {said}");
        assert!(said.contains(expected), "{words}: {said}");
    }
}
