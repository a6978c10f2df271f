//! Certificates and TLS for connections between nodes.
//!
//! - `authority`: the cluster's built-in CA, and node key pairs.
//! - `credentials`: a node's certificate, key and trusted CAs, and the TLS configuration for them.
//! - `identity`: the node identity encoded in a certificate.
//! - `session`: the value that binds a proof to one TLS session.
//! - `verifier`: certificate chain verification.

pub(crate) mod authority;
pub(crate) mod credentials;
pub(crate) mod identity;
pub(crate) mod session;
pub(crate) mod verifier;
