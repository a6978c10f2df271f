//! Spawns and supervises one node of `quorate dev`, as a `quorate node start` child process.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use quorate_admin::AdminClient;
use quorate_admin::api::{Code, Problem};
use quorate_conf::{Config, Sources};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::log_tail::LogTail;
use super::plan::{Plan, PlannedNode};
use crate::admin::problems;
use crate::data_dir::{ADMIN_SOCKET_FILE, check_links};
use crate::terminal::Failure;

/// Name of the log file in a node's data directory.
const LOG_FILE: &str = "node.log";
/// Names of the files in the cluster directory that hold the nodes' shared secrets.
pub(super) const COOKIE_FILE: &str = "cookie";
pub(super) const REPLICANT_SECRET_FILE: &str = "replicant-secret";
/// The only `QUORATE_` variable that nodes inherit. Others, such as a name, address or data
/// directory, cannot apply to all nodes.
const INHERITED_ENV_VAR: &str = "QUORATE_LOG__LEVEL";

#[derive(Debug)]
pub(super) struct NodeProcess {
    pub(super) plan: PlannedNode,
    pub(super) dir: PathBuf,
    pub(super) pid: u32,
    pub(super) log: LogTail,
    pub(super) client: AdminClient,
    /// Holds the write end of the node's stdin. The node runs with `--until-stdin-closes`, so it
    /// stops if `quorate dev` dies.
    child: Child,
    exit_status: Option<ExitStatus>,
}

impl NodeProcess {
    pub(super) fn start(
        node: &PlannedNode,
        plan: &Plan,
        cluster_dir: &Path,
    ) -> Result<Self, Failure> {
        let dir = cluster_dir.join(&node.name);
        // The log is opened there before the node makes this check.
        check_links(&dir).map_err(|error| problems::from_data_dir_error(&error))?;
        let spawned = spawn(node, plan, cluster_dir, &dir);
        let (child, log) = spawned.map_err(|error| spawn_failure(node, &error.to_string()))?;
        let pid = child
            .id()
            .ok_or_else(|| spawn_failure(node, "it has no process ID"))?;
        Ok(Self {
            plan: node.clone(),
            client: AdminClient::unix(dir.join(ADMIN_SOCKET_FILE)),
            dir,
            pid,
            log,
            child,
            exit_status: None,
        })
    }

    /// Whether `poll_exit` or `wait` has seen the process exit. Does not check the process itself.
    pub(super) fn has_exited(&self) -> bool {
        self.exit_status.is_some()
    }

    /// Returns the exit status exactly once, on the first call after the process has exited.
    pub(super) fn poll_exit(&mut self) -> io::Result<Option<ExitStatus>> {
        if self.has_exited() {
            return Ok(None);
        }
        self.exit_status = self.child.try_wait()?;
        Ok(self.exit_status)
    }

    /// Sends SIGTERM. The PID cannot have been reused, because `Child::id` returns it only until
    /// the process is reaped.
    pub(super) fn terminate(&self) {
        if let Some(pid) = self.child.id().and_then(|id| Pid::from_raw(id as i32)) {
            // The process may have just exited.
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    pub(super) fn kill(&mut self) {
        // The process may have just exited.
        let _ = self.child.start_kill();
    }

    pub(super) async fn wait(&mut self) {
        if !self.has_exited() {
            self.exit_status = self.child.wait().await.ok();
        }
    }
}

fn spawn(
    node: &PlannedNode,
    plan: &Plan,
    cluster_dir: &Path,
    dir: &Path,
) -> io::Result<(Child, LogTail)> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let log_path = dir.join(LOG_FILE);
    let log_file = open_log(&log_path)?;
    let log = LogTail::new(&log_path)?;
    let mut command = Command::new(std::env::current_exe()?);
    for (name, _) in std::env::vars_os() {
        let is_quorate_var = name.to_string_lossy().starts_with("QUORATE_");
        if is_quorate_var && name != INHERITED_ENV_VAR {
            command.env_remove(&name);
        }
    }
    command.args(["node", "start", "--until-stdin-closes", "--dir"]);
    command.arg(dir);
    for setting in &plan.overrides {
        command.arg("--set").arg(setting);
    }
    for (key, value) in node_settings(node, plan, cluster_dir) {
        command.arg("--set").arg(format!("{key}={value}"));
    }
    let child = command
        .stdin(Stdio::piped())
        .stdout(log_file.try_clone()?)
        .stderr(log_file)
        // A separate process group keeps Ctrl-C from reaching the node, so that `quorate dev`
        // controls the shutdown order.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    Ok((child, log))
}

/// Returns the configuration keys that `quorate dev` sets for `node`.
fn node_settings(
    node: &PlannedNode,
    plan: &Plan,
    cluster_dir: &Path,
) -> Vec<(&'static str, String)> {
    let secret = |file: &str| format!("file://{}", cluster_dir.join(file).display());
    let mut settings = vec![
        ("node.name", node.node_name()),
        ("node.replicant_secret", secret(REPLICANT_SECRET_FILE)),
        ("transport.bind", node.transport_address()),
        ("admin.bind", node.admin_address()),
        ("log.format", "text".to_owned()),
    ];
    match node.mqtt_address() {
        // In a development cluster, only replicants have an MQTT listener.
        None => settings.extend([
            ("node.roles", "core".to_owned()),
            ("node.cookie", secret(COOKIE_FILE)),
        ]),
        Some(mqtt) => {
            let seeds: Vec<_> = plan.cores.iter().map(PlannedNode::core_address).collect();
            settings.extend([
                ("node.roles", "replicant".to_owned()),
                ("cluster.discovery_strategy", "static".to_owned()),
                ("cluster.static.seeds", seeds.join(",")),
                ("listeners.tcp.default.bind", mqtt),
            ]);
        }
    }
    settings
}

/// Validates the user's `--set` overrides once, instead of letting every node fail on them. Also
/// rejects overrides of the keys that `quorate dev` sets itself. Returns the configuration that
/// the overrides alone produce.
pub(super) fn check_overrides(plan: &Plan, cluster_dir: &Path) -> Result<Config, Failure> {
    for setting in &plan.overrides {
        let key = setting.split('=').next().unwrap_or_default().trim();
        let nodes = plan.nodes();
        let mut managed_settings = nodes.flat_map(|node| node_settings(node, plan, cluster_dir));
        if managed_settings.any(|(managed_key, _)| managed_key == key) {
            return Err(Failure::usage(
                format!("--set {key}: `quorate dev` sets this key for each node"),
                "omit it, or start the nodes yourself: quorate node start --help",
            ));
        }
    }
    let sources = Sources {
        overrides: plan.overrides.clone(),
        ..Sources::default()
    };
    Ok(quorate_conf::load(&sources)?.config)
}

fn open_log(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600).open(path)
}

fn spawn_failure(node: &PlannedNode, reason: &str) -> Failure {
    let error = format!("{} could not be started: {reason}", node.node_name());
    Problem::new(Code::Internal, error).into()
}
