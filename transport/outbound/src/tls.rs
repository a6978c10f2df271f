//! The cryptography of all connections, and the TLS configuration of a client.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::{fmt, io};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ResolvesClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use crate::chain::check_chain_limits;
use crate::x509_v1::{V1Certificate, V1Refusal};

static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// The cipher suites, key exchanges and signature algorithms of *ring*.
#[expect(
    deprecated,
    reason = "rustls deprecates ring for its lack of post-quantum key exchange, but changing the \
              provider changes what clients negotiate, and lengthens every build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// How a TLS client verifies its server and identifies itself.
#[derive(Clone, Copy, Default)]
pub struct TlsOptions<'a> {
    pub trust: Trust<'a>,
    pub identity: Option<Identity<'a>>,
}

#[derive(Clone, Copy, Default)]
pub enum Trust<'a> {
    /// The system's root certificates, which a process reads once.
    #[default]
    SystemRoots,
    /// Only these CA certificates.
    Ca(Pem<'a>),
    /// The connection is encrypted, but the server is not authenticated.
    AnyCertificate,
}

/// A client certificate chain and its private key.
#[derive(Clone, Copy)]
pub struct Identity<'a> {
    pub cert: Pem<'a>,
    pub key: Pem<'a>,
}

/// Certificates or a key in PEM format. Not `Debug`, because the text may be secret.
#[derive(Clone, Copy)]
pub enum Pem<'a> {
    File(&'a Path),
    Text(&'a str),
}

/// Unusable [`TlsOptions`].
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct TlsError {
    /// Lets the caller name the setting at fault.
    pub part: TlsPart,
    reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsPart {
    Ca,
    Cert,
    Key,
}

impl<'a> TlsOptions<'a> {
    /// Trusts the system's roots unless there is a `ca`. `identity` is a certificate and its key.
    pub fn from_files(ca: Option<&'a Path>, identity: Option<(&'a Path, &'a Path)>) -> Self {
        Self {
            trust: ca.map(Pem::File).map_or(Trust::SystemRoots, Trust::Ca),
            identity: identity.map(|(cert, key)| Identity {
                cert: Pem::File(cert),
                key: Pem::File(key),
            }),
        }
    }

    /// Reads the files on every call.
    pub fn client_config(&self) -> Result<ClientConfig, TlsError> {
        self.build_config(None)
    }

    /// Like [`Self::client_config`], but the server may have a certificate of X.509 version 1.
    /// That states no purpose, so one that the CA has issued to a client passes too, if it names
    /// the server. `ca_setting` tells the reader of an error where the trusted CAs come from.
    pub fn client_config_with_v1(
        &self,
        ca_setting: &'static str,
    ) -> Result<ClientConfig, TlsError> {
        self.build_config(Some(ca_setting))
    }

    fn build_config(&self, v1_ca_setting: Option<&'static str>) -> Result<ClientConfig, TlsError> {
        let Ok(builder) =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()
        else {
            unreachable!("the provider supports the default TLS versions");
        };
        let roots = match self.trust {
            Trust::SystemRoots => Some(system_roots()?),
            Trust::Ca(ca) => Some(ca.roots()?),
            Trust::AnyCertificate => None,
        };
        let algorithms = provider().signature_verification_algorithms;
        let verifier = Arc::new(ServerVerifier {
            roots,
            algorithms,
            v1_ca_setting,
        });
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let Some(Identity { cert, key }) = self.identity else {
            return Ok(builder.with_no_client_auth());
        };
        let certified = certify(cert.certificates(TlsPart::Cert)?, key.private_key()?);
        let certified = certified.map_err(|error| TlsError {
            part: TlsPart::Key,
            reason: format!("cannot use {key} as the key of the certificate: {error}"),
        })?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified))))
    }
}

/// Notes whether a server has asked for a client certificate, which rustls does not report.
#[derive(Debug)]
pub(crate) struct CertificateRequests {
    resolver: Arc<dyn ResolvesClientCert>,
    is_seen: AtomicBool,
}

impl CertificateRequests {
    pub(crate) fn observe(config: &mut ClientConfig) -> Arc<Self> {
        let requests = Arc::new(Self {
            resolver: Arc::clone(&config.client_auth_cert_resolver),
            is_seen: AtomicBool::new(false),
        });
        config.client_auth_cert_resolver = Arc::<Self>::clone(&requests);
        requests
    }

    /// In any handshake so far, because a resumed one does not ask again.
    pub(crate) fn is_seen(&self) -> bool {
        self.is_seen.load(Ordering::Relaxed)
    }
}

