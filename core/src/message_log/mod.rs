//! Stores and serves the message log.
//!
//! ```text
//! Append ──> Shard ──> Replica ──> openraft ──> segment files
//!              ^          |
//!   reads ─────'          `──> ShardMachine: assigns offsets, maintains the indexes
//! ```
//!
//! Messages are stored only in the shard's Raft log. A snapshot is therefore taken at the oldest
//! entry that is still needed, not at the newest, and the Raft log is purged up to there. See
//! `docs/design/message-log.md`.
//!
//! - `shards`, `shard`, `machine`, `oldest_state`: the Raft groups and their state machine.
//! - `link`: carries the Raft traffic of all shards over one RPC service.
//! - `server`, `push`: serve appends and reads, as calls and as subscriptions.
//! - `authorization`: limits what a replicant may change.
//! - `tail`: passes the newest messages to the nodes that have sessions for them.
//! - `catch_up`: reads the messages that sessions have missed.
//! - `backlog`, `survey`: measure given backlogs, and find the largest.
//! - `export`: copies a shard for a backup or a recovery.
//! - `index`: finds messages by offset and filter.
//! - `shared`: assigns the messages of shared subscriptions and queues to nodes.
//! - `objects`: reads streams, and enforces the limits of streams and queues.
//! - `retention`: frees space and enforces limits.
//! - `leader_balance`: spreads shard leadership across the cores.

mod append_credit;
mod authorization;
mod backlog;
mod catch_up;
pub(crate) mod export;
#[cfg(test)]
mod golden_tests;
mod index;
pub(crate) mod leader_balance;
mod link;
mod machine;
pub(crate) mod objects;
mod oldest_state;
pub(crate) mod push;
pub(crate) mod resize;
pub(crate) mod retention;
pub(crate) mod server;
mod shard;
pub(crate) mod shards;
pub(crate) mod shared;
mod survey;
pub(crate) mod tail;

pub(crate) use link::{ShardLink, split_shard_number};
#[cfg(test)]
pub(crate) use shard::EntryRange;
pub(crate) use shard::Shard;
pub(crate) use shared::fetch::SharedDispatcher;
