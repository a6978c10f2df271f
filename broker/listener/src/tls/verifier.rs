//! Verifies client certificates during a handshake. Unlike rustls' own verifier, this limits the
//! work, and knows the revocation lists in force and X.509 version 1.

use std::sync::Arc;

use parking_lot::RwLock;
use quorate_outbound::check_chain_limits;
use quorate_outbound::x509_v1::{V1Certificate, predates_v3};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::authorities::Authorities;
use super::error::ChainRefusal;
use super::revocation::{ChainLink, Revocations};

#[derive(Debug)]
pub(super) struct ClientVerifier {
    /// Does all but verify the chain.
    pub(super) inner: Arc<dyn ClientCertVerifier>,
    pub(super) authorities: Arc<Authorities>,
    pub(super) allows_v1: bool,
    /// Shared by all configurations of the listener. A connection keeps its configuration alive,
    /// and must not keep replaced lists alive with it.
    pub(super) revocations: Arc<RwLock<Revocations>>,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if !self.allows_v1 && predates_v3(end_entity) {
            return Err(ChainRefusal::Version1NotAllowed.into());
        }
        check_chain_limits(end_entity, intermediates)?;
        self.authorities.verify(end_entity, intermediates, now)?;
        let chain = ChainLink::of_chain(end_entity, intermediates);
        if self.revocations.read().contains_any(&chain) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match V1Certificate::parse(cert) {
            Some(cert) => {
                cert.verify_tls12_signature(message, signature, &self.authorities.algorithms)
            }
            None => self.inner.verify_tls12_signature(message, cert, signature),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match V1Certificate::parse(cert) {
            Some(cert) => {
                cert.verify_tls13_signature(message, signature, &self.authorities.algorithms)
            }
            None => self.inner.verify_tls13_signature(message, cert, signature),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
