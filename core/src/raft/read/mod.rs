//! (module documentation missing)

pub(crate) mod reader;
pub(crate) mod rounds;
