//! `quorate dev`: a cluster in one command, and nothing left of it.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use quorate_admin::api::ClusterStatus;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use crate::common::{Ended, end, quorate, run};
use crate::support::ports::free_port;
use crate::support::signal;
use crate::support::wait::until;

/// Serializes, across processes, the tests in which `quorate dev` chooses its own ports.
fn lock_default_ports() -> File {
    let name = format!(
        "quorate-dev-ports-{}.lock",
        rustix::process::getuid().as_raw()
    );
    let file = File::create(std::env::temp_dir().join(name)).unwrap();
    file.lock().unwrap();
    file
}

/// A directory for `--dir` whose plan assigns reserved ports to `cores` cores and one replicant.
fn planned(cores: usize) -> TempDir {
    let node = |name: &str| json!({"name": name, "transport_port": free_port(), "admin_port": free_port()});
    let cores: Vec<_> = (1..=cores)
        .map(|number| node(&format!("core{number}")))
        .collect();
    let mut replicant = node("rep1");
    replicant["mqtt_port"] = free_port().into();
    let plan = json!({"cores": cores, "replicants": [replicant]});
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("dev.json"), plan.to_string()).unwrap();
    home
}

fn path(home: &TempDir) -> &str {
    home.path().to_str().unwrap()
}

struct Dev {
    /// None when it has ended.
    child: Option<Child>,
    stdout: BufReader<std::process::ChildStdout>,
    /// What it prints until it is up.
    text: String,
    /// Where it makes temporary directories.
    temporary: TempDir,
}

/// A row of the table.
#[derive(Debug)]
struct Row {
    name: String,
    pid: u32,
    transport: SocketAddr,
    dir: PathBuf,
}

impl Dev {
    fn start(arguments: &[&str]) -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let mut command = quorate(&["dev"]);
        command.args(arguments).env("TMPDIR", temporary.path());
        // What belongs to one node must not reach all of them.
        command.env("QUORATE_NODE__NAME", "other@127.0.0.1");
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut text = String::new();
        while !text.contains("Ctrl-C stops it all.") {
            if stdout.read_line(&mut text).unwrap() == 0 {
                let output = child.wait_with_output().unwrap();
                panic!("{text}\n{output:?}");
            }
        }
        Self {
            child: Some(child),
            stdout,
            text,
            temporary,
        }
    }

    fn rows(&self) -> Vec<Row> {
        let mut lines = self.text.lines();
        let head: Vec<_> = lines.next().unwrap().split_whitespace().collect();
        assert_eq!(
            head,
            [
                "NODE", "ROLE", "PID", "MQTT", "CLUSTER", "(udp)", "ADMIN", "DATA"
            ]
        );
        let rows = lines.take_while(|line| !line.is_empty()).map(|line| {
            let cells: Vec<_> = line.split_whitespace().collect();
            assert_eq!(cells.len(), 7, "{line}");
            assert_eq!(cells[1] == "core", cells[3] == "-", "{line}");
            Row {
                name: cells[0].to_owned(),
                pid: cells[2].parse().unwrap(),
                transport: cells[4].parse().unwrap(),
                dir: cells[6].into(),
            }
        });
        rows.collect()
    }

    /// The commands that it proposes.
    fn commands(&self) -> Vec<&str> {
        let lines = self.text.lines();
        lines.filter_map(|line| line.strip_prefix("  ")).collect()
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Ctrl-C, and the rest of what it says.
    fn interrupt(mut self) -> (ExitStatus, String) {
        let child = self.child.take().unwrap();
        signal(child.id(), Signal::INT);
        let mut stdout = String::new();
        self.stdout.read_to_string(&mut stdout).unwrap();
        let output = child.wait_with_output().unwrap();
        let left: Vec<_> = std::fs::read_dir(self.temporary.path())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        assert!(left.is_empty(), "{left:?}");
        let stderr = String::from_utf8(output.stderr).unwrap();
        // Another broker on this machine may be listening on 1883.
        let lines = stderr
            .split_inclusive('\n')
            .filter(|line| !line.contains("has the MQTT port"));
        (output.status, lines.collect())
    }
}

