//! Fuzzes Raft store recovery with arbitrary records on disk. Opening the store must succeed or
//! return an error, and a store that opened once must open again.
//!
//! The store keeps its metadata, log entries and snapshot chunks in three *trees* (keyspaces) of a
//! key-value engine. The numbers in generated keys are reduced to a small range, so that rows often
//! belong together.
#![no_main]

use std::collections::BTreeSet;
use std::sync::{Arc, RwLock};

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use openraft::EmptyNode;
use quorate_model::frame::{self, Format};
use quorate_raft_store::types::LeaderId;
use quorate_raft_store::{
    Capture, Engine, Machine, MachineError, MemoryEngine, Payload, SnapshotDecoder,
    SnapshotEncoder, StoreConfig, Tree, Write, open,
};

openraft::declare_raft_types!(
    Types:
        D = Payload,
        R = (),
        NodeId = u64,
        Node = EmptyNode,
        LeaderId = LeaderId,
);

/// A key-value pair to write to the storage engine before the store is opened.
#[derive(Arbitrary, Debug)]
enum Row {
    Meta {
        key: u8,
        record: Record,
    },
    /// One part of a Raft log entry. Large values are split over several rows.
    Log {
        index: u8,
        part: u8,
        record: Record,
    },
    /// One part of a chunk of the snapshot numbered `sequence`.
    Chunk {
        sequence: u8,
        chunk: u8,
        part: u8,
        record: Record,
    },
    /// An arbitrary key and value in any tree.
    Raw {
        tree: u8,
        key: Vec<u8>,
        value: Vec<u8>,
    },
}

/// A stored value: a body framed with a four-byte format tag, a version and a checksum. The
/// checksum is always valid, so that recovery goes on to parse the body.
#[derive(Arbitrary, Debug)]
struct Record {
    /// Values above 200 replace the correct format tag with one from `META_KEYS`.
    kind: Option<u8>,
    /// Values above 200 select format version 2 instead of 1.
    version: u8,
    body: Vec<u8>,
}

/// The keys of the metadata tree, each with the format tag of its record.
const META_KEYS: [(&[u8], [u8; 4]); 5] = [
    (b"format", *b"QSTO"),
    (b"vote", *b"QVOT"),
    (b"committed", *b"QCOM"),
    (b"purged", *b"QPUR"),
    (b"snapshot", *b"QSNM"),
];

impl Record {
    fn encode(&self, correct_kind: [u8; 4]) -> Vec<u8> {
        let kind = match self.kind {
            Some(selector) if selector > 200 => {
                META_KEYS[usize::from(selector) % META_KEYS.len()].1
            }
            _ => correct_kind,
        };
        let version = if self.version > 200 { 2 } else { 1 };
        frame::encode_raw(Format::new(kind, version), &self.body)
    }
}

impl Row {
    fn to_write(&self) -> Write {
        let (tree, key, value) = match self {
            Self::Meta { key, record } => {
                let (key, kind) = META_KEYS[usize::from(*key) % META_KEYS.len()];
                (Tree::Meta, key.to_vec(), record.encode(kind))
            }
            Self::Log {
                index,
                part,
                record,
            } => {
                let mut key = u64::from(*index).to_be_bytes().to_vec();
                key.extend_from_slice(&u16::from(*part % 3).to_be_bytes());
                (Tree::Log, key, record.encode(*b"QLOG"))
            }
            Self::Chunk {
                sequence,
                chunk,
                part,
                record,
            } => {
                let mut key = u64::from(*sequence % 3).to_be_bytes().to_vec();
                key.extend_from_slice(&u32::from(*chunk % 3).to_be_bytes());
                key.extend_from_slice(&u16::from(*part % 2).to_be_bytes());
                (Tree::Snapshot, key, record.encode(*b"QSNC"))
            }
            Self::Raw { tree, key, value } => {
                let tree = Tree::ALL[usize::from(*tree) % Tree::ALL.len()];
                (tree, key.clone(), value.clone())
            }
        };
        Write::Put { tree, key, value }
    }
}

/// A state machine that accepts every entry and snapshot.
struct NoopMachine;

struct EmptySnapshot;

impl SnapshotEncoder for EmptySnapshot {
    fn next_chunk(&mut self) -> Option<Vec<u8>> {
        None
    }
}

impl Machine for NoopMachine {
    type Reply = ();
    type State = ();

    fn apply(&mut self, _: u64, _: &[u8]) -> Result<(), MachineError> {
        Ok(())
    }

    fn skip(&mut self, _: u64) {}

    fn apply_voters(&mut self, _: u64, _: &BTreeSet<u64>) {}

    fn capture(&self) -> Capture {
        Capture {
            encoder: Box::new(EmptySnapshot),
            last_index: None,
        }
    }

    fn decoder(&self) -> SnapshotDecoder<()> {
        Box::new(|_, _| Ok(()))
    }

    fn replace(&mut self, _: ()) {}
}

fn can_open(engine: &Arc<MemoryEngine>) -> bool {
    let engine = Arc::clone(engine) as Arc<dyn Engine>;
    let machine = Arc::new(RwLock::new(NoopMachine));
    open::<Types, _>(engine, machine, StoreConfig::default()).is_ok()
}

fuzz_target!(|rows: Vec<Row>| {
    let engine = Arc::new(MemoryEngine::new());
    // Initialise the store first, so that the next open recovers from the rows.
    assert!(
        can_open(&engine),
        "failed to create a store on an empty engine"
    );
    let writes = rows.iter().map(Row::to_write).collect();
    engine.write(writes).expect("in-memory write failed");
    if can_open(&engine) {
        assert!(can_open(&engine), "store opened once but failed to reopen");
    }
});
