//! Integration tests of the Raft store, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod common;
mod corruption;
mod faulty_disk;
mod lost_writes;
mod mutants;
mod power_loss;
mod recovery;
mod scrub;
mod segment_files;
mod sigkill;
mod sled_files;
mod snapshot_points;
mod store;
mod suite;
