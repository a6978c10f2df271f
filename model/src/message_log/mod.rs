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
//!                                     -> LookUpId:   report whether one is in use
//!                                     -> Trim:       allow the Raft log to be purged
//!                                     -> Compact:    move old messages out of its way
//! ```
//!
//! A `Batch` is one Raft entry, and holds requests from the nodes. `apply` accepts any batch, and
//! is synchronous and deterministic, like that of [`ClusterState`](crate::state::ClusterState).
//!
//! - `command`: what nodes propose to a shard, and the replies.
//! - `state`, `schema`, `compaction`, `snapshot`, `delta`: the state machine of a shard, and its
//!   encoded forms.
//! - `objects`: what the object shard adds for streams, queues and delayed messages.
//! - `validation`: what a core checks before it proposes a replicant's commands.
//! - `record`: the binary encoding of the body of a stored message.
//! - `delayed`: whether a delayed message is held back.
//! - `due_lines`: whose due message goes next.
//! - `protocol`, `catch_up`, `group_fetch`, `backlog`: the RPCs with which nodes use the log.

mod addressed;
mod backlog;
mod catch_up;
mod command;
mod compaction;
mod delayed;
mod delta;
mod due_lines;
mod group_fetch;
pub mod objects;
mod protocol;
mod record;
mod schema;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
mod validation;

pub use backlog::{
    BacklogQuery, BacklogSize, BacklogSpan, Holder, HolderUsage, ShardBacklogs, ShardSize,
    ShardSurvey, SurveyQuery, Usage,
};
pub use catch_up::{CatchUpBatch, CatchUpRead, ReadDepth, SessionProgress};
pub use command::{ShardCommand, ShardOutcome, ShardReply};
pub use compaction::{Run, RunSource};
pub use delta::ShardDelta;
pub use due_lines::{DelayedSender, DueKey, DueLines};
pub use group_fetch::{
    Assignment, ConsumerReport, FailedAttempt, GroupDelivery, GroupFetch, GroupFetchRequest,
    GroupReport, Placement, delivery_cost, delivery_cost_of_size,
};
pub use protocol::{LogRead, LogReply, LogRequest, LogResponse, TailMessages, Urgency};
pub use record::{Author, Delay, Record};
pub use snapshot::{ShardChunkValidator, ShardSnapshot};
pub use state::{ShardApplied, ShardState};
pub use validation::check_replicant_write;

pub use crate::cluster::alarm::{LargeBacklog, LogAlarm};
pub use crate::cluster::log_layout::{LogLayout, PlacementEvent, ReplicaState, ShardPlacement};
pub use crate::session::publish_id::{PublishId, UnreleasedId};
pub use crate::stored_message::{
    Addressee, Addressees, AddresseesBuf, Compaction, FetchedMessage, LoggedFor, LoggedForBuf,
    MalformedMessages, MessageBatch, MessageBatchWriter, MessageId, MessageWriter, StoredMessage,
    read_messages,
};
