//! A [`Scheduler`] that threads or tasks can wait on.

use std::iter;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use crate::scheduler::{ActiveJob, Eligible, Entry, Outcome, Scheduler, SourceNetwork};

/// Enough for about 120,000 logins with passwords, or 25,000 with tokens of 2 KB.
const CAPACITY_BYTES: usize = 64 << 20;

pub(crate) struct Queue<T> {
    /// `None` once closed.
    scheduler: Mutex<Option<Scheduler<T>>>,
    idle_threads: Condvar,
    idle_tasks: Notify,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Self {
            scheduler: Mutex::new(Some(Scheduler::new(CAPACITY_BYTES))),
            idle_threads: Condvar::new(),
            idle_tasks: Notify::new(),
        }
    }

    /// Never waits. Returns the jobs that will not be served, because the queue is full or closed.
    pub(crate) fn push(&self, source: SourceNetwork, entry: Entry<T>) -> Vec<T> {
        let shed = match self.scheduler.lock().as_mut() {
            Some(scheduler) => scheduler.push(source, entry, Instant::now()),
            None => vec![entry.job],
        };
        // Notifying on every push is cheap, as it makes a system call only if a worker is idle.
        self.idle_threads.notify_one();
        self.idle_tasks.notify_one();
        shed
    }

    /// Returns `None` once the queue is closed.
    pub(crate) fn pop_blocking(&self) -> Option<(ActiveJob, T)> {
        let mut scheduler = self.scheduler.lock();
        loop {
            if let Some(next) = scheduler.as_mut()?.pop(Eligible::All) {
                return Some(next);
            }
            self.idle_threads.wait(&mut scheduler);
        }
    }

    /// Cancel-safe. All callers must share one thread: `Notify` stores only one wake-up, so at
    /// most one task may be between its check and its wait.
    pub(crate) async fn pop(&self, eligible: Eligible) -> (ActiveJob, T) {
        loop {
            if let Some(next) = self.try_pop(eligible) {
                return next;
            }
            self.idle_tasks.notified().await;
        }
    }

    pub(crate) fn try_pop(&self, eligible: Eligible) -> Option<(ActiveJob, T)> {
        self.scheduler.lock().as_mut()?.pop(eligible)
    }

    pub(crate) fn take_all(&self) -> Vec<T> {
        let mut scheduler = self.scheduler.lock();
        let jobs = iter::from_fn(|| scheduler.as_mut()?.pop(Eligible::All));
        jobs.map(|(_, job)| job).collect()
    }

    pub(crate) fn finish(&self, active: ActiveJob, outcome: Outcome, cost: Duration) {
        if let Some(scheduler) = self.scheduler.lock().as_mut() {
            scheduler.finish(active, outcome, cost);
        }
    }

    /// Drops the waiting jobs and releases the waiting threads.
    pub(crate) fn close(&self) {
        *self.scheduler.lock() = None;
        self.idle_threads.notify_all();
    }
}
