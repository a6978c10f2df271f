//! What a member shows to others, as it stands on a disk.

use std::fmt;

use quorate_model::cluster::authority::SecretKey;
use quorate_model::ids::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};
use rustls_pki_types::PrivatePkcs8KeyDer;

use crate::pki::credentials::{Credentials, CredentialsError};

/// A certificate and its key, and the authorities that are trusted; the first
/// of them made the certificate.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StoredCredentials {
    pub key: SecretKey,
    pub certificate: Vec<u8>,
    /// By serial.
    pub authorities: Vec<(u32, Vec<u8>)>,
    pub issued: Timestamp,
}

impl StoredCredentials {
    /// The serial of the authority that made the certificate.
    pub fn signer(&self) -> u32 {
        self.authorities.first().map_or(0, |(serial, _)| *serial)
    }

    pub fn newest_trusted(&self) -> u32 {
        self.authorities
            .iter()
            .map(|(serial, _)| *serial)
            .max()
            .unwrap_or(0)
    }

    pub fn load(&self) -> Result<Credentials, CredentialsError> {
        let key = PrivatePkcs8KeyDer::from(self.key.as_bytes().to_vec());
        let trusted = self.authorities.iter().map(|(_, it)| it.clone().into());
        Credentials::new(
            vec![self.certificate.clone().into()],
            key.into(),
            trusted.collect(),
        )
    }
}

impl fmt::Debug for StoredCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoredCredentials(<redacted>)")
    }
}
