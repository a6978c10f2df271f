//! The Raft state machine of one shard: assigns consecutive offsets to messages and indexes them.
//!
//! Three kinds of position meet here:
//!
//! - A [`ShardIndex`] is an entry in this shard's Raft log.
//! - An [`Offset`] is a message in this shard. An entry holds any number of messages.
//! - A [`Revision`] is an entry in the metadata group's log. Each message records the revision at
//!   which it was routed, and a reader states the one at which it read its topic filters.
//!
//! The messages are stored only in the Raft log. A message is at first in the entry that appended
//! it. If it is still needed when the messages around it are not, the leader copies it into a
//! `Compact` command, where it keeps its offset. The range of offsets that such a command stands
//! for is a *run*.
//!
//! ```text
//! offsets:  trimmed | in runs, or dropped | in the entries that appended them |
//!              trim_offset          compacted_to                         next_offset
//! ```
//!
//! Raft purges the entries that a snapshot covers, so a snapshot of the current state would lose
//! messages. The machine therefore keeps copies of its state at intervals (*snapshot points*), and
//! snapshots the oldest, the *purge point*.
//!
//! # Invariants
//!
//! 1. There is at least one snapshot point. Their indexes ascend, and none is after the last
//!    applied entry.
//! 2. The purge point advances only past entries that hold no needed message: all messages that
//!    they appended are below `compacted_to`, and none of them holds a run.
//! 3. A replica that is restored from a snapshot lacks the entries up to it. By (2), later entries
//!    trim or compact all their messages. Until it has applied those, it serves no offset below the
//!    snapshot's end; see [`ShardMachine::is_readable`].
//! 4. `offsets` and `topics` cover every message from `compacted_to` on, and `run_topics` every
//!    run, except for those in the entries that (3) lacks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::{Arc, RwLock, RwLockReadGuard};

use quorate_model::ids::{Offset, Revision, ShardIndex};
use quorate_model::message_log::{
    RunSource, ShardCommand, ShardSnapshot, ShardState, read_messages,
};
use quorate_model::state::command::Batch;
use quorate_raft_store::{Capture, Machine, MachineError, SnapshotDecoder, SnapshotEncoder};
use tokio::sync::watch;

use crate::message_log::offset_index::OffsetIndex;
use crate::message_log::topic_index::{Block, FilterTerms, TopicIndex, max_skipped_blocks};
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::types::Outcomes;

/// An entry takes a whole number of blocks of this size on disk.
const DISK_BLOCK_BYTES: usize = 4_096;

