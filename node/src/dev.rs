//! `quorate dev`: runs a complete cluster on this machine, with one child process per node.
//!
//! 1. `plan` and `ports` choose the node names and ports, which together form the `Plan`.
//! 2. `process` spawns `quorate node start` for each node.
//! 3. `formation` joins the cores into one cluster and waits for the replicants.
//! 4. `console` creates a link that logs in, `demo` starts simulated devices if requested, and
//!    `summary` prints the result.
//! 5. `log_tail` and `report` relay the nodes' warnings and report their exits until a signal
//!    stops the cluster.

mod console;
mod demo;
mod formation;
mod log_tail;
mod plan;
mod ports;
mod process;
mod report;
mod summary;

use std::fs::{DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_admin::api::{Code, Problem};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use self::demo::Demo;
use self::plan::{Plan, PlanError};
use self::process::{COOKIE_FILE, NodeProcess, REPLICANT_SECRET_FILE, check_overrides};
use self::report::{show_exit, show_warnings};
use crate::admin::problems;
use crate::data_dir::{check_links, private_file_options};
use crate::platform::random;
use crate::process::{Signals, block_on};
use crate::terminal::{Failure, Output};

const LOCK_FILE: &str = "dev.lock";
/// How often node processes and their logs are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long nodes have to stop gracefully before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_DEV_CORES: i64 = quorate_model::limits::MAX_CORES as i64;
/// Limit for `quorate dev`, which runs all nodes on one machine.
const MAX_DEV_REPLICANTS: i64 = 100;

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    // A `--dir` from an earlier run records that run's nodes, whose counts become the defaults.
    /// Number of cores [default: as stored in --dir, or 3]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=MAX_DEV_CORES))]
    pub(crate) cores: Option<u16>,
    /// Number of replicants [default: as stored in --dir, or 2]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(0..=MAX_DEV_REPLICANTS))]
    pub(crate) replicants: Option<u16>,
    /// Keep the cluster's data here instead of in a temporary directory
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,
    /// MQTT port of the first replicant; the others use the following ports
    #[arg(long, default_value_t = 1883)]
    pub(crate) port: u16,
    /// Connect about 150 simulated devices, so that the console has something to show
    #[arg(long)]
    pub(crate) demo: bool,
    /// Override a configuration key on all nodes; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

/// Starts the cluster and runs it until a signal arrives.
pub(crate) fn run(args: &DevArgs, output: &Output) -> Result<(), Failure> {
    let cluster_dir = ClusterDir::open(args.dir.as_deref())?;
    let plan = Plan::load_or_create(cluster_dir.path(), args.cores, args.replicants, args.port);
    let mut plan = plan.map_err(Problem::from)?;
    plan.overrides.clone_from(&args.set);
    if plan.demo && !args.demo {
        output.note("this directory runs the demo; use another --dir for an empty cluster");
    }
    plan.demo |= args.demo;
    if plan.demo {
        // First, so that `--set` can override it.
        plan.overrides.insert(0, demo::ALLOW_ANONYMOUS.to_owned());
    }
    let config = check_overrides(&plan, cluster_dir.path())?;
    plan.admin_tls = config.admin.cert.is_some();
    if plan.demo && plan.replicants.is_empty() {
        let error = "--demo needs a replicant for its devices to connect to";
        return Err(Failure::usage(error, "use --replicants 1 or more"));
    }
    plan.check_ports().map_err(Problem::from)?;
    for (replicant, requested_port) in plan.replicants.iter().zip(args.port..=u16::MAX) {
        if let Some(port) = replicant.mqtt_port.filter(|port| *port != requested_port) {
            let name = replicant.node_name();
            output.note(&format!(
                "{name} uses MQTT port {port} instead of {requested_port}"
            ));
        }
    }
    plan.save(cluster_dir.path()).map_err(Problem::from)?;
    for file in [COOKIE_FILE, REPLICANT_SECRET_FILE] {
        create_secret_file(&cluster_dir.path().join(file))?;
    }
    block_on(run_cluster(&plan, cluster_dir.path(), output))
}

/// The directory that contains the data directories of all nodes.
enum ClusterDir {
    /// The directory given with `--dir`. It is locked so that a second `quorate dev` cannot use it
    /// and mistake the running nodes for its own.
    Persistent { dir: PathBuf, _lock: File },
    /// Deleted on drop.
    Temporary(TempDir),
}

impl ClusterDir {
    fn open(dir: Option<&Path>) -> Result<Self, Failure> {
        let Some(dir) = dir else {
            let created = tempfile::Builder::new()
                .prefix("quorate-dev-")
                .permissions(Permissions::from_mode(0o700))
                .tempdir();
            let created = created.map_err(|error| {
                Failure::internal(format!("cannot create a temporary directory: {error}"))
            })?;
            return Ok(Self::Temporary(created));
        };
        let io_error = |source| Problem::from(PlanError::io(dir, source));
        let dir = std::path::absolute(dir).map_err(io_error)?;
        check_links(&dir).map_err(|error| problems::from_data_dir_error(&error))?;
        let mut builder = DirBuilder::new();
        let created = builder.recursive(true).mode(0o700).create(&dir);
        created.map_err(io_error)?;
        let lock = private_file_options().open(dir.join(LOCK_FILE));
        let lock = lock.map_err(io_error)?;
        match lock.try_lock() {
            Ok(()) => Ok(Self::Persistent { dir, _lock: lock }),
            Err(TryLockError::Error(source)) => Err(io_error(source).into()),
            Err(TryLockError::WouldBlock) => {
                let error = format!("another `quorate dev` is running in {}", dir.display());
                Err(Problem::new(Code::TryAgain, error)
                    .with_hint("stop it first, or use a different --dir")
                    .into())
            }
        }
    }

    fn path(&self) -> &Path {
        match self {
            Self::Persistent { dir, .. } => dir,
            Self::Temporary(dir) => dir.path(),
        }
    }
}

/// Writes a random secret. An existing one is kept, since the existing nodes joined with it.
fn create_secret_file(path: &Path) -> Result<(), Failure> {
    let io_error = |source| Problem::from(PlanError::io(path, source));
    let mut options = OpenOptions::new();
    let mut file = match options.write(true).create_new(true).mode(0o600).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        Err(error) => return Err(io_error(error).into()),
    };
    writeln!(file, "{:032x}", random()).map_err(|error| io_error(error).into())
}

