//! The administrative interface of a core.
//!
//! - `control`: the RPC service through which nodes manage their membership and leases.
//! - `queries`: the operations behind the local admin API, such as status and join tokens.

pub(crate) mod control;
pub(crate) mod queries;
