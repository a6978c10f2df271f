//! (module documentation missing)

pub(crate) mod authority;
pub(crate) mod credentials;
pub(crate) mod identity;
pub(crate) mod verifier;
