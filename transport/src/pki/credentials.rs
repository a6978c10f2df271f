//! A node's TLS credentials, and the rustls client and server configurations built from them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quorate_model::ids::Timestamp;
use ring::hmac;
use rustls::client::{Resumption, WantsClientCert};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig};

use crate::pki::identity::{IdentityError, PeerIdentity};
use crate::pki::verifier::{
    ChainVerifier, LimitedClientVerifier, Roots, Trust, UntrustedReason, verify_node_chain,
};

/// ALPN protocol for connections between members. Both sides present a certificate.
///
/// The number in both names is raised only when two builds can exchange no message at all. Other
/// changes are negotiated through the versions in [`crate::PROTOCOLS`].
pub(crate) const PEER_PROTOCOL: &[u8] = b"quorate-peer/15";
/// ALPN protocol for joining nodes, which present no certificate.
pub(crate) const ADMISSION_PROTOCOL: &[u8] = b"quorate-admission/11";

/// A node's certificate chain, its private key and the CAs that it trusts.
#[derive(Clone)]
pub struct Credentials {
    /// The node's own certificate, followed by any intermediates.
    certificates: Vec<CertificateDer<'static>>,
    key: Arc<PrivateKeyDer<'static>>,
    trusted: Vec<CertificateDer<'static>>,
    identity: PeerIdentity,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CredentialsError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("no certificate was provided")]
    NoCertificate,
    #[error("the certificate, its key and the trusted CAs do not match: {0}")]
    Tls(String),
}

impl Credentials {
    /// `certificates` must start with the node's own certificate, and `trusted` with the CA that
    /// issued that certificate. During a CA rotation, `trusted` holds two CAs.
    pub fn new(
        certificates: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        trusted: Vec<CertificateDer<'static>>,
    ) -> Result<Self, CredentialsError> {
        let leaf = certificates
            .first()
            .ok_or(CredentialsError::NoCertificate)?;
        let identity = PeerIdentity::from_certificate(leaf)?;
        let credentials = Self {
            certificates,
            key: Arc::new(key),
            trusted,
            identity,
        };
        // Build both configurations to detect a mismatch now rather than at the first connection.
        let time = Arc::new(rustls::time_provider::DefaultTimeProvider);
        credentials.server_config(time.clone())?;
        credentials.peer_client_config(time)?;
        Ok(credentials)
    }

    pub fn identity(&self) -> &PeerIdentity {
        &self.identity
    }

    /// The node's own certificate, followed by any intermediates.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    pub fn trusted(&self) -> &[CertificateDer<'static>] {
        &self.trusted
    }

    /// Checks that a node that trusts the same CAs would accept this node's certificate at `now`.
    pub fn verify_own_chain(&self, now: Timestamp) -> Result<(), UntrustedReason> {
        self.verify_chain(&self.certificates, now)
    }

    /// Checks that this node would accept a peer that presents `chain`.
    pub fn verify_chain(
        &self,
        chain: &[CertificateDer<'_>],
        now: Timestamp,
    ) -> Result<(), UntrustedReason> {
        let roots = self.roots();
        let roots = roots.map_err(|error| UntrustedReason::Other(error.to_string()))?;
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now.get()));
        verify_node_chain(chain, roots, now)
    }

    /// Derives a secret for `purpose` from the private key, without revealing the key.
    pub(crate) fn derive_secret(&self, purpose: &[u8]) -> [u8; 32] {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.key.secret_der());
        let mut bytes = [0; 32];
        bytes.copy_from_slice(hmac::sign(&key, purpose).as_ref());
        bytes
    }

    /// The server configuration. Client certificates are optional, because joining nodes have none;
    /// such clients may only use the admission service.
    pub(crate) fn server_config(
        &self,
        time: Arc<dyn TimeProvider>,
    ) -> Result<Arc<QuicServerConfig>, CredentialsError> {
        let provider = quorate_outbound::provider();
        let roots = Arc::new(self.roots()?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .map_err(tls_error)?;
        let mut config = ServerConfig::builder_with_details(provider, time)
            .with_protocol_versions(&[&TLS13])
            .map_err(tls_error)?
            .with_client_cert_verifier(Arc::new(LimitedClientVerifier(verifier)))
            .with_single_cert(self.chain(), self.key.clone_key())
            .map_err(tls_error)?;
        config.alpn_protocols = vec![PEER_PROTOCOL.to_vec(), ADMISSION_PROTOCOL.to_vec()];
        // Nodes never resume TLS sessions, so issue no tickets.
        config.send_tls13_tickets = 0;
        let config = QuicServerConfig::try_from(config).map_err(tls_error)?;
        Ok(Arc::new(config))
    }

    /// The client configuration for connections to other members.
    pub(crate) fn peer_client_config(
        &self,
        time: Arc<dyn TimeProvider>,
    ) -> Result<Arc<QuicClientConfig>, CredentialsError> {
        let mut config = client_builder(Roots::Configured(self.roots()?), time)?
            .with_client_auth_cert(self.chain(), self.key.clone_key())
            .map_err(tls_error)?;
        config.alpn_protocols = vec![PEER_PROTOCOL.to_vec()];
        into_quic_config(config)
    }

    /// The chain presented to other nodes. It includes the issuing CA's certificate, because a
    /// joining node knows at most that CA's fingerprint.
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        let issuer = self.trusted.first();
        let chain = self.certificates.iter().chain(issuer);
        chain.cloned().collect()
    }

    fn roots(&self) -> Result<RootCertStore, CredentialsError> {
        let mut roots = RootCertStore::empty();
        for certificate in &self.trusted {
            roots.add(certificate.clone()).map_err(tls_error)?;
        }
        Ok(roots)
    }
}

