//! Tests `quorate dev`, which starts a local cluster with one command and must leave no processes
//! or temporary files behind.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_admin::api::{
    Alarm, ClientPage, ClusterStatus, ObjectInfo, PersistentSessionPage, RulePage, Stats,
    StoredMessagePage,
};
use rustix::process::{Pid, Signal, test_kill_process};
use serde::de::DeserializeOwned;
use serde_json::json;
use tempfile::TempDir;

use crate::support::assertions::{
    EXIT_CONFIG, EXIT_NOT_ALLOWED, EXIT_TRY_AGAIN, EXIT_UNAVAILABLE, EXIT_USAGE, assert_contains,
    assert_refused,
};
use crate::support::command::{CommandOutput, quorate, run, run_to_exit, signal, words};
use crate::support::load::reserve_nodes;
use crate::support::ports::free_port;
use crate::support::wait::{ensure, wait_for_value, wait_until};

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

/// Creates a directory for `--dir` with a `dev.json`, the file in which `quorate dev` saves its
/// nodes and their ports. The file assigns free ports to `cores` cores and one replicant.
fn dir_with_port_plan(cores: usize) -> TempDir {
    let node = |name: &str| {
        let transport_port = free_port();
        let admin_port = free_port();
        json!({"name": name, "transport_port": transport_port, "admin_port": admin_port})
    };
    let cores: Vec<_> = (1..=cores)
        .map(|number| node(&format!("core{number}")))
        .collect();
    let mut replicant = node("rep1");
    replicant["mqtt_port"] = free_port().into();
    let plan = json!({"cores": cores, "replicants": [replicant]});
    let base_dir = tempfile::tempdir().unwrap();
    std::fs::write(base_dir.path().join("dev.json"), plan.to_string()).unwrap();
    base_dir
}

fn path_str(base_dir: &TempDir) -> &str {
    base_dir.path().to_str().unwrap()
}

/// A running `quorate dev` command.
struct DevProcess {
    /// `None` once the process has been stopped.
    child: Option<Child>,
    stdout: BufReader<std::process::ChildStdout>,
    /// What the command printed during startup: the node table and suggested commands.
    banner: String,
    /// The process's `TMPDIR`.
    tmp_dir: TempDir,
}

/// A row of the node table that `quorate dev` prints.
#[derive(Debug)]
struct NodeRow {
    name: String,
    pid: u32,
    mqtt: Option<SocketAddr>,
    /// The UDP address for traffic between nodes.
    transport: SocketAddr,
    dir: PathBuf,
}

impl DevProcess {
    /// Starts `quorate dev` and waits until it reports that the cluster is up.
    fn start(arguments: &[&str]) -> Self {
        // At most the default cluster of three cores and two replicants.
        reserve_nodes(5);
        let tmp_dir = tempfile::tempdir().unwrap();
        let mut command = quorate(&["dev"]);
        command.args(arguments).env("TMPDIR", tmp_dir.path());
        // `quorate dev` must not pass this node-specific variable on to its nodes.
        command.env("QUORATE_NODE__NAME", "other@127.0.0.1");
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut banner = String::new();
        while !banner.contains("Press Ctrl-C to stop the cluster.") {
            if stdout.read_line(&mut banner).unwrap() == 0 {
                let output = child.wait_with_output().unwrap();
                panic!("{banner}\n{output:?}");
            }
        }
        Self {
            child: Some(child),
            stdout,
            banner,
            tmp_dir,
        }
    }

    fn rows(&self) -> Vec<NodeRow> {
        let mut lines = self.banner.lines();
        let header: Vec<_> = lines.next().unwrap().split_whitespace().collect();
        assert_eq!(
            header,
            [
                "NODE", "ROLE", "PID", "MQTT", "CLUSTER", "(udp)", "ADMIN", "DATA"
            ]
        );
        let rows = lines.take_while(|line| !line.is_empty()).map(|line| {
            let cells: Vec<_> = line.split_whitespace().collect();
            assert_eq!(cells.len(), 7, "{line}");
            // Only cores have no MQTT address.
            assert_eq!(cells[1] == "core", cells[3] == "-", "{line}");
            NodeRow {
                name: cells[0].to_owned(),
                pid: cells[2].parse().unwrap(),
                mqtt: cells[3].parse().ok(),
                transport: cells[4].parse().unwrap(),
                dir: cells[6].into(),
            }
        });
        rows.collect()
    }

