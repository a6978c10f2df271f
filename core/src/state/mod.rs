//! The Raft group that replicates the cluster state (members, subscription routes, sessions and so
//! on), known as the metadata group. It runs on the *cores*, the nodes that are Raft members.
//!
//! - `core`: `Core`, the handle for proposals, reads and membership changes.
//! - `machine`: the state machine that applies committed entries.
//! - `observer`: the callback that is notified of each applied entry.
//! - `clock`: the wall-clock trait and the system clock.
//! - `cluster_time`: a wall clock that follows the majority of the voters' clocks.
//! - `entry_time`: monotonic timestamps for log entries, derived from a wall clock.

pub(crate) mod clock;
pub(crate) mod cluster_time;
pub(crate) mod core;
pub(crate) mod entry_time;
pub(crate) mod machine;
pub(crate) mod observer;
