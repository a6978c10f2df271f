//! Polling helpers: wait until a condition becomes true, or check that it stays true.

use std::fmt::Debug;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Default timeout. It is meant to detect hangs, so it is long enough for a slow machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Calls `poll` until it returns `Ok`. After `WAIT_TIMEOUT`, panics with `description` and the last
/// error, which should explain why the condition is not met.
#[track_caller]
pub fn wait_until<T>(description: &str, poll: impl FnMut() -> Result<T, String>) -> T {
    poll_until(description, WAIT_TIMEOUT, POLL_INTERVAL, poll)
}

/// Like [`wait_until`], with the given timeout and interval between calls.
#[track_caller]
pub fn poll_until<T>(
    description: &str,
    timeout: Duration,
    interval: Duration,
    mut poll: impl FnMut() -> Result<T, String>,
) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        match poll() {
            Ok(value) => return value,
            Err(reason) if Instant::now() > deadline => {
                panic!("timed out after {timeout:?} waiting until {description}: {reason}")
            }
            Err(_) => std::thread::sleep(interval),
        }
    }
}

/// Turns a condition into the result of a poll. `observed` is shown if the wait times out.
pub fn ensure(condition: bool, observed: impl Debug) -> Result<(), String> {
    if condition {
        Ok(())
    } else {
        Err(format!("{observed:?}"))
    }
}

/// Waits until `read` returns `expected`. `subject` names the value.
#[track_caller]
pub fn wait_for_value<T: PartialEq + Debug>(
    subject: &str,
    expected: T,
    mut read: impl FnMut() -> T,
) {
    wait_until(&format!("{subject} is {expected:?}"), || {
        let value = read();
        ensure(value == expected, value)
    });
}

/// Waits until `read` returns a text that contains all of `parts`, and returns that text.
#[track_caller]
pub fn wait_for_text(parts: &[&str], mut read: impl FnMut() -> Result<String, String>) -> String {
    wait_until(&format!("the text contains {parts:?}"), || {
        let text = read()?;
        if parts.iter().all(|part| text.contains(part)) {
            Ok(text)
        } else {
            Err(text)
        }
    })
}

#[track_caller]
pub fn wait_for_listener(address: SocketAddr) {
    wait_until(&format!("{address} accepts connections"), || {
        TcpStream::connect(address).map_err(|error| error.to_string())
    });
}

/// Repeats the assertions in `check` for `period`, to show that something does not happen.
/// A slow machine can weaken this check, but cannot make it fail.
pub fn holds_for(period: Duration, mut check: impl FnMut()) {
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

/// Lets a synchronous test call async code: runs `future` on a new runtime until it completes or
/// `timeout` elapses.
pub fn block_on_timeout<T>(
    timeout: Duration,
    future: impl Future<Output = T>,
) -> Result<T, tokio::time::error::Elapsed> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(async { tokio::time::timeout(timeout, future).await })
}
