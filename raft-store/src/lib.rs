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
//! `Machine` is the application's state machine. The *message log* holds the MQTT messages of
//! persistent sessions, in Raft groups separate from that of the cluster state.
//!
//! A single [`IoWorker`] performs all writes. It drains the job queue, writes the jobs in order,
//! syncs once, and only then acknowledges them. [`open()`] cleans up after a crash and rejects
//! stores that are corrupt or in an unknown format.
//!
//! # Modules
//!
//! - Log: `log_store`, `log_reader`, `log_cache`, `payload` (the data in an entry).
//! - State machine and snapshots: `machine`, `state_machine_store`, `snapshot_*`, `meter` (how much
//!   log has been applied since the last snapshot).
//! - Write path: `job`, `io_worker`, `writer` (executes the worker's jobs), `batches`.
//! - Storage format: `keys`, `record`, `parts` (splits large values across several keys).
//! - Startup: `open`, `recovery`.
//! - Engines: `engine`, `sled_*`, `segments`, `memory_engine`, and the helpers `disk` and
//!   `watermark` (records how much was acknowledged, to detect lost writes).
//! - Shared types: `config`, `error`, `health`, `types`.

mod batches;
mod config;
mod disk;
mod engine;
mod error;
#[cfg(test)]
mod golden_tests;
mod health;
mod io_worker;
mod job;
mod keys;
mod log_cache;
mod log_reader;
mod log_store;
mod machine;
mod memory_engine;
mod meter;
mod open;
mod parts;
mod payload;
mod record;
mod recovery;
mod segments;
mod sled_digest;
mod sled_disk;
mod sled_engine;
mod sled_watchdog;
mod snapshot_builder;
mod snapshot_file;
mod snapshot_store;
mod state_machine_store;
pub mod types;
mod watermark;
mod writer;

pub use config::{Offload, StoreConfig};
pub use engine::{Engine, KeyValue, Tree, Write};
pub use error::{RECOVERY_ADVICE, StoreError};
pub use health::StoreHealth;
pub use io_worker::IoWorker;
pub use log_reader::LogReader;
pub use log_store::LogStore;
pub use machine::{Capture, Machine, MachineError, SnapshotEncoder};
pub use memory_engine::MemoryEngine;
pub use meter::StoreMeter;
pub use open::{OpenedStore, open};
pub use payload::Payload;
pub use segments::{SegmentEngine, SegmentOptions};
pub use sled_engine::{SledEngine, SledOptions};
pub use snapshot_builder::SnapshotBuilder;
pub use snapshot_file::SnapshotFile;
pub use state_machine_store::StateMachineStore;
pub use types::StoreTypes;
