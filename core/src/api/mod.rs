//! The administrative interface of a core node.
//!
//! - `control`: the RPC service through which members manage membership and leases.
//! - `queries`: the `CoreNode` methods behind the local admin API, such as status and join tokens.

pub(crate) mod control;
pub(crate) mod queries;
