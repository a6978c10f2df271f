//! The event loop that performs all writes of the Raft store, on a thread or as an async task.
//!
//! A *job* is one requested change, such as appending log entries or committing a snapshot. Queued
//! jobs are collected into a *write group* that shares one sync (group commit). No job is
//! acknowledged before that sync. Obsolete keys, such as those of purged log entries, are deleted
//! from the key-value `Engine` between groups, a few at a time.

pub(crate) mod job;
mod writer;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::{io, thread};

use tokio::sync::mpsc;

use crate::StoreTypes;
use crate::format::types::LogId;
use crate::log::SharedLog;
use crate::write::job::Job;
use crate::write::writer::{WriteGroup, Writer};

const MAX_GROUP_JOBS: usize = 4096;

/// Performs every write of the store: takes the queued jobs, writes them, syncs once and
/// acknowledges them. Exits when the senders of its jobs, `LogStore` and `StateMachineStore`, are
/// dropped.
pub struct IoWorker<C: StoreTypes> {
    jobs: mpsc::Receiver<Job<C>>,
    /// Executes the jobs against the engine. The worker only decides when each step runs.
    writer: Writer<C>,
}

impl<C: StoreTypes> IoWorker<C> {
    pub(crate) fn new(
        jobs: mpsc::Receiver<Job<C>>,
        shared: Arc<SharedLog>,
        durable_snapshot: Option<LogId>,
    ) -> Self {
        let writer = Writer::new(shared, durable_snapshot);
        Self { jobs, writer }
    }

    /// Runs the worker on a dedicated thread, because writes and syncs block. Used in production.
    pub fn run_on_thread(mut self) -> io::Result<JoinHandle<()>> {
        let run = move || {
            while let Some(job) = self.next_blocking() {
                let mut group = self.collect_group(job);
                self.writer.write(&mut group);
                if group.needs_sync() {
                    self.writer.sync();
                }
                self.writer.complete_group(&mut group);
                self.writer.run_pending_deletes();
                if self.should_sync_deletes() {
                    self.writer.sync();
                }
            }
            self.writer.close();
        };
        thread::Builder::new()
            .name("quorate-raft-io".to_owned())
            .spawn(run)
    }

    /// Runs the same loop as an async task, for the simulator. `before_sync` is awaited between a
    /// write and its sync; a crash at that point loses only unacknowledged writes.
    pub async fn run_paced<F, Fut>(mut self, mut before_sync: F)
    where
        F: FnMut() -> Fut,
        Fut: Future<Output = ()>,
    {
        while let Some(job) = self.next_async().await {
            let mut group = self.collect_group(job);
            self.writer.write(&mut group);
            if group.needs_sync() {
                before_sync().await;
                self.writer.sync();
            }
            self.writer.complete_group(&mut group);
            self.writer.run_pending_deletes();
            if self.should_sync_deletes() {
                before_sync().await;
                self.writer.sync();
            }
        }
        self.writer.close();
    }

    /// Whether to sync only to reclaim the space of deleted keys. Space is freed at the next sync,
    /// and on a full disk no job may arrive to trigger one.
    fn should_sync_deletes(&self) -> bool {
        self.jobs.is_empty() && self.writer.has_unsynced_deletes()
    }

    /// Waits for a job, unless the writer has work of its own: held-back jobs that can now run, or
    /// obsolete keys to delete. Returns `Some(None)` if there is no job but keys remain to be
    /// deleted, and `None` once all senders are gone.
    fn next_blocking(&mut self) -> Option<Option<Job<C>>> {
        if self.writer.has_work() {
            return self.try_next();
        }
        self.jobs.blocking_recv().map(Some)
    }

    /// The async equivalent of `next_blocking`.
    async fn next_async(&mut self) -> Option<Option<Job<C>>> {
        if self.writer.has_work() {
            // Yield so that background work does not starve other tasks.
            tokio::task::yield_now().await;
            return self.try_next();
        }
        self.jobs.recv().await.map(Some)
    }

    /// Like `next_blocking`, but does not wait. Jobs that were deferred run before any new ones.
    fn try_next(&mut self) -> Option<Option<Job<C>>> {
        if let Some(job) = self.writer.pop_ready_job() {
            return Some(Some(job));
        }
        match self.jobs.try_recv() {
            Ok(job) => Some(Some(job)),
            Err(mpsc::error::TryRecvError::Empty) => Some(None),
            Err(mpsc::error::TryRecvError::Disconnected) => None,
        }
    }

    /// Builds a write group from `first` and the jobs that are ready now, up to the group limits.
    fn collect_group(&mut self, first: Option<Job<C>>) -> WriteGroup<C> {
        let mut group = WriteGroup::new();
        let mut next_job = first;
        let mut job_count = 0;
        while let Some(job) = next_job {
            self.writer.add_job(&mut group, job);
            job_count += 1;
            if job_count == MAX_GROUP_JOBS || group.is_full() {
                break;
            }
            next_job = self.try_next().flatten();
        }
        group
    }
}
