//! Lifecycle tests that run complete core nodes in one process, with in-memory disks and real
//! loopback sockets.
//!
//! `support` has the fixtures. The other modules cover bootstrap, admission, joining, leaving,
//! replicant permissions, clocks and certificates, and the message log.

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
