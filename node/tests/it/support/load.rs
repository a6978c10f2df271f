//! Helpers for tests that generate load: choosing between a quick and a full-size workload, and
//! sharing the CPU and file descriptors with the tests that run concurrently in this process.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_faults::scale::is_full;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub(crate) type CpuGuard = MutexGuard<'static, ()>;

/// Returns `full` if `TEST_FULL=1` is set, and `quick` otherwise.
pub(crate) fn quick_or_full<T>(quick: T, full: T) -> T {
    if is_full() { full } else { quick }
}

/// Waits until no other CPU-heavy test is running, and keeps the others waiting until the guard is
/// dropped. A test that already holds the guard must not call this again.
pub(crate) fn exclusive_cpu() -> CpuGuard {
    static LOCK: Mutex<()> = Mutex::new(());
    // A test that fails while holding the lock poisons it, which must not fail the other tests.
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Like [`exclusive_cpu`], but takes the lock only if `TEST_FULL=1` is set. Use it in tests that
/// are CPU-heavy only at full size.
pub(crate) fn exclusive_cpu_if_full() -> Option<CpuGuard> {
    is_full().then(exclusive_cpu)
}

/// Raises the soft limit on open files to the hard limit, because all tests run in one process and
/// share that limit.
pub(crate) fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    // Some systems refuse an unlimited soft limit; tests then adapt to the current one.
    let _ = setrlimit(Resource::Nofile, raised);
}
