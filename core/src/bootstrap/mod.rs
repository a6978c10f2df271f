//! How a core that is not in a cluster forms or finds one.
//!
//! Cores that start together must form exactly one cluster. They probe each other, and each gives
//! one durable *promise* to a *founder*, which forms the cluster once it has enough promises.
//!
//! - `bootstrapper`: the task that probes other cores, then joins or forms a cluster.
//! - `server`: responds to the probes of other cores.
//! - `init`: `quorate node init`, and the steps that it shares with automatic bootstrap.

pub(crate) mod bootstrapper;
pub(crate) mod init;
pub(crate) mod server;
