//! One shard of the message log on this core: its Raft replica, and the reads of its entries.
//!
//! A message records as `view_revision` the revision that its publisher's node had applied when it
//! routed the message. A scan is given the `revision` at which its topic filters were read. It
//! stops at the first message routed later, which may match a subscription that the filters lack.
//!
//! The newest entries are cached. All other reads leave the async threads, which run Raft.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::cluster::memory::{OBJECT_INDEX_PERCENT, SESSION_INDEX_PERCENT};
#[cfg(test)]
use quorate_model::ids::Digest;
use quorate_model::ids::{NodeId, Offset, Revision, ShardIndex};
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::message_log::{
    FetchedMessage, MessageBatch, MessageBatchWriter, Run, ShardChunkValidator, ShardCommand,
    ShardSize, ShardState, read_messages,
};
use quorate_model::protocol::wire;
use quorate_model::state::command::Batch;
use quorate_raft_store::{DamagePolicy, Engine, Offload, PointRecord, StoreError};
use quorate_transport::Link;
use tokio::sync::{Semaphore, watch};

use crate::clock::TimeSource;
use crate::config::CoreConfig;
use crate::message_log::append_credit::AppendCredit;
use crate::message_log::index::{AttachmentId, Attachments, IndexError, IndexSnapshot, PointLists};
use crate::message_log::machine::{self, ShardMachine};
use crate::message_log::retention::lost::Discard;
use crate::message_log::retention::purge;
use crate::message_log::tail::{ParkedReads, RoutedCache};
use crate::message_log::{ShardLink, SharedDispatcher};
use crate::raft::io_mode::IoMode;
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::replica::{Replica, ReplicaBuilder, ReplicaState, StartError};
use crate::raft::types::GroupKind;

/// Size of the entry cache, which serves slightly lagging followers and readers from memory.
const CACHE_BYTES: usize = 8 << 20;
/// Bytes of entries that a scan reads from the log at a time.
const SCAN_READ_BYTES: usize = 1 << 18;
/// Limits the threads that work for one shard at a time.
const MAX_BLOCKING_TASKS: usize = 8;
/// Applies if the node cannot find out how much memory it has.
const ASSUMED_MEMORY_BYTES: u64 = 2 << 30;

#[derive(Clone, Copy, Debug)]
pub(crate) enum ShardKind {
    /// One of `count` session shards.
    Sessions { count: u8 },
    /// One of about `count`. Those that were opened before a resize keep their larger share.
    Objects { count: u8 },
}

