//! A node under test: runs `quorate node start` as a child process, and controls and inspects it
//! through signals, the admin API, its log file and `/proc`.

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_admin::api::{
    ClusterStatus, CreateTokenRequest, HistoryEvent, NodeState, Phase, TokenRole,
};
use quorate_admin::{AdminClient, ClientError};
use quorate_faults::files::raise_open_file_limit;
use rustix::process::Signal;

use crate::command::{CommandOutput, quorate, run_to_exit, signal, words};
use crate::load::NodeSlot;
use crate::ports::free_port;
use crate::wait::{WAIT_TIMEOUT, block_on_timeout, wait_for_listener, wait_for_text, wait_until};

/// Timeout for requests for the status, the token list and the HTTP endpoints. Other admin API
/// requests use the longer `WAIT_TIMEOUT`.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const HOUR_S: u64 = 3_600;

/// Setting that shortens the bootstrap wait and the file polling interval, but no lease or timeout.
pub const FAST_TIMING: &str = "cluster.timing=fast";

/// The configuration of a node and, while it runs, its process. Dropping it kills the process, and
/// prints the end of the log if the test is panicking.
pub struct Node {
    /// The full node name, as `NAME@HOST`.
    pub name: String,
    /// The data directory.
    pub dir: PathBuf,
    /// The UDP port for traffic between nodes.
    pub transport_port: u16,
    /// The HTTP port that serves `/readyz` and `/metrics`.
    pub admin_port: u16,
    /// Additional `key=value` settings, each passed with `--set`. They override the name and
    /// addresses derived from the fields above.
    pub settings: Vec<String>,
    /// Name of the protocol step at which the process crashes: a variant of `FaultPoint` in
    /// `quorate_core`, such as `JoinAdmitted`. Takes effect at the next start.
    pub crash_at: Option<&'static str>,
    pub environment: Vec<(&'static str, String)>,
    pub config_file: Option<PathBuf>,
    /// Linux network namespace to run in. `None` uses that of the test process.
    pub namespace: Option<String>,
    /// The soft and the hard limit. `None` uses those of the test process.
    pub open_file_limit: Option<usize>,
    /// File to which the node's stderr is appended, across restarts.
    pub log_path: PathBuf,
    mqtt_address: Option<SocketAddr>,
    child: Option<Child>,
    _slot: NodeSlot,
}

impl Node {
    /// Configures a core (a Raft member) with free ports and a data directory under `base_dir`,
    /// without starting it.
    pub fn new(base_dir: &Path, short_name: &str) -> Self {
        // Some systems refuse an unlimited soft limit; tests then adapt to the current one.
        let _ = raise_open_file_limit();
        let slot = NodeSlot::take();
        Self {
            name: format!("{short_name}@127.0.0.1"),
            dir: base_dir.join(short_name),
            transport_port: free_port(),
            admin_port: free_port(),
            settings: vec!["node.roles=core".to_owned()],
            crash_at: None,
            environment: Vec::new(),
            config_file: None,
            namespace: None,
            open_file_limit: None,
            log_path: base_dir.join(format!("{short_name}.log")),
            mqtt_address: None,
            child: None,
            _slot: slot,
        }
    }

    /// Starts a core and waits until it has formed a single-node cluster.
    pub fn start_standalone(base_dir: &Path, short_name: &str) -> Self {
        Self::new(base_dir, short_name).started()
    }

    /// Starts a single-node cluster with both roles, and waits until its MQTT listener is open.
    pub fn start_serving(base_dir: &Path, short_name: &str, settings: Vec<String>) -> Self {
        let mut node = Self::new(base_dir, short_name);
        node.settings = settings;
        node.listen_mqtt();
        node.start_as_member();
        wait_for_listener(node.mqtt_address());
        node
    }

    /// Configures a replicant that joins through `seeds`, a comma-separated list of core addresses.
    pub fn replicant(base_dir: &Path, short_name: &str, seeds: &str, token: &str) -> Self {
        let mut node = Self::new(base_dir, short_name);
        node.settings = vec![
            "node.roles=replicant".to_owned(),
            format!("node.token={token}"),
            "cluster.discovery_strategy=static".to_owned(),
            format!("cluster.static.seeds={seeds}"),
        ];
        node
    }

