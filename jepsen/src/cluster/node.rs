//! One node of the test cluster: configures, starts, signals and stops a `quorate node start`
//! process, and records its starts and exits in the history that the checkers verify.

use std::ffi::{OsStr, OsString};
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_admin::api::{ClusterStatus, NodeStatus};
use quorate_admin::{AdminClient, ClientError};
use quorate_checkers::history::Event;
use rustix::process::{Pid, Signal, kill_process};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::layout::{Layout, Role};
use super::machine::Machine;
use super::{config, exec};
use crate::binary::{Binary, Release};
use crate::plan::Settings;
use crate::recorder::Recorder;

/// Timeout for a status request. It can be short because a responsive node answers from memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node may take to shut down gracefully before it is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// With these, a node reports damaged data that it found after or during startup.
const DAMAGED_DATA_EXIT_CODES: [i32; 2] = [70, 78];

pub(crate) struct Node {
    /// The short name used in the history, such as `core1`.
    pub(crate) name: String,
    /// The name used by the cluster, such as `core1@127.77.0.1`.
    pub(crate) full_name: String,
    pub(crate) role: Role,
    /// True for replicants, and for cores with both roles.
    pub(crate) serves_clients: bool,
    pub(crate) log_path: PathBuf,
    /// Length of the log file when the node joined. Earlier lines describe the single-node cluster
    /// that the spare core first forms on its own.
    pub(crate) log_start_offset: u64,
    /// Whether the node belongs to the test cluster. False for a core that is held in reserve to
    /// join later in the run.
    pub(crate) is_member: bool,
    /// Whether the node has yet to recover from damage to its data, which it may report by exiting.
    pub(crate) is_damaged: bool,
    pub(crate) machine: Machine,
    /// `None` for the harness's own limit.
    pub(super) open_file_limit: Option<usize>,
    namespace: Option<String>,
    /// The deliberately injected bug to enable, if any.
    mutant: Option<String>,
    /// Which binary the next start uses.
    pub(crate) release: Release,
    old_binary: PathBuf,
    new_binary: PathBuf,
    /// Command-line arguments, except for `--dir`.
    arguments: Vec<OsString>,
    recorder: Recorder,
    child: Option<Child>,
}

/// Inherited `QUORATE_` variables would change the configuration of a node or the target of a
/// command.
fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("QUORATE_") {
            command.env_remove(&name);
        }
    }
    command
}

impl Node {
    pub(super) fn new(
        index: usize,
        binary: &Binary,
        layout: &Layout,
        settings: &Settings,
        work_dir: &Path,
        log_dir: &Path,
        recorder: &Recorder,
    ) -> Self {
        let name = layout.name(index);
        let dir = work_dir.join(&name);
        // Stdin is a pipe from the harness, so the node stops if the harness dies.
        let mut arguments =
            Vec::from(["node", "start", "--until-stdin-closes"].map(OsString::from));
        for key in config::keys(index, layout, settings, work_dir) {
            arguments.extend(["--set".into(), key.into()]);
        }
        let machine = Machine::new(work_dir.join(format!("{name}-machine")), dir);
        Self {
            log_path: log_dir.join(format!("{name}.log")),
            full_name: layout.full_name(index),
            name,
            role: layout.roles[index],
            serves_clients: config::serves_clients(index, layout, settings),
            log_start_offset: 0,
            is_member: index < (settings.cores + settings.replicants) as usize,
            is_damaged: false,
            machine,
            open_file_limit: None,
            namespace: layout.namespace(index),
            mutant: settings.mutant.clone(),
            release: binary.initial_release(),
            old_binary: binary.pinned_path(Release::Old),
            new_binary: binary.pinned_path(Release::New),
            arguments,
            recorder: recorder.clone(),
            child: None,
        }
    }

