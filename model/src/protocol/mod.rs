//! Messages exchanged between nodes, and their encoding.
//!
//! - `frame`: the versioned, checksummed container used on disk and on the wire.
//! - `compression`: LZ4 compression of frames.
//! - `wire`: encoding of Raft entries, requests and their outcomes.
//! - `control`: RPCs for membership, leases and admin queries.
//! - `feed`: the protocol with which a replicant replicates the cluster view from a core.

pub(crate) mod compression;
pub mod control;
pub mod feed;
pub mod frame;
pub mod wire;