    /// Adds settings, which override earlier ones.
    pub fn with(mut self, settings: impl IntoIterator<Item = impl ToString>) -> Self {
        let settings = settings.into_iter().map(|setting| setting.to_string());
        self.settings.extend(settings);
        self
    }

    /// Adds a setting that binds the default TCP listener to a free port.
    pub fn listen_mqtt(&mut self) {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        self.settings
            .push(format!("listeners.tcp.default.bind={address}"));
        self.mqtt_address = Some(address);
    }

    pub fn mqtt_address(&self) -> SocketAddr {
        self.mqtt_address.expect("the node has no MQTT listener")
    }

    fn command(&self) -> Command {
        let mut command = quorate(&["node", "start", "--dir"]);
        if let Some(namespace) = &self.namespace {
            // `ip netns exec` replaces itself with the node, so the child's PID is the node's.
            let node_command = command;
            command = Command::new("ip");
            command.args(["netns", "exec", namespace]);
            command
                .arg(node_command.get_program())
                .args(node_command.get_args());
        }
        if let Some(limit) = self.open_file_limit {
            let node_command = command;
            command = Command::new("sh");
            command.args(["-c", &format!("ulimit -n {limit} && exec \"$@\""), "sh"]);
            command.arg(node_command.get_program());
            command.args(node_command.get_args());
        }
        command.arg(&self.dir);
        if let Some(config) = &self.config_file {
            command.arg("--config").arg(config);
        }
        let base_settings = [
            format!("node.name={}", self.name),
            format!("transport.bind=127.0.0.1:{}", self.transport_port),
            format!("admin.bind=127.0.0.1:{}", self.admin_port),
        ];
        if let Some(point) = self.crash_at {
            command.env("CRASH_QUORATE_AT", point);
        }
        let environment = self.environment.iter();
        command.envs(environment.map(|(name, value)| (name, value)));
        for setting in base_settings.iter().chain(&self.settings) {
            command.arg("--set").arg(setting);
        }
        command
    }

    pub fn start(&mut self) {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let log_file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log_path);
        let mut command = self.command();
        // The pipe closes when the test process exits, so the node cannot outlive it.
        command.arg("--until-stdin-closes").stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(log_file.unwrap());
        self.child = Some(command.spawn().unwrap());
    }

    /// Starts the node and waits until it is a member of a cluster.
    #[track_caller]
    pub fn start_as_member(&mut self) {
        self.start();
        self.wait_until_member();
    }

    /// Like `start_as_member`, for the end of a chain of calls.
    #[track_caller]
    pub fn started(mut self) -> Self {
        self.start_as_member();
        self
    }

    /// Runs a node that is expected to fail at startup, and returns its exit code and output. If it
    /// starts after all, it exits at once because its stdin is empty, so the test does not hang.
    pub fn start_expecting_failure(&self) -> CommandOutput {
        let mut command = self.command();
        command.arg("--until-stdin-closes");
        run_to_exit(command, "")
    }

    fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node is not running").id()
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("the node is not running");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Suspends the process with SIGSTOP.
    pub fn pause(&self) {
        signal(self.pid(), Signal::STOP);
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        signal(self.pid(), Signal::CONT);
    }

    pub fn send_sighup(&self) {
        signal(self.pid(), Signal::HUP);
    }

