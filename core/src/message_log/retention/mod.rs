//! (module documentation missing)

pub(crate) mod backlog_quota;
pub(crate) mod cursor_advance;
pub(crate) mod disk_space;
pub(crate) mod purge;
pub(crate) mod trim;
