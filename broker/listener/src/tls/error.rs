//! Errors from loading a listener's certificate, private key, client CAs or revocation lists, and
//! from verifying a client certificate.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ExtendedKeyPurpose;
use rustls_pki_types::pem;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum CertificateError {
    #[error("{} cannot be read: {source}", file.display())]
    Read { file: PathBuf, source: io::Error },
    #[error("{} is not valid PEM: {cause}; expected lines like `-----BEGIN CERTIFICATE-----`", file.display())]
    Pem { file: PathBuf, cause: pem::Error },
    #[error("{} contains no certificate; check that it is not the key file", file.display())]
    NoCertificate { file: PathBuf },
    #[error("{} contains no private key; expected unencrypted PKCS#8, PKCS#1 or SEC1", file.display())]
    NoKey { file: PathBuf },
    #[error("the key in {} does not match the first certificate in {}", key.display(), cert.display())]
    KeyMismatch { cert: PathBuf, key: PathBuf },
    /// rustls rejected the certificate and key for a reason other than a mismatch.
    #[error("{} and {} cannot be used: {cause}", cert.display(), key.display())]
    Unusable {
        cert: PathBuf,
        key: PathBuf,
        cause: rustls::Error,
    },
    #[error("{} contains an invalid CA certificate: {cause}", file.display())]
    InvalidCa { file: PathBuf, cause: String },
    #[error("{} contains an unusable revocation list: {cause}", file.display())]
    InvalidCrl { file: PathBuf, cause: CrlError },
    #[error("failed to configure TLS: {0}")]
    Tls(#[from] rustls::Error),
}

#[derive(Debug, Error)]
pub enum CrlError {
    #[error("expected `-----BEGIN X509 CRL-----` sections, or one list in DER")]
    Malformed,
    #[error("its issuer {0} is not in client_ca; remove the list, or add that CA if you trust it")]
    UnknownIssuer(String),
    #[error(
        "its signature is not that of {0} in client_ca, or its algorithm is not supported; \
         remove the list if its CA has been replaced, or else use the algorithm that the CA signs \
         certificates with"
    )]
    Signature(String),
    #[error(
        "the list of {issuer} has the critical extension {extension}; delta and indirect lists \
         are not supported"
    )]
    Unsupported { issuer: String, extension: String },
    #[error("it revokes one of several certificates for {0} in client_ca; remove the revoked one")]
    AmbiguousCa(String),
}

#[derive(Debug, Error)]
pub(super) enum ChainRefusal {
    #[error("it has X.509 version 1; set the listener's allow_v1_certificates to accept that")]
    Version1NotAllowed,
    #[error("its CAs take too many signatures to check; send only those that it needs")]
    TooManySignatures,
}

impl From<ChainRefusal> for rustls::Error {
    fn from(refusal: ChainRefusal) -> Self {
        let cause = rustls::OtherError(Arc::new(refusal));
        Self::InvalidCertificate(rustls::CertificateError::Other(cause))
    }
}

/// Converts as rustls does in private. The variant selects the alert that the client gets.
pub(super) fn path_error(error: webpki::Error) -> rustls::Error {
    use rustls::CertificateError as Refusal;
    use webpki::Error as Cause;

    let refusal = match error {
        Cause::BadDer | Cause::BadDerTime | Cause::TrailingData(_) => Refusal::BadEncoding,
        Cause::CertNotValidYet { time, not_before } => {
            Refusal::NotValidYetContext { time, not_before }
        }
        Cause::CertExpired { time, not_after } => Refusal::ExpiredContext { time, not_after },
        Cause::InvalidCertValidity => Refusal::Expired,
        Cause::UnknownIssuer => Refusal::UnknownIssuer,
        Cause::InvalidSignatureForPublicKey => Refusal::BadSignature,
        Cause::UnsupportedSignatureAlgorithmContext(context) => {
            Refusal::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id: context.signature_algorithm_id,
                supported_algorithms: context.supported_algorithms,
            }
        }
        Cause::UnsupportedSignatureAlgorithmForPublicKeyContext(context) => {
            Refusal::UnsupportedSignatureAlgorithmForPublicKeyContext {
                signature_algorithm_id: context.signature_algorithm_id,
                public_key_algorithm_id: context.public_key_algorithm_id,
            }
        }
        Cause::RequiredEkuNotFoundContext(context) => Refusal::InvalidPurposeContext {
            required: ExtendedKeyPurpose::ClientAuth,
            presented: context.present.into_iter().map(key_purpose).collect(),
        },
        cause => Refusal::Other(rustls::OtherError(Arc::new(cause))),
    };
    refusal.into()
}

fn key_purpose(oid: Vec<usize>) -> ExtendedKeyPurpose {
    if oid == webpki::KeyUsage::SERVER_AUTH_REPR {
        ExtendedKeyPurpose::ServerAuth
    } else {
        ExtendedKeyPurpose::Other(oid)
    }
}
