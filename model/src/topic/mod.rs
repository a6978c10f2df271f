//! (module documentation missing)

pub mod filter;
pub mod index;
pub mod name;
