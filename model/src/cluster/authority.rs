//! The cluster's built-in certificate authority (CA), which signs node certificates. Successive CAs
//! are identified by increasing serial numbers.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

/// A CA certificate and its private key. Replicated to every core, so that any can issue
/// certificates.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CertificateAuthority {
    /// DER-encoded.
    pub certificate: Vec<u8>,
    pub key: SecretKey,
}

/// A private key, redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SecretKey(Vec<u8>);

impl SecretKey {
    pub const fn new(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(redacted)")
    }
}