    pub(crate) fn start(&mut self) -> anyhow::Result<()> {
        // `had_disk_failure` excuses an exit of the process. Reset it for the new process, unless a
        // disk fault is still active.
        self.machine.had_disk_failure = self.machine.is_disk_failing;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log_path);
        let log = log.with_context(|| format!("cannot write {}", self.log_path.display()))?;
        // Re-execute the running harness, even if a rebuild has replaced the file at its path. Its
        // `exec-node` subcommand sets up limits and the network namespace, then executes the node.
        let mut command = clean_command("/proc/self/exe");
        command
            .arg0("jepsen")
            .arg(exec::EXEC_NODE)
            .arg(self.binary());
        if let Some(mutant) = &self.mutant {
            command.env("QUORATE_MUTANT", mutant);
        }
        if let Some(limit) = self.open_file_limit {
            command.env(exec::OPEN_FILES_ENV, limit.to_string());
        }
        if let Some(namespace) = &self.namespace {
            command.env(exec::NAMESPACE_ENV, namespace);
        }
        let child = command
            .args(&self.arguments)
            .arg("--dir")
            .arg(self.machine.data_dir())
            .envs(self.machine.environment())
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            // A separate process group keeps Ctrl-C from reaching the node; the harness stops it.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}", self.name))?;
        let pid = child.id().unwrap_or_default();
        self.child = Some(child);
        let node = self.name.clone();
        self.recorder.record(Event::Up { node, pid });
        Ok(())
    }

    fn binary(&self) -> &Path {
        match self.release {
            Release::Old => &self.old_binary,
            Release::New => &self.new_binary,
        }
    }

    /// Runs a `quorate` command on the node's data directory, and returns its output.
    pub(super) async fn run<const N: usize>(
        &self,
        arguments: [&OsStr; N],
    ) -> anyhow::Result<String> {
        let mut command = clean_command(self.binary());
        command
            .args(arguments)
            .arg("--dir")
            .arg(self.machine.data_dir());
        let output = command
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{arguments:?} failed on {}: {error}",
            self.name
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    pub(crate) const fn is_up(&self) -> bool {
        self.child.is_some()
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Marks the node as a member of the test cluster. What it has logged so far will not be
    /// checked.
    pub(crate) fn mark_joined(&mut self) {
        self.is_member = true;
        self.log_start_offset = std::fs::metadata(&self.log_path).map_or(0, |log| log.len());
    }

    pub(crate) fn admin_client(&self) -> AdminClient {
        AdminClient::unix(self.machine.data_dir().join("admin.sock"))
    }

    pub(crate) async fn status(&self) -> Result<ClusterStatus, ClientError> {
        let client = self.admin_client();
        let timed_out = ClientError::TimedOut {
            target: client.address(),
            after: STATUS_TIMEOUT,
        };
        // A paused process cannot respond, so do not wait for the timeout.
        if self.is_paused() {
            return Err(timed_out);
        }
        timeout(STATUS_TIMEOUT, client.status())
            .await
            .unwrap_or(Err(timed_out))
    }

    /// Whether the node passes its readiness probe.
    pub(crate) async fn is_ready(&self) -> bool {
        if self.is_paused() {
            return false;
        }
        let client = self.admin_client();
        let readiness = timeout(STATUS_TIMEOUT, client.readiness()).await;
        matches!(readiness, Ok(Ok((true, _))))
    }

    /// Finds this node in the status that any node reported.
    pub(super) fn entry_in<'a>(&self, status: &'a ClusterStatus) -> Option<&'a NodeStatus> {
        let mut entries = status.nodes.iter();
        entries.find(|entry| entry.name == self.full_name)
    }

    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self
            .pid()
            .and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        let pid = pid.with_context(|| format!("{} is not running", self.name))?;
        Ok(kill_process(pid, signal)?)
    }

    /// Simulates a crash with SIGKILL.
    pub(crate) async fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill().await?;
            self.record_exit(None);
        }
        Ok(())
    }

    /// If the process has exited on its own, records the exit and returns its status.
    pub(crate) fn poll_exit(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        // Exiting after a disk failure is correct behaviour, not a crash.
        let reports_damage = self.is_damaged
            && status
                .code()
                .is_some_and(|code| DAMAGED_DATA_EXIT_CODES.contains(&code));
        let is_excused = self.machine.had_disk_failure || reports_damage;
        let crash_cause = (!is_excused).then(|| status.to_string());
        self.record_exit(crash_cause);
        Some(status)
    }

    fn record_exit(&self, crash_cause: Option<String>) {
        let node = self.name.clone();
        self.recorder.record(match crash_cause {
            Some(cause) => Event::Crashed { node, cause },
            None => Event::Down { node },
        });
    }

    /// Shuts the node down with SIGTERM, resuming it first if it is paused. An unclean or slow
    /// shutdown is recorded as a crash, unless a disk fault excuses it.
    pub(crate) async fn stop(&mut self) {
        let signal_result = self
            .signal(Signal::CONT)
            .and_then(|()| self.signal(Signal::TERM));
        let Some(child) = &mut self.child else {
            return;
        };
        let crash_cause = match timeout(SHUTDOWN_TIMEOUT, child.wait()).await {
            Ok(Ok(status)) if signal_result.is_ok() && status.success() => None,
            Ok(Ok(status)) => Some(format!("{status} during graceful shutdown")),
            Ok(Err(_)) | Err(_) => {
                // Ignore errors: dropping the child kills it anyway.
                let _ = child.kill().await;
                Some(format!("did not shut down within {SHUTDOWN_TIMEOUT:?}"))
            }
        };
        self.child = None;
        self.record_exit(crash_cause.filter(|_| !self.machine.had_disk_failure));
    }

    /// How far the node's clock is ahead of the harness's, judging by its latest log timestamp.
    pub(crate) fn clock_offset_secs(&self) -> Option<i64> {
        let log = std::fs::read_to_string(&self.log_path).ok()?;
        let last_line = log.lines().rfind(|line| line.ends_with('}'))?;
        let line: serde_json::Value = serde_json::from_str(last_line).ok()?;
        let time = OffsetDateTime::parse(line["timestamp"].as_str()?, &Rfc3339).ok()?;
        Some((time - OffsetDateTime::now_utc()).whole_seconds())
    }

    /// Whether the node's latest disk space log event says that the disk is nearly full.
    pub(crate) fn reports_disk_full(&self) -> bool {
        let log = std::fs::read_to_string(&self.log_path).unwrap_or_default();
        let mut lines = log.lines().rev();
        let last_line =
            lines.find(|line| line.contains("quorate_core::message_log::retention::disk_space"));
        last_line.is_some_and(|line| line.contains("nearly full"))
    }

    /// Whether `/proc` shows the process as stopped by a signal.
    pub(crate) fn is_paused(&self) -> bool {
        let stat = self
            .pid()
            .and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/stat")).ok());
        stat.is_some_and(|stat| {
            stat.rsplit_once(") ")
                .is_some_and(|(_, rest)| rest.starts_with('T'))
        })
    }
}
