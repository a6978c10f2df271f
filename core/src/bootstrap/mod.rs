//! (module documentation missing)

pub(crate) mod bootstrapper;
pub(crate) mod init;
pub(crate) mod mode;
pub(crate) mod server;
pub(crate) mod startup;
