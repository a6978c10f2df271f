//! Helpers for tests that generate load: choosing between a quick and a full-size workload, and
//! sharing the CPU with the tests that run concurrently in this process.

use std::sync::{Mutex, MutexGuard, PoisonError};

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
