//! Executes the I/O worker's jobs against the engine. Nothing is written after the first error.
//!
//! Writes are ordered so that a crash at any point leaves a log without gaps. In particular, a
//! purge (removal of the oldest entries) is deferred until a durable snapshot covers it. A follower
//! needs this when it installs a snapshot: openraft requests the purge before the snapshot has been
//! stored, and may then append entries that follow the snapshot. Those appends wait too.

use std::collections::VecDeque;
use std::sync::Arc;

use openraft::storage::IOFlushed;
use tokio::time::Instant;

use crate::engine::batches;
use crate::format::keys::{self, next_key};
use crate::format::points::{self, Point};
use crate::format::record;
use crate::format::types::LogId;
use crate::log::SharedLog;
use crate::write::job::{Done, Job, RangeDelete};
use crate::{Engine, StoreError, StoreTypes, Tree, Write};

/// A write group stops accepting jobs once it reaches this size.
const MAX_GROUP_BYTES: usize = 8 << 20;

/// Number of keys removed by one background deletion step.
const KEYS_PER_DELETE_STEP: usize = 32;

/// Maximum number of deletion steps between two write groups. Small, so that log writes are barely
/// delayed.
const MAX_DELETE_STEPS: usize = 8;

/// Number of keys fetched per engine call when truncating the log.
const TRUNCATE_SCAN_LIMIT: usize = 10_000;

/// Executes jobs on the engine, one write group at a time:
///
/// ```text
/// add_job, add_job, ... -> write -> sync -> complete_group -> run_pending_deletes
/// ```
pub(crate) struct Writer<C: StoreTypes> {
    engine: Arc<dyn Engine>,
    shared: Arc<SharedLog>,
    /// One past the index of the last entry that was written or added to the current group.
    log_end: u64,
    /// The index of the last entry whose purge has been written.
    purged_index: Option<u64>,
    /// The last log ID included in a durable snapshot.
    durable_snapshot: Option<LogId>,
    /// A purge that no durable snapshot covers yet.
    deferred_purge: Option<LogId>,
    /// Appends and truncations that arrived after `deferred_purge` and would leave a gap if they
    /// ran before it, and the snapshot points that must not overtake them.
    deferred_jobs: VecDeque<Job<C>>,
    /// Previously deferred jobs whose snapshot is now durable. The I/O worker takes them with
    /// `pop_ready_job` and passes them to `add_job` again, ahead of any new job.
    ready_jobs: VecDeque<Job<C>>,
    /// Key ranges of purged entries and obsolete snapshots. They are deleted in the background,
    /// which here means a few keys at a time between write groups.
    pending_deletes: VecDeque<RangeDelete>,
    /// The committed log ID that was last written to the engine. No job carries this ID: openraft
    /// updates it in `shared`, and each sync writes the value from there if it is newer.
    persisted_committed: Option<LogId>,
    /// Number of keys written since background deletion last ran.
    written_keys: usize,
    /// The first error. Once it is set, every job is rejected.
    failure: Option<StoreError>,
    /// Whether anything was written since the last sync. No job succeeds while this is set.
    dirty: bool,
}

/// Jobs that are written together and share one sync.
pub(crate) struct WriteGroup<C: StoreTypes> {
    /// Changes that have not been passed to the engine yet.
    writes: Vec<Write>,
    /// Estimated size of all writes added to the group.
    bytes: usize,
    /// The index of the last log entry in `writes`, if there is one.
    last_appended: Option<u64>,
    /// The indexes of the snapshot points in `writes`.
    points: Vec<u64>,
    /// The last log ID of the newest snapshot that this group commits, that is, makes current.
    snapshot_log_id: Option<LogId>,
    completions: Vec<Completion<C>>,
}

/// How to notify a job's sender of the result.
enum Completion<C: StoreTypes> {
    Log(IOFlushed<C>),
    Done(Done),
}

