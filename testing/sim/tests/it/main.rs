//! Integration tests of the simulator, linked as one binary.
//!
//! A seed determines a whole simulated run. The `*_seeds` modules expect runs to pass; the
//! `*_mutants` modules enable deliberate bugs (*mutants*) and expect the checks to detect them.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod bootstrap;
mod full_cluster_mutants;
mod full_cluster_seeds;
mod membership_seeds;
mod raft_mutants;
mod raft_seeds;
