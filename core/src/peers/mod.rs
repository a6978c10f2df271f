//! A core's view of the other nodes.
//!
//! - `client`: `Peers`, the handle with which background tasks read the state and call other nodes.
//! - `sync`: keeps the transport's directory in step with the member table.
//! - `cluster_time`: the clock that timestamps Raft entries, and by which deadlines expire.
//! - `clock_skew`: records how far this core's wall clock is ahead of the others.

pub(crate) mod client;
pub(crate) mod clock_skew;
pub(crate) mod cluster_time;
pub(crate) mod sync;