impl ShardKind {
    /// The memory for the shard's index, on a core that has `memory` bytes.
    fn index_bytes(self, memory: Option<u64>) -> usize {
        let percent = memory.unwrap_or(ASSUMED_MEMORY_BYTES) / 100;
        let bytes = match self {
            Self::Sessions { count } => percent * SESSION_INDEX_PERCENT / u64::from(count.max(1)),
            Self::Objects { count } => percent * OBJECT_INDEX_PERCENT / u64::from(count.max(1)),
        };
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}

/// A cloneable handle to one shard on this core.
#[derive(Clone)]
pub(crate) struct Shard {
    pub(crate) number: u8,
    /// Whether this is an object shard, rather than a session shard.
    pub(crate) stores_objects: bool,
    pub(crate) replica: Arc<Replica<ShardCommand>>,
    /// Assigns messages to shared subscriptions while this core leads the shard.
    pub(crate) dispatcher: Arc<SharedDispatcher>,
    pub(super) routed: Arc<RoutedCache>,
    pub(super) parked_reads: Arc<ParkedReads>,
    pub(super) machine: Arc<RwLock<ShardMachine>>,
    /// The Raft log is not purged while this has receivers.
    pub(super) purge_holds: watch::Sender<()>,
    /// What the disk has free beyond its reserve, which limits those holds.
    pub(super) spare_disk_bytes: Arc<AtomicU64>,
    /// The entry that was last read by offset in the object shard. One entry can take a stream's
    /// reader or a queue several reads.
    last_read: Arc<Mutex<Option<Arc<DecodedEntry>>>>,
    pub(super) discard: Arc<Mutex<Option<Discard>>>,
    offload: Offload,
    blocking_tasks: Arc<Semaphore>,
    /// Admits one requested survey at a time. Each can take seconds in a large fleet, so the retries
    /// of a console would otherwise use all blocking tasks, and stop the catch-up reads.
    pub(super) surveys: Arc<Semaphore>,
    /// The same for two measurements of backlogs, which can load every block.
    pub(super) measurements: Arc<Semaphore>,
    /// Admits one seek in the index at a time, because any subscriber of a stream can repeat them.
    pub(super) seeks: Arc<Semaphore>,
}

/// Consecutive entries read from the shard's Raft log.
#[derive(Debug)]
pub(crate) struct EntryRange {
    /// Offset of the first message in `entries`. Without entries, the end of a gap.
    pub(super) first_offset: Offset,
    /// Messages before this offset are skipped.
    pub(super) from: Offset,
    /// Offsets of duplicate or rejected messages, which must not be delivered, in ascending order.
    pub(super) discarded: Vec<Offset>,
    /// The Raft index and encoded payload of each entry.
    pub(super) entries: Vec<(u64, Bytes)>,
    /// Set if `entries` is the one entry that holds this run.
    pub(super) run: Option<Run>,
}

/// An [`EntryRange`] whose entries have yet to be read.
struct Location {
    found: EntryRange,
    /// Empty for a gap.
    indexes: Range<ShardIndex>,
}

/// An applied entry of the Raft log.
struct DecodedEntry {
    index: u64,
    encoded_bytes: usize,
    batch: Batch<ShardCommand>,
}

impl DecodedEntry {
    fn decode((index, payload): &(u64, Bytes)) -> Result<Self, StoreError> {
        let batch = wire::decode_batch(payload)
            .map_err(|error| StoreError::corrupt(format!("log entry {index}"), error))?;
        Ok(Self {
            index: *index,
            encoded_bytes: payload.len(),
            batch,
        })
    }
}

impl Shard {
    /// Starts the shard's Raft replica, with a configuration derived from the core's `config`.
    pub(crate) async fn start(
        number: u8,
        kind: ShardKind,
        mut config: CoreConfig,
        engine: Arc<dyn Engine>,
        io: IoMode,
        link: Arc<dyn Link>,
        clock: Arc<dyn TimeSource>,
    ) -> Result<Self, StartError> {
        config.store.cache_bytes = CACHE_BYTES;
        config.store.on_damage = DamagePolicy::Mark;
        let batch_cache = Arc::new(BatchCache::new(config.limits.entries_in_flight));
        let machine = ShardMachine::new(
            Arc::clone(&batch_cache),
            config.compaction.shard_purge_bytes,
            kind.index_bytes(config.memory_limit),
        );
        let applied = machine.watch_applied();
        let machine = Arc::new(RwLock::new(machine));
        let replica_state = ReplicaState {
            machine: Arc::clone(&machine),
            batch_cache,
            applied: applied.clone(),
            new_validator: || Box::<ShardChunkValidator>::default(),
            kind: GroupKind::Shard,
        };
        let offload = io.store_config(&config).offload;
        let link = Arc::new(ShardLink { number, link });
        let mut builder =
            ReplicaBuilder::open(config, replica_state, engine, io, link, clock).await?;
        let group = Arc::clone(builder.replica.group());
        let purge_holds = watch::Sender::new(());
        let spare_disk_bytes = Arc::new(AtomicU64::new(u64::MAX));
        let purge_task = purge::run(
            group,
            Arc::clone(&machine),
            applied,
            purge_holds.clone(),
            Arc::clone(&spare_disk_bytes),
        );
        builder.supervisor.spawn("shard log purge", purge_task);
        Ok(Self {
            number,
            stores_objects: matches!(kind, ShardKind::Objects { .. }),
            dispatcher: Arc::default(),
            routed: Arc::default(),
            parked_reads: Arc::default(),
            last_read: Arc::default(),
            discard: Arc::default(),
            offload,
            blocking_tasks: Arc::new(Semaphore::new(MAX_BLOCKING_TASKS)),
            surveys: Arc::new(Semaphore::new(1)),
            measurements: Arc::new(Semaphore::new(2)),
            seeks: Arc::new(Semaphore::new(1)),
            machine,
            purge_holds,
            spare_disk_bytes,
            replica: builder.run(),
        })
    }

    /// Returns once the shard's tasks have stopped and its files are closed.
    pub(crate) async fn shutdown(&self) {
        self.replica.shutdown().await;
    }

