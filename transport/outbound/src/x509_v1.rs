//! Verifies certificates of X.509 version 1, which webpki does not parse.
//!
//! Such a certificate has no extensions, so it cannot say whether it may sign others. It is
//! therefore accepted only as a peer's own, and only if a trusted CA has signed it directly.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore};
use rustls_pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    TrustAnchor, UnixTime,
};
use webpki::{EndEntityCert, RawPublicKeyEntity};
use x509_parser::asn1_rs::{Any, FromDer, ParseResult};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::{X509Name, X509Version};

/// The values name the setting that holds the trusted CAs.
#[derive(Debug, thiserror::Error)]
pub(crate) enum V1Refusal {
    #[error("it has X.509 version 1, which only a bridge with allow_v1_certificates accepts")]
    NotAllowed,
    #[error("it has X.509 version 1, so its issuer itself must be in {0}")]
    UnknownIssuer(&'static str),
    #[error("it has X.509 version 1, so its issuer must not have name constraints")]
    ConstrainedIssuer,
    #[error("its signature is not that of its issuer in {0}, or is as weak as SHA-1")]
    BadSignature(&'static str),
    #[error("it has X.509 version 1, so its only common name must be the host in the URL")]
    WrongName,
}

impl From<V1Refusal> for Error {
    fn from(refusal: V1Refusal) -> Self {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

pub struct V1Certificate<'a>(X509Certificate<'a>);

impl<'a> V1Certificate<'a> {
    /// Returns `None` for anything else, which is left to webpki.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        if !predates_v3(der) {
            return None;
        }
        let (rest, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let is_v1 = certificate.version() == X509Version::V1 && certificate.extensions().is_empty();
        (is_v1 && rest.is_empty()).then_some(Self(certificate))
    }

    pub fn issuer(&self) -> &[u8] {
        name_content(self.0.issuer())
    }

    pub fn subject(&self) -> &[u8] {
        name_content(self.0.subject())
    }

    pub fn serial(&self) -> &[u8] {
        self.0.raw_serial()
    }

    pub(crate) fn key(&self) -> SubjectPublicKeyInfoDer<'_> {
        SubjectPublicKeyInfoDer::from(self.0.public_key().raw)
    }

    /// Checks the validity period and the issuer's signature, but not revocation. Returns the
    /// issuer. An error names `ca_setting` as the source of `cas`.
    pub fn verify<'c>(
        &self,
        cas: &'c RootCertStore,
        ca_setting: &'static str,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        now: UnixTime,
    ) -> Result<&'c TrustAnchor<'static>, Error> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let validity = self.0.validity();
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        let issuer = self.issuer();
        let message: &[u8] = self.0.tbs_certificate.as_ref();
        let signature: &[u8] = &self.0.signature_value.data;
        let mut refusal = V1Refusal::UnknownIssuer(ca_setting);
        // A CA that has changed its key has several certificates with one name.
        for ca in cas.roots.iter().filter(|ca| *ca.subject == *issuer) {
            let key = webpki::spki_for_anchor(ca);
            if !has_signed(&key, algorithms, message, signature) {
                refusal = V1Refusal::BadSignature(ca_setting);
            } else if ca.name_constraints.is_some() {
                refusal = V1Refusal::ConstrainedIssuer;
            } else {
                return Ok(ca);
            }
        }
        Err(refusal.into())
    }

    /// Without alternative names, the common name identifies a server. It cannot be a wildcard.
    pub(crate) fn verify_name(&self, server: &ServerName<'_>) -> Result<(), Error> {
        let mut names = self.0.subject().iter_common_name();
        let first = names.next().and_then(|name| name.as_str().ok());
        let is_match = match (first, server) {
            (Some(name), ServerName::DnsName(host)) => name.eq_ignore_ascii_case(host.as_ref()),
            (Some(name), ServerName::IpAddress(address)) => {
                name.parse::<IpAddr>() == Ok(IpAddr::from(*address))
            }
            _ => false,
        };
        if is_match && names.next().is_none() {
            Ok(())
        } else {
            Err(V1Refusal::WrongName.into())
        }
    }

    /// Checks the peer's proof that it has the certificate's private key.
    pub fn verify_tls12_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = self.key();
        // In TLS 1.2, a scheme does not name the curve, so it stands for several algorithms.
        for &(scheme, candidates) in algorithms.mapping {
            if scheme == signed.scheme && has_signed(&key, candidates, message, signed.signature())
            {
                return Ok(HandshakeSignatureValid::assertion());
            }
        }
        Err(CertificateError::BadSignature.into())
    }

    pub fn verify_tls13_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &self.key(), signed, algorithms)
    }
}

/// Asks only webpki, so that a listener without version 1 shows no other parser unverified input.
pub fn predates_v3(der: &[u8]) -> bool {
    let der = CertificateDer::from(der);
    matches!(
        EndEntityCert::try_from(&der),
        Err(webpki::Error::UnsupportedCertVersion)
    )
}

/// Tries those of `algorithms` that are for this type of key.
pub fn has_signed(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(key) = RawPublicKeyEntity::try_from(key) else {
        return false;
    };
    let mut algorithms = algorithms.iter();
    algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}

/// A name without its outer SEQUENCE, which is how webpki returns names.
pub fn name_content<'a>(name: &'a X509Name<'_>) -> &'a [u8] {
    let raw = name.as_raw();
    let parsed: ParseResult<'_, Any<'_>> = Any::from_der(raw);
    parsed.map_or(raw, |(_, sequence)| sequence.data)
}
