use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use bytes::Bytes;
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

use crate::config::CoreConfig;
use crate::message_log::filter_set::FilterSet;
use crate::message_log::machine::{self, ShardMachine};
use crate::message_log::retention::purge;
use crate::message_log::{ShardLink, SharedDispatcher};
use crate::raft::io_mode::IoMode;
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::replica::{Replica, ReplicaBuilder, ReplicaState};
use crate::raft::types::TypeConfig;
use crate::state::clock::WallClock;
use crate::state::core::StartError;

/// Cores whose slots are below it take turns in being the first to stand for election, so that
/// the shards have different leaders.
const TURNS: u32 = 3;

/// What followers and readers are behind is more often than not in memory.
const CACHE_BYTES: usize = 8 << 20;
/// What is read at a time for who may want little of it, and what he gets.
const SEARCHED_BYTES: usize = 1 << 18;
const PICKED_BYTES: usize = 1 << 20;

/// One shard on this core. A handle; clones share it.
pub(crate) struct Shard {
    pub(crate) number: u8,
    pub(crate) replica: Replica,
    pub(crate) dealer: Arc<SharedDispatcher>,
    machine: Arc<RwLock<ShardMachine>>,
    /// None after the end.
    log: Arc<Mutex<Option<LogReader<TypeConfig>>>>,
}

/// What a shard has.
#[derive(Debug)]
pub(crate) struct ShardStats {
    /// Nobody needs the messages before it.
    pub(crate) free: Offset,
    pub(crate) end: Offset,
    /// The messages from it on are no more than may be kept.
    pub(crate) first_within: Offset,
    /// The messages before it are older than they may be.
    pub(crate) first_young: Offset,
    /// Those that it remembers requests of.
    pub(crate) nodes: Vec<NodeId>,
    /// The sessions that messages of QoS 2 have come from.
    pub(crate) publishers: BTreeSet<SessionId>,
}

/// A message that somebody wants and has not got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BacklogMessage {
    /// When it came.
    pub(crate) time: Timestamp,
    pub(crate) number: Offset,
    pub(crate) bytes: u64,
}

/// Some entries of the log, read back.
#[derive(Debug)]
pub(crate) struct EntryRange {
    /// The number of the first message in them.
    first: Offset,
    /// Nobody asks for those before it.
    from: Offset,
    /// Those that nobody gets.
    void: Vec<Offset>,
    /// Packed, by their revisions.
    entries: Vec<(u64, Bytes)>,
}

impl Shard {
    /// `config` is that of the core.
    pub(crate) async fn start(
        number: u8,
        mut config: CoreConfig,
        engine: Arc<dyn Engine>,
        io: IoMode,
        link: Arc<dyn Link>,
        clock: Arc<dyn WallClock>,
    ) -> Result<Self, StartError> {
        if config.election_slot < TURNS {
            config.election_slot = (config.election_slot + u32::from(number)) % TURNS;
        }
        config.store.cache_bytes = CACHE_BYTES;
        let own_batches = Arc::new(BatchCache::new(config.limits.entries_in_flight));
        let machine = ShardMachine::new(Arc::clone(&own_batches));
        let applied = machine.watch_applied();
        let machine = Arc::new(RwLock::new(machine));
        let timed = Arc::clone(&machine);
        let subject = ReplicaState {
            machine: Arc::clone(&machine),
            own_batches,
            applied: applied.clone(),
            time: Box::new(move || machine::read(&timed).state().time()),
            check: || Box::<ShardChunkValidator>::default(),
        };
        let link = Arc::new(ShardLink { number, link });
        let mut opening = ReplicaBuilder::open(config, subject, engine, io, link, clock).await?;
        let cutting = purge::run(Arc::clone(opening.group()), Arc::clone(&machine), applied);
        opening.spawn("cutting of the log", cutting);
        Ok(Self {
            number,
            dealer: Arc::default(),
            machine,
            log: Arc::new(Mutex::new(Some(opening.log()))),
            replica: opening.run(),
        })
    }