impl<C: StoreTypes> WriteGroup<C> {
    pub(crate) fn new() -> Self {
        Self {
            writes: Vec::new(),
            bytes: 0,
            last_appended: None,
            points: Vec::new(),
            snapshot_log_id: None,
            completions: Vec::new(),
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= MAX_GROUP_BYTES
    }

    /// Whether any job in the group waits for durability.
    pub(crate) fn needs_sync(&self) -> bool {
        !self.completions.is_empty()
    }

    fn add(&mut self, writes: Vec<Write>) {
        self.bytes += writes.iter().map(batches::write_cost).sum::<usize>();
        self.writes.extend(writes);
    }
}

impl<C: StoreTypes> Completion<C> {
    fn complete(self, result: &Result<(), StoreError>) {
        match self {
            Self::Log(callback) => {
                callback.io_completed(result.clone().map_err(Into::into));
            }
            // The receiver may have stopped waiting.
            Self::Done(done) => drop(done.send(result.clone())),
        }
    }
}

impl<C: StoreTypes> Writer<C> {
    pub(crate) fn new(shared: Arc<SharedLog>, durable_snapshot: Option<LogId>) -> Self {
        let log_end = shared.view.lock().end_index();
        let committed = shared.view.lock().committed;
        let purged = shared.view.lock().purged;
        Self {
            engine: Arc::clone(&shared.engine),
            shared,
            log_end,
            purged_index: purged.map(|purged| purged.index),
            durable_snapshot,
            deferred_purge: None,
            deferred_jobs: VecDeque::new(),
            ready_jobs: VecDeque::new(),
            pending_deletes: VecDeque::new(),
            persisted_committed: committed,
            written_keys: 0,
            failure: None,
            dirty: false,
        }
    }

    /// Whether there is work to do even if no new job arrives.
    pub(crate) fn has_work(&self) -> bool {
        self.failure.is_none() && !(self.ready_jobs.is_empty() && self.pending_deletes.is_empty())
    }

    /// Whether background deletion has finished and some changes are not synced yet. An idle I/O
    /// worker then syncs, because the space of deleted keys is freed only by a sync.
    pub(crate) fn has_unsynced_deletes(&self) -> bool {
        self.dirty && self.failure.is_none() && self.pending_deletes.is_empty()
    }

    pub(crate) fn pop_ready_job(&mut self) -> Option<Job<C>> {
        self.ready_jobs.pop_front()
    }

    /// Adds `job` to the group, defers it, or rejects it if the store has failed.
    pub(crate) fn add_job(&mut self, group: &mut WriteGroup<C>, job: Job<C>) {
        if let Some(error) = &self.failure {
            reject_job(job, error);
            return;
        }
        match job {
            Job::Append { .. } | Job::Truncate { .. } | Job::WritePoint(_) if self.must_defer() => {
                self.deferred_jobs.push_back(job);
            }
            Job::Append {
                writes,
                first_index,
                last_index,
                callback,
            } => {
                let log_end = self.log_end;
                debug_assert!(first_index >= log_end, "{first_index} < {log_end}");
                group.add(writes);
                group.last_appended = Some(last_index);
                group.completions.push(Completion::Log(callback));
                self.log_end = last_index + 1;
            }
            Job::WritePoint(point) => self.add_point(group, &point),
            Job::WriteSynced { writes, done } => {
                group.add(writes);
                group.completions.push(Completion::Done(done));
            }
            Job::CommitSnapshot {
                writes,
                last_log_id: snapshot_log_id,
                done,
            } => {
                group.add(writes);
                group.snapshot_log_id = group.snapshot_log_id.max(snapshot_log_id);
                group.completions.push(Completion::Done(done));
            }
            Job::Truncate { since, done } => {
                self.truncate(group, since);
                group.completions.push(Completion::Done(done));
            }
            Job::Purge { up_to } => self.purge(group, up_to),
            Job::DeleteRange(range) => self.pending_deletes.push_back(range),
            Job::Abort { error } => self.fail(error),
        }
    }

    /// Writes the group's pending changes to the engine. They become visible, but not yet durable.
    pub(crate) fn write(&mut self, group: &mut WriteGroup<C>) {
        let writes = std::mem::take(&mut group.writes);
        if !writes.is_empty() && self.failure.is_none() {
            self.dirty = true;
            self.written_keys += writes.len();
            let result = batches::write(self.engine.as_ref(), writes);
            self.fail_on_error(result);
        }
        if let Some(last_index) = group.last_appended.take()
            && self.failure.is_none()
        {
            // Readers can now get these entries from the engine, so the cache may evict them.
            self.shared.view.lock().cache.mark_written(last_index);
        }
        if self.failure.is_none() {
            for index in group.points.drain(..) {
                self.forget_unwritten_point(index);
            }
        }
    }

    pub(crate) fn sync(&mut self) {
        self.persist_committed();
        if self.failure.is_none() {
            let started = Instant::now();
            let result = self.engine.sync();
            self.shared.sync_latency.observe(started.elapsed(), 1);
            self.fail_on_error(result);
            self.dirty = false;
        }
    }