    /// Hashes of all applied entries and of the state, equal on all cores at the same log index.
    #[cfg(test)]
    pub(crate) fn digests(&self) -> (Digest, Digest) {
        let machine = machine::read(&self.machine);
        (machine.state().chain_hash(), machine.state().digest())
    }

    /// The offset after the last message that this core has applied.
    pub(crate) fn end_offset(&self) -> Offset {
        machine::read(&self.machine).state().next_offset()
    }

    pub(crate) fn is_sealed(&self) -> bool {
        machine::read(&self.machine).state().sealed_end().is_some()
    }

    /// The offset before which messages are no longer readable.
    pub(crate) fn trim_offset(&self) -> Offset {
        machine::read(&self.machine).state().trim_offset()
    }

    /// See [`ShardState::may_lack_addressed_from`].
    pub(crate) fn may_lack_addressed_from(&self, node: NodeId, offset: Offset) -> bool {
        machine::read(&self.machine)
            .state()
            .may_lack_addressed_from(node, offset)
    }

    /// The offsets that have not been trimmed.
    pub(crate) fn retained(&self) -> Range<Offset> {
        let machine = machine::read(&self.machine);
        machine.state().trim_offset()..machine.state().next_offset()
    }

    pub(crate) fn retained_bytes(&self) -> u64 {
        machine::read(&self.machine).retained_bytes()
    }

    pub(crate) fn index_memory_size(&self) -> usize {
        machine::read(&self.machine).index_memory_size()
    }

    /// The size of all entries that this replica has applied. Only differences are meaningful.
    pub(crate) fn total_bytes(&self) -> u64 {
        machine::read(&self.machine).total_bytes()
    }

    /// See [`ShardMachine::start_of_newest`].
    pub(super) fn start_of_newest(&self, max_bytes: u64) -> Offset {
        machine::read(&self.machine).start_of_newest(max_bytes)
    }

    pub(super) fn append_credit(&self) -> AppendCredit {
        machine::read(&self.machine).append_credit()
    }

    /// A point-in-time copy of the shard's state.
    pub(crate) fn state(&self) -> ShardState {
        machine::read(&self.machine).state().clone()
    }

    pub(crate) fn size(&self) -> ShardSize {
        let machine = machine::read(&self.machine);
        ShardSize {
            start: machine.state().trim_offset(),
            end: machine.state().next_offset(),
            stored_bytes: machine.retained_bytes(),
        }
    }

    /// A point-in-time copy of the index.
    pub(crate) fn index(&self) -> Result<IndexSnapshot, IndexError> {
        let store = Arc::clone(&self.replica);
        machine::read(&self.machine).index(store)
    }

    /// Copies of the state and the index at the same entry.
    pub(super) fn state_and_index(&self) -> Result<(ShardState, IndexSnapshot), IndexError> {
        let store = Arc::clone(&self.replica);
        let machine = machine::read(&self.machine);
        Ok((machine.state().clone(), machine.index(store)?))
    }

    pub(crate) fn objects(&self) -> ObjectTables {
        machine::read(&self.machine).state().objects().clone()
    }

    /// See [`ShardMachine::point_sizes`].
    pub(crate) fn point_sizes(&self) -> Vec<(ShardIndex, u64)> {
        machine::read(&self.machine).point_sizes()
    }

    /// See [`machine::rebuild_point`].
    pub(crate) fn rebuild_point(
        &self,
        point: ShardIndex,
    ) -> Result<Option<PointRecord>, StoreError> {
        machine::rebuild_point(&self.machine, &self.replica.log()?, point)
    }

    /// The discard of lost entries, until the log can be purged past them.
    pub(super) fn pending_discard(&self) -> Option<Discard> {
        let purge_point = machine::read(&self.machine).purge_point();
        let mut discard = self.discard.lock();
        discard.take_if(|discard| discard.point <= purge_point);
        discard.clone()
    }