    /// Returns when all its tasks have ended and its files are let go of.
    pub(crate) async fn shutdown(&self) {
        self.log().take();
        self.replica.shutdown().await;
    }

    fn log(&self) -> MutexGuard<'_, Option<LogReader<TypeConfig>>> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Equal on all cores that have come as far.
    #[cfg(test)]
    pub(crate) fn digests(&self) -> (Digest, Digest) {
        let machine = machine::read(&self.machine);
        (machine.state().chain(), machine.state().digest())
    }

    /// The number of the message that comes next, as far as this core knows.
    pub(crate) fn end(&self) -> Offset {
        machine::read(&self.machine).state().next_message()
    }

    /// Nobody can have the messages before it.
    pub(crate) fn free_before(&self) -> Offset {
        machine::read(&self.machine).state().free_before()
    }

    /// The messages that somebody may need.
    pub(crate) fn held(&self) -> Range<Offset> {
        let machine = machine::read(&self.machine);
        machine.state().free_before()..machine.state().next_message()
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        machine::read(&self.machine).held_bytes()
    }

    /// What somebody has to look at who wants to know what is not needed any more.
    pub(crate) fn holdings(&self, limit_bytes: u64, since: Timestamp) -> ShardStats {
        let machine = machine::read(&self.machine);
        let state = machine.state();
        ShardStats {
            free: state.free_before(),
            end: state.next_message(),
            first_within: machine.first_within(limit_bytes),
            first_young: machine.first_since(since),
            nodes: state.nodes().collect(),
            publishers: state.publishers().collect(),
        }
    }

    /// Entries with the messages from that one on, one at least, and no more than weigh so much.
    /// None if this core has none yet.
    pub(crate) fn read(
        &self,
        from: Offset,
        limit_bytes: usize,
    ) -> Result<Option<EntryRange>, StoreError> {
        self.read_within(from..Offset::LAST, limit_bytes)
    }

    /// The same, without entries that have none of those messages.
    fn read_within(
        &self,
        range: Range<Offset>,
        limit_bytes: usize,
    ) -> Result<Option<EntryRange>, StoreError> {
        let (from, leaf, end, void) = {
            let machine = machine::read(&self.machine);
            let (state, journal) = (machine.state(), machine.journal());
            // It is not known any more which of the others are void.
            let from = range.start.max(state.free_before());
            let leaf = journal.find(from).filter(|_| from < state.next_message());
            let Some(leaf) = leaf else {
                return Ok(None);
            };
            let end = journal.end_before(range.end);
            let end = end.unwrap_or_else(|| state.revision().next());
            (from, leaf, end, journal.void_from(leaf.first))
        };
        let log = self.log().clone().ok_or(StoreError::Stopped)?;
        let entries = log.payloads(leaf.revision.get(), end.get(), limit_bytes)?;
        let first = leaf.first;
        Ok((!entries.is_empty()).then_some(EntryRange {
            first,
            from,
            void,
            entries,
        }))
    }

    /// The first messages from that one on that are wanted, what is wanted being that as of the
    /// entry `known`. With none, it says how far it is sure of that, which `until` may end.
    pub(crate) async fn search(
        &self,
        from: Offset,
        known: Revision,
        wanted: &mut FilterSet,
        until: Instant,
    ) -> Result<MessageBatch, StoreError> {
        self.collect(from, known, wanted, 1, until).await
    }

    /// Like [`Self::search`], but continues until it has found `min_bytes` of messages.
    pub(crate) async fn collect(
        &self,
        from: Offset,
        known: Revision,
        wanted: &mut FilterSet,
        min_bytes: usize,
        until: Instant,
    ) -> Result<MessageBatch, StoreError> {
        let (mut picked, mut next) = (MessageBatchWriter::default(), from);
        loop {
            let range = self.next_wanted(next, known, wanted);
            next = range.start;
            let Some(stretch) = self.read_within(range, SEARCHED_BYTES)? else {
                return Ok(picked.finish(next));
            };
            let end = stretch.visit(known, |found| {
                let has_room = picked.len() < PICKED_BYTES;
                if has_room && wanted.has_message(&found) {
                    picked.add(&found);
                }
                has_room
            })?;
            if end <= next || picked.len() >= min_bytes || Instant::now() >= until {
                return Ok(picked.finish(next.max(end)));
            }
            next = end;
            tokio::task::yield_now().await;
        }
    }

