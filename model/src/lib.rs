//! The replicated state of a Quorate cluster, as plain data types and deterministic functions.
//!
//! Every core (a Raft member) applies the same entries ([`state::command::Batch`]) to the same
//! [`state::ClusterState`]. Replicants (nodes that serve MQTT clients) apply the resulting
//! [`state::change::Change`]s to their [`state::view::ClusterView`]. Nothing in this crate reads a
//! clock, generates random numbers or performs I/O.
//!
//! - `state`: the state machine of the metadata Raft group, its commands and its snapshots.
//! - `message_log`: the state machine of a shard of the message log for persistent sessions.
//! - `cluster`: members, join tokens, CAs, bans and the membership rules.
//! - `session`, `retained`: client ownership, persistent sessions, wills and retained messages.
//! - `topic`, `routing`: topic names and filters, filter matching and the route table.
//! - `protocol`: messages between nodes and the checksummed frame format.
//! - `ids`, `limits`, `timing`, `text`, `stable_hash`: basic types and constants.

pub mod protocol;
mod rfc3339;
pub mod routing;
#[cfg(test)]
mod samples;
pub mod topic;
mod validated_text;

pub mod cluster;
pub mod ids;
pub mod limits;
pub mod message_log;
pub mod retained;
pub mod session;
pub mod stable_hash;
pub mod state;
pub mod text;
pub mod timing;

pub use routing::route_index::Target;
pub use routing::route_list::RouteList;
