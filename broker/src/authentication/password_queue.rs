//! Bounded queue of password checks, from the reactors (event-loop threads) to the password worker
//! thread.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use quorate_mqtt::time::MonotonicTime;

use super::password::Password;

/// Maximum queued checks: about one second of work at 4096 PBKDF2 iterations, and less than a
/// megabyte even with the longest passwords.
pub(super) const CAPACITY: usize = 256;

/// A request to verify a user's password.
pub(crate) struct PasswordJob {
    pub(crate) name: Box<str>,
    pub(crate) password: Password,
    /// After this time the result is no longer needed, and the check is skipped.
    pub(crate) deadline: MonotonicTime,
    pub(crate) callback: PasswordCallback,
}

/// Receives the authenticated user, or `None` if the user name or password is wrong.
pub(crate) type PasswordCallback = Box<dyn FnOnce(Option<Arc<str>>) + Send>;

/// Pushing never blocks: if the queue is full, the reactor tells its client to retry later.
#[derive(Default)]
pub(crate) struct PasswordQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<PasswordJob>,
    is_closed: bool,
}

/// The job was rejected because the queue is full or closed.
pub(crate) struct QueueFull;

impl PasswordQueue {
    pub(crate) fn push(&self, job: PasswordJob) -> Result<(), QueueFull> {
        let mut state = self.lock();
        if state.is_closed || state.jobs.len() >= CAPACITY {
            return Err(QueueFull);
        }
        state.jobs.push_back(job);
        self.changed.notify_one();
        Ok(())
    }

    /// Blocks until a job is available. Returns `None` once the queue is closed.
    pub(super) fn pop(&self) -> Option<PasswordJob> {
        let mut state = self.lock();
        loop {
            if state.is_closed {
                return None;
            }
            if let Some(job) = state.jobs.pop_front() {
                return Some(job);
            }
            let result = self.changed.wait(state);
            state = result.unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Drops all queued jobs and wakes the worker so that it exits.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.jobs.clear();
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Poisoning can be ignored: nothing panics while holding the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> PasswordJob {
        PasswordJob {
            name: "user".into(),
            password: Password::new(b"secret"),
            deadline: MonotonicTime::NEVER,
            callback: Box::new(|_| {}),
        }
    }

    #[test]
    fn queue_rejects_jobs_when_full_or_closed() {
        let queue = PasswordQueue::default();
        for _ in 0..CAPACITY {
            assert!(queue.push(job()).is_ok());
        }
        assert!(queue.push(job()).is_err());
        assert!(queue.pop().is_some());
        assert!(queue.push(job()).is_ok());
        queue.close();
        assert!(queue.pop().is_none());
        assert!(queue.push(job()).is_err());
    }
}
