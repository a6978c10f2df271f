//! The Raft state machine of one shard: assigns consecutive offsets to messages and indexes them.
//!
//! Three kinds of position meet here:
//!
//! - A [`ShardIndex`] is an entry in this shard's Raft log.
//! - An [`Offset`] is a message in this shard. An entry holds any number of messages.
//! - A `Revision` is an entry in the metadata group's log. Each message records the revision at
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
//! messages. The machine therefore records its state at intervals (*snapshot points*), and
//! snapshots the oldest, the *purge point*. Each point is stored with the index of its entries, so
//! that a restart applies only the entries after the newest.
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
//! 4. `offsets` covers every message from `compacted_to` on, and `index` every message, except for
//!    those in the entries that (3) lacks.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, RwLock, RwLockReadGuard};

use quorate_model::ids::{Offset, ShardIndex};
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::message_log::{
    FetchedMessage, RunSource, ShardApplied, ShardCommand, ShardDelta, ShardSnapshot, ShardState,
    read_messages,
};
use quorate_model::protocol::compression;
use quorate_model::protocol::frame::{self, Format};
use quorate_model::state::command::Batch;
use quorate_raft_store::types::EntryPayload;
use quorate_raft_store::{
    Capture, LogReader, Machine, MachineError, PointRecord, SnapshotDecoder, SnapshotEncoder,
    StoreError,
};
use rkyv::{Archive, Deserialize, Serialize};
use tokio::sync::watch;

use crate::message_log::append_credit::AppendCredit;
use crate::message_log::index::{
    Attachments, BlocksRecord, IndexError, IndexSnapshot, MessageIndex, OffsetIndex, OffsetsRecord,
    PointLists,
};
use crate::message_log::oldest_state::{MAX_SUMMARY_BYTES, OldestState, encode_delta};
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::types::Outcomes;

const POINT_FORMAT: Format = Format::new(*b"QPNT", 2);
/// An entry takes a whole number of blocks of this size on disk.
pub(super) const DISK_BLOCK_BYTES: usize = 4_096;

pub(crate) struct ShardMachine {
    state: ShardState,
    offsets: OffsetIndex,
    index: MessageIndex,
    /// The oldest entry that holds a run.
    oldest_run_entry: Option<ShardIndex>,
    /// The last entry and the end offset of the snapshot that this replica was restored from.
    restored_at: (ShardIndex, Offset),
    /// Earlier states, oldest first. The first is the purge point.
    snapshot_points: VecDeque<SnapshotPoint>,
    /// The states at the first and the last point. Copies of the others would keep every row that
    /// has existed since the oldest message was appended.
    oldest_state: OldestState,
    newest_point_state: ShardState,
    /// The record of the newest point, until the store has taken it.
    new_point: Option<PointRecord>,
    /// Cumulative size of the applied entries and of their index. Messages count uncompressed, so
    /// that the budget also bounds the work of reading and copying them.
    total_bytes: u64,
    append_credit: AppendCredit,
    /// A snapshot point is recorded after this many bytes. `None` in a machine that computes one
    /// given point again.
    point_interval_bytes: Option<u64>,
    batch_cache: Arc<BatchCache<ShardCommand>>,
    /// The number of applied entries.
    applied: watch::Sender<u64>,
    /// A copy of the purge point, which changes far less often than `applied`.
    published_purge_point: watch::Sender<ShardIndex>,
}

/// The state at an earlier entry, up to which the Raft log can later be purged.
#[derive(Clone)]
struct SnapshotPoint {
    index: ShardIndex,
    next_offset: Offset,
    /// The compressed [`ShardDelta`] from the previous point. Empty for the purge point.
    delta: Vec<u8>,
    /// Cumulative size of the entries up to this point.
    total_bytes: u64,
}

/// What has changed between two snapshot points.
#[derive(Debug, Archive, Serialize, Deserialize)]
struct PointSummary {
    state: ShardDelta,
    offsets: OffsetsRecord,
    blocks: BlocksRecord,
    bytes: u64,
}

