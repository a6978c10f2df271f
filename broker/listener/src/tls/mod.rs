//! TLS for client listeners: server certificates and client certificate verification.
//!
//! `load` turns a listener's settings into a rustls configuration, `reloadable` replaces it at run
//! time, and `client_names` extracts the names from a client's certificate. `verifier` refuses the
//! certificates in `revocation`'s index, and `expiry` says when a file must be replaced.

mod client_names;
mod error;
mod expiry;
mod load;
mod reloadable;
mod revocation;
mod verifier;

pub use client_names::ClientNames;
pub use error::{CertificateError, CrlError};
pub use expiry::Expiry;
pub use load::LoadedTls;
pub use reloadable::ReloadableTls;

#[cfg(test)]
mod tests;
