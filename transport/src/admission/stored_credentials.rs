//! The on-disk form of the TLS credentials with which a node authenticates to the other nodes of
//! its cluster.

use std::fmt;

use quorate_model::cluster::authority::SecretKey;
use quorate_model::ids::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};
use rustls_pki_types::PrivatePkcs8KeyDer;

use crate::pki::credentials::{Credentials, CredentialsError};

/// A node's private key, its certificate and the CAs that it trusts. Certificates are DER-encoded.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StoredCredentials {
    pub key: SecretKey,
    pub certificate: Vec<u8>,
    /// The trusted CAs as `(serial, certificate)`. The first one issued `certificate`. The serial
    /// numbers the successive CAs of a cluster, so the highest is the newest.
    pub authorities: Vec<(u32, Vec<u8>)>,
    pub issued_at: Timestamp,
}

impl StoredCredentials {
    /// The serial of the CA that issued the certificate.
    pub fn issuer_serial(&self) -> u32 {
        self.authorities.first().map_or(0, |(serial, _)| *serial)
    }

    pub fn newest_ca_serial(&self) -> u32 {
        let serials = self.authorities.iter().map(|(serial, _)| *serial);
        serials.max().unwrap_or(0)
    }

    /// Whether a rotation has been finished since `previous`. The absence of a newer CA only means
    /// that a core's state lags, and such a core needs its open connections to catch up.
    pub fn retires_a_ca_of(&self, previous: &Self) -> bool {
        self.oldest_ca_serial() > previous.oldest_ca_serial()
    }

    fn oldest_ca_serial(&self) -> Option<u32> {
        self.authorities.iter().map(|(serial, _)| *serial).min()
    }

    /// Parses and validates the stored key and certificates for use with TLS.
    pub fn load(&self) -> Result<Credentials, CredentialsError> {
        let key = PrivatePkcs8KeyDer::from(self.key.as_bytes().to_vec());
        let trusted = self.authorities.iter().map(|(_, der)| der.clone().into());
        let certificates = vec![self.certificate.clone().into()];
        Credentials::new(certificates, key.into(), trusted.collect())
    }
}

impl fmt::Debug for StoredCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoredCredentials(<redacted>)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_the_oldest_ca_is_a_retirement() {
        let trusting = |serials: &[u32]| StoredCredentials {
            key: SecretKey::new(Vec::new()),
            certificate: Vec::new(),
            authorities: serials.iter().map(|serial| (*serial, Vec::new())).collect(),
            issued_at: Timestamp::default(),
        };
        assert!(trusting(&[2]).retires_a_ca_of(&trusting(&[2, 1])));
        assert!(trusting(&[2]).retires_a_ca_of(&trusting(&[1])));
        assert!(!trusting(&[2, 1]).retires_a_ca_of(&trusting(&[1, 2])));
        assert!(!trusting(&[1]).retires_a_ca_of(&trusting(&[1, 2])));
    }
}
