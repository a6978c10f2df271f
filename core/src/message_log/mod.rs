//! Stores and serves the message log.
//!
//! ```text
//! Append ──> Shard ──> Replica ──> openraft ──> segment files
//!              ^          |
//!   reads ─────'          `──> ShardMachine: assigns offsets, maintains the indexes
//! ```
//!
//! Messages are stored only in the shard's Raft log. A snapshot is therefore taken at the oldest
//! entry that is still needed, not at the newest, and the Raft log is purged up to there.
//!
//! - `shards`, `shard`, `machine`: the Raft groups and their state machine.
//! - `link`: carries the Raft traffic of all shards over one RPC service.
//! - `server`: serves appends and reads.
//! - `routed`: matches the newest messages once, for the reads of all nodes.
//! - `backlog`: measures the backlogs of sessions.
//! - `export`: copies a shard for a backup or a recovery.
//! - `offset_index`, `topic_index`, `filter_set`: find messages by offset and topic.
//! - `shared`: assigns the messages of shared subscriptions to nodes.
//! - `retention`: frees space and enforces limits.
//! - `leader_balance`: spreads shard leadership across the cores.

pub(crate) mod backlog;
pub(crate) mod export;
mod filter_set;
pub(crate) mod leader_balance;
mod link;
mod machine;
mod offset_index;
pub(crate) mod retention;
mod routed;
pub(crate) mod server;
mod shard;
pub(crate) mod shards;
pub(crate) mod shared;
mod topic_index;

pub(crate) use filter_set::FilterSet;
pub(crate) use link::{ShardLink, split_shard_number};
pub(crate) use shard::Shard;
pub(crate) use shared::fetch::SharedDispatcher;
