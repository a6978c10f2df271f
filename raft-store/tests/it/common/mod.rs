//! Shared fixtures for the Raft store tests: a state machine that hashes everything it applies, and
//! log entries whose content is determined by their index.
//!
//! For crash tests, `child` is a process that writes to a store, `process` controls it, `shim`
//! injects disk faults into it, and `verify` checks the store afterwards.
#![allow(dead_code, unreachable_pub)]

pub mod child;
pub mod files;
pub mod mutant_engine;
pub mod process;
pub mod shim;
pub mod verify;

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::io;
use std::ops::{Range, RangeBounds};
use std::path::Path;
use std::sync::{Arc, RwLock};

use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _};
use openraft::{EmptyNode, RaftLogReader, RaftSnapshotBuilder as _};
use quorate_faults::files::wait_until_unlocked;
use quorate_raft_store::types::{Entry, EntryPayload, LeaderId, LogId, Snapshot, Vote};
use quorate_raft_store::{
    Capture, Engine, KeyValue, LogStore, Machine, MachineError, MemoryEngine, Payload, PointRecord,
    SegmentEngine, SledEngine, SnapshotDecoder, SnapshotEncoder, StateMachineStore, StoreConfig,
    StoreError, Tree, open,
};

openraft::declare_raft_types!(
    pub TestTypes:
        D = Payload,
        R = u64,
        NodeId = u64,
        Node = EmptyNode,
        LeaderId = LeaderId,
);

pub type TestLog = LogStore<TestTypes>;
pub type TestStateMachine = StateMachineStore<TestTypes>;

/// Reads the log as openraft does, through its reader.
pub fn raft_reader(log: &TestLog) -> impl RaftLogReader<TestTypes> + use<> {
    log.reader()
}

/// A state machine that folds every entry into a hash chain, so equal hashes imply equal histories.
///
/// Its snapshot is a series of chunks: a 16-byte header that holds `applied` and `chain_hash`, then
/// optional filler.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HashChainMachine {
    /// One past the index of the last applied entry.
    pub applied: u64,
    pub chain_hash: u64,
    /// Approximate amount of filler added to each snapshot, to control its size.
    pub snapshot_padding_bytes: usize,
    /// If set, snapshots lag behind the newest entry: they capture the state after the last entry
    /// whose index is a multiple of this.
    pub snapshot_interval: Option<u64>,
    /// The copy of the state that the next snapshot captures, if `snapshot_interval` is set.
    pub snapshot_point: Option<Box<HashChainMachine>>,
}

const CHUNK_BYTES: usize = 200_000;

/// Hands out the chunks of a snapshot. They are held in reverse order, so `pop` yields the next.
struct ChunkEncoder(Vec<Vec<u8>>);

impl SnapshotEncoder for ChunkEncoder {
    fn next_chunk(&mut self) -> Option<Vec<u8>> {
        self.0.pop()
    }
}

impl HashChainMachine {
    pub fn hash_entry(&mut self, index: u64, payload: &[u8]) {
        let mut bytes = Vec::from(self.chain_hash.to_le_bytes());
        bytes.extend_from_slice(&index.to_le_bytes());
        bytes.extend_from_slice(payload);
        self.chain_hash = xxhash_rust::xxh3::xxh3_64(&bytes);
        self.applied = index + 1;
    }

    fn keep_snapshot_point(&mut self) {
        self.snapshot_point = Some(Box::new(Self {
            snapshot_point: None,
            ..self.clone()
        }));
    }
}

/// The attachments of the snapshot point at `index`. The last one spans several batches.
pub fn attachments(index: u64) -> Vec<Vec<u8>> {
    vec![
        Vec::new(),
        vec![index as u8; 100],
        vec![index as u8; 150_000],
    ]
}

impl Machine for HashChainMachine {
    type Reply = u64;
    type State = Self;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Result<u64, MachineError> {
        // Tests use this payload to make applying an entry fail.
        if payload == b"poison" {
            return Err(MachineError::new("the payload cannot be decoded"));
        }
        self.hash_entry(index, payload);
        Ok(index)
    }

    fn skip(&mut self, index: u64) -> u64 {
        self.hash_entry(index, &[]);
        index
    }

    /// A membership entry is hashed like a blank one.
    fn apply_voters(&mut self, index: u64, _: &BTreeSet<u64>) -> u64 {
        self.skip(index)
    }

