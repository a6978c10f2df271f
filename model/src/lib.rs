//! The replicated state of a Quorate cluster, as plain data types and deterministic functions.
//!
//! Every core applies the same entries ([`state::command::Batch`]) to the same
//! [`state::ClusterState`]. Replicants (nodes that serve MQTT clients) apply the resulting
//! [`state::change::Change`]s to their [`state::view::ClusterView`]. Nothing in this crate reads a
//! clock, generates random numbers or performs I/O.
//!
//! The modules, from the lowest layer up. A module imports only from those listed before it.
//!
//! - `ids`, `limits`, `timing`, `histogram`, `version`: basic types and constants.
//! - `tenant`, `text`: qualifies names with their tenant, and validates them.
//! - `workers`: the threads that a driver may lend.
//! - `fair_map`: a bounded map for what a node remembers about clients. It is not replicated.
//! - `packed_rows`: a compact table of integers, for the indexes of Raft entries. Not replicated.
//! - `frame`: the versioned, checksummed container used on disk and on the wire.
//! - `digest`, `table`: a table of rows, and the hashes with which replicas are compared.
//! - `packed`: compact tables, for the rows that grow with the number of clients.
//! - `quota`: the configurable limits on what clients store.
//! - `topic`: topic names and filters, and filter matching.
//! - `object`: the definitions of streams and queues.
//! - `retained`, `access`: retained messages; tenants, users, principals and ACL rules.
//! - `admin`: API keys, operator accounts and the audit log.
//! - `session`: client ownership, persistent sessions, wills and client events.
//! - `stored_message`: the encoding of the messages in the message log.
//! - `stable_hash`, `routing`: the hash that nodes must agree on, and the route table.
//! - `cluster`: members, join tokens, CAs, bans, shard placement and the membership rules.
//! - `state`: the state machine of the metadata Raft group, its commands and its snapshots.
//! - `protocol`: messages between nodes.
//! - `message_log`: the state machine of a shard of the message log.

mod digest;
mod packed;
pub mod protocol;
mod rfc3339;
pub mod routing;
#[cfg(test)]
mod samples;
mod stored_message;
mod table;
pub mod topic;
mod validated_text;

pub mod access;
pub mod admin;
pub mod cluster;
pub mod fair_map;
pub mod frame;
pub mod histogram;
pub mod ids;
pub mod limits;
pub mod message_log;
pub mod object;
pub mod packed_rows;
pub mod quota;
pub mod retained;
pub mod session;
pub mod stable_hash;
pub mod state;
pub mod tenant;
pub mod text;
pub mod timing;
pub mod version;
pub mod workers;

pub use routing::route_list::RouteList;
pub use routing::route_table::Target;
