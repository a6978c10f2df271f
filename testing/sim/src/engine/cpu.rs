//! A simulated CPU for one node. It measures the real CPU time of each task poll and pauses the
//! node for a corresponding amount of simulated time. The measurement is scaled up to account for
//! the system calls that the simulation omits.
//!
//! A simulated CPU makes a run non-deterministic, so it is used only for measuring performance.

use std::sync::Mutex;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::engine::runtime::{PauseGate, lock};

/// Factor applied to measured CPU time. A real node takes about three times as long per Raft entry
/// as a simulated one, so this errs on the slow side.
const CPU_TIME_FACTOR: u32 = 4;

#[derive(Debug, Default)]
pub struct SimCpu {
    usage: Mutex<CpuUsage>,
}

#[derive(Debug, Default)]
struct CpuUsage {
    /// The CPU time charged to the node, less the simulated time that has since passed.
    debt: Duration,
    total: Duration,
}

impl SimCpu {
    /// Runs `task` and charges its CPU time. Closes `gate`, pausing the node, once the debt reaches
    /// `tick`, the length of one simulation step.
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
    /// less than `elapsed`. The caller passes one tick per step, so this is the same threshold at
    /// which `run` pauses the node.
    pub fn advance(&self, elapsed: Duration, gate: &PauseGate) {
        let mut usage = lock(&self.usage);
        usage.debt = usage.debt.saturating_sub(elapsed);
        let can_run = usage.debt < elapsed;
        drop(usage);
        if can_run {
            gate.open();
        }
    }

    pub fn total(&self) -> Duration {
        lock(&self.usage).total
    }
}

/// Returns the CPU time of this thread, which other programs on the host do not affect.
fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
