//! TLS for client listeners: server certificates and client certificate verification.
//!
//! `load` turns a listener's settings into a rustls configuration, `reloadable` replaces it at run
//! time, and `client_names` extracts the names from a client's certificate. `verifier` refuses the
//! certificates in `revocation`'s index, and `expiry` says when a file must be replaced.
//! `client_hello` adapts the configuration to a small TLS stack. `authorities` finds a client's
//! path to a trusted CA, within the budget of `signatures`.

mod authorities;
mod client_hello;
mod client_names;
mod error;
mod expiry;
mod load;
mod reloadable;
mod revocation;
mod signatures;
mod verifier;

pub use authorities::authority_key_hashes;
pub(crate) use client_hello::{ClientHello, HelloProgress};
pub use client_names::ClientNames;
pub use error::{CertificateError, CrlError};
pub use expiry::Expiry;
pub use load::LoadedTls;
pub use reloadable::ReloadableTls;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod x509_v1_tests;