impl Drop for Dev {
    /// A test that fails leaves no cluster behind.
    fn drop(&mut self) {
        self.kill();
    }
}

fn status(dir: &Path) -> ClusterStatus {
    let mut command = quorate(&["cluster", "status", "--json", "--dir"]);
    command.arg(dir);
    let ended = end(command, "");
    assert_eq!(ended.code, 0, "{ended:?}");
    serde_json::from_str(&ended.stdout).unwrap()
}

/// A process that nobody has waited for still has its id, but no socket.
fn assert_gone(rows: &[Row]) {
    for row in rows {
        until(&format!("{} is gone", row.name), || {
            UdpSocket::bind(row.transport).map_err(|error| error.to_string())
        });
    }
}

fn shell(line: &str) -> Ended {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    end(command, "")
}

#[test]
fn it_comes_up_and_goes_without_a_trace() {
    let _ports = lock_default_ports();
    for (arguments, names) in [
        (&[][..], &["core1", "core2", "core3", "rep1", "rep2"][..]),
        (&["--replicants", "0"], &["core1", "core2", "core3"]),
    ] {
        comes_and_goes(arguments, names);
    }
}

fn comes_and_goes(arguments: &[&str], expected: &[&str]) {
    let dev = Dev::start(arguments);
    let rows = dev.rows();
    let names = rows.iter().map(|row| row.name.split('@').next().unwrap());
    assert_eq!(names.collect::<Vec<_>>(), expected);
    for row in &rows {
        until("all cores respond", || {
            let status = status(&row.dir);
            assert_eq!(status.this_node.name, row.name);
            assert_eq!(status.quorum.voters, 3);
            (status.quorum.alive == 3)
                .then_some(())
                .ok_or(format!("{status:?}"))
        });
    }
    let commands = dev.commands();
    assert_eq!(commands.len(), 3, "{commands:?}");
    for command in commands {
        let ended = shell(command);
        let mut told = ended.stderr.lines();
        assert!(told.all(|line| line.starts_with("note: ")), "{ended:?}");
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    let (ended, stderr) = dev.interrupt();
    assert!(ended.success(), "{ended}: {stderr}");
    // The last command made the last node leave, and nothing else is told.
    for line in stderr.lines() {
        assert!(line.contains("was removed from"), "{stderr}");
    }
    assert_gone(&rows);
    for row in &rows {
        let pid = rustix::process::Pid::from_raw(row.pid as i32).unwrap();
        assert!(rustix::process::test_kill_process(pid).is_err(), "{row:?}");
    }
}

#[test]
fn its_nodes_do_not_outlive_it() {
    let home = planned(2);
    let mut dev = Dev::start(&["--dir", path(&home)]);
    let rows = dev.rows();
    assert_eq!(rows.len(), 3);
    dev.kill();
    assert_gone(&rows);
}

#[test]
fn a_node_that_dies_is_told_of_and_not_restarted() {
    let home = planned(3);
    let dev = Dev::start(&["--dir", path(&home)]);
    let rows = dev.rows();
    signal(rows[1].pid, Signal::KILL);
    let pid = rustix::process::Pid::from_raw(rows[1].pid as i32).unwrap();
    until("the process is reaped", || {
        let is_gone = rustix::process::test_kill_process(pid).is_err();
        is_gone.then_some(()).ok_or("it exists".to_owned())
    });
    until("the others notice", || {
        let status = status(&rows[0].dir);
        (status.quorum.alive == 2)
            .then_some(())
            .ok_or(format!("{status:?}"))
    });
    let (ended, stderr) = dev.interrupt();
    assert!(ended.success(), "{ended}: {stderr}");
    let told = "warning: core2@127.0.0.1 has ended: signal: 9 (SIGKILL)";
    assert!(stderr.contains(told), "{stderr}");
    assert_gone(&rows);
}

#[test]
fn a_kept_cluster_comes_back_and_grows() {
    let _ports = lock_default_ports();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("kept here").display().to_string();
    let mut cluster_id = None;
    for (arguments, size) in [(&["--cores", "1"][..], 1), (&["--cores", "3"], 3), (&[], 3)] {
        let dev = Dev::start(&[&["--dir", &dir], arguments].concat());
        // The path has a blank, so the table can't be split at them.
        let status = status(&home.path().join("kept here/core1"));
        assert_eq!(status.quorum.voters, size, "{status:?}");
        let before = cluster_id.replace(status.cluster_id.clone());
        assert!(before.is_none_or(|before| before == status.cluster_id));
        for command in dev.commands().iter().take(2) {
            assert_eq!(shell(command).code, 0, "{command}");
        }
        let second = run(&["dev", "--dir", &dir]);
        assert_eq!(second.code, 75, "{second:?}");
        assert!(
            second.stderr.contains("another `quorate dev`"),
            "{second:?}"
        );
        let (ended, stderr) = dev.interrupt();
        assert!(ended.success(), "{ended}: {stderr}");
        assert_eq!(stderr, "");
    }
    let fewer = run(&["dev", "--dir", &dir, "--cores", "1"]);
    assert_eq!(fewer.code, 64, "{fewer:?}");
    assert!(fewer.stderr.contains("has 3 cores"), "{fewer:?}");
    assert!(fewer.stderr.contains("hint: write --cores 3"), "{fewer:?}");
}

#[test]
fn all_nodes_can_be_told_something() {
    let home = planned(1);
    let dev = Dev::start(&["--dir", path(&home), "--set", "log.level=debug"]);
    let rep1 = &dev.rows()[1].dir;
    let log = std::fs::read_to_string(rep1.join("node.log")).unwrap();
    assert!(log.contains("DEBUG"), "{log}");
    drop(dev);
    let home = planned(1);
    for (set, told) in [
        ("node.name=a@b", "gives each node its own"),
        ("mqtt.max_qos=7", "mqtt.max_qos"),
        ("mqtt.nothing=1", "mqtt.nothing"),
    ] {
        let ended = run(&["dev", "--dir", path(&home), "--set", set]);
        assert!([64, 78].contains(&ended.code), "{ended:?}");
        assert!(ended.stderr.contains(told), "{ended:?}");
    }
}

#[test]
fn a_node_that_can_not_start_ends_it_all() {
    let home = planned(2);
    let dir = home.path().display().to_string();
    let (ended, _) = Dev::start(&["--cores", "2", "--dir", &dir]).interrupt();
    assert!(ended.success());
    // The ports of a kept cluster stay; somebody else has one of them now.
    let plan = std::fs::read_to_string(home.path().join("dev.json")).unwrap();
    let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
    let port = plan["cores"][1]["transport_port"].as_u64().unwrap() as u16;
    let busy = UdpSocket::bind(("127.0.0.1", port)).unwrap();
    let ended = run(&["dev", "--dir", &dir]);
    let told = format!("error: core2@127.0.0.1 cannot have 127.0.0.1:{port} again: ");
    assert_ended(&ended, 69, &told, "hint: stop who has it");
    drop(busy);

    std::fs::write(home.path().join("core2/identity"), "nobody").unwrap();
    let ended = run(&["dev", "--dir", &dir]);
    let told = "error: core2@127.0.0.1 did not start: could not read ";
    assert_ended(&ended, 78, told, "hint: check the disk");
}

fn assert_ended(ended: &Ended, code: i32, told: &str, hint: &str) {
    assert_eq!((ended.code, ended.stdout.as_str()), (code, ""), "{ended:?}");
    assert!(ended.stderr.contains(told), "{ended:?}");
    assert!(ended.stderr.contains(hint), "{ended:?}");
}
