//! (module documentation missing)

pub(crate) mod admission;
pub(crate) mod authorities;
pub(crate) mod bans_and_settings;
pub(crate) mod clients;
pub(crate) mod execute;
pub(crate) mod groups;
pub(crate) mod membership;
pub(crate) mod sessions;
pub(crate) mod tokens;