pub(crate) struct ShardMachine {
    state: ShardState,
    offsets: OffsetIndex,
    topics: TopicIndex,
    /// The topics of each run of compacted messages.
    run_topics: BTreeMap<RunSource, Block>,
    /// The oldest entry that holds a run.
    oldest_run_entry: Option<ShardIndex>,
    /// The last entry and the end offset of the snapshot that this replica was restored from.
    restored_at: (ShardIndex, Offset),
    /// Earlier states, oldest first. The first is the purge point.
    snapshot_points: VecDeque<SnapshotPoint>,
    /// Cumulative size of the applied entries.
    total_bytes: u64,
    /// A snapshot point is recorded after this many bytes.
    point_interval_bytes: u64,
    batch_cache: Arc<BatchCache<ShardCommand>>,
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
    pub(super) fn new(
        batch_cache: Arc<BatchCache<ShardCommand>>,
        point_interval_bytes: u64,
    ) -> Self {
        Self {
            state: ShardState::default(),
            offsets: OffsetIndex::default(),
            topics: TopicIndex::default(),
            run_topics: BTreeMap::new(),
            oldest_run_entry: None,
            restored_at: Default::default(),
            snapshot_points: VecDeque::from([SnapshotPoint::initial(ShardState::default())]),
            total_bytes: 0,
            point_interval_bytes,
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

    /// Whether this replica can read the shard from `offset` on. After it has installed a
    /// snapshot, the older messages reappear only with the entries that compacted them.
    pub(super) fn is_readable(&self, offset: Offset) -> bool {
        let (snapshot_index, snapshot_end) = self.restored_at;
        let has_all_appends = self.state.compacted_to() >= snapshot_end;
        let has_all_runs = self
            .oldest_run_entry
            .is_none_or(|entry| entry > snapshot_index);
        offset >= snapshot_end || (has_all_appends && has_all_runs)
    }

    /// The next offsets that may match `filters`, which were read at `revision`. If none may, the
    /// range starts at the end of the shard.
    pub(super) fn next_candidates(
        &self,
        from: Offset,
        revision: Revision,
        filters: &[FilterTerms],
    ) -> Range<Offset> {
        if !self.is_readable(from) {
            return from..Offset::MAX;
        }
        let max_skipped = max_skipped_blocks(filters);
        for (skipped, run) in self.state.runs_after(from).enumerate() {
            let topics = self.run_topics.get(&run.source);
            if skipped >= max_skipped || topics.is_none_or(|t| t.may_match(revision, filters)) {
                return run.start.max(from)..run.end;
            }
        }
        let range = self
            .topics
            .find(from.max(self.state.compacted_to()), revision, filters);
        range.unwrap_or_else(|| self.state.next_offset().max(from)..Offset::MAX)
    }

    /// Returns a lower bound for the offsets of the messages routed at `revision` or later.
    pub(super) fn first_routed_since(&self, revision: Revision) -> Offset {
        let run = self.state.runs_after(Offset::default()).find(|run| {
            let topics = self.run_topics.get(&run.source);
            topics.is_none_or(|topics| topics.has_routed_since(revision))
        });
        let first = run
            .map(|run| run.start)
            .or_else(|| self.topics.first_routed_since(revision));
        first.unwrap_or_else(|| self.state.next_offset())
    }

    /// The oldest entry that keeps the Raft log from being purged, and its first needed offset.
    pub(super) fn oldest_entry(&self) -> Option<(ShardIndex, Offset)> {
        let from = self.state.compacted_to();
        let appended = self
            .offsets
            .find(from)
            .filter(|_| from < self.state.next_offset());
        let runs = self.state.runs_after(Offset::default());
        let runs = runs.map(|run| (run.source.entry, run.start));
        runs.chain(appended.map(|entry| (entry.index, from))).min()
    }

    pub(super) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// The entry up to which the Raft log may be purged.
    pub(super) fn purge_point(&self) -> ShardIndex {
        self.snapshot_points
            .front()
            .map_or_else(ShardIndex::default, |point| point.state.last_applied())
    }

    /// The state at the purge point.
    pub(super) fn oldest_state(&self) -> &ShardState {
        let oldest = self.snapshot_points.front();
        oldest.map_or(&self.state, |point| &point.state)
    }

    /// Size of the entries after the purge point.
    pub(super) fn retained_bytes(&self) -> u64 {
        let oldest = self.snapshot_points.front();
        self.total_bytes - oldest.map_or(self.total_bytes, |point| point.total_bytes)
    }

    pub(super) const fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Indexes an applied entry whose first message has the given offset.
    fn index_topics(&mut self, entry: ShardIndex, mut offset: Offset, batch: &Batch<ShardCommand>) {
        let commands = batch.requests.iter().flat_map(|request| &request.commands);
        let mut may_have_changed_runs = false;
        for (position, command) in (0..).zip(commands) {
            match command {
                ShardCommand::Append {
                    view_revision,
                    messages,
                } => {
                    for message in read_messages(messages).flatten() {
                        self.topics.add(offset, *view_revision, message.topic);
                        offset = offset.next();
                    }
                }
                ShardCommand::Compact(compaction) => {
                    let mut topics = Block::new(compaction.from);
                    for message in compaction.kept.messages() {
                        topics.add_message(message.view_revision, message.topic);
                    }
                    self.run_topics.insert(
                        RunSource {
                            entry,
                            command: position,
                        },
                        topics,
                    );
                    may_have_changed_runs = true;
                }
                ShardCommand::Trim { .. } => may_have_changed_runs = true,
                ShardCommand::ReleaseIds { .. } => {}
            }
        }
        if may_have_changed_runs {
            let sources = self.run_sources();
            self.run_topics.retain(|source, _| sources.contains(source));
            self.oldest_run_entry = sources.first().map(|source| source.entry);
        }
    }

    fn run_sources(&self) -> BTreeSet<RunSource> {
        self.state
            .runs_after(Offset::default())
            .map(|run| run.source)
            .collect()
    }

    /// Completes an entry of size `bytes`: records a snapshot point if one is due, drops the points
    /// that trimming has made obsolete, and publishes the number of applied entries.
    fn finish_entry(&mut self, index: ShardIndex, bytes: usize) {
        self.total_bytes += bytes.next_multiple_of(DISK_BLOCK_BYTES) as u64;
        let is_point_due = self
            .snapshot_points
            .back()
            .is_none_or(|last| self.total_bytes - last.total_bytes >= self.point_interval_bytes);
        if is_point_due {
            self.snapshot_points.push_back(SnapshotPoint {
                state: self.state.clone(),
                total_bytes: self.total_bytes,
            });
        }
        // Invariant 2: the second point becomes the purge point once no entry up to it is needed.
        while let Some(second) = self.snapshot_points.get(1)
            && second.state.next_offset() <= self.state.compacted_to()
            && self
                .oldest_run_entry
                .is_none_or(|entry| second.state.last_applied() < entry)
        {
            self.snapshot_points.pop_front();
        }
        assert!(
            !self.snapshot_points.is_empty(),
            "the purge point is missing"
        );
        assert!(
            self.purge_point() <= index,
            "the purge point is after entry {index}"
        );
        self.applied.send_replace(index.get() + 1);
    }
}

impl Machine for ShardMachine {
    type Reply = Outcomes;
    type State = ShardState;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Result<Outcomes, MachineError> {
        let batch = self.batch_cache.take_or_decode(index, payload)?;
        let entry = ShardIndex::new(index);
        let mut applied = self.state.apply(entry, &batch, payload);
        let outcomes = std::mem::take(&mut applied.outcomes);
        self.index_topics(entry, applied.first_offset, &batch);
        self.offsets.add(entry, applied, self.state.next_offset());
        self.offsets.trim_before(self.state.compacted_to());
        self.topics.trim_before(self.state.compacted_to());
        self.finish_entry(entry, payload.len());
        Ok(Outcomes::new::<ShardCommand>(outcomes))
    }

    fn skip(&mut self, index: u64) -> Outcomes {
        // Index 0 denotes the initial state, so there is nothing to advance.
        if index > 0 {
            self.state.skip(ShardIndex::new(index));
        }
        self.finish_entry(ShardIndex::new(index), 0);
        Outcomes::default()
    }

    /// Handles a Raft membership entry. A shard's state does not record its voters.
    fn apply_voters(&mut self, index: u64, _: &BTreeSet<u64>) -> Outcomes {
        self.skip(index)
    }

    /// Captures the oldest snapshot point, not the current state, for a Raft snapshot.
    fn capture(&self) -> Capture {
        let oldest = self.oldest_state();
        Capture {
            encoder: Box::new(ShardSnapshotEncoder(oldest.snapshot())),
            last_index: Some(oldest.last_applied().get()),
        }
    }

    fn is_snapshot_point(&self) -> bool {
        let newest = self.snapshot_points.back();
        newest.is_some_and(|newest| newest.state.last_applied() == self.state.last_applied())
    }

    fn decoder(&self) -> SnapshotDecoder<ShardState> {
        Box::new(|last_index, chunks| {
            let restored = ShardState::restore(chunks).map_err(MachineError::new)?;
            let actual = restored.last_applied();
            let expected = ShardIndex::new(last_index.unwrap_or(0));
            if actual != expected {
                return Err(MachineError::new(format!(
                    "snapshot index mismatch: expected {expected}, found {actual}"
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
        self.run_topics.clear();
        self.restored_at = (restored.last_applied(), restored.next_offset());
        let previous = std::mem::replace(&mut self.state, restored);
        self.oldest_run_entry = self.run_sources().first().map(|source| source.entry);
        self.applied
            .send_replace(self.state.last_applied().get() + 1);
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
