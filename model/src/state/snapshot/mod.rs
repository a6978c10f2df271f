//! (module documentation missing)

pub(crate) mod chunk;
pub(crate) mod restore;
pub(crate) mod writer;
