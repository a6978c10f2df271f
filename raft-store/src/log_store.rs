//! Implementation of openraft's `RaftLogStorage` on top of a key-value storage engine.
//!
//! A change to the log takes effect at once in `SharedLog`, the in-memory state that readers see:
//! the log's bounds and a cache of recent entries. The change is then queued as a `Job` for the
//! *I/O worker*, which performs all disk writes in order. Votes, appends and truncations are
//! acknowledged only after the worker has synced them.
//!
//! Storage errors are fatal: `StoreHealth::fail` records the first one, and the node then stops.

use std::fmt;
use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend};
use tokio::sync::{mpsc, oneshot};

use crate::job::Job;
use crate::log_reader::SharedLog;
use crate::types::{Entry, LogId, Vote};
use crate::{
    LogReader, StoreError, StoreHealth, StoreMeter, StoreTypes, Tree, Write, keys, parts, record,
};

/// The Raft log and vote storage handed to openraft.
pub struct LogStore<C: StoreTypes> {
    shared: Arc<SharedLog>,
    reader: LogReader,
    jobs: mpsc::Sender<Job<C>>,
    meter: StoreMeter,
}

impl<C: StoreTypes> LogStore<C> {
    pub(crate) fn new(
        shared: Arc<SharedLog>,
        jobs: mpsc::Sender<Job<C>>,
        meter: StoreMeter,
        replication_read_bytes: usize,
    ) -> Self {
        Self {
            reader: LogReader::new(Arc::clone(&shared), replication_read_bytes),
            shared,
            jobs,
            meter,
        }
    }

    /// Returns a handle that reports the store's first error.
    pub fn health(&self) -> StoreHealth {
        self.shared.health().clone()
    }

    /// Returns a handle for reading log entries outside openraft.
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// Returns the size counters used to decide when to take a snapshot.
    pub fn meter(&self) -> StoreMeter {
        self.meter.clone()
    }

    /// The newest log ID known to be committed, as recovered at startup or saved since.
    pub fn committed(&self) -> Option<LogId> {
        self.shared.lock().committed
    }

    async fn send(&self, job: Job<C>) -> Result<(), StoreError> {
        let result = self.jobs.send(job).await;
        // Sending fails only if the worker is gone. Report the store's first error, if any.
        result.map_err(|_| self.shared.health().error().unwrap_or(StoreError::Stopped))
    }

    /// Queues `job` and waits on `done` until the worker has synced it.
    async fn send_and_wait(
        &self,
        job: Job<C>,
        done: oneshot::Receiver<Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        self.send(job).await?;
        done.await
            .unwrap_or_else(|_| Err(self.shared.health().error().unwrap_or(StoreError::Stopped)))
    }

    /// Adds the entries to the in-memory log and encodes them as engine writes.
    fn stage_entries(
        &self,
        entries: impl Iterator<Item = Entry>,
    ) -> Result<StagedAppend, StoreError> {
        let mut staged = StagedAppend::default();
        for entry in entries {
            let log_id = entry.log_id;
            if self
                .shared
                .lock()
                .purged
                .is_some_and(|purged| purged.index >= log_id.index)
            {
                // A snapshot already covers this entry and the log has been purged past it.
                continue;
            }
            let bytes = record::encode_entry(&entry);
            // `parts::put` adds the writes for the entry to `staged`. It splits a large entry into
            // several values, whose keys share this prefix.
            let prefix = keys::log(log_id.index);
            parts::put(&mut staged.writes, Tree::Log, &prefix, &bytes)?;
            staged.index_range = match staged.index_range {
                None => Some((log_id.index, log_id.index)),
                Some((first_index, _)) => Some((first_index, log_id.index)),
            };
            let mut log = self.shared.lock();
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

/// A write to the keyspace that holds the store's metadata, such as the vote.
fn put_meta(key: &[u8], value: Vec<u8>) -> Write {
    Write::Put {
        tree: Tree::Meta,
        key: key.to_vec(),
        value,
    }
}

impl<C: StoreTypes> Debug for LogStore<C> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let log = self.shared.lock();
        formatter
            .debug_struct("LogStore")
            .field("vote", &log.vote)
            .field("committed", &log.committed)
            .field("purged", &log.purged)
            .field("last", &log.last)
            .finish_non_exhaustive()
    }
}

impl<C: StoreTypes> RaftLogStorage<C> for LogStore<C> {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let log = self.shared.lock();
        Ok(LogState {
            last_purged_log_id: log.purged,
            last_log_id: log.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let writes = vec![put_meta(keys::VOTE, record::encode_vote(vote))];
        let (done, synced) = oneshot::channel();
        self.send_and_wait(Job::WriteSynced { writes, done }, synced)
            .await?;
        self.shared.lock().vote = Some(*vote);
        Ok(())
    }

    /// The committed log ID never decreases. It need not be durable on return, so the I/O worker
    /// persists it with its next sync.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut log = self.shared.lock();
        log.committed = log.committed.max(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let staged = self
            .stage_entries(entries.into_iter())
            .inspect_err(|error| self.shared.health().fail(error))?;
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
        Ok(self.send(job).await?)
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let since = last_kept.map_or(0, |last_kept| last_kept.index + 1);
        if since >= self.shared.lock().end_index() {
            return Ok(());
        }
        {
            let mut log = self.shared.lock();
            log.cache.truncate(since);
            log.last = last_kept;
        }
        let (done, synced) = oneshot::channel();
        Ok(self
            .send_and_wait(Job::Truncate { since, done }, synced)
            .await?)
    }

    /// Takes effect for readers at once. Does not wait for the I/O worker to delete the entries
    /// from disk.
    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        {
            let mut log = self.shared.lock();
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
        }
        Ok(self.send(Job::Purge { up_to }).await?)
    }
}
