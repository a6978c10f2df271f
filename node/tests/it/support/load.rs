//! Workload sizes, and the resources that concurrent tests share.

use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub(crate) type HeavyGuard = MutexGuard<'static, ()>;

fn is_full() -> bool {
    std::env::var_os("TEST_FULL").is_some_and(|value| value == "1")
}

/// Returns `full` if `TEST_FULL=1` is set, and `quick` otherwise.
pub(crate) fn scaled<T>(quick: T, full: T) -> T {
    if is_full() { full } else { quick }
}

/// Keeps other CPU-heavy tests waiting until the guard is dropped. Not reentrant.
pub(crate) fn heavy() -> HeavyGuard {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// [`heavy`] for a test that is CPU-heavy only at full size.
pub(crate) fn heavy_if_full() -> Option<HeavyGuard> {
    is_full().then(heavy)
}

/// Raises the soft limit to the hard limit: all tests share one descriptor table.
pub(crate) fn raise_open_files() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    // Some systems refuse an unlimited soft limit; tests then adapt to the current one.
    let _ = setrlimit(Resource::Nofile, raised);
}