    fn take_snapshot_point(&mut self) -> Option<PointRecord> {
        let index = self.applied - 1;
        if !index.is_multiple_of(self.snapshot_interval?) {
            return None;
        }
        self.keep_snapshot_point();
        Some(PointRecord {
            summary: self.chain_hash.to_le_bytes().to_vec(),
            attachments: attachments(index),
        })
    }

    fn restore_snapshot_point(&mut self, index: u64, summary: &[u8]) -> Result<(), MachineError> {
        self.applied = index + 1;
        self.chain_hash = u64::from_le_bytes(summary.try_into().unwrap());
        self.keep_snapshot_point();
        Ok(())
    }

    fn capture(&self) -> Capture {
        if let Some(snapshot_point) = &self.snapshot_point {
            let last_index = Some(snapshot_point.applied - 1);
            let captured = Self {
                snapshot_interval: None,
                ..*snapshot_point.clone()
            };
            return Capture {
                last_index,
                ..captured.capture()
            };
        }
        // The header is pushed last so that `ChunkEncoder` returns it first.
        let mut header = Vec::from(self.applied.to_le_bytes());
        header.extend_from_slice(&self.chain_hash.to_le_bytes());
        let mut chunks =
            vec![vec![7; CHUNK_BYTES]; self.snapshot_padding_bytes.div_ceil(CHUNK_BYTES)];
        chunks.push(header);
        Capture {
            encoder: Box::new(ChunkEncoder(chunks)),
            last_index: None,
        }
    }

    /// Keeps this machine's padding and interval settings.
    fn decoder(&self) -> SnapshotDecoder<Self> {
        let settings = self.clone();
        Box::new(move |last_index, chunks| {
            let header = chunks.next().filter(|header| header.len() == 16);
            let header =
                header.ok_or_else(|| MachineError::new("the first chunk is not a valid header"))?;
            let applied = u64::from_le_bytes(header[..8].try_into().unwrap());
            if applied != last_index.map_or(0, |last_index| last_index + 1) {
                return Err(MachineError::new("the snapshot ends at a different index"));
            }
            let chain_hash = u64::from_le_bytes(header[8..].try_into().unwrap());
            Ok(Self {
                applied,
                chain_hash,
                snapshot_point: None,
                ..settings
            })
        })
    }

    fn replace(&mut self, restored: Self) -> Self {
        std::mem::replace(self, restored)
    }
}

pub struct TestStore {
    pub log: TestLog,
    pub state_machine: TestStateMachine,
    /// The application state to which `state_machine` applies entries.
    pub machine: Arc<RwLock<HashChainMachine>>,
    pub worker: std::thread::JoinHandle<()>,
}

pub fn open_store(engine: Arc<dyn Engine>) -> Result<TestStore, StoreError> {
    open_store_with_config(engine, StoreConfig::default())
}

pub fn open_store_with_config(
    engine: Arc<dyn Engine>,
    config: StoreConfig,
) -> Result<TestStore, StoreError> {
    let machine = Arc::new(RwLock::new(HashChainMachine::default()));
    let (log, state_machine, worker) = open::<TestTypes, _>(engine, Arc::clone(&machine), config)?;
    let worker = worker.run_on_thread().unwrap();
    Ok(TestStore {
        log,
        state_machine,
        machine,
        worker,
    })
}

/// Tests use these as directory names, from which `open_disk_engine` selects the engine.
pub const DISK_ENGINES: [&str; 2] = ["sled", "segments"];

/// Opens a sled database once its previous instance has released the file lock.
pub fn open_sled(path: &Path) -> Result<SledEngine, StoreError> {
    wait_until_unlocked(&path.join("db"));
    SledEngine::open(path)
}

/// Opens the segment engine if the directory is named `segments`, and sled for any other name.
pub fn open_disk_engine(path: &Path) -> Result<Arc<dyn Engine>, StoreError> {
    if path.ends_with("segments") {
        Ok(Arc::new(SegmentEngine::open(path)?))
    } else {
        Ok(Arc::new(open_sled(path)?))
    }
}

impl TestStore {
    pub fn open(engine: &Arc<impl Engine>) -> Self {
        open_store(Arc::clone(engine) as Arc<dyn Engine>).unwrap()
    }

    pub fn in_memory() -> Self {
        Self::open(&Arc::new(MemoryEngine::new()))
    }