    /// Reports the result to every job in the group, and resumes jobs that waited for its snapshot.
    pub(crate) fn complete_group(&mut self, group: &mut WriteGroup<C>) {
        let result = self.failure.clone().map_or(Ok(()), Err);
        if result.is_ok() && group.needs_sync() {
            self.assert_durable(group);
        }
        for completion in group.completions.drain(..) {
            completion.complete(&result);
        }
        if result.is_ok() && group.snapshot_log_id.is_some() {
            self.durable_snapshot = self.durable_snapshot.max(group.snapshot_log_id.take());
            self.resume_deferred();
        }
    }

    fn assert_durable(&self, group: &WriteGroup<C>) {
        assert!(group.writes.is_empty(), "acknowledged before the write");
        assert!(!self.dirty, "acknowledged before the sync");
    }

    /// Deletes some obsolete keys, in proportion to the number of keys written since the last call.
    pub(crate) fn run_pending_deletes(&mut self) {
        let steps = 1 + std::mem::take(&mut self.written_keys) / KEYS_PER_DELETE_STEP;
        for _ in 0..steps.min(MAX_DELETE_STEPS) {
            self.delete_step();
        }
    }

    /// Deletes the first few keys of the oldest pending range, and requeues the rest of the range.
    fn delete_step(&mut self) {
        if self.failure.is_some() {
            return;
        }
        let Some(mut range) = self.pending_deletes.pop_front() else {
            return;
        };
        let shared = Arc::clone(&self.shared);
        let _deleting = shared.deleting.lock();
        let keys = self
            .engine
            .keys(range.tree, &range.from, &range.to, KEYS_PER_DELETE_STEP);
        let result = keys.and_then(|keys| {
            // After a full page of keys, more may remain in the range.
            let last_key = keys.get(KEYS_PER_DELETE_STEP - 1).cloned();
            self.remove(range.tree, keys)?;
            Ok(last_key)
        });
        match result {
            Ok(Some(last_key)) => {
                range.from = next_key(&last_key);
                self.pending_deletes.push_front(range);
            }
            Ok(None) => {}
            Err(error) => self.fail(error),
        }
    }

    /// Writes the committed log ID if it has advanced. Skips it while its entry is still unwritten,
    /// because startup rejects a log that ends before its committed ID.
    ///
    /// The ID gets its own engine write, apart from the log entries, because the sled engine needs
    /// a slow transaction for a write that spans two trees.
    fn persist_committed(&mut self) {
        let committed = self.shared.view.lock().committed;
        let Some(committed) = committed.filter(|committed| {
            Some(*committed) > self.persisted_committed && committed.index < self.log_end
        }) else {
            return;
        };
        self.persisted_committed = Some(committed);
        if self.failure.is_none() {
            let value = record::encode_log_id(record::COMMITTED, committed);
            let write = Write::put(Tree::Meta, keys::COMMITTED, value);
            let result = self.engine.write(vec![write]);
            self.fail_on_error(result);
        }
    }

    /// Syncs any remaining changes and rejects the jobs that are still deferred. Called at
    /// shutdown.
    pub(crate) fn close(&mut self) {
        if self.dirty || self.persisted_committed < self.shared.view.lock().committed {
            self.sync();
        }
        if self.failure.is_none() {
            let result = self.engine.close();
            self.fail_on_error(result);
        }
        self.reject_deferred(&StoreError::Stopped);
    }

    /// Whether an append or truncation must wait. While a purge past the end of the log waits for
    /// its snapshot to become durable, running one would leave a gap. Once a job is deferred, later
    /// ones queue behind it to stay in order.
    fn must_defer(&self) -> bool {
        let is_past_log_end = |purge: LogId| purge.index >= self.log_end;
        !self.deferred_jobs.is_empty() || self.deferred_purge.is_some_and(is_past_log_end)
    }

    fn add_point(&mut self, group: &mut WriteGroup<C>, point: &Point) {
        // The purge for a snapshot from the leader can overtake the last entries that are applied
        // before it. Their points would outlive its deletions.
        if Some(point.index) <= self.purged_index {
            self.forget_unwritten_point(point.index);
            return;
        }
        match points::encode(point) {
            Ok(writes) => {
                group.add(writes);
                group.points.push(point.index);
            }
            Err(error) => self.fail(error),
        }
    }

    fn forget_unwritten_point(&self, index: u64) {
        // A point can be large, so keep it in a variable until the lock is released.
        let _point = self.shared.view.lock().unwritten_points.remove(&index);
    }

