//! One shard of the message log on this core: its Raft replica, and the reads and scans over its
//! entries.
//!
//! A message records as `view_revision` the revision that its publisher's node had applied when it
//! routed the message. A scan is given topic filters and the `revision` at which they were read. It
//! stops at the first message routed later, which may match a subscription that the filters lack.

use std::ops::Range;
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use parking_lot::Mutex;
#[cfg(test)]
use quorate_model::ids::Digest;
use quorate_model::ids::{NodeId, Offset, Revision, ShardIndex};
use quorate_model::message_log::{
    FetchedMessage, MessageBatch, MessageBatchWriter, Run, ShardChunkValidator, ShardCommand,
    ShardState, read_messages,
};
use quorate_model::protocol::wire;
use quorate_model::session::reader_id::ReaderId;
use quorate_raft_store::{Engine, StoreError};
use quorate_transport::Link;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::TimeSource;
use crate::config::CoreConfig;
use crate::message_log::filter_set::FilterSet;
use crate::message_log::machine::{self, ShardMachine};
use crate::message_log::retention::purge;
use crate::message_log::routed::RoutedCache;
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
    pub(crate) replica: Arc<Replica<ShardCommand>>,
    /// Assigns messages to shared subscriptions while this core leads the shard.
    pub(crate) dispatcher: Arc<SharedDispatcher>,
    pub(super) routed: Arc<RoutedCache>,
    /// The sessions that had the largest backlogs when this core last surveyed the shard.
    pub(super) largest_backlogs: Arc<Mutex<Vec<ReaderId>>>,
    pub(super) machine: Arc<RwLock<ShardMachine>>,
    /// The Raft log is not purged while this has receivers.
    pub(super) purge_holds: watch::Sender<()>,
}

/// Where a message came from, and what it costs to keep.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Provenance {
    /// The node that appended the message. `NodeId::LOG` once it has been compacted.
    pub(crate) node: NodeId,
    /// The message's share of its entry, which may be compressed.
    pub(crate) stored_bytes: u64,
}

/// What [`Shard::walk`] does after visiting a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    /// Lets other tasks run, and visits the message again.
    Retry,
    /// Ends the walk before the message.
    Stop,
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