/// The client configuration for a node that is not a member yet. It presents no certificate and
/// verifies the server according to `trust`.
pub(crate) fn join_client_config(
    trust: Trust,
    time: Arc<dyn TimeProvider>,
) -> Result<Arc<QuicClientConfig>, CredentialsError> {
    let mut config = client_builder(Roots::Presented(trust), time)?.with_no_client_auth();
    config.alpn_protocols = vec![ADMISSION_PROTOCOL.to_vec()];
    into_quic_config(config)
}

fn client_builder(
    roots: Roots,
    time: Arc<dyn TimeProvider>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, CredentialsError> {
    let provider = quorate_outbound::provider();
    let algorithms = provider.signature_verification_algorithms;
    Ok(ClientConfig::builder_with_details(provider, time)
        .with_protocol_versions(&[&TLS13])
        .map_err(tls_error)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ChainVerifier { roots, algorithms })))
}

fn into_quic_config(mut config: ClientConfig) -> Result<Arc<QuicClientConfig>, CredentialsError> {
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    let config = QuicClientConfig::try_from(config).map_err(tls_error)?;
    Ok(Arc::new(config))
}

fn tls_error(error: impl fmt::Display) -> CredentialsError {
    CredentialsError::Tls(error.to_string())
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::cluster::member::Roles;
    use quorate_model::ids::{ClusterId, NodeId};
    use rustls::pki_types::PrivatePkcs8KeyDer;

    use super::*;
    use crate::pki::authority::{CertificateAuthority, NodeKey};

    #[test]
    fn certificate_verifies_only_under_its_ca_and_within_its_validity() {
        let cluster = ClusterId::new(1);
        let node = NodeId::new(2);
        let issued_at = Timestamp::new(1_700_000_000_000);
        // Both CAs have the serial number 1, but different keys.
        let generate_ca = || CertificateAuthority::generate(cluster, 1, issued_at).unwrap();
        let ca = generate_ca();
        let other_ca = generate_ca();
        let identity = PeerIdentity::for_node(cluster, node, Roles::Core);
        let key = NodeKey::generate().unwrap();
        let certificate = ca.issue(&identity, &key.public(), issued_at).unwrap();
        let verify = |trusted: &CertificateAuthority, now| {
            let private_key = PrivatePkcs8KeyDer::from(key.bytes().to_vec());
            let trusted = vec![trusted.certificate().clone()];
            let chain = vec![certificate.clone()];
            let credentials = Credentials::new(chain, private_key.into(), trusted);
            credentials.unwrap().verify_own_chain(now)
        };
        assert_eq!(verify(&ca, issued_at), Ok(()));
        assert_eq!(
            verify(&other_ca, issued_at),
            Err(UntrustedReason::UnknownCa)
        );
        // Node certificates are valid for 90 days.
        let expired = Timestamp::new(issued_at.get() + 91 * 24 * 3_600_000);
        assert_eq!(verify(&ca, expired), Err(UntrustedReason::Expired));
        let early = Timestamp::new(0);
        assert_eq!(verify(&ca, early), Err(UntrustedReason::NotYetValid));
    }
}
