//! Builds a listener's rustls server configuration from its PEM files.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use quorate_conf::{ListenerTls, TlsVersion, Verify};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::Ticketer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{InconsistentKeys, RootCertStore, ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::error::CertificateError;

/// The ALPN protocol name for MQTT (RFC 7301). Clients that do not use ALPN are served too.
const ALPN_MQTT: &[u8] = b"mqtt";
/// The ALPN protocol that browsers offer for a WebSocket upgrade.
const ALPN_WEBSOCKET: &[u8] = b"http/1.1";

const TLS_1_2_AND_1_3: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];
const TLS_1_3_ONLY: &[&SupportedProtocolVersion] = &[&TLS13];

/// Reads a listener's certificate, key and CA files. `has_websocket` adds HTTP/1.1 to the ALPN
/// protocols.
pub(crate) fn load(
    config: &ListenerTls,
    has_websocket: bool,
) -> Result<Arc<ServerConfig>, CertificateError> {
    let chain = read_certificates(&config.cert)?;
    let key = read_private_key(&config.key)?;
    let provider = quorate_crypto::provider();
    let versions = match config.min_version {
        TlsVersion::V1_2 => TLS_1_2_AND_1_3,
        TlsVersion::V1_3 => TLS_1_3_ONLY,
    };
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(versions)?;
    let verifies_clients = config.verify != Verify::None;
    let builder = match client_verifier(config, provider)? {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut tls = builder
        .with_single_cert(chain, key)
        .map_err(|cause| key_pair_error(config, cause))?;
    tls.alpn_protocols = vec![ALPN_MQTT.to_vec()];
    if has_websocket {
        tls.alpn_protocols.push(ALPN_WEBSOCKET.to_vec());
    }
    // Keep no server-side session cache, so sessions can be resumed only with tickets.
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    if verifies_clients {
        // Disable resumption: a client that resumes a session does not present its certificate
        // again, so an expired or no longer trusted certificate would keep working for hours.
        tls.send_tls13_tickets = 0;
    } else {
        // Session tickets halve the handshake work when many clients reconnect at once, and need no
        // per-session state on the server.
        tls.ticketer = Ticketer::new()?;
    }
    Ok(Arc::new(tls))
}

fn key_pair_error(config: &ListenerTls, cause: rustls::Error) -> CertificateError {
    let cert = config.cert.clone();
    let key = config.key.clone();
    match cause {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            CertificateError::KeyMismatch { cert, key }
        }
        cause => CertificateError::Unusable { cert, key, cause },
    }
}

fn client_verifier(
    config: &ListenerTls,
    provider: Arc<CryptoProvider>,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, CertificateError> {
    if config.verify == Verify::None {
        return Ok(None);
    }
    // Validation guarantees a CA. Without one, fail on the empty path instead of admitting anyone.
    let ca = config.client_ca.as_deref().unwrap_or(Path::new(""));
    let invalid_ca = |cause: String| CertificateError::InvalidCa {
        file: ca.to_owned(),
        cause,
    };
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(ca)? {
        roots
            .add(certificate)
            .map_err(|error| invalid_ca(error.to_string()))?;
    }
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    let builder = match config.verify {
        Verify::Optional => builder.allow_unauthenticated(),
        Verify::None | Verify::Required => builder,
    };
    let verifier = builder
        .build()
        .map_err(|error| invalid_ca(error.to_string()))?;
    Ok(Some(verifier))
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let bytes = read(file)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let certificates = certificates.map_err(|cause| pem_error(file, cause))?;
    if certificates.is_empty() {
        let file = file.to_owned();
        return Err(CertificateError::NoCertificate { file });
    }
    Ok(certificates)
}

fn read_private_key(file: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    let bytes = read(file)?;
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|cause| match cause {
        pem::Error::NoItemsFound => CertificateError::NoKey {
            file: file.to_owned(),
        },
        cause => pem_error(file, cause),
    })
}

fn read(file: &Path) -> Result<Vec<u8>, CertificateError> {
    fs::read(file).map_err(|source| CertificateError::Read {
        file: file.to_owned(),
        source,
    })
}

fn pem_error(file: &Path, cause: pem::Error) -> CertificateError {
    CertificateError::Pem {
        file: file.to_owned(),
        cause,
    }
}