    /// The same, for who wants to know only how many there are: no more than `most`, and which
    /// message comes after them.
    pub(crate) async fn count(
        &self,
        from: Offset,
        known: Revision,
        wanted: &mut FilterSet,
        (most, until): (usize, Instant),
    ) -> Result<(Vec<BacklogMessage>, Offset), StoreError> {
        let (mut waiting, mut next) = (Vec::new(), from);
        loop {
            let range = self.next_wanted(next, known, wanted);
            next = range.start;
            let Some(stretch) = self.read_within(range, SEARCHED_BYTES)? else {
                return Ok((waiting, next));
            };
            let end = stretch.visit(known, |found| {
                if waiting.len() >= most {
                    return false;
                }
                if wanted.has_message(&found) {
                    waiting.push(BacklogMessage {
                        time: found.time,
                        number: found.number,
                        bytes: (found.topic.len() + found.rest.len()) as u64,
                    });
                }
                true
            })?;
            let is_last = end <= next || waiting.len() >= most || Instant::now() >= until;
            next = next.max(end);
            if is_last {
                return Ok((waiting, next));
            }
            tokio::task::yield_now().await;
        }
    }

    fn next_wanted(&self, from: Offset, known: Revision, wanted: &FilterSet) -> Range<Offset> {
        let machine = machine::read(&self.machine);
        let found = machine.topics().find(from, known, &wanted.sought);
        found.unwrap_or_else(|| machine.state().next_message().max(from)..Offset::LAST)
    }

    /// What another core has to say to this shard.
    pub(crate) async fn handle(&self, from: NodeId, request: Bytes) -> Bytes {
        self.replica.handle(from, request).await
    }
}

impl EntryRange {
    /// Those messages whose topics are wanted, up to the first for which a node had to know more
    /// than `known`, and not many more than `limit_bytes`.
    pub(crate) fn pick(
        &self,
        known: Revision,
        limit_bytes: usize,
        mut wants: impl FnMut(&str) -> bool,
    ) -> Result<MessageBatch, StoreError> {
        let mut picked = MessageBatchWriter::default();
        let next = self.visit(known, |found| {
            if picked.len() >= limit_bytes {
                return false;
            }
            if wants(found.topic) {
                picked.add(&found);
            }
            true
        })?;
        Ok(picked.finish(next))
    }

    /// Shows the messages one after the other, up to the first for which a node had to know more
    /// than `known`, or that `take` does not take. Says which one comes after them.
    fn visit(
        &self,
        known: Revision,
        mut take: impl FnMut(FetchedMessage<'_>) -> bool,
    ) -> Result<Offset, StoreError> {
        let mut number = self.first;
        for (index, payload) in &self.entries {
            let batch = wire::decode_batch(payload)
                .map_err(|error| StoreError::corrupt(format!("log entry {index}"), error))?;
            let requests = batch.requests.iter();
            for command in requests.flat_map(|request| &request.commands) {
                let Command::KeepMessages { view, messages } = command else {
                    continue;
                };
                for message in read_messages(messages).flatten() {
                    let found = FetchedMessage {
                        number,
                        view: *view,
                        time: batch.time,
                        topic: message.topic,
                        rest: message.rest,
                    };
                    let is_there = number >= self.from && self.void.binary_search(&number).is_err();
                    if is_there && (*view > known || !take(found)) {
                        return Ok(number);
                    }
                    number = number.next();
                }
            }
        }
        Ok(number)
    }
}

impl Clone for Shard {
    fn clone(&self) -> Self {
        Self {
            number: self.number,
            replica: self.replica.clone(),
            dealer: Arc::clone(&self.dealer),
            machine: Arc::clone(&self.machine),
            log: Arc::clone(&self.log),
        }
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("number", &self.number)
            .field("replica", &self.replica)
            .finish()
    }
}
