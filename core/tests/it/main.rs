//! Integration tests that run Raft groups in one process over in-memory links. They share one
//! binary to avoid compiling the Raft code once per test file.
//!
//! - `cluster`: replication, batching and failover.
//! - `election`: elections and leader transfer.
//! - `isolation`: partitions, overload and malformed requests.
//! - `membership`: learners, voter changes and catch-up by snapshot.
//! - `restart`: reads on a restarted leader.
//! - `support`: shared helpers.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod cluster;
mod election;
mod isolation;
mod membership;
mod restart;
mod support;
