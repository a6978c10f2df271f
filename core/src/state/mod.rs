//! (module documentation missing)

pub(crate) mod clock;
pub(crate) mod cluster_time;
pub(crate) mod core;
pub(crate) mod entry_time;
pub(crate) mod machine;
pub(crate) mod observer;
