//! What the cluster agrees on, as pure data and pure functions.
//!
//! Every core folds the same Raft entries ([`command::Batch`]) into the same
//! [`state::ClusterState`]; replicants fold the [`change::Change`]s that come
//! out of it into their [`view::ClusterView`]. Nothing here reads a clock,
//! draws a random number, or does I/O.

mod digest;
mod packing;
mod positions;
pub mod retained_scan;
mod retained_totals;
mod rfc3339;
mod route_index;
mod route_list;
mod route_table;
#[cfg(test)]
mod samples;
mod schema;
mod table;
mod validated_text;

pub mod affinity;
pub mod authority;
pub mod ban;
pub mod candidate;
pub mod change;
pub mod client_id;
pub mod cluster;
pub mod command;
pub mod command_size;
pub mod control;
pub mod event;
pub mod feed;
pub mod frame;
pub mod ids;
pub mod index;
pub mod limits;
pub mod member;
pub mod mutant;
pub mod node_name;
pub mod notice;
pub mod owner;
pub mod reply;
pub mod retained;
pub mod rules;
pub mod session;
pub mod shard;
pub mod sighting;
pub mod stable_hash;
pub mod state;
pub mod text;
pub mod timing;
pub mod token;
pub mod topic_filter;
pub mod topic_name;
pub mod view;
pub mod will;
pub mod wire;

pub use route_index::Target;
pub use route_list::RouteList;
