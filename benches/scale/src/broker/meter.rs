//! Reads this process's memory, and its CPU time by kind of thread.

use std::fs;

use anyhow::{Context, Result};

use super::node::REACTOR_THREAD_PREFIX;
use quorate_benches::load::process::{ProcessSet, parse_cpu_ticks};

#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) reactors_s: f64,
    /// The main thread, which runs the clients.
    pub(super) clients_s: f64,
    /// All other threads, including those that have exited.
    pub(super) core_s: f64,
    pub(super) resident_bytes: u64,
}

impl Sample {
    pub(super) fn take() -> Result<Self> {
        let main_thread = format!("{} ", std::process::id());
        let mut reactors_s = 0.0;
        let mut clients_s = 0.0;
        for task in fs::read_dir("/proc/self/task")? {
            // The thread may have exited since it was listed.
            let Ok(stat) = fs::read_to_string(task?.path().join("stat")) else {
                continue;
            };
            let ticks = parse_cpu_ticks(&stat).context("no CPU times for a thread")?;
            let seconds = ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
            if stat.starts_with(&main_thread) {
                clients_s += seconds;
            } else if stat.contains(REACTOR_THREAD_PREFIX) {
                reactors_s += seconds;
            }
        }
        let process = ProcessSet::current();
        Ok(Self {
            reactors_s,
            clients_s,
            core_s: process.cpu_s()? - reactors_s - clients_s,
            resident_bytes: process.resident_bytes()?,
        })
    }
}
