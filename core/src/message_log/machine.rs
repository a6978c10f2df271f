//! The Raft state machine of one shard: assigns consecutive offsets to messages and indexes them.
//!
//! The messages themselves stay in the Raft log, so a snapshot must not cover entries that are
//! still needed. The machine keeps copies of its state at intervals (*snapshot points*) and
//! snapshots the oldest of them. A `Revision` here is an index in the shard's own log.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, RwLock, RwLockReadGuard};

use quorate_model::ids::{Offset, Revision, Timestamp};
use quorate_model::message_log::{ShardSnapshot, ShardState, read_messages};
use quorate_model::state::command::{Batch, Command};
use quorate_raft_store::{Capture, Machine, MachineError, SnapshotDecoder, SnapshotEncoder};
use tokio::sync::watch;

use crate::message_log::offset_index::OffsetIndex;
use crate::message_log::topic_index::TopicIndex;
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::types::Outcomes;

/// A snapshot point is recorded after this many entries or bytes, whichever comes first.
const SNAPSHOT_POINT_ENTRIES: u64 = 1_024;
const SNAPSHOT_POINT_BYTES: u64 = 4 << 20;

pub(crate) struct ShardMachine {
    state: ShardState,
    offsets: OffsetIndex,
    topics: TopicIndex,
    /// Earlier states, oldest first. All messages before the first point have been trimmed.
    snapshot_points: VecDeque<SnapshotPoint>,
    /// Cumulative size of the applied entries.
    total_bytes: u64,
    batch_cache: Arc<BatchCache>,
    /// The number of applied entries.
    applied: watch::Sender<u64>,
}

/// The state at an earlier entry, up to which the Raft log can later be purged.
#[derive(Clone)]
struct SnapshotPoint {
    state: ShardState,
    /// Cumulative size of the entries up to this point.
    total_bytes: u64,
}

struct ShardSnapshotEncoder(ShardSnapshot);

impl ShardMachine {
    pub(super) fn new(batch_cache: Arc<BatchCache>) -> Self {
        Self {
            state: ShardState::default(),
            offsets: OffsetIndex::default(),
            topics: TopicIndex::default(),
            snapshot_points: VecDeque::from([SnapshotPoint::initial(ShardState::default())]),
            total_bytes: 0,
            batch_cache,
            applied: watch::Sender::new(0),
        }
    }

    pub(super) fn state(&self) -> &ShardState {
        &self.state
    }

    pub(super) fn offsets(&self) -> &OffsetIndex {
        &self.offsets
    }

    pub(super) fn topics(&self) -> &TopicIndex {
        &self.topics
    }

    pub(super) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// The revision up to which the Raft log may be purged.
    pub(super) fn purge_point(&self) -> Revision {
        self.snapshot_points
            .front()
            .map_or_else(Revision::default, |point| point.state.revision())
    }

    /// Size of the entries after the purge point.
    pub(super) fn retained_bytes(&self) -> u64 {
        let oldest = self.snapshot_points.front();
        self.total_bytes - oldest.map_or(self.total_bytes, |point| point.total_bytes)
    }

    /// The offset to trim to so that about `max_bytes` of the log remain.
    pub(super) fn size_cutoff(&self, max_bytes: u64) -> Offset {
        let is_within = |point: &&SnapshotPoint| self.total_bytes - point.total_bytes <= max_bytes;
        let first = self.snapshot_points.iter().find(is_within);
        first.map_or(self.state.next_offset(), |point| point.state.next_offset())
    }

    fn index_topics(&mut self, mut offset: Offset, batch: &Batch) {
        let commands = batch.requests.iter().flat_map(|request| &request.commands);
        for command in commands {
            // `view_revision` is a revision of the cluster state, not of this shard.
            if let Command::Append {
                view_revision,
                messages,
            } = command
            {
                for message in read_messages(messages).flatten() {
                    self.topics.add(offset, *view_revision, message.topic);
                    offset = offset.next();
                }
            }
        }
    }

    /// Returns an offset before which all messages are older than `time`. The offset is rounded
    /// down to a snapshot point.
    pub(super) fn age_cutoff(&self, time: Timestamp) -> Offset {
        let older = self
            .snapshot_points
            .iter()
            .take_while(|point| point.state.time() < time);
        let last = older.last();
        last.map_or_else(Offset::default, |point| point.state.next_offset())
    }

