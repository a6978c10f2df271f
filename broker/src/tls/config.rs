//! TLS settings of a client listener: its own certificate and its policy for client certificates.

use std::path::{Path, PathBuf};

/// A listener's TLS settings. All paths name PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    /// The listener's certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// The private key for `cert`.
    pub key: PathBuf,
    pub min_version: TlsVersion,
    pub client_certificates: ClientCertificates,
}

/// Whether clients must present a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    NotRequested,
    /// A client may omit the certificate, but one that it presents must be valid.
    Optional {
        ca: PathBuf,
    },
    Required {
        ca: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    V1_2,
    V1_3,
}

impl ClientCertificates {
    /// The file of CA certificates against which client certificates are verified.
    pub fn ca(&self) -> Option<&Path> {
        match self {
            Self::NotRequested => None,
            Self::Optional { ca } | Self::Required { ca } => Some(ca),
        }
    }
}