    /// The example commands at the end of the banner, which are indented.
    fn suggested_commands(&self) -> Vec<&str> {
        let lines = self.banner.split_once("Try these").unwrap().1.lines();
        lines.filter_map(|line| line.strip_prefix("  ")).collect()
    }

    /// The admin URL and the API key in the console link.
    fn console_link(&self) -> (String, String) {
        let mut words = self.banner.split_whitespace();
        let (url, key) = words.find_map(|word| word.split_once("/#key=")).unwrap();
        (url.to_owned(), key.to_owned())
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Sends SIGINT, expects a successful exit that leaves no temporary files, and returns stderr.
    fn interrupt(mut self) -> String {
        let child = self.child.take().unwrap();
        signal(child.id(), Signal::INT);
        let mut stdout = String::new();
        self.stdout.read_to_string(&mut stdout).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let leftovers: Vec<_> = std::fs::read_dir(self.tmp_dir.path()).unwrap().collect();
        assert!(leftovers.is_empty(), "{leftovers:?}");
        let stderr = String::from_utf8(output.stderr).unwrap();
        // Drop the note that a replicant uses another MQTT port than requested: some other broker
        // on this machine may be listening on 1883.
        let lines = stderr
            .split_inclusive('\n')
            .filter(|line| !line.contains("uses MQTT port"));
        lines.collect()
    }
}

impl Drop for DevProcess {
    /// Kills the process, so that a failing test leaves no cluster running.
    fn drop(&mut self) {
        self.kill();
    }
}

fn query<T: DeserializeOwned>(dir: &Path, command: &str) -> T {
    let mut arguments = words(command);
    arguments.extend(["--json", "--dir", dir.to_str().unwrap()]);
    let output = run(&arguments);
    serde_json::from_str(output.expect_success()).unwrap()
}

fn status(dir: &Path) -> ClusterStatus {
    query(dir, "cluster status")
}

/// Waits until the nodes have released their UDP ports. Checking PIDs would not work, because an
/// unreaped process keeps its PID.
fn wait_nodes_exited(rows: &[NodeRow]) {
    for row in rows {
        wait_until(&format!("{} has exited", row.name), || {
            UdpSocket::bind(row.transport).map_err(|error| error.to_string())
        });
    }
}

fn process_exists(pid: u32) -> bool {
    test_kill_process(Pid::from_raw(pid as i32).unwrap()).is_ok()
}

fn run_shell(line: &str) -> CommandOutput {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    run_to_exit(command, "")
}

#[test]
fn starts_a_cluster_and_cleans_up_on_interrupt() {
    let _ports = lock_default_ports();
    for (arguments, names) in [
        (&[][..], &["core1", "core2", "core3", "rep1", "rep2"][..]),
        (&["--replicants", "0"], &["core1", "core2", "core3"]),
    ] {
        check_start_and_cleanup(arguments, names);
    }
}

fn check_start_and_cleanup(arguments: &[&str], expected_names: &[&str]) {
    let dev = DevProcess::start(arguments);
    let rows = dev.rows();
    let names = rows.iter().map(|row| row.name.split('@').next().unwrap());
    assert_eq!(names.collect::<Vec<_>>(), expected_names);
    for row in &rows {
        wait_until("all cores respond", || {
            let status = status(&row.dir);
            assert_eq!(status.this_node.name, row.name);
            assert_eq!(status.quorum.voters, 3);
            ensure(status.quorum.alive == 3, status)
        });
    }
    let commands = dev.suggested_commands();
    assert_eq!(commands.len(), 3, "{commands:?}");
    for command in commands {
        let output = run_shell(command);
        let mut stderr_lines = output.stderr.lines();
        assert!(
            stderr_lines.all(|line| line.starts_with("note: ")),
            "{output:?}"
        );
        assert_eq!(output.code, 0, "{output:?}");
    }
    let stderr = dev.interrupt();
    // With several cores and no replicants, the last suggested command removes a node. That removal
    // is all that may be reported.
    for line in stderr.lines() {
        assert!(line.contains("was removed from"), "{stderr}");
    }
    wait_nodes_exited(&rows);
    for row in &rows {
        assert!(!process_exists(row.pid), "{row:?}");
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn console_link_authenticates_until_the_next_run() {
    let base_dir = dir_with_port_plan(1);
    let list_keys = |(url, key): &(String, String)| {
        let mut command = quorate(&["--admin", url.as_str(), "api-key", "list"]);
        command.env("QUORATE_API_KEY", key);
        run_to_exit(command, "")
    };
    let dev = DevProcess::start(&["--dir", path_str(&base_dir)]);
    let first_link = dev.console_link();
    assert_contains(list_keys(&first_link).expect_success(), "quorate dev");
    dev.interrupt();

    let dev = DevProcess::start(&["--dir", path_str(&base_dir)]);
    let keys = list_keys(&dev.console_link());
    assert_eq!(keys.expect_success().matches("quorate dev").count(), 1);
    list_keys(&first_link).expect_failure(EXIT_NOT_ALLOWED);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn demo_uses_every_feature_after_a_restart() {
    let base_dir = dir_with_port_plan(1);
    let core = base_dir.path().join("core1");
    let dev = DevProcess::start(&["--dir", path_str(&base_dir), "--demo"]);
    let rules: RulePage = query(&core, "acl list");
    dev.interrupt();

    let dev = DevProcess::start(&["--dir", path_str(&base_dir)]);
    assert_eq!(query::<RulePage>(&core, "acl list"), rules);
    let replicant = dev.rows().remove(1);
    wait_until("the devices are connected", || {
        let page: ClientPage = query(&replicant.dir, "client list --connected");
        ensure(page.total >= 140, page.total)
    });
    wait_until("an offline session has a backlog", || {
        let page: PersistentSessionPage = query(&replicant.dir, "session list --by-backlog");
        let sessions = page.sessions.iter();
        let offline = sessions.filter(|session| session.expires.is_some());
        let mut backlogs = offline.filter_map(|session| session.backlog.as_ref());
        ensure(backlogs.any(|backlog| backlog.messages > 0), &page)
    });
    check_demo_objects(&core);
    let stats: Stats = query(&core, "cluster stats");
    for sample in &stats.samples {
        assert_eq!(sample.drop_rate, 0.0, "{sample:?}");
    }
    // Last, because messages that the rules withhold from a subscriber count as dropped.
    check_demo_access(replicant.mqtt.unwrap().port());
    dev.interrupt();
}

fn check_demo_access(port: u16) {
    let client = |command: &str| run(&words(&format!("{command} --port {port}")));
    client("pub -q 1 --retain hello/world hi").expect_success();
    assert_eq!(client("sub -C 1 -W 30 hello/#").expect_success(), "hi\n");
    let reading = client("sub -C 1 -W 30 -v -u austin -P demo $stream/telemetry/#");
    assert_contains(reading.expect_success(), "sites/austin/");
    client("pub -q 1 -u austin -P demo sites/lyon/note hi").expect_failure(EXIT_NOT_ALLOWED);
}

fn check_demo_objects(core: &Path) {
    wait_until("a consumer has finished a job", || {
        let queue: ObjectInfo = query(core, "queue show inspections");
        let stats = queue.stats.ok_or("no statistics")?;
        assert_eq!(stats.dead_letters, 0);
        ensure(stats.appended > stats.messages, stats)
    });
    for command in ["sink show strong-vibration", "source show weather"] {
        wait_until(&format!("`{command}` reports a delivery"), || {
            let object: ObjectInfo = query(core, command);
            let worker = object.connector.unwrap().worker.ok_or("no worker")?;
            assert_eq!(worker.rejected, 0);
            ensure(worker.delivered > 0, worker)
        });
    }
    wait_until("a message is delayed", || {
        let page: StoredMessagePage = query(core, "delayed list");
        ensure(page.total > 0, page)
    });
    // A busy machine can raise other alarms, such as the one for a slow disk.
    let alarms: Vec<Alarm> = query(core, "cluster alarms");
    for alarm in alarms {
        assert!(!alarm.name.starts_with("object_"), "{alarm:?}");
        assert_ne!(alarm.name, "connector_failing", "{alarm:?}");
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn nodes_exit_when_dev_is_killed() {
    let base_dir = dir_with_port_plan(2);
    let mut dev = DevProcess::start(&["--dir", path_str(&base_dir)]);
    let rows = dev.rows();
    assert_eq!(rows.len(), 3);
    dev.kill();
    wait_nodes_exited(&rows);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn dead_node_is_reported_and_not_restarted() {
    let base_dir = dir_with_port_plan(3);
    let dev = DevProcess::start(&["--dir", path_str(&base_dir)]);
    let rows = dev.rows();
    signal(rows[1].pid, Signal::KILL);
    wait_until("the process is reaped", || {
        ensure(!process_exists(rows[1].pid), &rows[1])
    });
    wait_for_value("the number of live cores", 2, || {
        status(&rows[0].dir).quorum.alive
    });
    let stderr = dev.interrupt();
    let expected_error = "warning: core2@127.0.0.1 exited: signal: 9 (SIGKILL)";
    assert_contains(&stderr, expected_error);
    wait_nodes_exited(&rows);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn cluster_in_explicit_dir_restarts_and_grows() {
    let _ports = lock_default_ports();
    let base_dir = tempfile::tempdir().unwrap();
    let dir = base_dir.path().join("with space").display().to_string();
    let mut cluster_id = None;
    for (arguments, size) in [(&["--cores", "1"][..], 1), (&["--cores", "3"], 3), (&[], 3)] {
        let dev = DevProcess::start(&[&["--dir", &dir], arguments].concat());
        // The path contains a space, so `rows` cannot parse the table.
        let status = status(&base_dir.path().join("with space/core1"));
        assert_eq!(status.quorum.voters, size, "{status:?}");
        let previous_id = cluster_id.replace(status.cluster_id.clone());
        assert!(previous_id.is_none_or(|previous_id| previous_id == status.cluster_id));
        // Skip the third command, which may remove a node from the cluster.
        for command in dev.suggested_commands().iter().take(2) {
            assert_eq!(run_shell(command).code, 0, "{command}");
        }
        let second = run(&["dev", "--dir", &dir]);
        assert_refused(&second, EXIT_TRY_AGAIN, &["another `quorate dev`"], "");
        assert_eq!(dev.interrupt(), "");
    }
    let output = run(&["dev", "--dir", &dir, "--cores", "1"]);
    assert_refused(&output, EXIT_USAGE, &["has 3 cores"], "hint: use --cores 3");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn set_flag_is_validated_and_passed_to_nodes() {
    let base_dir = dir_with_port_plan(1);
    let dev = DevProcess::start(&["--dir", path_str(&base_dir), "--set", "log.level=debug"]);
    let rep1 = &dev.rows()[1].dir;
    let log = std::fs::read_to_string(rep1.join("node.log")).unwrap();
    assert_contains(&log, "DEBUG");
    drop(dev);
    let base_dir = dir_with_port_plan(1);
    for (setting, expected_error) in [
        ("node.name=a@b", "sets this key for each node"),
        ("mqtt.max_qos=7", "mqtt.max_qos"),
        ("mqtt.nothing=1", "mqtt.nothing"),
    ] {
        let output = run(&["dev", "--dir", path_str(&base_dir), "--set", setting]);
        let is_rejected = matches!(output.code, EXIT_USAGE | EXIT_CONFIG);
        assert!(is_rejected, "{output:?}");
        assert_contains(&output.stderr, expected_error);
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn dev_fails_if_a_node_cannot_start() {
    let base_dir = dir_with_port_plan(2);
    let dir = base_dir.path().display().to_string();
    DevProcess::start(&["--cores", "2", "--dir", &dir]).interrupt();
    // A cluster reuses its ports on restart, so occupy one of them.
    let plan = std::fs::read_to_string(base_dir.path().join("dev.json")).unwrap();
    let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
    let port = plan["cores"][1]["transport_port"].as_u64().unwrap() as u16;
    let occupied_socket = UdpSocket::bind(("127.0.0.1", port)).unwrap();
    let output = run(&["dev", "--dir", &dir]);
    let expected_error =
        format!("error: core2@127.0.0.1 cannot reuse its address 127.0.0.1:{port}: ");
    assert_contains(output.expect_failure(EXIT_UNAVAILABLE), &expected_error);
    assert_contains(&output.stderr, "hint: stop the process that uses it");
    drop(occupied_socket);

    // Corrupt the identity file, so that the node itself fails to start.
    std::fs::write(base_dir.path().join("core2/identity"), "nobody").unwrap();
    let output = run(&["dev", "--dir", &dir]);
    let expected_error = "error: core2@127.0.0.1 did not start: the identity file is damaged";
    assert_contains(output.expect_failure(EXIT_CONFIG), expected_error);
    assert_contains(&output.stderr, "hint: if the file was moved, put it back");
}