    /// Completes an entry of size `bytes`: records a snapshot point if one is due, drops the points
    /// that trimming has made obsolete, and publishes the number of applied entries.
    fn finish_entry(&mut self, revision: Revision, bytes: usize) {
        self.total_bytes += bytes as u64;
        let is_point_due = self.snapshot_points.back().is_none_or(|last| {
            let entries = revision.get() - last.state.revision().get();
            self.total_bytes - last.total_bytes >= SNAPSHOT_POINT_BYTES
                || entries >= SNAPSHOT_POINT_ENTRIES
        });
        if is_point_due {
            self.snapshot_points.push_back(SnapshotPoint {
                state: self.state.clone(),
                total_bytes: self.total_bytes,
            });
        }
        let trim_offset = self.state.trim_offset();
        while let Some(second) = self.snapshot_points.get(1)
            && second.state.next_offset() <= trim_offset
        {
            self.snapshot_points.pop_front();
        }
        self.applied.send_replace(revision.get() + 1);
    }
}

impl Machine for ShardMachine {
    type Reply = Outcomes;
    type State = ShardState;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Result<Outcomes, MachineError> {
        let batch = self.batch_cache.take_or_decode(index, payload)?;
        let revision = Revision::new(index);
        let mut applied = self.state.apply(revision, &batch, payload);
        let outcomes = std::mem::take(&mut applied.outcomes);
        self.index_topics(applied.first_offset, &batch);
        self.offsets
            .add(revision, applied, self.state.next_offset());
        self.offsets.trim_before(self.state.trim_offset());
        self.topics.trim_before(self.state.trim_offset());
        self.finish_entry(revision, payload.len());
        Ok(Outcomes(outcomes))
    }

    fn skip(&mut self, index: u64) -> Outcomes {
        // Revision 0 denotes the initial state, so there is nothing to advance.
        if index > 0 {
            self.state.skip(Revision::new(index));
        }
        self.finish_entry(Revision::new(index), 0);
        Outcomes::default()
    }

    /// Handles a Raft membership entry. A shard's state does not record its voters.
    fn apply_voters(&mut self, index: u64, _: &BTreeSet<u64>) -> Outcomes {
        self.skip(index)
    }

    /// Captures the oldest snapshot point, not the current state, for a Raft snapshot.
    fn capture(&self) -> Capture {
        let oldest = self
            .snapshot_points
            .front()
            .map_or(&self.state, |point| &point.state);
        Capture {
            encoder: Box::new(ShardSnapshotEncoder(oldest.snapshot())),
            last_index: Some(oldest.revision().get()),
        }
    }

    fn is_snapshot_point(&self) -> bool {
        let newest = self.snapshot_points.back();
        newest.is_some_and(|newest| newest.state.revision() == self.state.revision())
    }

    fn decoder(&self) -> SnapshotDecoder<ShardState> {
        Box::new(|last_index, chunks| {
            let restored = ShardState::restore(chunks).map_err(MachineError::new)?;
            let (actual, expected) = (restored.revision(), Revision::new(last_index.unwrap_or(0)));
            if actual != expected {
                return Err(MachineError::new(format!(
                    "snapshot revision mismatch: expected {expected}, found {actual}"
                )));
            }
            Ok(restored)
        })
    }

    fn replace(&mut self, restored: ShardState) -> ShardState {
        self.offsets = OffsetIndex::default();
        self.topics = TopicIndex::default();
        self.snapshot_points = VecDeque::from([SnapshotPoint::initial(restored.clone())]);
        self.total_bytes = 0;
        let previous = std::mem::replace(&mut self.state, restored);
        self.applied.send_replace(self.state.revision().get() + 1);
        previous
    }
}

impl SnapshotPoint {
    const fn initial(state: ShardState) -> Self {
        Self {
            state,
            total_bytes: 0,
        }
    }
}

impl SnapshotEncoder for ShardSnapshotEncoder {
    fn next_chunk(&mut self) -> Option<Vec<u8>> {
        self.0.next_chunk()
    }
}

/// Read-locks the machine. Panics if the lock is poisoned, because an entry may be half applied.
pub(super) fn read(machine: &RwLock<ShardMachine>) -> RwLockReadGuard<'_, ShardMachine> {
    match machine.read() {
        Ok(guard) => guard,
        Err(_) => panic!("shard is unusable after a panic while applying an entry"),
    }
}
