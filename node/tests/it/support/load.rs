//! Workload sizes, and the resources that concurrent tests share.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_faults::scale::is_full;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub(crate) type CpuGuard = MutexGuard<'static, ()>;

/// Returns `full` if `TEST_FULL=1` is set, and `quick` otherwise.
pub(crate) fn quick_or_full<T>(quick: T, full: T) -> T {
    if is_full() { full } else { quick }
}

/// Keeps other CPU-heavy tests waiting until the guard is dropped. Not reentrant.
pub(crate) fn exclusive_cpu() -> CpuGuard {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// [`exclusive_cpu`] for a test that is CPU-heavy only at full size.
pub(crate) fn exclusive_cpu_if_full() -> Option<CpuGuard> {
    is_full().then(exclusive_cpu)
}

/// Raises the soft limit to the hard limit: all tests share one descriptor table.
pub(crate) fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    // Some systems refuse an unlimited soft limit; tests then adapt to the current one.
    let _ = setrlimit(Resource::Nofile, raised);
}
