//! One shard of the message log on this core: its Raft replica, and the reads and scans over its
//! entries.
//!
//! A message records as `view_revision` the revision that its publisher's node had applied when it
//! routed the message. A scan is given topic filters and the `revision` at which they were read. It
//! stops at the first message routed later, which may match a subscription that the filters lack.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use parking_lot::Mutex;
#[cfg(test)]
use quorate_model::ids::Digest;
use quorate_model::ids::{NodeId, Offset, Revision, SessionId, Timestamp};
use quorate_model::message_log::{
    FetchedMessage, MessageBatch, MessageBatchWriter, ShardChunkValidator, read_messages,
};
use quorate_model::protocol::wire;
use quorate_model::state::command::Command;
use quorate_raft_store::{Engine, LogReader, StoreError};
use quorate_transport::Link;
use tokio::time::Instant;

use crate::clock::WallClock;
use crate::config::CoreConfig;
use crate::message_log::filter_set::FilterSet;
use crate::message_log::machine::{self, ShardMachine};
use crate::message_log::retention::purge;
use crate::message_log::{ShardLink, SharedDispatcher};
use crate::raft::io_mode::IoMode;
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::replica::{Replica, ReplicaBuilder, ReplicaState, StartError};

/// Size of the entry cache, which serves slightly lagging followers and readers from memory.
const CACHE_BYTES: usize = 8 << 20;
/// Bytes of entries that a scan reads from the log at a time.
const SCAN_READ_BYTES: usize = 1 << 18;
const MAX_SCAN_RESULT_BYTES: usize = 1 << 20;

/// A cloneable handle to one shard on this core.
#[derive(Clone)]
pub(crate) struct Shard {
    pub(crate) number: u8,
    pub(crate) replica: Arc<Replica>,
    /// Assigns messages to shared subscriptions while this core leads the shard.
    pub(crate) dispatcher: Arc<SharedDispatcher>,
    machine: Arc<RwLock<ShardMachine>>,
    /// Reads the shard's Raft log, which holds the messages themselves. `None` after shutdown.
    log: Arc<Mutex<Option<LogReader>>>,
}

/// The inputs for deciding how far to trim a shard.
#[derive(Debug)]
pub(crate) struct ShardStats {
    pub(crate) trim_offset: Offset,
    /// The offset that the next message will get.
    pub(crate) end: Offset,
    /// Trimming to this offset satisfies the size limit.
    pub(crate) size_cutoff: Offset,
    /// Messages before this offset exceed the age limit.
    pub(crate) age_cutoff: Offset,
    /// Nodes whose requests the shard remembers, so that it does not apply a retry twice.
    pub(crate) nodes: Vec<NodeId>,
    /// Sessions for which the shard holds QoS 2 deduplication state.
    pub(crate) publishers: BTreeSet<SessionId>,
}

/// The metadata of a message that a session has yet to consume. Ordered by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BacklogMessage {
    /// When the message was appended.
    pub(crate) time: Timestamp,
    pub(crate) offset: Offset,
    pub(crate) bytes: u64,
}

/// Consecutive entries read from the shard's Raft log.
#[derive(Debug)]
pub(crate) struct EntryRange {
    /// Offset of the first message in `entries`.
    first_offset: Offset,
    /// Messages before this offset are skipped.
    from: Offset,
    /// Offsets of duplicate or rejected messages, which must not be delivered, in ascending order.
    discarded: Vec<Offset>,
    /// The Raft index and encoded payload of each entry.
    entries: Vec<(u64, Bytes)>,
}

impl Shard {
    /// Starts the shard's Raft replica, with a configuration derived from the core's `config`.
    pub(crate) async fn start(
        number: u8,
        mut config: CoreConfig,
        engine: Arc<dyn Engine>,
        io: IoMode,
        link: Arc<dyn Link>,
        clock: Arc<dyn WallClock>,
    ) -> Result<Self, StartError> {
        config.store.cache_bytes = CACHE_BYTES;
        let batch_cache = Arc::new(BatchCache::new(config.limits.entries_in_flight));
        let machine = ShardMachine::new(Arc::clone(&batch_cache));
        let applied = machine.watch_applied();
        let machine = Arc::new(RwLock::new(machine));
        let clock_machine = Arc::clone(&machine);
        let replica_state = ReplicaState {
            machine: Arc::clone(&machine),
            batch_cache,
            applied: applied.clone(),
            state_time: Box::new(move || machine::read(&clock_machine).state().time()),
            new_validator: || Box::<ShardChunkValidator>::default(),
        };
        let link = Arc::new(ShardLink { number, link });
        let mut builder =
            ReplicaBuilder::open(config, replica_state, engine, io, link, clock).await?;
        let group = Arc::clone(builder.replica.group());
        let purge_task = purge::run(group, Arc::clone(&machine), applied);
        builder.supervisor.spawn("shard log purge", purge_task);
        Ok(Self {
            number,
            dispatcher: Arc::default(),
            machine,
            log: Arc::new(Mutex::new(Some(builder.log.clone()))),
            replica: builder.run(),
        })
    }

