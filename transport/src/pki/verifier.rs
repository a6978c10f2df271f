//! Verification of node certificate chains.
//!
//! A node's address can change, so there is no host name to check its certificate against. TLS
//! verifies only the chain; the `Hello` handshake that follows compares the certificate's identity
//! with the node that was dialled.

use std::fmt;
use std::sync::Arc;

use quorate_outbound::check_chain_limits;
use ring::digest;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    RootCertStore, SignatureScheme,
};

/// The SHA-256 hash of a CA certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct CaFingerprint([u8; 32]);

/// How a node that is not a member yet verifies the server's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// The chain must end in the CA with this fingerprint, which comes from the join token.
    PinnedCa(CaFingerprint),
    /// Accepts the CA that the server presents. The server is unauthenticated until it proves that
    /// it knows the cluster's shared secret (the cookie).
    AnyCa,
}

impl CaFingerprint {
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest::digest(&digest::SHA256, certificate).as_ref());
        Self(hash)
    }

    pub const fn new(hash: [u8; 32]) -> Self {
        Self(hash)
    }

    pub const fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for CaFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CaFingerprint({:02x?}…)", &self.0[..4])
    }
}

/// Why a node's certificate fails verification.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UntrustedReason {
    #[error("it is not signed by a trusted CA")]
    UnknownCa,
    #[error("it has expired")]
    Expired,
    #[error("it is not valid yet; check the system clock")]
    NotYetValid,
    #[error("it must be valid for both a server and a client, because a node acts as both")]
    InvalidPurpose,
    #[error("{0}")]
    Other(String),
}

/// Verifies `chain` (leaf first) for both server and client authentication. This gives a specific
/// reason, whereas a peer would only report that it rejected the certificate.
pub(crate) fn verify_node_chain(
    chain: &[CertificateDer<'_>],
    roots: RootCertStore,
    now: UnixTime,
) -> Result<(), UntrustedReason> {
    let Some((leaf, intermediates)) = chain.split_first() else {
        return Err(Error::NoCertificatesPresented.into());
    };
    check_chain_limits(leaf, intermediates)?;
    let provider = quorate_outbound::provider();
    let algorithms = provider.signature_verification_algorithms.all;
    let parsed = ParsedCertificate::try_from(leaf)?;
    verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, algorithms)?;
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|error| UntrustedReason::Other(error.to_string()))?
        .verify_client_cert(leaf, intermediates, now)?;
    Ok(())
}

impl From<Error> for UntrustedReason {
    fn from(error: Error) -> Self {
        use CertificateError as Cause;
        let Error::InvalidCertificate(cause) = &error else {
            return Self::Other(error.to_string());
        };
        match cause {
            Cause::UnknownIssuer | Cause::BadSignature => Self::UnknownCa,
            Cause::Expired | Cause::ExpiredContext { .. } => Self::Expired,
            Cause::NotValidYet | Cause::NotValidYetContext { .. } => Self::NotYetValid,
            Cause::InvalidPurpose | Cause::InvalidPurposeContext { .. } => Self::InvalidPurpose,
            _ => Self::Other(error.to_string()),
        }
    }
}

/// Verifies the server's chain and its possession of the key, but not its name.
#[derive(Debug)]
pub(crate) struct ChainVerifier {
    pub(crate) roots: Roots,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
pub(crate) enum Roots {
    /// The CAs that a member trusts.
    Configured(RootCertStore),
    /// A joining node has no CA yet, so it takes one from the chain that the server presents.
    Presented(Trust),
}

impl Trust {
    /// Returns a store with the first certificate in `chain` that is acceptable as the root.
    fn select_root(self, chain: &[CertificateDer<'_>]) -> Result<RootCertStore, Error> {
        let mut roots = RootCertStore::empty();
        let ca = chain.iter().find(|certificate| match self {
            Self::PinnedCa(hash) => CaFingerprint::from_certificate(certificate) == hash,
            Self::AnyCa => true,
        });
        let ca = ca.ok_or(CertificateError::UnknownIssuer)?;
        roots.add(ca.clone().into_owned())?;
        Ok(roots)
    }
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check_chain_limits(end_entity, intermediates)?;
        let presented_roots;
        let roots = match &self.roots {
            Roots::Configured(roots) => roots,
            Roots::Presented(trust) => {
                presented_roots = trust.select_root(intermediates)?;
                &presented_roots
            }
        };
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(end_entity)?,
            roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Puts [`check_chain_limits`] before another verifier. Any host can present a chain.
#[derive(Debug)]
pub(crate) struct LimitedClientVerifier(pub(crate) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for LimitedClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check_chain_limits(end_entity, intermediates)?;
        self.0.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
