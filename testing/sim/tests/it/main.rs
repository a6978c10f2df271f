//! Integration tests of the simulator, linked as one binary.
//!
//! A seed determines a whole simulated run. The `*_seeds` modules expect runs to pass; the
//! `*_mutants` modules enable deliberate bugs (*mutants*) and expect the checks to detect them.
//! Each name starts with the simulated scenario:
//!
//! - `raft`: Raft nodes alone serve reads and writes under faults. `raft_mutants` also covers the
//!   membership scenario.
//! - `membership`: Raft nodes join, leave and change address.
//! - `full_cluster`: complete nodes, with their brokers, serve MQTT clients.
//! - `bootstrap`: new nodes start under faults and must form exactly one cluster.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod bootstrap;
mod full_cluster_mutants;
mod full_cluster_seeds;
mod membership_seeds;
mod raft_mutants;
mod raft_seeds;
