//! Integration tests of the simulator, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod bootstrap;
mod full_cluster_mutants;
mod full_cluster_seeds;
mod membership_seeds;
mod raft_mutants;
mod raft_seeds;