struct ShardSnapshotEncoder {
    state: OldestState,
    /// Made for the first chunk, on the thread that encodes.
    snapshot: Option<ShardSnapshot>,
}

impl ShardMachine {
    pub(super) fn new(
        batch_cache: Arc<BatchCache<ShardCommand>>,
        point_interval_bytes: u64,
        max_index_bytes: usize,
    ) -> Self {
        Self {
            state: ShardState::default(),
            offsets: OffsetIndex::default(),
            index: MessageIndex::new(max_index_bytes),
            new_point: None,
            oldest_run_entry: None,
            restored_at: Default::default(),
            snapshot_points: VecDeque::from([SnapshotPoint::initial(&ShardState::default())]),
            oldest_state: OldestState::default(),
            newest_point_state: ShardState::default(),
            total_bytes: 0,
            append_credit: AppendCredit::default(),
            point_interval_bytes: Some(point_interval_bytes),
            batch_cache,
            applied: watch::Sender::new(0),
            published_purge_point: watch::Sender::default(),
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

    pub(super) fn index(&self, store: Arc<dyn Attachments>) -> Result<IndexSnapshot, IndexError> {
        if !self.is_readable(self.state.trim_offset()) {
            return Err(IndexError::Incomplete);
        }
        Ok(self.index.snapshot(self.state.next_offset(), store))
    }

    pub(super) fn index_memory_size(&self) -> usize {
        self.index.memory_size()
    }

    /// Each snapshot point after the purge point, with the size of the entries since the previous.
    pub(super) fn point_sizes(&self) -> Vec<(ShardIndex, u64)> {
        let points = self.snapshot_points.iter();
        let pairs = points.clone().zip(points.skip(1));
        let size = |(previous, point): (&SnapshotPoint, &SnapshotPoint)| {
            let bytes = point.total_bytes - previous.total_bytes;
            (point.index, bytes)
        };
        pairs.map(size).collect()
    }

    pub(super) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(super) fn watch_purge_point(&self) -> watch::Receiver<ShardIndex> {
        self.published_purge_point.subscribe()
    }

    /// The entry up to which the Raft log may be purged.
    pub(super) fn purge_point(&self) -> ShardIndex {
        self.oldest_state.index()
    }

    /// The state at the purge point.
    pub(super) fn oldest_state(&self) -> &OldestState {
        &self.oldest_state
    }

    /// Size of the entries after the purge point.
    pub(super) fn retained_bytes(&self) -> u64 {
        let oldest = self.snapshot_points.front();
        self.total_bytes - oldest.map_or(self.total_bytes, |point| point.total_bytes)
    }

    /// An offset from which the entries take at most `max_bytes`, to the precision of a snapshot
    /// point.
    pub(super) fn start_of_newest(&self, max_bytes: u64) -> Offset {
        let mut points = self.snapshot_points.iter();
        let oldest = points.find(|point| self.total_bytes - point.total_bytes <= max_bytes);
        oldest.map_or(self.state.next_offset(), |point| point.next_offset)
    }

    pub(super) const fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    pub(super) const fn append_credit(&self) -> AppendCredit {
        self.append_credit
    }

    /// Indexes the messages of the entry that has just been applied, and divides `entry_bytes`
    /// among them.
    fn index_entry(
        &mut self,
        batch: &Batch<ShardCommand>,
        applied: &ShardApplied,
        entry_bytes: usize,
    ) {
        let commands = || batch.requests.iter().flat_map(|request| &request.commands);
        let uncompressed: u64 = commands().map(message_bytes).sum();
        let share = |message: &FetchedMessage<'_>| {
            // No consumer is charged for the addressees. A compaction frees them as garbage.
            let bytes = (message.encoded_len() - message.addressees.as_bytes().len()) as u64;
            (bytes * entry_bytes as u64).div_ceil(uncompressed.max(1)) as u32
        };
        let entry = self.state.last_applied();
        let mut offset = applied.first_offset;
        let mut has_removed_messages = false;
        for (position, command) in (0..).zip(commands()) {
            match command {
                ShardCommand::Append {
                    view_revision,
                    messages,
                } => {
                    for stored in read_messages(messages).flatten() {
                        let message =
                            FetchedMessage::new(offset, *view_revision, batch.time, stored);
                        if applied.discarded.binary_search(&offset).is_err() {
                            self.index.add_appended(&message, share(&message));
                        }
                        offset = offset.next();
                    }
                }
                ShardCommand::Compact(compaction) => {
                    let source = RunSource {
                        entry,
                        command: position,
                    };
                    let messages = compaction.kept.messages();
                    let messages = messages.map(|message| (message, share(&message)));
                    let offsets = compaction.from..compaction.kept.next;
                    self.index.add_run(source, offsets, messages);
                    has_removed_messages = true;
                }
                ShardCommand::Trim { .. } => has_removed_messages = true,
                ShardCommand::Object(..)
                | ShardCommand::ReleaseIds { .. }
                | ShardCommand::LookUpId { .. }
                | ShardCommand::ReceivedAt { .. }
                | ShardCommand::Seal
                | ShardCommand::MarkCounted { .. } => {}
            }
        }
        if has_removed_messages {
            self.index.update(&self.state);
            self.update_oldest_run_entry();
        }
    }

    fn update_oldest_run_entry(&mut self) {
        let runs = self.state.runs_after(Offset::default());
        self.oldest_run_entry = runs.map(|run| run.source.entry).min();
    }

    fn newest_point(&self) -> &SnapshotPoint {
        let Some(point) = self.snapshot_points.back() else {
            panic!("the purge point is missing");
        };
        point
    }

    /// Makes the current state a snapshot point, and encodes what a restart needs to get there.
    fn add_point(&mut self) {
        let sealed = self.index.seal(&self.state);
        self.total_bytes += sealed.charge;
        let previous = self.newest_point();
        let summary = PointSummary {
            state: ShardDelta::between(&self.newest_point_state, &self.state),
            offsets: self.offsets.record_from(previous.next_offset),
            blocks: sealed.record,
            bytes: self.total_bytes - previous.total_bytes,
        };
        self.new_point = Some(PointRecord {
            summary: compression::compress(frame::encode(POINT_FORMAT, &summary)),
            attachments: sealed.attachments,
        });
        self.push_point(encode_delta(&summary.state));
    }

    fn push_point(&mut self, delta: Vec<u8>) {
        self.newest_point_state = self.state.clone();
        self.snapshot_points.push_back(SnapshotPoint {
            index: self.state.last_applied(),
            next_offset: self.state.next_offset(),
            delta,
            total_bytes: self.total_bytes,
        });
    }

    /// Completes an entry of size `bytes`, and records a snapshot point if one is due.
    fn finish_entry(&mut self, index: ShardIndex, bytes: usize, asks_for_point: bool) {
        self.total_bytes += bytes.next_multiple_of(DISK_BLOCK_BYTES) as u64;
        let bytes_since_point = self.total_bytes - self.newest_point().total_bytes;
        // A point encodes each changed row, and a few small entries can remove 100,000.
        let rows_at_point = self.newest_point_state.objects().pending_rows();
        let changed_rows = rows_at_point.abs_diff(self.state.objects().pending_rows());
        let is_due = |interval| {
            asks_for_point
                || bytes_since_point >= interval
                || changed_rows >= ObjectTables::ROWS_PER_COMMAND
                || self.index.is_point_due()
        };
        if self.point_interval_bytes.is_some_and(is_due) {
            self.add_point();
        }
        self.advance_to(index);
    }

    /// Drops the points that trimming has made obsolete, and publishes the number of applied
    /// entries.
    fn advance_to(&mut self, index: ShardIndex) {
        self.oldest_state.adopt_built();
        // Invariant 2: the second point becomes the purge point once no entry up to it is needed.
        while let Some(second) = self.snapshot_points.get_mut(1)
            && second.next_offset <= self.state.compacted_to()
            && self
                .oldest_run_entry
                .is_none_or(|entry| second.index < entry)
        {
            let delta = std::mem::take(&mut second.delta);
            self.oldest_state.advance(second.index, delta);
            self.snapshot_points.pop_front();
        }
        assert!(
            self.purge_point() <= index,
            "the purge point is after entry {index}"
        );
        self.publish_progress(index);
    }

    fn publish_progress(&self, last_applied: ShardIndex) {
        let purge_point = self.purge_point();
        self.published_purge_point
            .send_if_modified(|published| std::mem::replace(published, purge_point) != purge_point);
        self.applied.send_replace(last_applied.get() + 1);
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
        let mut uncompressed = 0;
        let mut asks_for_point = false;
        for command in batch.requests.iter().flat_map(|request| &request.commands) {
            uncompressed += message_bytes(command) as usize;
            self.append_credit.record(command);
            // See `lost::take_point`.
            asks_for_point |=
                matches!(command, ShardCommand::Compact(run) if run.kept.next == Offset::default());
        }
        let entry_bytes = payload.len().max(uncompressed);
        self.index_entry(&batch, &applied, entry_bytes);
        self.offsets.add(entry, applied, self.state.next_offset());
        self.offsets.trim_before(self.state.compacted_to());
        self.finish_entry(entry, entry_bytes, asks_for_point);
        Ok(Outcomes::new::<ShardCommand>(outcomes))
    }

    fn skip(&mut self, index: u64) -> Outcomes {
        if index > 0 {
            self.state.skip(ShardIndex::new(index));
        } else {
            // Index 0 denotes the initial state, which the store must know as a snapshot point.
            self.add_point();
        }
        self.finish_entry(ShardIndex::new(index), 0, false);
        Outcomes::default()
    }

    /// Handles a Raft membership entry. A shard's state does not record its voters.
    fn apply_voters(&mut self, index: u64, _: &BTreeSet<u64>) -> Outcomes {
        self.skip(index)
    }

    /// Captures the oldest snapshot point, not the current state, for a Raft snapshot.
    fn capture(&self) -> Capture {
        Capture {
            encoder: Box::new(ShardSnapshotEncoder {
                state: self.oldest_state.clone(),
                snapshot: None,
            }),
            last_index: Some(self.purge_point().get()),
        }
    }

    fn take_snapshot_point(&mut self) -> Option<PointRecord> {
        self.new_point.take()
    }

    fn take_final_point(&mut self, index: u64) -> Option<PointRecord> {
        let has_new_entries = self.total_bytes > self.newest_point().total_bytes;
        if !has_new_entries || self.state.last_applied().get() != index {
            return None;
        }
        self.add_point();
        self.new_point.take()
    }

    fn restore_snapshot_point(&mut self, index: u64, summary: &[u8]) -> Result<(), MachineError> {
        let bytes =
            compression::decompress(summary, MAX_SUMMARY_BYTES).map_err(MachineError::new)?;
        let summary: PointSummary =
            frame::decode(POINT_FORMAT, &bytes).map_err(MachineError::new)?;
        let delta = encode_delta(&summary.state);
        let state = summary
            .state
            .apply_to(&self.state)
            .map_err(MachineError::new)?;
        check_index(&state, index)?;
        self.state = state;
        self.offsets.restore(summary.offsets);
        self.offsets.trim_before(self.state.compacted_to());
        self.index.restore(&self.state, &summary.blocks);
        self.update_oldest_run_entry();
        self.total_bytes += summary.bytes;
        self.push_point(delta);
        self.advance_to(ShardIndex::new(index));
        Ok(())
    }

    fn decoder(&self) -> SnapshotDecoder<ShardState> {
        Box::new(|last_index, chunks| {
            let restored = ShardState::restore(chunks).map_err(MachineError::new)?;
            check_index(&restored, last_index.unwrap_or(0))?;
            Ok(restored)
        })
    }

    fn replace(&mut self, restored: ShardState) -> ShardState {
        self.offsets = OffsetIndex::default();
        self.index.restart_at(restored.next_offset());
        self.snapshot_points = VecDeque::from([SnapshotPoint::initial(&restored)]);
        self.oldest_state = OldestState::new(restored.clone());
        self.newest_point_state = restored.clone();
        self.total_bytes = 0;
        self.restored_at = (restored.last_applied(), restored.next_offset());
        let previous = std::mem::replace(&mut self.state, restored);
        self.update_oldest_run_entry();
        self.publish_progress(self.state.last_applied());
        previous
    }
}

impl SnapshotPoint {
    fn initial(state: &ShardState) -> Self {
        Self {
            index: state.last_applied(),
            next_offset: state.next_offset(),
            delta: Vec::new(),
            total_bytes: 0,
        }
    }
}

impl SnapshotEncoder for ShardSnapshotEncoder {
    fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let build = || self.state.build().snapshot();
        self.snapshot.get_or_insert_with(build).next_chunk()
    }
}

