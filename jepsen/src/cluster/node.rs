//! One node: a `quorate node start` process.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context;
use quorate_admin::api::ClusterStatus;
use quorate_admin::{AdminClient, ClientError};
use quorate_checkers::history::Event;
use rustix::process::{Pid, Signal, kill_process};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::layout::{Layout, Role};
use super::machine::Machine;
use crate::binary::Binary;
use crate::cli;
use crate::recorder::Recorder;

/// For a node that answers from memory, or not at all.
const ANSWER: Duration = Duration::from_secs(2);
/// What a node gets to stop in by itself.
const STOP: Duration = Duration::from_secs(10);

pub(crate) struct Node {
    /// `core1`, as in the history.
    pub(crate) name: String,
    /// `core1@127.77.0.1`, as the cluster calls it.
    pub(crate) full_name: String,
    pub(crate) role: Role,
    pub(crate) mqtt: SocketAddr,
    pub(crate) log: PathBuf,
    /// What its log had before is about a cluster of its own.
    pub(crate) log_begins: u64,
    /// Of the cluster that is tested, and not just about to join it.
    pub(crate) is_member: bool,
    pub(crate) machine: Machine,
    namespace: Option<String>,
    /// The bug that it has.
    pub(super) planted: Option<String>,
    /// Without the data directory.
    arguments: Vec<OsString>,
    recorder: Recorder,
    child: Option<Child>,
}

impl Node {
    pub(super) fn new(
        at: usize,
        binary: &Binary,
        layout: &Layout,
        home: &Path,
        logs: &Path,
        recorder: &Recorder,
    ) -> Self {
        let name = layout.name(at);
        let full = |node: usize| format!("{}@{}", layout.name(node), layout.host(node));
        let role = layout.roles[at];
        let dir = home.join(&name);
        let cookie = home.join("cookie");
        let mut sets = vec![
            format!("node.name={}", full(at)),
            format!("node.cookie=file://{}", cookie.display()),
            format!("transport.bind={}", layout.transport(at)),
            format!("admin.bind={}", layout.admin(at)),
            "log.format=json".to_owned(),
            "log.level=info,quorate_views=trace".to_owned(),
            // So that a SUBACK is a promise whatever fails, and not for a quarter of a second.
            "subscribe.visibility_wait=60s".to_owned(),
        ];
        for other in (0..layout.size()).filter(|other| *other != at) {
            let way = layout.way(at, other);
            sets.push(format!("transport.dial.\"{}\"={way}", full(other)));
        }
        match role {
            Role::Core => sets.push("node.roles=core".to_owned()),
            Role::Replicant => {
                let cores = (0..layout.size()).filter(|node| layout.roles[*node] == Role::Core);
                let seeds =
                    cores.map(|core| format!("{}@{}", layout.name(core), layout.way(at, core)));
                let seeds: Vec<String> = seeds.collect();
                sets.extend([
                    "node.roles=replicant".to_owned(),
                    "cluster.discovery_strategy=static".to_owned(),
                    format!("cluster.static.seeds={}", seeds.join(",")),
                    format!("listeners.tcp.default.bind={}", layout.mqtt(at)),
                    // What waits for a client that is away is dropped when it is too much.
                    "mqtt.max_queue_bytes=64MB".to_owned(),
                    "mqtt.max_queue_messages=1000000".to_owned(),
                ]);
            }
        }
        let mut arguments: Vec<OsString> = vec![cli::EXEC_NODE.into(), binary.pinned_path().into()];
        arguments.extend(["node", "start", "--until-stdin-closes"].map(OsString::from));
        for set in sets {
            arguments.extend(["--set".into(), set.into()]);
        }
        let machine = Machine::new(home.join(format!("{name}-machine")), dir);
        Self {
            log: logs.join(format!("{name}.log")),
            full_name: full(at),
            name,
            role,
            mqtt: layout.mqtt(at),
            log_begins: 0,
            is_member: true,
            machine,
            namespace: layout.namespace(at),
            planted: None,
            arguments,
            recorder: recorder.clone(),
            child: None,
        }
    }