    pub fn state(&self) -> HashChainMachine {
        self.machine.read().unwrap().clone()
    }

    pub async fn vote(&self) -> Option<Vote> {
        raft_reader(&self.log).read_vote().await.unwrap()
    }

    pub async fn committed(&mut self) -> Option<LogId> {
        self.log.read_committed().await.unwrap()
    }

    pub async fn applied(&mut self) -> Option<LogId> {
        self.state_machine.applied_state().await.unwrap().0
    }

    /// The last purged and the last log ID.
    pub async fn bounds(&mut self) -> [Option<LogId>; 2] {
        let state = self.log.get_log_state().await.unwrap();
        [state.last_purged_log_id, state.last_log_id]
    }

    pub async fn read(
        &self,
        range: impl RangeBounds<u64> + Clone + Debug + Send,
    ) -> io::Result<Vec<Entry>> {
        raft_reader(&self.log).try_get_log_entries(range).await
    }

    pub async fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let entries = Vec::from_iter(entries);
        self.log.blocking_append(entries).await.unwrap();
    }

    /// Applies entries for which no client waits.
    pub async fn apply(&mut self, entries: impl IntoIterator<Item = Entry>) -> io::Result<()> {
        let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
        self.state_machine
            .apply(futures::stream::iter(entries))
            .await
    }

    pub async fn append_and_apply(&mut self, term: u64, range: Range<u64>) {
        let entries = vote_and_append(&mut self.log, term, range).await;
        self.apply(entries).await.unwrap();
    }

    pub async fn build_snapshot(&mut self) -> Snapshot {
        let mut builder = self.state_machine.get_snapshot_builder().await;
        builder.build_snapshot().await.unwrap()
    }

    pub async fn install(&mut self, Snapshot { meta, snapshot }: Snapshot) -> io::Result<()> {
        self.state_machine.install_snapshot(&meta, snapshot).await
    }

    /// Stops the worker and waits for it, so that the engine can be reopened.
    pub fn close(self) {
        // The worker exits once both have been dropped.
        drop((self.log, self.state_machine));
        self.worker.join().unwrap();
    }
}

/// Every key and value in `engine`, by tree.
pub fn contents(engine: &dyn Engine) -> [Vec<KeyValue>; Tree::ALL.len()] {
    Tree::ALL.map(|tree| engine.range(tree, &[], &[0xff; 16], usize::MAX).unwrap())
}

/// Opens the store, and asserts that a failure leaves it unchanged.
pub fn try_open(engine: MemoryEngine) -> Result<TestStore, StoreError> {
    let before = contents(&engine);
    let engine = Arc::new(engine);
    open_store(Arc::clone(&engine) as Arc<dyn Engine>).inspect_err(|error| {
        assert!(contents(&*engine) == before, "modified despite: {error}");
    })
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(future)
}

#[track_caller]
pub fn assert_contains(error: &impl Display, expected: &str) {
    let message = error.to_string();
    assert!(message.contains(expected), "no {expected:?} in: {message}");
}

/// Saves a vote for `term` and then appends entries of that term, as openraft would.
pub async fn vote_and_append(log: &mut TestLog, term: u64, range: Range<u64>) -> Vec<Entry> {
    log.save_vote(&Vote::new_committed(term, 1)).await.unwrap();
    let entries = entries(term, range);
    log.blocking_append(entries.clone()).await.unwrap();
    entries
}

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// Returns the deterministic test entry at `index`. Most are small and a few are large.
pub fn entry(term: u64, index: u64) -> Entry {
    entry_with_payload(term, index, payload(index))
}

pub fn entries(term: u64, range: Range<u64>) -> Vec<Entry> {
    range.map(|index| entry(term, index)).collect()
}

pub fn entry_with_payload(term: u64, index: u64, payload: Vec<u8>) -> Entry {
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(Payload::from(payload)),
    }
}

pub fn payload(index: u64) -> Vec<u8> {
    // The periods are arbitrary. They mix in occasional large entries, of up to 8 MiB.
    let length = match index {
        _ if index % 1009 == 500 => 8 << 20,
        _ if index.is_multiple_of(97) => 300_000,
        _ if index % 97 < 6 => 70_000,
        _ => 200 + index % 1000,
    };
    let pattern = index.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
    pattern.into_iter().cycle().take(length as usize).collect()
}

/// A small seeded random number generator (xorshift).
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }
}