    /// Starts a graceful shutdown without waiting for it.
    pub fn send_sigterm(&self) {
        signal(self.pid(), Signal::TERM);
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(&mut self) -> ExitStatus {
        self.send_sigterm();
        let mut child = self.child.take().expect("the node is not running");
        wait_until(&format!("{} exits after SIGTERM", self.name), || {
            child.try_wait().unwrap().ok_or("still running".to_owned())
        })
    }

    /// Waits for the process to exit, without sending it a signal.
    pub fn wait_for_exit(&mut self) {
        let mut child = self.child.take().expect("the node was not started");
        wait_until(&format!("{} exits", self.name), || {
            child.try_wait().unwrap().ok_or("still running".to_owned())
        });
    }

    pub fn is_running(&mut self) -> bool {
        let child = self.child.as_mut();
        child.is_some_and(|child| child.try_wait().unwrap().is_none())
    }

    /// The node's address as `NAME@HOST:PORT`, the format of `node join --core`.
    pub fn core_address(&self) -> String {
        format!("{}:{}", self.name, self.transport_port)
    }

    pub fn admin_client(&self) -> AdminClient {
        AdminClient::unix(self.dir.join("admin.sock"))
    }

    pub fn status(&self) -> Result<ClusterStatus, String> {
        let client = self.admin_client();
        let response = block_on_timeout(READ_TIMEOUT, client.status());
        flatten_response(&self.name, response)
    }

    pub fn phase(&self) -> Result<Phase, String> {
        Ok(self.status()?.this_node.phase)
    }

    /// The number of members that this node knows of, whether they are up or down.
    pub fn member_count(&self) -> Result<usize, String> {
        Ok(self.status()?.nodes.len())
    }

    /// Sends a GET request to the admin port and returns the raw response, including its headers.
    pub fn http_get(&self, path: &str) -> Option<String> {
        self.http_exchange(&format!(
            "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"
        ))
    }

    /// Sends a raw request to the admin port and reads until the node closes the connection.
    pub fn http_exchange(&self, request: &str) -> Option<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.admin_port)).ok()?;
        stream.set_read_timeout(Some(READ_TIMEOUT)).ok()?;
        stream.write_all(request.as_bytes()).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        Some(response)
    }

    /// The value of a metric. `name` must include the labels, if there are any.
    pub fn metric(&self, name: &str) -> u64 {
        let response = self.http_get("/metrics").expect("the node did not respond");
        let mut lines = response.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let value = value.unwrap_or_else(|| panic!("no {name} in {response}"));
        value.trim().parse().unwrap()
    }

    /// The cluster's last 1,000 membership events, such as a node joining or going down.
    pub fn history(&self) -> Vec<HistoryEvent> {
        let client = self.admin_client();
        flatten_response(
            &self.name,
            block_on_timeout(WAIT_TIMEOUT, client.history(1_000)),
        )
        .unwrap()
    }

    /// The IDs of the cluster's join tokens, the credentials that admit new nodes.
    pub fn token_ids(&self) -> Result<Vec<String>, String> {
        let client = self.admin_client();
        let tokens = flatten_response(
            &self.name,
            block_on_timeout(READ_TIMEOUT, client.list_tokens()),
        )?;
        Ok(tokens.into_iter().map(|token| token.id).collect())
    }

    /// Creates a join token and returns its secret.
    pub fn create_token(&self, role: TokenRole, ttl_s: u64) -> String {
        let client = self.admin_client();
        let created = block_on_timeout(
            WAIT_TIMEOUT,
            client.create_token(CreateTokenRequest { role, ttl_s }),
        );
        let created = flatten_response(&self.name, created).unwrap();
        created.token.expose().to_owned()
    }

    pub fn create_core_token(&self) -> String {
        self.create_token(TokenRole::Core, HOUR_S)
    }

    /// Runs a `quorate` CLI command against this node, with an empty stdin.
    pub fn run_cli(&self, arguments: &[&str]) -> CommandOutput {
        run_to_exit(self.cli_command(arguments), "")
    }

    /// Like `run_cli`, with the arguments separated by spaces.
    pub fn cli(&self, line: &str) -> CommandOutput {
        self.run_cli(&words(line))
    }

    /// Like `cli`, in the background.
    pub fn spawn_cli(&self, line: &str) -> JoinHandle<CommandOutput> {
        let command = self.cli_command(&words(line));
        thread::spawn(move || run_to_exit(command, ""))
    }

    fn cli_command(&self, arguments: &[&str]) -> Command {
        let mut command = quorate(arguments);
        command.arg("--dir").arg(&self.dir);
        command
    }

    /// Asks this node to join the cluster of the core at address `core` (see `core_address`), using
    /// the join token `token`.
    pub fn join(&self, core: &str, token: &str) -> CommandOutput {
        self.run_cli(&["node", "join", "--core", core, "--token", token])
    }

    /// Waits until the node is a member of a cluster that has a leader and a quorum. Panics if the
    /// process exits.
    #[track_caller]
    pub fn wait_until_member(&mut self) -> ClusterStatus {
        wait_until(
            &format!("{} is a member of a cluster with a leader", self.name),
            || {
                assert!(
                    self.is_running(),
                    "{} exited:\n{}",
                    self.name,
                    self.log_tail()
                );
                let status = self.status()?;
                // The status is `stale` if no leader or no quorum is reachable.
                let is_member = status.this_node.phase == Phase::Member
                    && status.leader.is_some()
                    && !status.stale
                    && status.nodes.iter().any(|node| node.name == self.name);
                is_member
                    .then(|| status.clone())
                    .ok_or(format!("{status:?}"))
            },
        )
    }

    /// Waits until a replicant serves clients.
    #[track_caller]
    pub fn wait_ready(&self) {
        wait_until(&format!("{} is ready", self.name), || {
            let status = self.status()?;
            let own_status = status.nodes.iter().find(|node| node.name == self.name);
            match own_status.map(|own_status| own_status.state) {
                // The node reports itself ready shortly before its MQTT listener opens.
                Some(NodeState::Ready) if TcpStream::connect(self.mqtt_address()).is_ok() => Ok(()),
                _ => Err(format!("{status:?}\n{}", self.log_tail())),
            }
        });
    }

    /// Waits until the status explains the node's phase with a text that contains all of `parts`.
    #[track_caller]
    pub fn wait_for_detail(&self, parts: &[&str]) {
        wait_for_text(parts, || {
            Ok(self.status()?.this_node.detail.unwrap_or_default())
        });
    }

    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        wait_for_text(&[text], || Ok(self.full_log()));
    }

    /// Waits until the raw response to a GET of `path` contains all of `parts`.
    #[track_caller]
    pub fn wait_for_http(&self, path: &str, parts: &[&str]) {
        wait_for_text(parts, || {
            self.http_get(path).ok_or("no response".to_owned())
        });
    }

    /// Current resident set size of the process.
    pub fn rss_kb(&self) -> u64 {
        self.memory_kb("VmRSS:")
    }

    /// Peak resident set size since the start or the last `reset_peak_rss`.
    pub fn peak_rss_kb(&self) -> u64 {
        self.memory_kb("VmHWM:")
    }

    /// Resets the peak to the current resident set size; see proc_pid_clear_refs(5).
    pub fn reset_peak_rss(&self) {
        fs::write(format!("/proc/{}/clear_refs", self.pid()), "5").unwrap();
    }

    fn memory_kb(&self, label: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(label));
        let kb = line.unwrap().trim().strip_suffix(" kB");
        kb.unwrap().parse().unwrap()
    }

    /// Number of open file descriptors, including sockets.
    pub fn open_files(&self) -> usize {
        let files = fs::read_dir(format!("/proc/{}/fd", self.pid()));
        files.unwrap().count()
    }

    /// Everything that the node has logged, across restarts, up to 16 MiB.
    pub fn full_log(&self) -> String {
        // Limit the read: `log_path` may be an endless device such as `/dev/full`.
        let mut bytes = Vec::new();
        let log_file = fs::File::open(&self.log_path).map(|log_file| log_file.take(1 << 24));
        let _ = log_file.and_then(|mut log_file| log_file.read_to_end(&mut bytes));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The last 60 lines of the log.
    pub fn log_tail(&self) -> String {
        let text = self.full_log();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(60)..].join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("--- log of {}:\n{}", self.name, self.log_tail());
        }
        if let Some(child) = &mut self.child {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Turns a timeout (the outer error) or an API error into a message that names the node.
fn flatten_response<T, E>(
    name: &str,
    response: Result<Result<T, ClientError>, E>,
) -> Result<T, String> {
    match response {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(format!("{name}: {error}")),
        Err(_) => Err(format!("{name}: request timed out")),
    }
}
