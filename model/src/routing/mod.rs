//! Cluster-wide routing: which nodes must receive a message published to a topic.
//!
//! A route pairs a topic filter with a *holder*, which needs the matching messages: a node with
//! subscribers, the message log (the *pseudo node* `NodeId::LOG`), or the persistent sessions that
//! a node serves from that log (the pseudo node `node.reader()`). A holder is identified by a
//! `NodeId`, so the code often calls it `node`.
//!
//! - `route_table`: the replicated table of routes, which also matches topics.
//! - `matcher`: decides which of the table's wildcard rows match a topic, and which to skip.
//! - `holders`: the table's numbering of the holders, and their totals.
//! - `route_list`: a point-in-time copy of the table for paginated listing.
//! - `affinity`: hash-based selection of a shared subscription's node and member.
//! - `rotation`: weighted round-robin selection of a shared subscription's node.

pub mod affinity;
pub(crate) mod holders;
mod matcher;
pub mod rotation;
pub(crate) mod route_list;
pub(crate) mod route_table;

pub use holders::{LOGGED_GROUP_BYTES, route_bytes};
