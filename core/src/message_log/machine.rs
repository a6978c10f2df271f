use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::{Arc, RwLock, RwLockReadGuard};

use bytes::Bytes;
use quorate_model::ids::{Offset, Revision, Timestamp};
use quorate_model::message_log::{ShardSnapshot, ShardState, read_messages};
use quorate_model::protocol::wire;
use quorate_model::state::command::{Batch, Command};
use quorate_raft_store::{Capture, Machine, MachineError, SnapshotEncoder};
use tokio::sync::watch;

use crate::message_log::offset_index::OffsetIndex;
use crate::message_log::topic_index::TopicIndex;
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::types::Outcomes;

/// The log may be cut after one entry of so many, or of so many bytes together.
const STRIDE_ENTRIES: u64 = 1_024;
const STRIDE_BYTES: u64 = 4 << 20;

/// [`ShardState`] behind the store's port, with what there was at some entries before.
pub(crate) struct ShardMachine {
    state: ShardState,
    journal: OffsetIndex,
    topics: TopicIndex,
    /// Where the log may be cut, oldest first. The messages before the first one are free.
    landmarks: VecDeque<Landmark>,
    /// Of all entries so far.
    bytes: u64,
    own_batches: Arc<BatchCache>,
    applied: watch::Sender<u64>,
}

#[derive(Clone)]
struct Landmark {
    state: ShardState,
    /// Of all entries up to there.
    bytes: u64,
}

struct Written(ShardSnapshot);

impl ShardMachine {
    pub(super) fn new(own_batches: Arc<BatchCache>) -> Self {
        Self {
            state: ShardState::default(),
            journal: OffsetIndex::default(),
            topics: TopicIndex::default(),
            landmarks: VecDeque::from([Landmark::first(ShardState::default())]),
            bytes: 0,
            own_batches,
            applied: watch::Sender::new(0),
        }
    }

    pub(super) fn state(&self) -> &ShardState {
        &self.state
    }

    pub(super) fn journal(&self) -> &OffsetIndex {
        &self.journal
    }

    pub(super) fn topics(&self) -> &TopicIndex {
        &self.topics
    }

    pub(super) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// After which entry the log may be cut.
    pub(super) fn cut(&self) -> Revision {
        self.landmarks
            .front()
            .map_or_else(Revision::default, |it| it.state.revision())
    }

    /// Of the log that is there.
    pub(super) fn held_bytes(&self) -> u64 {
        let oldest = self.landmarks.front();
        self.bytes - oldest.map_or(self.bytes, |it| it.bytes)
    }

    /// The first message of the last part of the log that is about so large.
    pub(super) fn first_within(&self, bytes: u64) -> Offset {
        let is_within = |landmark: &&Landmark| self.bytes - landmark.bytes <= bytes;
        let first = self.landmarks.iter().find(is_within);
        first.map_or(self.state.next_message(), |it| it.state.next_message())
    }

    fn index_topics(&mut self, mut number: Offset, batch: &Batch) {
        let commands = batch.requests.iter().flat_map(|request| &request.commands);
        for command in commands {
            if let Command::KeepMessages { view, messages } = command {
                for message in read_messages(messages).flatten() {
                    self.topics.add(number, *view, message.topic);
                    number = number.next();
                }
            }
        }
    }

    /// The first message after those that are older than that, as far as it is known.
    pub(super) fn first_since(&self, time: Timestamp) -> Offset {
        let older = self
            .landmarks
            .iter()
            .take_while(|it| it.state.time() < time);
        let last = older.last();
        last.map_or_else(Offset::default, |it| it.state.next_message())
    }

    fn finish_step(&mut self, revision: Revision, bytes: usize) {
        self.bytes += bytes as u64;
        let is_far = self.landmarks.back().is_none_or(|last| {
            let entries = revision.get() - last.state.revision().get();
            self.bytes - last.bytes >= STRIDE_BYTES || entries >= STRIDE_ENTRIES
        });
        if is_far {
            self.landmarks.push_back(Landmark {
                state: self.state.clone(),
                bytes: self.bytes,
            });
        }
        let free = self.state.free_before();
        while let Some(second) = self.landmarks.get(1)
            && second.state.next_message() <= free
        {
            self.landmarks.pop_front();
        }
        self.applied.send_replace(revision.get() + 1);
    }
}

impl Machine for ShardMachine {
    type Reply = Outcomes;
    type State = ShardState;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Result<Outcomes, MachineError> {
        let batch = match self.own_batches.take(payload) {
            Some(batch) => batch,
            None => wire::decode_batch(payload)
                .map_err(|error| MachineError::new(format!("entry {index}: {error}")))?,
        };
        let revision = Revision::new(index);
        let mut applied = self.state.apply(revision, &batch, payload);
        let outcomes = std::mem::take(&mut applied.outcomes);
        self.index_topics(applied.first, &batch);
        self.journal
            .add(revision, applied, self.state.next_message());
        self.journal.forget_before(self.state.free_before());
        self.topics.forget_before(self.state.free_before());
        self.finish_step(revision, payload.len());
        Ok(Outcomes(outcomes))
    }

    fn skip(&mut self, index: u64) -> Outcomes {
        // Revision 0 stands for a state before all entries, which is this one.
        if index > 0 {
            self.state.skip(Revision::new(index));
        }
        self.finish_step(Revision::new(index), 0);
        Outcomes::default()
    }

    fn note_voters(&mut self, index: u64, _: &BTreeSet<u64>) -> Outcomes {
        self.skip(index)
    }

    fn capture(&self) -> Capture {
        let oldest = self.landmarks.front().map_or(&self.state, |it| &it.state);
        Capture {
            image: Box::new(Written(oldest.image())),
            after: Some(oldest.revision().get()),
        }
    }

    fn is_landmark(&self) -> bool {
        let newest = self.landmarks.back();
        newest.is_some_and(|newest| newest.state.revision() == self.state.revision())
    }

    fn restore(&self, last: Option<u64>, chunks: &[Bytes]) -> Result<ShardState, MachineError> {
        let restored = ShardState::restore(chunks).map_err(MachineError::new)?;
        let (held, announced) = (restored.revision(), Revision::new(last.unwrap_or(0)));
        if held != announced {
            return Err(MachineError::new(format!(
                "the snapshot was announced as of revision {announced} and holds revision {held}"
            )));
        }
        Ok(restored)
    }

    fn replace(&mut self, restored: ShardState) -> ShardState {
        self.journal = OffsetIndex::default();
        self.topics = TopicIndex::default();
        self.landmarks = VecDeque::from([Landmark::first(restored.clone())]);
        self.bytes = 0;
        let before = std::mem::replace(&mut self.state, restored);
        self.applied.send_replace(self.state.revision().get() + 1);
        before
    }
}

impl Landmark {
    const fn first(state: ShardState) -> Self {
        Self { state, bytes: 0 }
    }
}

impl SnapshotEncoder for Written {
    fn next_chunk(&mut self) -> Option<Vec<u8>> {
        self.0.next_chunk()
    }
}

impl fmt::Debug for ShardMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardMachine")
            .field("revision", &self.state.revision())
            .finish_non_exhaustive()
    }
}

/// A panic inside apply leaves half a step behind; nothing may be read after that.
pub(super) fn read(machine: &RwLock<ShardMachine>) -> RwLockReadGuard<'_, ShardMachine> {
    match machine.read() {
        Ok(guard) => guard,
        Err(_) => panic!("a shard is unusable: applying an entry panicked before"),
    }
}
