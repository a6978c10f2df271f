//! What the cluster agrees on, as pure data and pure functions.
//!
//! Every core folds the same Raft entries ([`state::command::Batch`]) into the same
//! [`state::ClusterState`]; replicants fold the [`state::change::Change`]s that come
//! out of it into their [`state::view::ClusterView`]. Nothing here reads a clock,
//! draws a random number, or does I/O.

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
pub mod mutant;
pub mod retained;
pub mod session;
pub mod stable_hash;
pub mod state;
pub mod text;
pub mod timing;

pub use routing::route_index::Target;
pub use routing::route_list::RouteList;
