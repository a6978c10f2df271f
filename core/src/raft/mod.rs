//! (module documentation missing)

pub(crate) mod batching;
pub(crate) mod compaction;
pub(crate) mod election;
pub(crate) mod group;
pub(crate) mod io_mode;
pub(crate) mod membership;
pub(crate) mod network;
pub(crate) mod peer;
pub(crate) mod propose;
pub(crate) mod read;
pub(crate) mod replica;
pub(crate) mod server;
pub(crate) mod snapshot;
pub(crate) mod supervisor;
pub(crate) mod types;
pub(crate) mod wire;
