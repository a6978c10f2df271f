//! Snapshots of the cluster state, encoded as a sequence of chunks of bounded size. A snapshot
//! holds either the whole state or only its *view*: the tables that nodes outside Raft replicate.
//!
//! - `chunk`: the chunk format and validation of chunk order.
//! - `writer`: encodes a point-in-time copy of the state.
//! - `restore`: rebuilds and verifies a state from chunks.

pub(crate) mod chunk;
pub(crate) mod restore;
pub(crate) mod writer;
