//! Verifies client certificates of X.509 version 1, which webpki does not parse.
//!
//! Such a certificate has no extensions, so it cannot say whether it may sign others. It is
//! therefore accepted only as a client's own, and only if a trusted CA has signed it directly.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore};
use rustls_pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime,
};
use webpki::{EndEntityCert, RawPublicKeyEntity};
use x509_parser::asn1_rs::{Any, FromDer, ParseResult};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::{X509Name, X509Version};

use super::error::V1Refusal;

pub(super) struct V1Certificate<'a>(X509Certificate<'a>);

impl<'a> V1Certificate<'a> {
    /// Returns `None` for anything else, which is left to webpki.
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        if !predates_v3(der) {
            return None;
        }
        let (rest, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let is_v1 = certificate.version() == X509Version::V1 && certificate.extensions().is_empty();
        (is_v1 && rest.is_empty()).then_some(Self(certificate))
    }

    pub(super) fn issuer(&self) -> &[u8] {
        name_content(self.0.issuer())
    }

    pub(super) fn subject(&self) -> &[u8] {
        name_content(self.0.subject())
    }

    pub(super) fn serial(&self) -> &[u8] {
        self.0.raw_serial()
    }

    fn key(&self) -> SubjectPublicKeyInfoDer<'_> {
        SubjectPublicKeyInfoDer::from(self.0.public_key().raw)
    }

    /// Checks the validity period and the issuer's signature, but not revocation. Returns the
    /// issuer.
    pub(super) fn verify<'c>(
        &self,
        cas: &'c RootCertStore,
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
        let mut refusal = V1Refusal::UnknownIssuer;
        // A CA that has changed its key has several certificates with one name.
        for ca in cas.roots.iter().filter(|ca| *ca.subject == *issuer) {
            let key = webpki::spki_for_anchor(ca);
            if !has_signed(&key, algorithms, message, signature) {
                refusal = V1Refusal::BadSignature;
            } else if ca.name_constraints.is_some() {
                refusal = V1Refusal::ConstrainedIssuer;
            } else {
                return Ok(ca);
            }
        }
        Err(refusal.into())
    }

    /// Checks the client's proof that it has the certificate's private key.
    pub(super) fn verify_tls12_signature(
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

    pub(super) fn verify_tls13_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &self.key(), signed, algorithms)
    }
}

/// Asks only webpki, so that a listener without version 1 shows no other parser unverified input.
pub(super) fn predates_v3(der: &[u8]) -> bool {
    let der = CertificateDer::from(der);
    matches!(
        EndEntityCert::try_from(&der),
        Err(webpki::Error::UnsupportedCertVersion)
    )
}

/// Tries those of `algorithms` that are for this type of key.
pub(super) fn has_signed(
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
pub(super) fn name_content<'a>(name: &'a X509Name<'_>) -> &'a [u8] {
    let raw = name.as_raw();
    let parsed: ParseResult<'_, Any<'_>> = Any::from_der(raw);
    parsed.map_or(raw, |(_, sequence)| sequence.data)
}

#[cfg(test)]
#[path = "x509_v1_tests.rs"]
mod tests;
