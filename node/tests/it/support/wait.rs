//! Polling helpers: wait until a condition becomes true, or check that it stays true.

use std::time::{Duration, Instant};

/// Default timeout. It is meant to detect hangs, so it is long enough for a slow machine.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Calls `poll` until it returns `Ok`. After `WAIT_TIMEOUT`, panics with `description` and the last
/// error, which should explain why the condition is not met.
#[track_caller]
pub(crate) fn wait_until<T>(description: &str, mut poll: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match poll() {
            Ok(value) => return value,
            Err(reason) if Instant::now() > deadline => {
                panic!("timed out after {WAIT_TIMEOUT:?} waiting until {description}: {reason}")
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Repeats the assertions in `check` for `period`, to show that something does not happen.
/// A slow machine can weaken this check, but cannot make it fail.
pub(crate) fn holds_for(period: Duration, mut check: impl FnMut()) {
    let deadline = Instant::now() + period;
    loop {
        let is_last = Instant::now() >= deadline;
        check();
        if is_last {
            return;
        }
        std::thread::sleep(5 * POLL_INTERVAL);
    }
}
