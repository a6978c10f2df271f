//! Support code for tests that run real `quorate` processes.
//!
//! - `node`, `cluster`: start, stop and query one node or a cluster of cores (Raft members).
//! - `writer`: a background write load that checks that acknowledged writes survive faults.
//! - `raw_quic`, `stub_replicant`: in-process QUIC clients and servers that are not cluster
//!   members.
//! - `assertions`, `wait`: checking failed commands and polling for conditions.
//! - `load`, `ports`: CPU, file descriptors and ports, which concurrent tests share.

pub(crate) mod assertions;
pub(crate) mod cluster;
pub(crate) mod load;
pub(crate) mod node;
pub(crate) mod ports;
pub(crate) mod raw_quic;
pub(crate) mod stub_replicant;
pub(crate) mod wait;
pub(crate) mod writer;

use std::time::Duration;

/// Sends a signal to a process. Panics if the process has already exited and been reaped.
pub(crate) fn signal(pid: u32, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(pid.try_into().unwrap()).unwrap();
    rustix::process::kill_process(pid, signal).unwrap();
}

/// Lets a synchronous test call async code: runs `future` on a new runtime until it completes or
/// `timeout` elapses.
pub(crate) fn block_on_timeout<T>(
    timeout: Duration,
    future: impl Future<Output = T>,
) -> Result<T, tokio::time::error::Elapsed> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(async { tokio::time::timeout(timeout, future).await })
}
