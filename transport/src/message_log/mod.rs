//! A node's access to the message log, which is the same for cores and replicants.
//!
//! - `error`: why a request failed.
//! - `shard_client`: chooses the core for each request, hedges it and retries writes.
//! - `handle`: `MessageLog`, which the rest of the node uses.

pub(crate) mod error;
pub(crate) mod handle;
pub(crate) mod shard_client;
