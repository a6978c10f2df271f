//! (module documentation missing)

pub(crate) mod agent;
pub(crate) mod table;
