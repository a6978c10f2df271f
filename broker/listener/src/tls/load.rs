//! Builds a listener's rustls server configuration from its PEM files.

use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_conf::{ListenerTls, TlsVersion, Verify};
use ring::hmac;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::Ticketer;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{InconsistentKeys, ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::authorities::Authorities;
use super::client_hello::RECORD_HEADER_BYTES;
use super::error::{CertificateError, CrlError};
use super::expiry::Expiry;
use super::revocation::Revocations;
use super::verifier::ClientVerifier;

/// The ALPN protocol that browsers offer for a WebSocket upgrade.
const ALPN_WEBSOCKET: &[u8] = b"http/1.1";

const TLS_1_2_AND_1_3: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];
const TLS_1_3_ONLY: &[&SupportedProtocolVersion] = &[&TLS13];

/// The contents of a listener's files, checked but not yet in force.
#[derive(Debug)]
pub struct LoadedTls {
    pub(super) server: Arc<ServerConfig>,
    /// The private key, for deriving secrets.
    pub(super) secret: Arc<hmac::Key>,
    pub(super) authorities: Arc<Authorities>,
    pub(super) requires_certificate: bool,
    pub(super) revocations: Revocations,
    /// What expires first in each file, by the key that names the file.
    pub(super) expiries: Vec<(&'static str, Expiry)>,
}

/// Reads a listener's files. `has_websocket` adds HTTP/1.1 to the ALPN protocols. Handshakes check
/// the revocations that are `in_force` at the time.
pub(super) fn load(
    config: &ListenerTls,
    has_websocket: bool,
    in_force: &Arc<RwLock<Revocations>>,
    clock: &Arc<dyn TimeProvider>,
) -> Result<LoadedTls, CertificateError> {
    let chain = read_certificates(&config.cert)?;
    let key = read_private_key(&config.key)?;
    let secret = Arc::new(hmac::Key::new(hmac::HMAC_SHA256, key.secret_der()));
    let cas = if config.verify == Verify::None {
        Vec::new()
    } else {
        read_certificates(client_ca_file(config))?
    };
    let mut expiries = Vec::new();
    expiries.extend(Expiry::earliest(&chain).map(|expiry| ("cert", expiry)));
    expiries.extend(Expiry::earliest(&cas).map(|expiry| ("client_ca", expiry)));
    let provider = quorate_outbound::provider();
    let versions = match config.min_version {
        TlsVersion::V1_2 => TLS_1_2_AND_1_3,
        TlsVersion::V1_3 => TLS_1_3_ONLY,
    };
    let builder = ServerConfig::builder_with_details(Arc::clone(&provider), Arc::clone(clock))
        .with_protocol_versions(versions)?;
    let authorities = Authorities::new(&cas, provider.signature_verification_algorithms);
    let authorities = Arc::new(authorities.map_err(|error| invalid_ca(config, &error))?);
    let verifies_clients = config.verify != Verify::None;
    let builder = if verifies_clients {
        let verifier = client_verifier(config, &authorities, Arc::clone(&provider), in_force)?;
        builder.with_client_cert_verifier(Arc::new(verifier))
    } else {
        builder.with_no_client_auth()
    };
    let certified =
        certified_key(chain, key, &provider).map_err(|cause| key_pair_error(config, cause))?;
    let mut tls = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    tls.max_fragment_size = Some(config.max_record_size.bytes() as usize + RECORD_HEADER_BYTES);
    tls.alpn_protocols = config
        .alpn
        .iter()
        .map(|name| name.as_bytes().to_vec())
        .collect();
    // Without any names, rustls ignores those of the client.
    if has_websocket && !config.alpn.is_empty() {
        tls.alpn_protocols.push(ALPN_WEBSOCKET.to_vec());
    }
    // Keep no server-side session cache, so sessions can be resumed only with tickets.
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    if verifies_clients {
        // Disable resumption: a client that resumes a session does not present its certificate
        // again, so an expired, revoked or untrusted certificate would keep working for hours.
        tls.send_tls13_tickets = 0;
    } else {
        // Session tickets halve the handshake work when many clients reconnect at once, and need no
        // per-session state on the server.
        tls.ticketer = Ticketer::new()?;
    }
    let (revocations, next_update) = match &config.crl {
        Some(file) => read_revocations(file, &cas)?,
        None => (Revocations::default(), None),
    };
    expiries.extend(next_update.map(|expiry| ("crl", expiry)));
    Ok(LoadedTls {
        server: Arc::new(tls),
        secret,
        authorities,
        requires_certificate: config.verify == Verify::Required,
        revocations,
        expiries,
    })
}

/// Unlike the check of rustls, this accepts a certificate of X.509 version 1, which is what
/// mosquitto's manual produces. Whether to trust it is up to the client.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let key = provider.key_provider.load_private_key(key)?;
    let certified = CertifiedKey::new(chain, key);
    let (_, certificate) = x509_parser::parse_x509_certificate(certified.end_entity_cert()?)
        .map_err(|_| rustls::CertificateError::BadEncoding)?;
    if let Some(public_key) = certified.key.public_key()
        && public_key.as_ref() != certificate.public_key().raw
    {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(certified)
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

fn client_ca_file(config: &ListenerTls) -> &Path {
    // Validation guarantees a CA. Without one, fail on the empty path instead of admitting anyone.
    config.client_ca.as_deref().unwrap_or(Path::new(""))
}

fn invalid_ca(config: &ListenerTls, cause: &dyn Display) -> CertificateError {
    CertificateError::InvalidCa {
        file: client_ca_file(config).to_owned(),
        cause: cause.to_string(),
    }
}

fn client_verifier(
    config: &ListenerTls,
    authorities: &Arc<Authorities>,
    provider: Arc<CryptoProvider>,
    revocations: &Arc<RwLock<Revocations>>,
) -> Result<ClientVerifier, CertificateError> {
    let roots = Arc::clone(&authorities.roots);
    let builder = WebPkiClientVerifier::builder_with_provider(roots, provider);
    let builder = match config.verify {
        Verify::Optional => builder.allow_unauthenticated(),
        Verify::None | Verify::Required => builder,
    };
    let inner = builder
        .build()
        .map_err(|error| invalid_ca(config, &error))?;
    Ok(ClientVerifier {
        inner,
        authorities: Arc::clone(authorities),
        allows_v1: config.allow_v1_certificates,
        revocations: Arc::clone(revocations),
    })
}

fn read_revocations(
    file: &Path,
    cas: &[CertificateDer<'_>],
) -> Result<(Revocations, Option<Expiry>), CertificateError> {
    let bytes = read(file)?;
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
    let mut lists = lists.map_err(|_| CertificateError::InvalidCrl {
        file: file.to_owned(),
        cause: CrlError::Malformed,
    })?;
    if lists.is_empty() {
        // Without PEM sections, the file must be one list in DER.
        lists.push(CertificateRevocationListDer::from(bytes));
    }
    Revocations::from_lists(&lists, cas).map_err(|cause| CertificateError::InvalidCrl {
        file: file.to_owned(),
        cause,
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_certificate_may_have_version_1() {
        const VERSION_3: [u8; 5] = [0xa0, 3, 2, 1, 2];
        let generated = rcgen::generate_simple_self_signed([]).unwrap();
        let mut certificate = generated.cert.der().to_vec();
        let field = certificate.windows(5).position(|bytes| bytes == VERSION_3);
        certificate[field.unwrap() + 4] = 0;
        let key = PrivateKeyDer::Pkcs8(generated.signing_key.serialize_der().into());
        certified_key(vec![certificate.into()], key, &quorate_outbound::provider()).unwrap();
    }
}
