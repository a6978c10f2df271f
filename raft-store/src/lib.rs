//! Durable storage for a Raft group: openraft's log, vote and snapshots on top of an ordered
//! key-value [`Engine`].
//!
//! ```text
//! openraft ─┬─ LogStore ──────────┬─ jobs ─ IoWorker ─┬─ SledEngine: cluster state
//!           └─ StateMachineStore ─┘                   ├─ SegmentEngine: message log
//!                      │                              └─ other engines: tests, simulator
//!                   Machine
//! ```
//!
//! A single [`IoWorker`] writes all keys. It drains the job queue, writes the jobs in order,
//! syncs once, and only then acknowledges them. Only [`ChunkFiles`] and repairs bypass it.
//! [`open()`] cleans up after a crash and rejects stores that are corrupt or in an unknown format.
//!
//! The modules, from the lowest layer up. A module imports only from those listed before it.
//!
//! - `error`, `config`, `machine`: failures, settings, and the state machine's interface.
//! - `engine`: the key-value engines.
//! - `format`: how Raft's types are stored as keys and values.
//! - `log`: the in-memory state of the log, and the read path.
//! - `scrub`: verifying the stored records, and replacing damaged ones.
//! - `write`: the write path.
//! - `snapshot`: building, storing and reading snapshots.
//! - `store`: startup, seeding a new store, and the implementations of openraft's storage traits.
//!
//! See `docs/design/storage.md` for the invariants, and for what happens at each failure.

mod config;
mod engine;
mod error;
mod format;
mod log;
mod machine;
mod scrub;
mod snapshot;
mod store;
mod write;

/// openraft's generic types as this store uses them.
pub mod types {
    pub use crate::format::types::{
        Entry, EntryPayload, LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, Vote,
    };
    pub use crate::snapshot::file::Snapshot;
}

pub use config::{DamagePolicy, Offload, StoreConfig};
pub use engine::chunk_files::ChunkFiles;
pub use engine::descriptors::reserve_descriptors;
pub use engine::memory::MemoryEngine;
pub use engine::segments::{SegmentEngine, SegmentOptions};
pub use engine::sled::SledEngine;
pub use engine::{Engine, FilePosition, KeyValue, ScrubStep, Tree, Write};
pub use error::{Damage, StoreError, StoreHealth};
pub use format::types::{Payload, StoreTypes};
pub use log::LogReader;
pub use machine::{Capture, Machine, MachineError, PointRecord, SnapshotDecoder, SnapshotEncoder};
pub use scrub::StoreScrubber;
pub use snapshot::builder::SnapshotBuilder;
pub use snapshot::file::{ChunkHasher, SnapshotFile};
pub use snapshot::meter::StoreMeter;
pub use snapshot::{SnapshotStore, SnapshotWriter};
pub use store::log::LogStore;
pub use store::offline::OfflineStore;
pub use store::seed::Seeder;
pub use store::state_machine::StateMachineStore;
pub use store::{OpenedStore, open};
pub use write::IoWorker;
