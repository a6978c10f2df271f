//! TLS settings of an MQTT listener: the server certificate and client certificate verification.

use std::path::{Path, PathBuf};

/// The TLS settings of one listener. All paths name PEM files. Loading the configuration checks
/// only that the files are readable; the broker parses them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerTls {
    /// The server certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    pub key: PathBuf,
    pub min_version: TlsVersion,
    pub client_certificates: ClientCertificates,
}

/// Whether clients must present a certificate (the listener's `verify` setting).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    NotRequested,
    /// A client may omit its certificate, but one that it presents must be valid.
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
    /// The values of the `verify` setting, in variant order.
    pub const NAMES: [&str; 3] = ["none", "optional", "required"];

    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::NotRequested => Self::NAMES[0],
            Self::Optional { .. } => Self::NAMES[1],
            Self::Required { .. } => Self::NAMES[2],
        }
    }

    /// The file of CA certificates against which client certificates are verified.
    pub fn ca(&self) -> Option<&Path> {
        match self {
            Self::NotRequested => None,
            Self::Optional { ca } | Self::Required { ca } => Some(ca),
        }
    }
}

impl TlsVersion {
    pub const ALL: [Self; 2] = [Self::V1_2, Self::V1_3];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::V1_2 => "1.2",
            Self::V1_3 => "1.3",
        }
    }
}
