//! Reads all messages that a shard held at one instant, in offset order, while the shard goes on
//! being appended to, trimmed and compacted.
//!
//! The compacted messages are read from their runs. The others get their offsets by replaying the
//! Raft log from the purge point, which also works for entries that are not known to be committed.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::{Offset, Revision, ShardIndex, Timestamp};
use quorate_model::message_log::objects::ObjectRow;
use quorate_model::message_log::{MessageBatch, MessageBatchWriter, Run, ShardState};
use quorate_model::protocol::wire;
use quorate_raft_store::types::EntryPayload;
use quorate_raft_store::{OfflineStore, StoreError};
use tokio::sync::watch;

use crate::message_log::retention::compaction::{RUN_BYTES, RUN_MESSAGES};
use crate::message_log::shard::EntryRange;
use crate::message_log::{Shard, machine};

const REPAIR_WAIT: Duration = Duration::from_secs(8);

/// Where the entries are read.
enum Log {
    Running {
        shard: Shard,
        _purge_hold: watch::Receiver<()>,
    },
    Stopped {
        store: OfflineStore,
        replicas: Vec<OfflineStore>,
    },
}

pub(crate) struct ShardExport {
    log: Log,
    state_at_start: ShardState,
    /// The end of the runs that have been read.
    runs_read_to: Offset,
    /// The state at the last entry that has been replayed.
    replay: ShardState,
    /// Runs in earlier entries were purged, which happens only on a replica that is catching up.
    first_entry: ShardIndex,
    last_entry: ShardIndex,
    /// `None` once the last batch has been closed.
    open_batch: Option<MessageBatchWriter>,
    closed_batches: VecDeque<MessageBatch>,
    object_rows: Option<Box<dyn Iterator<Item = Vec<ObjectRow>> + Send + Sync>>,
}

impl Shard {
    /// The time up to which an export would have all messages. Zero if this replica has installed a
    /// snapshot, and has yet to receive the older messages.
    pub(crate) fn complete_until(&self) -> Timestamp {
        let machine = machine::read(&self.machine);
        if machine.is_readable(machine.state().trim_offset()) {
            machine.state().time()
        } else {
            Timestamp::default()
        }
    }
}

impl ShardExport {
    /// Exports the applied entries, and any later ones up to `last_entry`.
    pub(crate) fn new(shard: Shard, last_entry: Option<ShardIndex>) -> Self {
        // Take the hold before reading the purge point, so that the later entries stay in the log.
        let purge_hold = shard.purge_holds.subscribe();
        let (state_at_start, oldest) = {
            let machine = machine::read(&shard.machine);
            (machine.state().clone(), machine.oldest_state().clone())
        };
        let log = Log::Running {
            shard,
            _purge_hold: purge_hold,
        };
        Self::between(log, oldest.build(), state_at_start, last_entry)
    }

    /// Exports the entries of a stopped replica that lead from `oldest` to `newest`.
    pub(crate) fn offline(
        store: OfflineStore,
        replicas: Vec<OfflineStore>,
        oldest: ShardState,
        newest: ShardState,
    ) -> Self {
        Self::between(Log::Stopped { store, replicas }, oldest, newest, None)
    }

    fn between(
        log: Log,
        replay: ShardState,
        state_at_start: ShardState,
        last_entry: Option<ShardIndex>,
    ) -> Self {
        Self {
            log,
            runs_read_to: state_at_start.trim_offset(),
            first_entry: replay.last_applied().next(),
            last_entry: state_at_start
                .last_applied()
                .max(last_entry.unwrap_or_default()),
            state_at_start,
            replay,
            open_batch: Some(MessageBatchWriter::default()),
            closed_batches: VecDeque::new(),
            object_rows: None,
        }
    }

    /// Returns the next messages. The last batch, which may be empty, extends to the shard's end.
    /// Each batch is restored as one run.
    pub(crate) async fn next(&mut self) -> Result<Option<MessageBatch>, String> {
        while self.closed_batches.is_empty() && self.open_batch.is_some() {
            let run = self.state_at_start.runs_after(self.runs_read_to).next();
            if let Some(run) = run {
                self.read_run(run).await?;
            } else if self.replay.last_applied() < self.last_entry {
                self.replay_entry().await?;
            } else {
                let end = self.replay.next_offset();
                let last = self.open_batch.take().map(|batch| batch.finish(end));
                self.closed_batches.extend(last);
            }
            tokio::task::yield_now().await;
        }
        Ok(self.closed_batches.pop_front())
    }

    /// Returns what the objects hold of the exported messages. Call it after the last of those.
    pub(crate) fn next_object_rows(&mut self) -> Option<Vec<ObjectRow>> {
        let objects = self.replay.objects();
        let rows = self
            .object_rows
            .get_or_insert_with(|| Box::new(objects.row_batches()));
        rows.next()
    }

    async fn read_run(&mut self, run: Run) -> Result<(), String> {
        self.runs_read_to = run.end;
        let entry = run.source.entry;
        if entry < self.first_entry {
            return Ok(());
        }
        let payload = self.payload(entry).await?.unwrap_or_default();
        self.add(&EntryRange {
            first_offset: run.start,
            from: run.start,
            discarded: Vec::new(),
            entries: vec![(entry.get(), payload)],
            run: Some(run),
        })
    }

    async fn replay_entry(&mut self) -> Result<(), String> {
        let entry = self.replay.last_applied().next();
        let Some(payload) = self.payload(entry).await? else {
            self.replay.skip(entry);
            return Ok(());
        };
        let batch = wire::decode_batch(&payload).map_err(|error| error.to_string())?;
        // The replayed state's chain hash is never used, so the entry is not hashed.
        let applied = self.replay.apply(entry, &batch, &[]);
        self.add(&EntryRange {
            first_offset: applied.first_offset,
            from: self.state_at_start.compacted_to(),
            discarded: applied.discarded,
            entries: vec![(entry.get(), payload)],
            run: None,
        })
    }

    /// Returns `None` for a blank or membership entry.
    async fn payload(&self, entry: ShardIndex) -> Result<Option<Bytes>, String> {
        let found = match &self.log {
            Log::Running { shard, .. } => {
                let replica = Arc::clone(&shard.replica);
                let read = move || replica.log()?.entry(entry.get());
                let mut found = shard.offload(read.clone()).await;
                if let Err(StoreError::Damaged { .. }) = found {
                    let repaired = shard.replica.store_health.repaired(entry.get());
                    // The next read reports a repair that has failed.
                    let _ = tokio::time::timeout(REPAIR_WAIT, repaired).await;
                    found = shard.offload(read).await;
                }
                found.transpose().ok_or_else(|| {
                    format!(
                        "shard {} has reclaimed the space of messages that were not copied yet",
                        shard.number
                    )
                })?
            }
            Log::Stopped { store, replicas } => store.entry(entry.get(), replicas),
        };
        match found.map_err(|error| error.to_string())?.payload {
            EntryPayload::Normal(payload) => Ok(Some(payload.0)),
            _ => Ok(None),
        }
    }

    fn add(&mut self, entries: &EntryRange) -> Result<(), String> {
        let batch = self.open_batch.get_or_insert_default();
        let visited = entries.visit(Revision::new(u64::MAX), |_, message| {
            let is_full =
                batch.len() + message.encoded_len() > RUN_BYTES || batch.count() >= RUN_MESSAGES;
            if is_full && !batch.is_empty() {
                self.closed_batches
                    .push_back(mem::take(batch).finish(message.offset));
            }
            batch.add(&message);
            true
        });
        visited.map(drop).map_err(|error| error.to_string())
    }
}
