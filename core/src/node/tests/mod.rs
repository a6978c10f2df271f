//! Lifecycle tests that run complete cores (the nodes that are Raft members) in one process, with
//! in-memory disks and real loopback sockets.
//!
//! `support` has the fixtures. The other modules cover forming, joining and leaving a cluster,
//! leader transfer, clocks and certificates, what a replicant (a node that serves clients but is
//! not a Raft member) may request, and the shards of the log that stores messages for persistent
//! sessions.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod admission;
mod bootstrap;
mod join_recovery;
mod leader_transfer;
mod lifecycle;
mod pending_join;
mod renewal;
mod replicant_requests;
mod shards;
mod support;