    fn purge(&mut self, group: &mut WriteGroup<C>, up_to: LogId) {
        if self.durable_snapshot < Some(up_to) {
            self.deferred_purge = self.deferred_purge.max(Some(up_to));
            return;
        }
        // Write the purged log ID first. Recovery ignores entries up to it, so a crash during their
        // deletion leaves only garbage, never a gap.
        group.add(vec![record::put_purged(up_to)]);
        self.write(group);
        self.log_end = self.log_end.max(up_to.index + 1);
        self.purged_index = self.purged_index.max(Some(up_to.index));
        self.pending_deletes.push_back(RangeDelete {
            tree: Tree::Log,
            from: Vec::new(),
            to: keys::log(up_to.index + 1),
        });
        self.pending_deletes.push_back(RangeDelete {
            tree: Tree::Points,
            from: Vec::new(),
            to: keys::point(up_to.index + 1),
        });
    }

    /// Once a durable snapshot covers the deferred purge, schedules the purge and then the jobs
    /// queued behind it.
    fn resume_deferred(&mut self) {
        if self.deferred_purge.is_some() && self.deferred_purge <= self.durable_snapshot {
            let purge = self.deferred_purge.take().map(|up_to| Job::Purge { up_to });
            self.ready_jobs.extend(purge);
            self.ready_jobs.append(&mut self.deferred_jobs);
        }
    }

    fn truncate(&mut self, group: &mut WriteGroup<C>, since: u64) {
        // Write first, because the group's own entries may be among those to remove.
        self.write(group);
        if self.failure.is_none() {
            let result = self.remove_entries_since(since);
            self.fail_on_error(result);
        }
        self.log_end = self.log_end.min(since);
    }

    /// Removes the entries from index `since` onwards, newest first, so that a crash leaves a
    /// shorter log without gaps. A large entry is stored as numbered parts, one per key. Part 0 is
    /// removed first, because recovery ignores a last entry whose part 0 is missing.
    fn remove_entries_since(&mut self, since: u64) -> Result<(), StoreError> {
        let shared = Arc::clone(&self.shared);
        let _deleting = shared.deleting.lock();
        let mut keys = Vec::new();
        let mut from = keys::log(since);
        loop {
            let page =
                self.engine
                    .keys(Tree::Log, &from, keys::UPPER_BOUND, TRUNCATE_SCAN_LIMIT)?;
            let Some(last_key) = page.last() else { break };
            from = next_key(last_key);
            keys.extend(page);
        }
        let is_continuation_part =
            |key: &[u8]| keys::parse_log(key).is_some_and(|(_, part)| part > 0);
        // Group the keys by entry, then reverse the entries but not the parts within each.
        let entries = keys.chunk_by(|_, key| is_continuation_part(key));
        let keys = entries.rev().flatten().cloned();
        self.remove(Tree::Log, keys)
    }

    fn remove(
        &mut self,
        tree: Tree,
        keys: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<(), StoreError> {
        let removals = keys.into_iter().map(|key| Write::Remove { tree, key });
        let mut removals = removals.peekable();
        self.dirty |= removals.peek().is_some();
        batches::write(self.engine.as_ref(), removals)
    }

    fn fail_on_error(&mut self, result: Result<(), StoreError>) {
        if let Err(error) = result {
            self.fail(error);
        }
    }

    /// Records the error and rejects all deferred jobs. The error is fatal to the node. Nothing is
    /// written afterwards, because the state of the disk is unknown.
    fn fail(&mut self, error: StoreError) {
        self.shared.health.fail(&error);
        let error = self.failure.get_or_insert(error).clone();
        self.reject_deferred(&error);
    }

    fn reject_deferred(&mut self, error: &StoreError) {
        let deferred = self.deferred_jobs.drain(..);
        for job in deferred.chain(self.ready_jobs.drain(..)) {
            reject_job(job, error);
        }
    }
}

fn reject_job<C: StoreTypes>(job: Job<C>, error: &StoreError) {
    let result = Err(error.clone());
    match job {
        Job::Append { callback, .. } => Completion::Log(callback).complete(&result),
        Job::WriteSynced { done, .. }
        | Job::CommitSnapshot { done, .. }
        | Job::Truncate { done, .. } => Completion::<C>::Done(done).complete(&result),
        Job::WritePoint(_) | Job::Purge { .. } | Job::DeleteRange(_) | Job::Abort { .. } => {}
    }
}