async fn run_cluster(plan: &Plan, cluster_dir: &Path, output: &Output) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let mut nodes = Vec::new();
    let result = tokio::select! {
        result = form_and_watch(&mut nodes, plan, cluster_dir, output) => result,
        _ = signals.next() => Ok(()),
    };
    // Stop the replicants first, because they need the cores to commit their last changes.
    let core_count = plan.cores.len().min(nodes.len());
    stop(&mut nodes[core_count..], &mut signals, output).await;
    stop(&mut nodes[..core_count], &mut signals, output).await;
    result
}

/// Starts the nodes, then keeps reporting their warnings and exits. Returns only on failure.
async fn form_and_watch(
    nodes: &mut Vec<NodeProcess>,
    plan: &Plan,
    cluster_dir: &Path,
    output: &Output,
) -> Result<(), Failure> {
    // Restarted cores need each other for a quorum, so start them all before querying any.
    for core in &plan.cores {
        nodes.push(NodeProcess::start(core, plan, cluster_dir)?);
    }
    formation::form_cluster(nodes, output).await?;
    // The key is created first, so that a replicant knows it by the time it serves.
    let console_link = console::link(plan, &nodes[0].client, output).await;
    // Before the replicants start, or they would run the sink with the previous run's address.
    let mut demo = if plan.demo {
        Some(Demo::prepare(plan, &nodes[0].client).await?)
    } else {
        None
    };
    // Replicants discover the cores themselves, and serve once they have replicated the state.
    for replicant in &plan.replicants {
        nodes.push(NodeProcess::start(replicant, plan, cluster_dir)?);
    }
    for index in plan.cores.len()..nodes.len() {
        formation::wait_until_serving(nodes, index, output).await?;
    }
    let devices = demo.as_mut().map_or(0, Demo::start_devices);
    summary::show(nodes, plan, console_link.as_deref(), devices, output)?;
    loop {
        for node in &mut *nodes {
            show_warnings(node, output)?;
            if let Some(status) = node.poll_exit()? {
                show_exit(node, status, output)?;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Sends SIGTERM to all `nodes`, then kills any node that is still running when `STOP_TIMEOUT`
/// expires or a further signal (such as a second Ctrl-C) arrives.
async fn stop(nodes: &mut [NodeProcess], signals: &mut Signals, output: &Output) {
    for node in &*nodes {
        node.terminate();
    }
    let all_exited = async {
        for node in &mut *nodes {
            node.wait().await;
        }
    };
    tokio::select! {
        _ = timeout(STOP_TIMEOUT, all_exited) => {}
        _ = signals.next() => {}
    }
    for node in nodes.iter_mut().filter(|node| !node.has_exited()) {
        output.warning(&format!("killing {}", node.plan.node_name()));
        node.kill();
        node.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_directory_is_private() {
        let Ok(dir) = ClusterDir::open(None) else {
            panic!("cannot create the directory");
        };
        let mode = dir.path().metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
    }
}