    /// The ascending, disjoint ranges of offsets whose messages are stored in these entries.
    pub(super) fn offsets_in(&self, entries: impl IntoIterator<Item = u64>) -> Vec<Range<Offset>> {
        let entries: BTreeSet<_> = entries.into_iter().map(ShardIndex::new).collect();
        if entries.is_empty() {
            return Vec::new();
        }
        let machine = machine::read(&self.machine);
        let state = machine.state();
        let runs = state
            .runs_after(Offset::default())
            .filter(|run| entries.contains(&run.source.entry));
        let mut ranges: Vec<_> = runs.map(|run| run.start..run.end).collect();
        for entry in entries {
            let Some(appended) = machine.offsets().appended_by(entry, state.next_offset()) else {
                continue;
            };
            let start = appended.start.max(state.compacted_to());
            match ranges.last_mut() {
                _ if start >= appended.end => {}
                Some(last) if last.end == start => last.end = appended.end,
                _ => ranges.push(start..appended.end),
            }
        }
        ranges
    }

    /// The offsets whose entries await repair.
    pub(super) fn damaged_offsets(&self) -> Vec<Range<Offset>> {
        let entries = self.replica.store_health.damage().entries.clone();
        self.offsets_in(entries.into_keys())
    }

    /// Runs work that blocks, or that takes long, on a thread of its own.
    pub(crate) async fn offload<T: Send + 'static, E: From<StoreError> + Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let permit = Arc::clone(&self.blocking_tasks).acquire_owned().await;
        let work = move || {
            // The work goes on if the caller stops waiting.
            let _permit = permit;
            Ok(work())
        };
        self.offload.run(work).await?
    }