impl ResolvesClientCert for CertificateRequests {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.is_seen.store(true, Ordering::Relaxed);
        self.resolver.resolve(issuers, schemes)
    }

    fn has_certs(&self) -> bool {
        self.resolver.has_certs()
    }
}

/// Like `CertifiedKey::from_der`, but the certificate may have X.509 version 1. Whether that is
/// acceptable is the server's decision.
fn certify(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let Some(certificate) = chain.first().and_then(|der| V1Certificate::parse(der)) else {
        return CertifiedKey::from_der(chain, key, &provider());
    };
    let key = provider().key_provider.load_private_key(key)?;
    if key.public_key().is_some_and(|own| own != certificate.key()) {
        return Err(rustls::InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Rewords a failed handshake if rustls would show its cause in Rust's debug format.
pub fn explain_handshake_error(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(cause))) => {
            io::Error::new(error.kind(), format!("invalid peer certificate: {cause}"))
        }
        _ => error,
    }
}

fn system_roots() -> Result<Arc<RootCertStore>, TlsError> {
    if SYSTEM_ROOTS.is_empty() {
        return Err(TlsError {
            part: TlsPart::Ca,
            reason: "the system has no root certificates; install them, or give a CA".to_owned(),
        });
    }
    Ok(Arc::clone(&SYSTEM_ROOTS))
}

impl Pem<'_> {
    /// Skips certificates that rustls cannot use, which large bundles often contain.
    fn roots(self) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.certificates(TlsPart::Ca)?);
        if roots.is_empty() {
            return Err(self.malformed(TlsPart::Ca));
        }
        Ok(Arc::new(roots))
    }

    fn certificates(self, part: TlsPart) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let bytes = self.read(part)?;
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
        match parsed {
            Ok(certificates) if !certificates.is_empty() => Ok(certificates),
            _ => Err(self.malformed(part)),
        }
    }

    fn private_key(self) -> Result<PrivateKeyDer<'static>, TlsError> {
        let bytes = self.read(TlsPart::Key)?;
        PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| self.malformed(TlsPart::Key))
    }

    fn read(self, part: TlsPart) -> Result<Vec<u8>, TlsError> {
        match self {
            Self::Text(text) => Ok(text.as_bytes().to_vec()),
            Self::File(path) => std::fs::read(path).map_err(|error| TlsError {
                part,
                reason: format!("cannot read {self}: {error}"),
            }),
        }
    }

    /// Omits the parser's error, which may quote a line of a private key.
    fn malformed(self, part: TlsPart) -> TlsError {
        let expected = match part {
            TlsPart::Ca | TlsPart::Cert => "certificate",
            TlsPart::Key => "unencrypted private key",
        };
        let reason = format!("{self} contains no valid {expected} in PEM format");
        TlsError { part, reason }
    }
}

/// Names the source, never the contents.
impl fmt::Display for Pem<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(formatter, "{}", path.display()),
            Self::Text(_) => formatter.write_str("the value"),
        }
    }
}

/// The checks of rustls' own verifier, after [`check_chain_limits`].
#[derive(Debug)]
struct ServerVerifier {
    /// `None` accepts any certificate.
    roots: Option<Arc<RootCertStore>>,
    algorithms: WebPkiSupportedAlgorithms,
    /// The setting that holds `roots`, if certificates of version 1 are accepted.
    v1_ca_setting: Option<&'static str>,
}

impl ServerVerifier {
    /// `None` unless the certificate has version 1, and that is accepted.
    fn parse_v1<'a>(&self, der: &'a [u8]) -> Option<V1Certificate<'a>> {
        self.v1_ca_setting.and_then(|_| V1Certificate::parse(der))
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(roots) = &self.roots else {
            return Ok(ServerCertVerified::assertion());
        };
        check_chain_limits(end_entity, intermediates)?;
        let algorithms = self.algorithms.all;
        if let Some(certificate) = V1Certificate::parse(end_entity) {
            let ca_setting = self.v1_ca_setting.ok_or(V1Refusal::NotAllowed)?;
            certificate.verify(roots, ca_setting, algorithms, now)?;
            certificate.verify_name(name)?;
        } else {
            let parsed = ParsedCertificate::try_from(end_entity)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                algorithms,
            )?;
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.parse_v1(certificate) {
            Some(v1) => v1.verify_tls12_signature(message, signature, &self.algorithms),
            None => verify_tls12_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.parse_v1(certificate) {
            Some(v1) => v1.verify_tls13_signature(message, signature, &self.algorithms),
            None => verify_tls13_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
