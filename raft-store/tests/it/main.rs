//! Integration tests of the Raft store, linked as one binary.
//!
//! - `store`, `suite`: normal operation, and openraft's conformance suite.
//! - `recovery`, `corruption`, `lost_writes`: startup after crashes and damage.
//! - `sled_files`, `segment_files`: the files of each storage engine.
//! - `sigkill`, `power_loss`, `faulty_disk`: durability of a real process under faults.
//! - `mutants`: durability checks, each with a deliberate bug that it must detect.
//! - `common`: shared fixtures.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod common;
mod corruption;
mod faulty_disk;
mod lost_writes;
mod mutants;
mod power_loss;
mod recovery;
mod segment_files;
mod sigkill;
mod sled_files;
mod store;
mod suite;