    pub(crate) fn start(&mut self) -> anyhow::Result<()> {
        self.machine.is_damaged = self.machine.has_bad_disk;
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let log = log.with_context(|| format!("can't write {}", self.log.display()))?;
        // Its path may be that of another build by now.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("jepsen");
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("QUORATE_") {
                command.env_remove(&name);
            }
        }
        if let Some(mutant) = &self.planted {
            command.env("PLANT_QUORATE_MUTANT", mutant);
        }
        if let Some(namespace) = &self.namespace {
            command.env(cli::NAMESPACE, namespace);
        }
        let child = command
            .args(&self.arguments)
            .arg("--dir")
            .arg(self.machine.data())
            .envs(self.machine.environment())
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Ctrl-C is for us; the nodes are stopped by us, after it.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("{} can't be started", self.name))?;
        let pid = child.id().unwrap_or_default();
        self.child = Some(child);
        let node = self.name.clone();
        self.recorder.note(Event::Up { node, pid });
        Ok(())
    }

    pub(crate) const fn is_up(&self) -> bool {
        self.child.is_some()
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// It is in the cluster from now on.
    pub(crate) fn arrive(&mut self) {
        self.is_member = true;
        self.log_begins = std::fs::metadata(&self.log).map_or(0, |log| log.len());
    }

    pub(crate) fn client(&self) -> AdminClient {
        AdminClient::unix(self.machine.data().join("admin.sock"))
    }

    pub(crate) async fn status(&self) -> Result<ClusterStatus, ClientError> {
        let client = self.client();
        let silent = ClientError::TimedOut {
            target: client.address(),
            after: ANSWER,
        };
        if self.stands_still() {
            return Err(silent);
        }
        timeout(ANSWER, client.status())
            .await
            .unwrap_or(Err(silent))
    }

    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self
            .pid()
            .and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        let pid = pid.with_context(|| format!("{} does not run", self.name))?;
        Ok(kill_process(pid, signal)?)
    }

    /// As a crash would have it.
    pub(crate) async fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill().await?;
            self.note_end(None);
        }
        Ok(())
    }

    /// How it has ended, if it has, and nobody made it.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        let ended = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        // It has to end when its disk fails.
        let crash = (!self.machine.is_damaged).then(|| ended.to_string());
        self.note_end(crash);
        Some(ended)
    }

    fn note_end(&self, crash: Option<String>) {
        let node = self.name.clone();
        self.recorder.note(match crash {
            Some(how) => Event::Crashed { node, how },
            None => Event::Down { node },
        });
    }

    pub(crate) async fn stop(&mut self) {
        let is_asked = self
            .signal(Signal::CONT)
            .and_then(|()| self.signal(Signal::TERM));
        let Some(child) = &mut self.child else {
            return;
        };
        let crash = match timeout(STOP, child.wait()).await {
            Ok(Ok(status)) if is_asked.is_ok() && status.success() => None,
            Ok(Ok(status)) => Some(format!("{status}, when it was told to stop")),
            Ok(Err(_)) | Err(_) => {
                // It ends here in any case: whoever drops a child kills it.
                let _ = child.kill().await;
                Some(format!("it did not stop in {STOP:?}"))
            }
        };
        self.child = None;
        self.note_end(crash.filter(|_| !self.machine.is_damaged));
    }

    /// By how many seconds its clock is ahead of ours, as its log shows.
    pub(crate) fn clock_is_ahead_by(&self) -> Option<i64> {
        let log = std::fs::read_to_string(&self.log).ok()?;
        let last = log.lines().rfind(|line| line.ends_with('}'))?;
        let line: serde_json::Value = serde_json::from_str(last).ok()?;
        let time = OffsetDateTime::parse(line["timestamp"].as_str()?, &Rfc3339).ok()?;
        Some((time - OffsetDateTime::now_utc()).whole_seconds())
    }

    /// By the last that its log says of the disk.
    pub(crate) fn finds_its_disk_full(&self) -> bool {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let mut lines = log.lines().rev();
        let last =
            lines.find(|line| line.contains("quorate_core::message_log::retention::disk_space"));
        last.is_some_and(|line| line.contains("nearly full"))
    }

    /// The system says that its process is stopped.
    pub(crate) fn stands_still(&self) -> bool {
        let stat = self
            .pid()
            .and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/stat")).ok());
        stat.is_some_and(|stat| {
            stat.rsplit_once(") ")
                .is_some_and(|(_, rest)| rest.starts_with('T'))
        })
    }
}
