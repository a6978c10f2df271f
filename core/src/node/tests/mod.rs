//! Tests that run complete cores in one process, with in-memory disks and real loopback sockets.
//! The fixtures are in `support`.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod admission;
mod bootstrap;
mod hung_broker;
mod join_recovery;
mod leader_transfer;
mod lifecycle;
mod pending_join;
mod renewal;
mod repair;
mod replicant_requests;
mod replicant_secret;
mod shards;
mod slow_disk;
mod support;
mod upgrade;
