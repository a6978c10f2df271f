//! TLS for client listeners: server certificates and client certificate verification.
//!
//! `load` turns a listener's settings into a rustls configuration, `reloadable` replaces it at run
//! time, and `client_names` extracts the names from a client's certificate.

mod client_names;
mod error;
mod load;
mod reloadable;

pub use client_names::ClientNames;
pub use error::CertificateError;
pub use reloadable::ReloadableTls;

#[cfg(test)]
mod tests;
