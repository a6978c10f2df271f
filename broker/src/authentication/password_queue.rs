//! Bounded queue of password checks, which keeps slow key derivation off the reactors.
//!
//! A single worker thread serves it. That also limits brute-force attacks: however many connections
//! an attacker opens, guesses run at the speed of one CPU, and each wrong guess costs a connection.

use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender};
use parking_lot::RwLock;
use quorate_mqtt::time::MonotonicTime;

use super::password::Password;
use super::user_file::Users;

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
pub(crate) struct PasswordQueue {
    /// `None` once the queue is closed.
    sender: RwLock<Option<Sender<PasswordJob>>>,
    receiver: Receiver<PasswordJob>,
}

/// The job was rejected because the queue is full or closed.
pub(crate) struct QueueFull;

impl PasswordQueue {
    pub(super) fn new() -> Self {
        let (sender, receiver) = crossbeam_channel::bounded(CAPACITY);
        let sender = RwLock::new(Some(sender));
        Self { sender, receiver }
    }

    pub(crate) fn push(&self, job: PasswordJob) -> Result<(), QueueFull> {
        let sender = self.sender.read();
        let sender = sender.as_ref().ok_or(QueueFull)?;
        sender.try_send(job).map_err(|_| QueueFull)
    }

    /// Blocks until a job is available. Returns `None` once the queue is closed.
    fn pop(&self) -> Option<PasswordJob> {
        self.receiver.recv().ok()
    }

    /// Verifies passwords until the queue is closed.
    pub(super) fn run_worker(&self, users: &Users, now: impl Fn() -> MonotonicTime) {
        while let Some(job) = self.pop() {
            if now() < job.deadline {
                let user = users.current().verify_password(&job.name, &job.password);
                (job.callback)(user);
            }
        }
    }

    /// Drops all queued jobs and wakes the worker so that it exits.
    pub(crate) fn close(&self) {
        *self.sender.write() = None;
        self.receiver.try_iter().for_each(drop);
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
        let queue = PasswordQueue::new();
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
