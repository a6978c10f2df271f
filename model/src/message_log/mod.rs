//! Types and state machine of the message log, which stores MQTT messages for persistent sessions.
//!
//! The log is divided into shards, each a Raft group. An *offset* is a message's position in its
//! shard, and *trimming* discards the messages below an offset. Message bytes stay in the shard's
//! Raft entries. [`ShardState`] only assigns offsets, detects duplicate requests and QoS 2
//! messages, and tracks the trim offset.
//!
//! ```text
//! Batch -> apply: deduplicate request -> Append:     assign offsets, mark duplicates
//!                                     -> ReleaseIds: allow QoS 2 packet IDs to be reused
//!                                     -> Trim:       allow the Raft log to be purged
//! ```
//!
//! A `Batch` is one Raft entry, and holds requests from the nodes. `apply` accepts any batch, and
//! is synchronous and deterministic, like that of [`ClusterState`](crate::state::ClusterState).
//!
//! - `state`, `snapshot`: the state machine of a shard and its snapshots.
//! - `message`, `record`: the binary encoding of stored messages.
//! - `protocol`, `group_fetch`: the RPCs with which brokers write and read the log.
//! - `layout`, `full_disk`: cluster settings for the shard count and for disk-full alarms.

mod full_disk;
mod group_fetch;
mod layout;
mod message;
mod protocol;
mod record;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;

pub use full_disk::FullDisk;
pub use group_fetch::{
    Assignment, ConsumerReport, GroupDelivery, GroupFetch, GroupFetchRequest, GroupReport,
    Placement, delivery_cost,
};
pub use layout::LogLayout;
pub use message::{MalformedMessages, MessageWriter, StoredMessage, read_messages};
pub use protocol::{
    FetchedMessage, LogRead, LogRequest, LogResponse, MessageBatch, MessageBatchWriter,
};
pub use record::Record;
pub use snapshot::{ShardChunkValidator, ShardSnapshot};
pub use state::{ShardApplied, ShardState};

pub use crate::session::publish_id::{PublishId, UnreleasedId};
