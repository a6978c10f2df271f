//! (module documentation missing)

pub(crate) mod list;
pub(crate) mod wills;
