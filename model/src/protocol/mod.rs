//! Messages exchanged between nodes, and their encoding.
//!
//! - `frame`: the versioned, checksummed container used on disk and on the wire.
//! - `compression`: LZ4 compression of frames.
//! - `wire`: encoding of Raft entries, requests and their outcomes.
//! - `control`: RPCs for membership, leases and admin queries.
//! - `feed`: how nodes outside Raft replicate their part of the cluster state from a Raft member.

pub(crate) mod compression;
pub mod control;
pub mod feed;
pub mod frame;
pub mod wire;
