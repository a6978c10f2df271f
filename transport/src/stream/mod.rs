//! (module documentation missing)

pub(crate) mod forward;
pub(crate) mod one_way;
pub(crate) mod relay;
