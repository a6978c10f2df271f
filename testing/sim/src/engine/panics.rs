//! Captures panics during a simulation run, so that they are reported as invariant violations
//! instead of being printed or aborting the process.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::task::Poll;

thread_local! {
    /// Whether this thread is inside `catch`.
    static IN_RUN: Cell<bool> = const { Cell::new(false) };
    /// The message of the first panic in the current run.
    static FIRST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Calls `run` with panic capture enabled. If it unwinds, returns the first panic's message.
pub fn catch<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    install_hook();
    IN_RUN.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    IN_RUN.set(false);
    let message = FIRST_PANIC.take();
    result.map_err(|_| message.unwrap_or_default())
}

/// Polls a task, treating a panic as `Poll::Pending`; the simulation learns of it from
/// `first_panic`. If the panic reached tokio, tokio would shut down its runtime in the middle of
/// the poll, and abort the process if a dropped task woke another.
pub(crate) fn poll_catching<T>(poll_task: impl FnOnce() -> Poll<T>) -> Poll<T> {
    if !IN_RUN.get() {
        return poll_task();
    }
    panic::catch_unwind(AssertUnwindSafe(poll_task)).unwrap_or(Poll::Pending)
}

/// Returns the message of the first panic in the current run, if any.
pub(crate) fn first_panic() -> Option<String> {
    FIRST_PANIC.with_borrow(Clone::clone)
}

/// Installs a hook that records panics during a run and passes others to the previous hook.
fn install_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IN_RUN.get() {
                return previous_hook(info);
            }
            FIRST_PANIC.with_borrow_mut(|first| {
                first.get_or_insert_with(|| info.to_string());
            });
        }));
    });
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Without `poll_catching`, tokio would shut down the node's runtime and end the run.
    #[test]
    fn task_panic_is_recorded_and_run_continues() {
        let result = catch(|| {
            let mut sim = turmoil::Builder::new().rng_seed(1).build();
            sim.client("node", async {
                let panicking =
                    std::future::poll_fn(|_| poll_catching(|| -> Poll<()> { panic!("injected") }));
                tokio::spawn(panicking);
                tokio::time::sleep(Duration::from_millis(50)).await;
                Ok(())
            });
            let completed = sim.run().is_ok();
            (completed, first_panic())
        });
        let result = result.map(|(completed, message)| {
            (
                completed,
                message.is_some_and(|message| message.contains("injected")),
            )
        });
        assert_eq!(result, Ok((true, true)));
        assert_eq!(catch(first_panic), Ok(None));
    }
}
