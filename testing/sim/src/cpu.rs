//! A simulated CPU for one node: the real CPU time of each task poll, scaled up for the system
//! calls that the simulation omits, is charged as simulated time.
//!
//! Runs that use it are not deterministic, so it serves only for measurements.

use std::sync::Mutex;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::runtime::{PauseGate, lock};

/// Factor applied to measured CPU time. A real node takes about three times as long per Raft entry
/// as a simulated one, so this errs on the slow side.
const CPU_TIME_FACTOR: u32 = 4;

#[derive(Debug, Default)]
pub struct SimCpu {
    usage: Mutex<CpuUsage>,
}

#[derive(Debug, Default)]
struct CpuUsage {
    /// CPU time that the node has used but simulated time has not yet caught up with.
    debt: Duration,
    total: Duration,
}

impl SimCpu {
    /// Runs `task` and charges its CPU time. Closes `gate`, pausing the node, once the debt reaches
    /// one `tick`.
    pub fn run<T>(&self, gate: &PauseGate, tick: Duration, task: impl FnOnce() -> T) -> T {
        let start = thread_cpu_time();
        let result = task();
        let cost = thread_cpu_time().saturating_sub(start) * CPU_TIME_FACTOR;
        let mut usage = lock(&self.usage);
        usage.total += cost;
        usage.debt += cost;
        if usage.debt >= tick {
            gate.close();
        }
        result
    }

    /// Reduces the debt by `elapsed` simulated time, and resumes the node if the remaining debt is
    /// less than `elapsed`.
    pub fn advance(&self, elapsed: Duration, gate: &PauseGate) {
        let mut usage = lock(&self.usage);
        usage.debt = usage.debt.saturating_sub(elapsed);
        let can_run = usage.debt < elapsed;
        drop(usage);
        if can_run {
            gate.open();
        }
    }

    /// Returns the total CPU time charged so far.
    pub fn total(&self) -> Duration {
        lock(&self.usage).total
    }
}

/// Returns the CPU time of this thread, which other programs on the host do not affect.
fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
