//! (module documentation missing)

pub(crate) mod control;
pub(crate) mod queries;
