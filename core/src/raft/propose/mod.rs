//! (module documentation missing)

pub(crate) mod batch_cache;
pub(crate) mod entry_writer;
pub(crate) mod leader_queue;
pub(crate) mod proposer;
pub(crate) mod queue;
pub(crate) mod relay;