    /// Returns once the shard's tasks have stopped and its files are closed.
    pub(crate) async fn shutdown(&self) {
        self.log.lock().take();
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

    /// The offset before which messages are no longer readable.
    pub(crate) fn trim_offset(&self) -> Offset {
        machine::read(&self.machine).state().trim_offset()
    }

    /// The offsets that have not been trimmed.
    pub(crate) fn retained(&self) -> Range<Offset> {
        let machine = machine::read(&self.machine);
        machine.state().trim_offset()..machine.state().next_offset()
    }

    pub(crate) fn retained_bytes(&self) -> u64 {
        machine::read(&self.machine).retained_bytes()
    }

    /// `max_bytes` is the shard's size limit, and messages appended before `oldest_allowed` exceed
    /// its age limit.
    pub(crate) fn stats(&self, max_bytes: u64, oldest_allowed: Timestamp) -> ShardStats {
        let machine = machine::read(&self.machine);
        let state = machine.state();
        ShardStats {
            trim_offset: state.trim_offset(),
            end: state.next_offset(),
            size_cutoff: machine.size_cutoff(max_bytes),
            age_cutoff: machine.age_cutoff(oldest_allowed),
            nodes: state.nodes().collect(),
            publishers: state.publishers().collect(),
        }
    }

    /// Reads up to `max_bytes` of Raft entries, but at least one, starting with the entry that
    /// contains offset `from`. Returns `None` if this core has no such entry yet.
    pub(crate) fn read(
        &self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Option<EntryRange>, StoreError> {
        self.read_within(from..Offset::MAX, max_bytes)
    }

    /// Like [`Self::read`], but omits entries that start after `range`.
    fn read_within(
        &self,
        range: Range<Offset>,
        max_bytes: usize,
    ) -> Result<Option<EntryRange>, StoreError> {
        let (from, first_entry, end, discarded) = {
            let machine = machine::read(&self.machine);
            let (state, offsets) = (machine.state(), machine.offsets());
            // Skip trimmed messages even if their entries still exist: the offset index no longer
            // records which of them were duplicates or rejected.
            let from = range.start.max(state.trim_offset());
            let first_entry = offsets.find(from).filter(|_| from < state.next_offset());
            let Some(first_entry) = first_entry else {
                return Ok(None);
            };
            // `end` is the Raft index at which to stop. Unlike elsewhere in this file, the
            // revisions here are indices into the shard's own Raft log, not the cluster state's.
            let end = offsets.first_entry_from(range.end);
            let end = end.unwrap_or_else(|| state.revision().next());
            let discarded = offsets.discarded_from(first_entry.first_offset);
            (from, first_entry, end, discarded)
        };
        let log = self.log.lock().clone().ok_or(StoreError::Stopped)?;
        let entries = log.payloads(first_entry.revision.get(), end.get(), max_bytes)?;
        let first_offset = first_entry.first_offset;
        Ok((!entries.is_empty()).then_some(EntryRange {
            first_offset,
            from,
            discarded,
            entries,
        }))
    }

    /// Scans from `from` until it finds messages that match `filters`. If it finds none by
    /// `deadline`, the empty batch tells where to resume.
    pub(crate) async fn search(
        &self,
        from: Offset,
        revision: Revision,
        filters: &mut FilterSet,
        deadline: Instant,
    ) -> Result<MessageBatch, StoreError> {
        self.collect(from, revision, filters, 1, deadline).await
    }

    /// Like [`Self::search`], but continues until it has found `min_bytes` of messages.
    pub(crate) async fn collect(
        &self,
        from: Offset,
        revision: Revision,
        filters: &mut FilterSet,
        min_bytes: usize,
        deadline: Instant,
    ) -> Result<MessageBatch, StoreError> {
        let (mut batch, mut next) = (MessageBatchWriter::default(), from);
        loop {
            let range = self.next_candidates(next, revision, filters);
            next = range.start;
            let Some(entries) = self.read_within(range, SCAN_READ_BYTES)? else {
                return Ok(batch.finish(next));
            };
            let end = entries.visit(revision, |message| {
                let has_capacity = batch.len() < MAX_SCAN_RESULT_BYTES;
                if has_capacity && filters.matches(&message) {
                    batch.add(&message);
                }
                has_capacity
            })?;
            // `end <= next` means no progress: the next message was routed after `revision`, or the
            // batch is full.
            if end <= next || batch.len() >= min_bytes || Instant::now() >= deadline {
                return Ok(batch.finish(next.max(end)));
            }
            next = end;
            tokio::task::yield_now().await;
        }
    }

    /// Lists up to `max_messages` matching messages without copying their content, and returns the
    /// offset at which to resume.
    pub(crate) async fn scan_backlog(
        &self,
        from: Offset,
        revision: Revision,
        filters: &mut FilterSet,
        (max_messages, deadline): (usize, Instant),
    ) -> Result<(Vec<BacklogMessage>, Offset), StoreError> {
        let (mut backlog, mut next) = (Vec::new(), from);
        loop {
            let range = self.next_candidates(next, revision, filters);
            next = range.start;
            let Some(entries) = self.read_within(range, SCAN_READ_BYTES)? else {
                return Ok((backlog, next));
            };
            let end = entries.visit(revision, |message| {
                if backlog.len() >= max_messages {
                    return false;
                }
                if filters.matches(&message) {
                    backlog.push(BacklogMessage {
                        time: message.time,
                        offset: message.offset,
                        bytes: (message.topic.len() + message.body.len()) as u64,
                    });
                }
                true
            })?;
            let is_finished =
                end <= next || backlog.len() >= max_messages || Instant::now() >= deadline;
            next = next.max(end);
            if is_finished {
                return Ok((backlog, next));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Reads a bounded part of `range` and passes each message to `visitor`, with the node that
    /// appended it, until that returns `false`. Returns the offset at which to resume, and the
    /// bytes read.
    pub(crate) fn scan_range(
        &self,
        range: Range<Offset>,
        revision: Revision,
        visitor: impl FnMut(NodeId, FetchedMessage<'_>) -> bool,
    ) -> Result<(Offset, usize), StoreError> {
        let from = range.start.max(self.trim_offset());
        let entries = match from < range.end {
            true => self.read_within(from..range.end, SCAN_READ_BYTES)?,
            false => None,
        };
        let Some(entries) = entries else {
            return Ok((from, 0));
        };
        let bytes = entries.entries.iter().map(|(_, entry)| entry.len()).sum();
        let end = entries.visit_with_origin(revision, visitor)?;
        Ok((end.max(from), bytes))
    }

    /// An offset before which all messages were routed before `revision`.
    pub(crate) fn first_routed_since(&self, revision: Revision) -> Offset {
        let machine = machine::read(&self.machine);
        let first = machine.topics().first_routed_since(revision);
        first.unwrap_or_else(|| machine.state().next_offset())
    }

    /// The next offsets that may match `filters`, according to the topic index. If none may, the
    /// range starts past the last message, so that the scan skips to the end of the shard.
    pub(crate) fn next_candidates(
        &self,
        from: Offset,
        revision: Revision,
        filters: &FilterSet,
    ) -> Range<Offset> {
        let machine = machine::read(&self.machine);
        let range = machine.topics().find(from, revision, &filters.terms);
        range.unwrap_or_else(|| machine.state().next_offset().max(from)..Offset::MAX)
    }
}

impl EntryRange {
    /// Collects about `max_bytes` of messages with matching topics, stopping at the first that was
    /// routed after `revision`.
    pub(crate) fn select(
        &self,
        revision: Revision,
        max_bytes: usize,
        mut matches_topic: impl FnMut(&str) -> bool,
    ) -> Result<MessageBatch, StoreError> {
        let mut selected = MessageBatchWriter::default();
        let next = self.visit(revision, |message| {
            if selected.len() >= max_bytes {
                return false;
            }
            if matches_topic(message.topic) {
                selected.add(&message);
            }
            true
        })?;
        Ok(selected.finish(next))
    }

    /// Passes each deliverable message to `visitor`, until it returns `false` or a message was
    /// routed after `revision`. Returns the offset of the first message not consumed.
    fn visit(
        &self,
        revision: Revision,
        mut visitor: impl FnMut(FetchedMessage<'_>) -> bool,
    ) -> Result<Offset, StoreError> {
        self.visit_with_origin(revision, |_, message| visitor(message))
    }

    /// Like `visit`, but also passes the node that appended the message.
    fn visit_with_origin(
        &self,
        revision: Revision,
        mut visitor: impl FnMut(NodeId, FetchedMessage<'_>) -> bool,
    ) -> Result<Offset, StoreError> {
        let mut offset = self.first_offset;
        for (index, payload) in &self.entries {
            let batch = wire::decode_batch(payload)
                .map_err(|error| StoreError::corrupt(format!("log entry {index}"), error))?;
            let commands = batch.requests.iter().flat_map(|request| {
                let commands = request.commands.iter();
                commands.map(move |command| (request.origin.node, command))
            });
            for (node, command) in commands {
                let Command::Append {
                    view_revision,
                    messages,
                } = command
                else {
                    continue;
                };
                // `flatten` drops a malformed remainder. The state machine gave it no offsets
                // either, so the numbering stays in step.
                for message in read_messages(messages).flatten() {
                    let fetched = FetchedMessage {
                        offset,
                        view_revision: *view_revision,
                        time: batch.time,
                        topic: message.topic,
                        body: message.body,
                    };
                    let is_deliverable =
                        offset >= self.from && self.discarded.binary_search(&offset).is_err();
                    if is_deliverable && (*view_revision > revision || !visitor(node, fetched)) {
                        return Ok(offset);
                    }
                    offset = offset.next();
                }
            }
        }
        Ok(offset)
    }
}
