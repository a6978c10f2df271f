//! (module documentation missing)

pub(crate) mod channel;
pub(crate) mod frame;
pub(crate) mod link;
pub(crate) mod memory_link;
pub(crate) mod server;
pub(crate) mod service;