impl Shard {
    /// Starts the shard's Raft replica, with a configuration derived from the core's `config`.
    pub(crate) async fn start(
        number: u8,
        mut config: CoreConfig,
        engine: Arc<dyn Engine>,
        io: IoMode,
        link: Arc<dyn Link>,
        clock: Arc<dyn TimeSource>,
    ) -> Result<Self, StartError> {
        config.store.cache_bytes = CACHE_BYTES;
        let batch_cache = Arc::new(BatchCache::new(config.limits.entries_in_flight));
        let machine = ShardMachine::new(
            Arc::clone(&batch_cache),
            config.compaction.shard_purge_bytes,
        );
        let applied = machine.watch_applied();
        let machine = Arc::new(RwLock::new(machine));
        let replica_state = ReplicaState {
            machine: Arc::clone(&machine),
            batch_cache,
            applied: applied.clone(),
            new_validator: || Box::<ShardChunkValidator>::default(),
        };
        let link = Arc::new(ShardLink { number, link });
        let mut builder =
            ReplicaBuilder::open(config, replica_state, engine, io, link, clock).await?;
        let group = Arc::clone(builder.replica.group());
        let purge_holds = watch::Sender::new(());
        let purge_task = purge::run(group, Arc::clone(&machine), applied, purge_holds.clone());
        builder.supervisor.spawn("shard log purge", purge_task);
        Ok(Self {
            number,
            dispatcher: Arc::default(),
            routed: Arc::default(),
            largest_backlogs: Arc::default(),
            machine,
            purge_holds,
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

    /// The size of all entries that this replica has applied. Only differences are meaningful.
    pub(crate) fn total_bytes(&self) -> u64 {
        machine::read(&self.machine).total_bytes()
    }

    /// A point-in-time copy of the shard's state.
    pub(crate) fn state(&self) -> ShardState {
        machine::read(&self.machine).state().clone()
    }

    /// The oldest entry that keeps the Raft log from being purged, and its first needed offset.
    pub(crate) fn oldest_entry(&self) -> Option<(ShardIndex, Offset)> {
        machine::read(&self.machine).oldest_entry()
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
        let (mut found, indexes) = {
            let machine = machine::read(&self.machine);
            let state = machine.state();
            let offsets = machine.offsets();
            let from = range.start.max(state.trim_offset());
            if from >= state.next_offset() || !machine.is_readable(from) {
                return Ok(None);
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
                    return Ok(Some(found));
                };
                found.run = Some(run);
                (found, run.source.entry..run.source.entry.next())
            } else {
                let Some(first) = offsets.find(from) else {
                    return Ok(None);
                };
                found.first_offset = first.first_offset;
                found.discarded = offsets.discarded_from(first.first_offset);
                let end = offsets.first_entry_from(range.end);
                (
                    found,
                    first.index..end.unwrap_or_else(|| state.last_applied().next()),
                )
            }
        };
        let log = self.replica.log()?;
        found.entries = log.payloads(indexes.start.get(), indexes.end.get(), max_bytes)?;
        Ok((!found.entries.is_empty()).then_some(found))
    }

    /// Scans from `from` until it has found `min_bytes` of messages that match `filters`, or until
    /// `deadline`.
    pub(crate) async fn collect(
        &self,
        from: Offset,
        revision: Revision,
        filters: &mut FilterSet,
        min_bytes: usize,
        deadline: Instant,
    ) -> Result<MessageBatch, StoreError> {
        let mut batch = MessageBatchWriter::default();
        let mut next = from;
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

    /// Passes the messages of `range` to `visitor`, yielding to other tasks between reads. With
    /// `filters`, skips the parts of the shard that cannot match them. Returns the first offset
    /// that it has not passed, which is in `range` if a message was unreadable or too new.
    pub(crate) async fn walk(
        &self,
        range: Range<Offset>,
        revision: Revision,
        filters: Option<&FilterSet>,
        mut visitor: impl FnMut(Provenance, FetchedMessage<'_>) -> Flow,
    ) -> Result<Offset, StoreError> {
        let mut next = range.start;
        while next < range.end {
            let candidates = filters.map(|filters| self.next_candidates(next, revision, filters));
            let candidates = candidates.unwrap_or(next..range.end);
            next = candidates.start;
            let within = next..candidates.end.min(range.end);
            let Some(entries) = self.read_within(within, SCAN_READ_BYTES)? else {
                break;
            };
            let mut flow = Flow::Continue;
            let end = entries.visit_with_provenance(revision, |provenance, message| {
                flow = if message.offset < range.end {
                    visitor(provenance, message)
                } else {
                    Flow::Stop
                };
                flow == Flow::Continue
            })?;
            let is_stuck = end <= next && flow == Flow::Continue;
            next = next.max(end);
            if is_stuck || flow == Flow::Stop {
                break;
            }
            tokio::task::yield_now().await;
        }
        Ok(next.min(range.end))
    }

    /// Reads a bounded part of `range` and passes each message to `visitor`, with the node that
    /// appended it, until that returns `false`. Returns the offset at which to resume, and the
    /// bytes read.
    pub(crate) fn scan_range(
        &self,
        range: Range<Offset>,
        revision: Revision,
        mut visitor: impl FnMut(NodeId, FetchedMessage<'_>) -> bool,
    ) -> Result<(Offset, usize), StoreError> {
        let from = range.start.max(self.trim_offset());
        let entries = if from < range.end {
            self.read_within(from..range.end, SCAN_READ_BYTES)?
        } else {
            None
        };
        let Some(entries) = entries else {
            return Ok((from, 0));
        };
        let bytes = entries.entries.iter().map(|(_, entry)| entry.len()).sum();
        let end = entries.visit_with_provenance(revision, |provenance, message| {
            visitor(provenance.node, message)
        })?;
        Ok((end.max(from), bytes))
    }

    /// Returns a lower bound for the offsets of the messages routed at `revision` or later.
    pub(crate) fn first_routed_since(&self, revision: Revision) -> Offset {
        machine::read(&self.machine).first_routed_since(revision)
    }

    /// The next offsets that may match `filters`, according to the topic index. If none may, the
    /// range starts past the last message, so that the scan skips to the end of the shard.
    pub(crate) fn next_candidates(
        &self,
        from: Offset,
        revision: Revision,
        filters: &FilterSet,
    ) -> Range<Offset> {
        machine::read(&self.machine).next_candidates(from, revision, &filters.terms)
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
    pub(super) fn visit(
        &self,
        revision: Revision,
        mut visitor: impl FnMut(FetchedMessage<'_>) -> bool,
    ) -> Result<Offset, StoreError> {
        self.visit_with_provenance(revision, |_, message| visitor(message))
    }

    fn visit_with_provenance(
        &self,
        revision: Revision,
        mut visitor: impl FnMut(Provenance, FetchedMessage<'_>) -> bool,
    ) -> Result<Offset, StoreError> {
        let mut offset = self.first_offset;
        for (index, payload) in &self.entries {
            let batch = wire::decode_batch::<ShardCommand>(payload)
                .map_err(|error| StoreError::corrupt(format!("log entry {index}"), error))?;
            let commands = || {
                batch.requests.iter().flat_map(|request| {
                    let commands = request.commands.iter();
                    commands.map(move |command| (request.origin.node, command))
                })
            };
            let entry_bytes = commands()
                .map(|(_, command)| message_bytes(command))
                .sum::<usize>();
            let mut accept = |node, message: FetchedMessage<'_>| {
                let bytes = message.encoded_len() as u64;
                let stored_bytes =
                    (bytes * payload.len() as u64).div_ceil(entry_bytes.max(1) as u64);
                message.offset < self.from
                    || self.discarded.binary_search(&message.offset).is_ok()
                    || message.view_revision <= revision
                        && visitor(Provenance { node, stored_bytes }, message)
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
                    let fetched = FetchedMessage {
                        offset,
                        view_revision: *view_revision,
                        time: batch.time,
                        topic: message.topic,
                        body: message.body,
                    };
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

/// The uncompressed size of the messages in a command.
fn message_bytes(command: &ShardCommand) -> usize {
    match command {
        ShardCommand::Append { messages, .. } => messages.len(),
        ShardCommand::Compact(compaction) => compaction.kept.encoded_len(),
        _ => 0,
    }
}
