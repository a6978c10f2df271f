//! Helpers for tests that generate load: choosing between a quick and a full-size workload, and
//! sharing the CPU with the tests that run concurrently in this process.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use quorate_faults::scale::is_full;

pub type CpuGuard = MutexGuard<'static, ()>;

/// Returns `full` if `TEST_FULL=1` is set, and `quick` otherwise.
pub fn quick_or_full<T>(quick: T, full: T) -> T {
    if is_full() { full } else { quick }
}

/// Waits until no other CPU-heavy test is running, and keeps the others waiting until the guard is
/// dropped. A test that already holds the guard must not call this again.
pub fn exclusive_cpu() -> CpuGuard {
    static LOCK: Mutex<()> = Mutex::new(());
    // A test that fails while holding the lock poisons it, which must not fail the other tests.
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Like [`exclusive_cpu`], but takes the lock only if `TEST_FULL=1` is set. Use it in tests that
/// are CPU-heavy only at full size.
pub fn exclusive_cpu_if_full() -> Option<CpuGuard> {
    is_full().then(exclusive_cpu)
}

static LARGE_CLUSTERS: Mutex<usize> = Mutex::new(0);
static LARGE_CLUSTER_STOPPED: Condvar = Condvar::new();

/// Permission to run a cluster of many processes, until dropped. Without a limit, these clusters
/// starve each other of CPU until their leases expire.
#[derive(Debug)]
pub struct LargeClusterPermit(());

impl LargeClusterPermit {
    /// Blocks until fewer than `CPUs + 1` large clusters are running in this process.
    pub fn acquire() -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let running = LARGE_CLUSTERS.lock().unwrap();
        let running = LARGE_CLUSTER_STOPPED.wait_while(running, |running| *running > cpus);
        *running.unwrap() += 1;
        Self(())
    }
}

impl Drop for LargeClusterPermit {
    fn drop(&mut self) {
        *LARGE_CLUSTERS.lock().unwrap() -= 1;
        LARGE_CLUSTER_STOPPED.notify_one();
    }
}
