//! The internal subcommand that confines a process and then turns it into a node.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;
use rustix::process::{Resource, Rlimit, Signal, set_parent_process_death_signal, setrlimit};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The internal subcommand that starts a node: `jepsen exec-node BINARY ARGUMENT...`.
pub(crate) const EXEC_NODE: &str = "exec-node";
/// Environment variable with the path of the network namespace that a node must enter.
pub(super) const NAMESPACE_ENV: &str = "JEPSEN_NAMESPACE";
/// The environment variable with a lower limit on the open files of the node.
pub(super) const OPEN_FILES_ENV: &str = "JEPSEN_OPEN_FILES";

/// Data segment limit of each node process, in bytes. It leaves room for what the default limits
/// let an abusive client store.
const NODE_MEMORY_LIMIT: u64 = 4 << 30;

/// Replaces this process with a node.
pub(crate) fn exec_node(binary: &OsStr, arguments: &[OsString]) -> anyhow::Result<!> {
    confine().context("cannot set up the node process")?;
    let error = Command::new(binary).arg0("quorate").args(arguments).exec();
    Err(error).context("cannot execute the node")
}

/// The node inherits its limits, its network namespace, and a parent-death signal that kills it
/// when the harness exits, even if the node is paused.
fn confine() -> anyhow::Result<()> {
    let limit = |value| Rlimit {
        current: Some(value),
        maximum: Some(value),
    };
    set_parent_process_death_signal(Some(Signal::KILL))?;
    setrlimit(Resource::Data, limit(NODE_MEMORY_LIMIT))?;
    if let Ok(count) = env::var(OPEN_FILES_ENV) {
        setrlimit(Resource::Nofile, limit(count.parse()?))?;
    }
    if let Some(path) = env::var_os(NAMESPACE_ENV) {
        let namespace = File::open(path)?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    }
    Ok(())
}
