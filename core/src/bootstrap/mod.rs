//! How a core (a Raft node) that is not in a cluster forms or finds one.
//!
//! Cores that start together must form exactly one cluster. They probe each other, and each gives
//! one durable *promise* to a *founder*, which forms the cluster once it has enough promises.
//!
//! - `mode`: the configured bootstrap mode and the interface to discovery.
//! - `startup`: loads and validates the node identity, and creates a founder's credentials.
//! - `bootstrapper`: the task that probes other cores, then joins or forms a cluster.
//! - `server`: responds to the probes of other cores.
//! - `init`: forms a new cluster with this node as its only member.

pub(crate) mod bootstrapper;
pub(crate) mod init;
pub(crate) mod mode;
pub(crate) mod server;
pub(crate) mod startup;
