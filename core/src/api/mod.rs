//! The administrative interface of a core, a node that runs Raft.
//!
//! - `control`: the RPC service through which nodes manage their membership and their leases (the
//!   time for which they may serve clients).
//! - `queries`: the operations behind the local admin API, such as status and join tokens.

pub(crate) mod control;
pub(crate) mod queries;
