//! (module documentation missing)

pub(crate) mod compression;
pub mod control;
pub mod feed;
pub mod frame;
pub mod wire;