    /// Reads up to `max_bytes` of Raft entries, but at least one, starting with the entry that
    /// contains offset `from`. Returns `None` if this core has no such entry yet.
    pub(crate) async fn read(
        &self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Option<EntryRange>, StoreError> {
        let Some(mut location) = self.locate(from..Offset::MAX) else {
            return Ok(None);
        };
        if self.load_cached(&mut location, max_bytes)? {
            return Ok(Some(location.found));
        }
        let shard = self.clone();
        self.offload(move || shard.load(location, max_bytes)).await
    }

    /// Like [`Self::read`], but also returns `None` if the entry is not in memory.
    pub(super) fn read_cached(
        &self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Option<EntryRange>, StoreError> {
        let Some(mut location) = self.locate(from..Offset::MAX) else {
            return Ok(None);
        };
        let is_cached = self.load_cached(&mut location, max_bytes)?;
        Ok(is_cached.then_some(location.found))
    }

    /// Visits the messages at the ascending `offsets`, except for those that have been removed.
    /// May wait for the disk.
    pub(crate) fn read_messages(
        &self,
        offsets: &[Offset],
        mut visitor: impl FnMut(FetchedMessage<'_>),
    ) -> Result<(), IndexError> {
        let visit_all = |message: FetchedMessage<'_>| {
            visitor(message);
            true
        };
        self.read_messages_while(offsets, usize::MAX, visit_all)
            .map(drop)
    }

    /// Like [`Self::read_messages`], but stops before a message for which `visitor` returns `false`,
    /// or after `max_bytes` of entries. Returns the first unvisited offset, or else `Offset::MAX`.
    pub(super) fn read_messages_while(
        &self,
        mut offsets: &[Offset],
        max_bytes: usize,
        mut visitor: impl FnMut(FetchedMessage<'_>) -> bool,
    ) -> Result<Offset, IndexError> {
        let mut bytes = 0;
        loop {
            let trim_offset = self.trim_offset();
            offsets = &offsets[offsets.partition_point(|offset| *offset < trim_offset)..];
            let Some(&first) = offsets.first() else {
                return Ok(Offset::MAX);
            };
            if bytes >= max_bytes {
                return Ok(first);
            }
            let location = self.locate(first..first.next());
            let Location { found, indexes } = location.ok_or(IndexError::Outdated)?;
            let entry = match self.load_first(indexes) {
                // A caller that accepts a partial read gets the messages before the damage.
                Err(IndexError::Store(StoreError::Damaged { .. }))
                    if bytes > 0 && max_bytes < usize::MAX =>
                {
                    return Ok(first);
                }
                entry => entry?,
            };
            if let Some(entry) = &entry {
                bytes += entry.encoded_bytes.max(machine::DISK_BLOCK_BYTES);
            }
            let mut is_stopped = false;
            let end =
                found.visit_decoded(entry.map(Ok), Revision::new(u64::MAX), |_, message| {
                    is_stopped =
                        offsets.binary_search(&message.offset).is_ok() && !visitor(message);
                    !is_stopped
                })?;
            if is_stopped {
                return Ok(end);
            }
            if end <= first {
                return Err(IndexError::Outdated);
            }
            offsets = &offsets[offsets.partition_point(|offset| *offset < end)..];
        }
    }

    /// Reads a bounded part of `range` and passes each message to `visitor`, with the node that
    /// appended it, until that returns `false`. Returns the offset at which to resume, and the
    /// bytes read. Hands the thread's other tasks to another thread if it has to read the disk.
    pub(crate) fn scan_range(
        &self,
        range: Range<Offset>,
        revision: Revision,
        visitor: impl FnMut(NodeId, FetchedMessage<'_>) -> bool,
    ) -> Result<(Offset, usize), StoreError> {
        let from = range.start.max(self.trim_offset());
        let Some(mut location) = self.locate(from..range.end) else {
            return Ok((from, 0));
        };
        let entries = if self.load_cached(&mut location, SCAN_READ_BYTES)? {
            Some(location.found)
        } else {
            let load = || self.load(location, SCAN_READ_BYTES);
            match self.offload.block_in_place(load) {
                // This scan waits for the repair, and those at other offsets go on.
                Err(StoreError::Damaged { .. }) => None,
                entries => entries?,
            }
        };
        let Some(entries) = entries else {
            return Ok((from, 0));
        };
        let bytes = entries.entries.iter().map(|(_, entry)| entry.len()).sum();
        let end = entries.visit(revision, visitor)?;
        Ok((end.max(from), bytes))
    }

    /// Finds the entries that hold the start of `range`. `None` if this core has no such entry.
    fn locate(&self, range: Range<Offset>) -> Option<Location> {
        let machine = machine::read(&self.machine);
        let state = machine.state();
        let from = range.start.max(state.trim_offset());
        if from >= range.end.min(state.next_offset()) || !machine.is_readable(from) {
            return None;
        }
        let mut found = EntryRange {
            first_offset: from,
            from,
            discarded: Vec::new(),
            entries: Vec::new(),
            run: None,
        };
        if from < state.compacted_to() {
            let run = state.runs_after(from).next();
            let Some(run) = run.filter(|run| run.start <= from) else {
                let gap_end = run.map_or(state.compacted_to(), |run| run.start);
                found.first_offset = gap_end.min(range.end);
                let indexes = Range::default();
                return Some(Location { found, indexes });
            };
            found.run = Some(run);
            let indexes = run.source.entry..run.source.entry.next();
            return Some(Location { found, indexes });
        }
        let offsets = machine.offsets();
        let first = offsets.find(from)?;
        let after = offsets.first_entry_from(range.end);
        let end_offset = after.map_or(Offset::MAX, |entry| entry.first_offset);
        let end_index = after.map_or(state.last_applied().next(), |entry| entry.index);
        found.first_offset = first.first_offset;
        found.discarded = offsets.discarded_in(first.first_offset..end_offset);
        let indexes = first.index..end_index;
        Some(Location { found, indexes })
    }

    /// Fills in the entries, and returns true, if that takes no I/O.
    fn load_cached(&self, location: &mut Location, max_bytes: usize) -> Result<bool, StoreError> {
        let Range { start, end } = location.indexes;
        if location.indexes.is_empty() {
            return Ok(true);
        }
        let cached = self
            .replica
            .log()?
            .cached_payloads(start.get(), end.get(), max_bytes);
        location.found.entries = cached.unwrap_or_default();
        Ok(!location.found.entries.is_empty())
    }

    /// Returns the first of the entries, or `None` for a gap. May wait for the disk.
    fn load_first(
        &self,
        indexes: Range<ShardIndex>,
    ) -> Result<Option<Arc<DecodedEntry>>, IndexError> {
        if indexes.is_empty() {
            return Ok(None);
        }
        let first = indexes.start.get();
        let last_read = self.last_read.lock().clone();
        if let Some(entry) = last_read.filter(|entry| entry.index == first) {
            return Ok(Some(entry));
        }
        let payloads = self.replica.log()?.payloads(first, indexes.end.get(), 0)?;
        let payload = payloads.first().ok_or(IndexError::Outdated)?;
        let entry = Arc::new(DecodedEntry::decode(payload)?);
        if self.stores_objects {
            *self.last_read.lock() = Some(Arc::clone(&entry));
        }
        Ok(Some(entry))
    }

    /// May wait for the disk. Returns `None` if the entries have been purged since they were
    /// located.
    fn load(&self, location: Location, max_bytes: usize) -> Result<Option<EntryRange>, StoreError> {
        let Location { mut found, indexes } = location;
        if indexes.is_empty() {
            return Ok(Some(found));
        }
        let log = self.replica.log()?;
        found.entries = log.payloads(indexes.start.get(), indexes.end.get(), max_bytes)?;
        Ok((!found.entries.is_empty()).then_some(found))
    }
}

impl Attachments for Replica<ShardCommand> {
    fn read(&self, id: AttachmentId) -> Result<Option<Vec<u8>>, StoreError> {
        self.log()?.attachment(id.point.get(), id.number)
    }

    fn read_lists(&self, point: ShardIndex) -> Result<Option<PointLists>, StoreError> {
        let summary = self.log()?.summary(point.get())?;
        let lists = summary.map(|summary| machine::decode_lists(point, &summary));
        lists.transpose()
    }
}

impl EntryRange {
    /// Collects about `max_bytes` of messages, stopping at the first that was routed after
    /// `revision`.
    pub(crate) fn collect(
        &self,
        revision: Revision,
        max_bytes: usize,
    ) -> Result<MessageBatch, StoreError> {
        let mut batch = MessageBatchWriter::default();
        let next = self.visit(revision, |_, message| {
            let has_room = batch.len() < max_bytes;
            if has_room {
                batch.add(&message);
            }
            has_room
        })?;
        Ok(batch.finish(next))
    }

    /// Passes each deliverable message to `visitor`, until it returns `false` or a message was
    /// routed after `revision`. The node is the one that appended the message, or `NodeId::LOG` once
    /// it has been compacted. Returns the offset of the first message not consumed.
    pub(super) fn visit(
        &self,
        revision: Revision,
        visitor: impl FnMut(NodeId, FetchedMessage<'_>) -> bool,
    ) -> Result<Offset, StoreError> {
        let entries = self.entries.iter().map(DecodedEntry::decode);
        self.visit_decoded(entries, revision, visitor)
    }

    /// Like [`Self::visit`], with the range's entries supplied by the caller.
    fn visit_decoded<E: Borrow<DecodedEntry>>(
        &self,
        entries: impl IntoIterator<Item = Result<E, StoreError>>,
        revision: Revision,
        mut visitor: impl FnMut(NodeId, FetchedMessage<'_>) -> bool,
    ) -> Result<Offset, StoreError> {
        let mut offset = self.first_offset;
        for entry in entries {
            let entry = entry?;
            let DecodedEntry { index, batch, .. } = entry.borrow();
            let commands = || {
                batch.requests.iter().flat_map(|request| {
                    let commands = request.commands.iter();
                    commands.map(move |command| (request.origin.node, command))
                })
            };
            let mut accept = |node, message: FetchedMessage<'_>| {
                let is_discarded = self.discarded.binary_search(&message.offset).is_ok();
                if message.offset < self.from || is_discarded {
                    return true;
                }
                message.view_revision <= revision && visitor(node, message)
            };
            if let Some(run) = self.run {
                let command = commands().nth(run.source.command as usize);
                let Some((_, ShardCommand::Compact(compaction))) = command else {
                    let entry = format!("log entry {index}");
                    return Err(StoreError::corrupt(
                        entry,
                        "it lacks the compacted messages",
                    ));
                };
                let mut kept = compaction
                    .kept
                    .messages()
                    .take_while(|m| m.offset < run.end);
                let refused = kept.find(|message| !accept(NodeId::LOG, *message));
                return Ok(refused.map_or(run.end, |message| message.offset));
            }
            for (node, command) in commands() {
                let ShardCommand::Append {
                    view_revision,
                    messages,
                } = command
                else {
                    continue;
                };
                // `flatten` drops a malformed remainder. The state machine gave it no offsets
                // either, so the numbering stays in step.
                for message in read_messages(messages).flatten() {
                    let fetched = FetchedMessage::new(offset, *view_revision, batch.time, message);
                    if !accept(node, fetched) {
                        return Ok(offset);
                    }
                    offset = offset.next();
                }
            }
        }
        Ok(offset)
    }
}
