//! Messages exchanged between nodes, and their encoding.
//!
//! - `compression`: LZ4 compression of frames.
//! - `wire`: encoding of Raft entries, requests and their outcomes.
//! - `control`: RPCs for membership, the watermark and admin queries.
//! - `lease`: renewals of leases, and withdrawals from them.
//! - `feed`: how nodes outside Raft replicate their part of the cluster state from a Raft member.

pub mod compression;
pub mod control;
pub mod feed;
pub mod lease;
pub mod wire;

pub use crate::frame;
