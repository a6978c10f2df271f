//! (module documentation missing)

pub(crate) mod admission;
pub(crate) mod autoclean;
pub(crate) mod certificates;
pub(crate) mod join;
pub(crate) mod join_error;
pub(crate) mod leave;
pub(crate) mod names;
pub(crate) mod operation;
pub(crate) mod peer_sync;
pub(crate) mod promotion;
pub(crate) mod reconciler;
