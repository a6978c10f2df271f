//! Lifecycle tests that run complete cores (the nodes that are Raft members) in one process, with
//! in-memory disks and real loopback sockets.
//!
//! - `bootstrap`: new cores discover each other and form exactly one cluster.
//! - `admission`: a core verifies a joining node's token and issues its certificate.
//! - `pending_join`: what can happen while a node's request to join is still pending.
//! - `join_recovery`: a node resumes an interrupted join.
//! - `lifecycle`: cancelled and refused joins, lost or restored data, and shutdown.
//! - `leader_transfer`: the leader hands over leadership and leaves the cluster under load.
//! - `renewal`: certificate renewal, CA rotation and wrong clocks.
//! - `replicant_requests`: which requests a core accepts from a replicant, a node that serves MQTT
//!   clients but is not a Raft member.
//! - `shards`: the Raft groups of the log that stores messages for persistent sessions.
//! - `support`: shared fixtures.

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
