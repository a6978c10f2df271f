//! A processor for one node: what the node computes takes as long in simulated time as it does
//! in real time, and some more for the system calls that a simulation does not make. Runs that use
//! it differ from each other; they measure, and check nothing.

use std::sync::Mutex;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::runtime::{Gate, lock};

/// Cores that are processes take about three times as long for an entry as simulated ones.
const SLOWNESS: u32 = 4;

#[derive(Debug, Default)]
pub struct Processor {
    work: Mutex<Work>,
}

#[derive(Debug, Default)]
struct Work {
    /// How far the node is ahead of simulated time.
    ahead: Duration,
    total: Duration,
}

impl Processor {
    /// Does a piece of the node's work. The gate closes when it took longer than there was
    /// time for.
    pub fn run<T>(&self, gate: &Gate, grain: Duration, work: impl FnOnce() -> T) -> T {
        let began = thread_time();
        let done = work();
        let took = thread_time().saturating_sub(began) * SLOWNESS;
        let mut work = lock(&self.work);
        work.total += took;
        work.ahead += took;
        if work.ahead >= grain {
            gate.close();
        }
        done
    }

    /// Simulated time has gone on.
    pub fn pass(&self, time: Duration, gate: &Gate) {
        let mut work = lock(&self.work);
        work.ahead = work.ahead.saturating_sub(time);
        let has_time = work.ahead < time;
        drop(work);
        if has_time {
            gate.open();
        }
    }

    /// How long it has worked.
    pub fn total(&self) -> Duration {
        lock(&self.work).total
    }
}

/// The processor time of this thread, so that other programs on the machine cost nothing.
fn thread_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
