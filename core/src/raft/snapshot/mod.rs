//! (module documentation missing)

pub(crate) mod receiver;
pub(crate) mod sender;
