//! Implementation of openraft's `RaftLogStorage`.
//!
//! A change to the log takes effect at once in `SharedLog`, the in-memory state that readers see,
//! and is then queued for the I/O worker. Votes, appends and truncations are acknowledged only
//! after the worker has synced them.

use std::io;
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend};
use quorate_model::histogram::Histogram;

use crate::format::types::{Entry, LogId, Vote};
use crate::format::{keys, parts, record};
use crate::log::SharedLog;
use crate::write::job::{Job, JobQueue};
use crate::{LogReader, StoreConfig, StoreError, StoreHealth, StoreMeter, StoreTypes, Tree, Write};

pub struct LogStore<C: StoreTypes> {
    shared: Arc<SharedLog>,
    reader: LogReader,
    jobs: JobQueue<C>,
    meter: StoreMeter,
}

impl<C: StoreTypes> LogStore<C> {
    pub(crate) fn new(
        shared: Arc<SharedLog>,
        jobs: JobQueue<C>,
        meter: StoreMeter,
        config: &StoreConfig,
    ) -> Self {
        Self {
            reader: LogReader {
                shared: Arc::clone(&shared),
                replication_read_bytes: config.replication_read_bytes,
                offload: config.offload,
            },
            shared,
            jobs,
            meter,
        }
    }

    pub fn health(&self) -> StoreHealth {
        self.shared.health.clone()
    }

    /// Returns a handle for reading log entries outside openraft.
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// How long the engine takes to sync.
    pub fn sync_latency(&self) -> Arc<Histogram> {
        Arc::clone(&self.shared.sync_latency)
    }

    pub fn meter(&self) -> StoreMeter {
        self.meter.clone()
    }

    /// Adds the entries to the in-memory log and encodes them as engine writes.
    fn stage_entries(
        &self,
        entries: impl Iterator<Item = Entry>,
    ) -> Result<StagedAppend, StoreError> {
        let mut staged = StagedAppend::default();
        for entry in entries {
            let log_id = entry.log_id;
            let purged = self.shared.view.lock().purged;
            if purged.is_some_and(|purged| purged.index >= log_id.index) {
                // A snapshot already covers this entry and the log has been purged past it.
                continue;
            }
            let bytes = record::encode_entry(&entry);
            let prefix = keys::log(log_id.index);
            let part_bytes = self.shared.engine.part_bytes();
            parts::put_in_parts_of(part_bytes, &mut staged.writes, Tree::Log, &prefix, &bytes)?;
            let first_index = staged.index_range.map_or(log_id.index, |(first, _)| first);
            staged.index_range = Some((first_index, log_id.index));
            let mut log = self.shared.view.lock();
            if let Some(last) = log.last
                && log_id.index != last.index + 1
            {
                let detail =
                    format!("appended entry {log_id} does not follow the last entry {last}");
                return Err(StoreError::corrupt("the log", detail));
            }
            // The log was empty, so it now starts at this entry.
            if log.first_index >= log.end_index() {
                log.first_index = log_id.index;
            }
            log.last = Some(log_id);
            log.terms.add(log_id);
            log.cache.push(entry, bytes.len());
        }
        Ok(staged)
    }
}

/// Encoded entries that are ready to be sent to the I/O worker.
#[derive(Default)]
struct StagedAppend {
    writes: Vec<Write>,
    /// The first and last index, or `None` if there is nothing to write.
    index_range: Option<(u64, u64)>,
}

impl<C: StoreTypes> RaftLogStorage<C> for LogStore<C> {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let log = self.shared.view.lock();
        Ok(LogState {
            last_purged_log_id: log.purged,
            last_log_id: log.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let value = record::encode_vote(vote);
        let writes = vec![Write::put(Tree::Meta, keys::VOTE, value)];
        let job = |done| Job::WriteSynced { writes, done };
        self.jobs.send_and_wait(job).await?;
        self.shared.view.lock().vote = Some(*vote);
        Ok(())
    }

    /// The committed log ID never decreases. It need not be durable on return, so the I/O worker
    /// persists it with its next sync.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut log = self.shared.view.lock();
        log.committed = log.committed.max(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.view.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let staged = self
            .stage_entries(entries.into_iter())
            .inspect_err(|error| self.shared.health.fail(error))?;
        let Some((first_index, last_index)) = staged.index_range else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let writes = staged.writes;
        let job = Job::Append {
            writes,
            first_index,
            last_index,
            callback,
        };
        Ok(self.jobs.send(job).await?)
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let since = last_kept.map_or(0, |last_kept| last_kept.index + 1);
        if since >= self.shared.view.lock().end_index() {
            return Ok(());
        }
        {
            let mut log = self.shared.view.lock();
            log.truncations += 1;
            log.terms.retain(0..since);
            self.shared.health.retain_damage(|index| index < since);
            log.cache.truncate(since);
            log.last = last_kept;
            log.assert_cache_is_suffix();
        }
        let job = move |done| Job::Truncate { since, done };
        self.jobs.send_and_wait(job).await?;
        // An append that was still queued has counted the truncated entries as written.
        self.shared.view.lock().cache.truncate(since);
        Ok(())
    }

    /// Takes effect for readers at once. Does not wait for the I/O worker to delete the entries
    /// from disk.
    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        {
            let mut log = self.shared.view.lock();
            if log.purged >= Some(up_to) {
                return Ok(());
            }
            log.purged = Some(up_to);
            log.first_index = log.first_index.max(up_to.index + 1);
            // Installing a snapshot can purge past the end of the log. Compare indexes, not log
            // IDs: the log may end before `up_to` and yet in a later term, if its entries conflict
            // with the committed ones.
            if log.last.is_none_or(|last| last.index <= up_to.index) {
                log.last = Some(up_to);
            }
            log.cache.purge(up_to.index);
            log.terms.retain(up_to.index + 1..u64::MAX);
            log.points = log.points.split_off(&(up_to.index + 1));
            self.shared
                .health
                .retain_damage(|index| index > up_to.index);
            log.assert_cache_is_suffix();
        }
        Ok(self.jobs.send(Job::Purge { up_to }).await?)
    }
}
