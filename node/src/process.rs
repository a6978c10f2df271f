//! Process-wide concerns: the async runtime, signals and the open file limit.

use futures::FutureExt;
use quorate_admin::MAX_CONNECTIONS;
use quorate_admin::api::{Code, Problem};
use quorate_model::cluster::member::Roles;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::terminal::Failure;

pub(crate) fn build_runtime(mut builder: Builder) -> Result<Runtime, Failure> {
    let runtime = builder.enable_all().build();
    runtime.map_err(|error| Failure::internal(format!("cannot start the async runtime: {error}")))
}

/// The threads of a node, apart from its reactors and disk writers. See `docs/design/overload.md`.
pub(crate) struct NodeRuntimes {
    /// Runs Raft, the leases, the feed and the message log.
    pub(crate) cluster: Runtime,
    /// Runs the connections that forward messages. `None` unless the node runs Raft.
    pub(crate) forwarding: Option<Runtime>,
    /// Runs sinks and sources. `None` unless the node serves clients.
    pub(crate) connectors: Option<Runtime>,
    pub(crate) admin: Runtime,
}

impl NodeRuntimes {
    pub(crate) fn new(roles: Roles) -> Result<Self, Failure> {
        let build = |name: &str, threads: usize| {
            let mut builder = Builder::new_multi_thread();
            builder.thread_name(name).worker_threads(threads);
            build_runtime(builder)
        };
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let forwarding = if roles.is_core() {
            Some(build("forwarding", cpus.div_ceil(2))?)
        } else {
            None
        };
        let connectors = if roles.is_replicant() {
            Some(build("connectors", cpus.div_ceil(2))?)
        } else {
            None
        };
        Ok(Self {
            // While one thread applies an entry, another must be free for heartbeats.
            cluster: build("cluster", cpus.max(2))?,
            forwarding,
            connectors,
            admin: build("admin", cpus.div_ceil(4))?,
        })
    }

    /// Does not wait for blocking work, such as a read of stdin, which cannot be cancelled.
    pub(crate) fn shutdown(self) {
        for runtime in [
            self.connectors,
            Some(self.admin),
            self.forwarding,
            Some(self.cluster),
        ]
        .into_iter()
        .flatten()
        {
            runtime.shutdown_background();
        }
    }
}

/// Runs a command on a single-threaded runtime. Boxing keeps the runtime from being compiled once
/// for each command.
pub(crate) fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    build_runtime(Builder::new_current_thread())?.block_on(command.boxed_local())
}

/// Completes when the user presses Ctrl-C.
pub(crate) async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        // No handler could be installed, so the default action will terminate the process.
        std::future::pending::<()>().await;
    }
}

/// SIGINT, SIGTERM and SIGHUP.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Signals {
    pub(crate) fn new() -> Result<Self, Problem> {
        let to_problem =
            |error| Problem::new(Code::Internal, format!("cannot handle signals: {error}"));
        Ok(Self {
            interrupt: signal(SignalKind::interrupt()).map_err(to_problem)?,
            terminate: signal(SignalKind::terminate()).map_err(to_problem)?,
            hangup: signal(SignalKind::hangup()).map_err(to_problem)?,
        })
    }

    pub(crate) async fn next(&mut self) -> SignalKind {
        tokio::select! {
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.terminate.recv() => SignalKind::terminate(),
            _ = self.hangup.recv() => SignalKind::hangup(),
        }
    }
}

/// How many connections the sinks and sources of a node may have together.
pub(crate) fn connector_socket_limit(open_files: Option<u64>) -> usize {
    const MAX_SOCKETS: u64 = 4_096;
    open_files.map_or(MAX_SOCKETS, |limit| MAX_SOCKETS.min(limit / 8)) as usize
}

/// Raises the soft limit on open files to the hard limit, since every client needs a file
/// descriptor. Returns the resulting limit, or `None` if it is unlimited.
pub(crate) fn raise_open_file_limit() -> Option<u64> {
    let limits = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limits.maximum,
        maximum: limits.maximum,
    };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limits.maximum,
        Err(_) => limits.current,
    }
}

/// `None` if it is unlimited.
pub(crate) fn open_file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// How many connections each server of the admin API may hold open.
pub(crate) fn admin_connection_limit(open_file_limit: Option<u64>) -> usize {
    let share = open_file_limit.map_or(usize::MAX, |limit| (limit / 16) as usize);
    share.clamp(4, MAX_CONNECTIONS)
}

pub(crate) fn threads() -> quorate_core::Threads {
    std::thread::available_parallelism().map_or(quorate_core::Threads::ONE, quorate_core::Threads)
}

/// The resources that this process uses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResourceUsage {
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes: u64,
    pub(crate) virtual_bytes: u64,
    pub(crate) threads: u64,
}

impl ResourceUsage {
    /// `None` if `/proc` is not mounted.
    pub(crate) fn read() -> Option<Self> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        // The second field is the program's name in parentheses, which may contain anything.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        // Numbered as in proc_pid_stat(5).
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Self {
            cpu_seconds: (field(14)? + field(15)?) as f64
                / rustix::param::clock_ticks_per_second() as f64,
            resident_bytes: field(24)? * rustix::param::page_size() as u64,
            virtual_bytes: field(23)?,
            threads: field(20)?,
        })
    }
}

/// The number of open file descriptors. Before Linux 6.2, this takes time in proportion to it.
pub(crate) fn open_file_count() -> Option<u64> {
    match std::fs::metadata("/proc/self/fd").ok()?.len() {
        0 => Some(std::fs::read_dir("/proc/self/fd").ok()?.count() as u64),
        count => Some(count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_file_limit_is_raised_to_hard_limit() {
        let before = getrlimit(Resource::Nofile);
        let lower = Rlimit {
            current: before.current.map(|current| current - 1),
            maximum: before.maximum,
        };
        assert_eq!(setrlimit(Resource::Nofile, lower), Ok(()));
        assert_eq!(raise_open_file_limit(), before.maximum);
        assert_eq!(getrlimit(Resource::Nofile).current, before.maximum);
    }
}
