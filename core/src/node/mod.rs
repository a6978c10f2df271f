//! The lifecycle of a core node (one that takes part in Raft): its persistent identity and the
//! tasks that run on top of it.
//!
//! A node runs as a series of *incarnations*. A new one begins at each restart, and whenever the
//! node rejoins after its *lease*, the time for which it may serve clients without contacting the
//! leader, has expired.
//!
//! - `core_node`: the public `CoreNode` handle, with startup and shutdown.
//! - `active_member`: the Raft groups, transport and tasks of one incarnation.
//! - `incarnation`: registers an incarnation with the cluster and detects its end.
//! - `rejoin`: handles an expired lease or a superseded incarnation.
//! - `identity`, `persistence`: what the node stores about itself, and how it is written.
//! - `platform`: the disk, sockets and randomness, which the simulator replaces.
//! - `tasks`: tasks that outlive an incarnation.
//! - `leader_logging`: logs leader changes and loss of the leader.
//! - `error`: fatal errors.

pub(crate) mod active_member;
pub(crate) mod core_node;
pub(crate) mod error;
#[cfg(test)]
mod golden_tests;
pub(crate) mod identity;
pub(crate) mod incarnation;
pub(crate) mod leader_logging;
pub(crate) mod persistence;
pub(crate) mod platform;
pub(crate) mod rejoin;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
