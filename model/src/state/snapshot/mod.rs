//! Snapshots of the cluster state, or only of its view (the tables that nodes outside Raft
//! replicate), as a sequence of bounded chunks.
//!
//! - `chunk`: the chunk format and validation of chunk order.
//! - `writer`: encodes a point-in-time copy of the state.
//! - `restore`: rebuilds and verifies a state from chunks.

pub(crate) mod chunk;
pub(crate) mod restore;
pub(crate) mod writer;