/// Decodes only the lists from the summary of the snapshot point at `point`.
pub(super) fn decode_lists(point: ShardIndex, summary: &[u8]) -> Result<PointLists, StoreError> {
    let corrupt = |error| StoreError::corrupt(format!("the index at entry {point}"), error);
    let bytes = compression::decompress(summary, MAX_SUMMARY_BYTES).map_err(corrupt)?;
    let to_lists = |summary: &ArchivedPointSummary| summary.blocks.to_lists();
    frame::with_archived::<PointSummary, _>(POINT_FORMAT, &bytes, to_lists).map_err(corrupt)
}

/// Computes the record of the snapshot point at `point` again, from the entries since the previous
/// one. `None` if the point is no longer needed. Waits for the disk.
pub(super) fn rebuild_point(
    machine: &RwLock<ShardMachine>,
    log: &LogReader,
    point: ShardIndex,
) -> Result<Option<PointRecord>, StoreError> {
    let machine = read(machine);
    let points = machine.snapshot_points.iter().skip(1);
    if !points.clone().any(|other| other.index == point) {
        return Ok(None);
    }
    let earlier: Vec<_> = points
        .take_while(|other| other.index < point)
        .cloned()
        .collect();
    let oldest = machine.oldest_state.clone();
    drop(machine);
    // A clone that was advanced would pass its state on to the machine.
    let mut previous = OldestState::new(oldest.build());
    for earlier in earlier {
        previous.advance(earlier.index, earlier.delta);
    }
    let mut scratch = ShardMachine::new(Arc::new(BatchCache::new(1)), 0, usize::MAX);
    scratch.point_interval_bytes = None;
    scratch.replace(previous.build());
    for index in previous.index().get() + 1..=point.get() {
        match log.entry(index)?.map(|entry| entry.payload) {
            Some(EntryPayload::Normal(payload)) => {
                let applied = scratch.apply(index, &payload.0);
                applied.map_err(|error| StoreError::corrupt("the log", error))?
            }
            Some(_) => scratch.skip(index),
            None => return Ok(None),
        };
    }
    scratch.add_point();
    Ok(scratch.new_point)
}

fn check_index(restored: &ShardState, expected: u64) -> Result<(), MachineError> {
    let actual = restored.last_applied();
    if actual == ShardIndex::new(expected) {
        return Ok(());
    }
    Err(MachineError::new(format!(
        "snapshot index mismatch: expected {expected}, found {actual}"
    )))
}

/// The uncompressed size of the messages in a command.
fn message_bytes(command: &ShardCommand) -> u64 {
    match command {
        ShardCommand::Append { messages, .. } => messages.len() as u64,
        ShardCommand::Compact(compaction) => compaction.kept.encoded_len() as u64,
        _ => 0,
    }
}

/// Read-locks the machine. Panics if the lock is poisoned, because an entry may be half applied.
pub(super) fn read(machine: &RwLock<ShardMachine>) -> RwLockReadGuard<'_, ShardMachine> {
    match machine.read() {
        Ok(guard) => guard,
        Err(_) => panic!("shard is unusable after a panic while applying an entry"),
    }
}
