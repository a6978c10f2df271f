//! Builds the TLS configuration of a connector. No error quotes a PEM file, which may hold a key.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use super::{InvalidSetting, Settings, TLS_CA, TLS_CERT, TLS_KEY};

static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

pub(crate) fn client_config(settings: &Settings) -> Result<ClientConfig, InvalidSetting> {
    let roots = match settings.get(TLS_CA) {
        Some(pem) => {
            parse_roots(pem).ok_or_else(|| TLS_CA.invalid("expected certificates in PEM format"))?
        }
        None => Arc::clone(&SYSTEM_ROOTS),
    };
    let builder = ClientConfig::builder_with_provider(quorate_outbound::provider())
        .with_safe_default_protocol_versions()
        .map_err(InvalidSetting::new)?
        .with_root_certificates(roots);
    let (chain, key) = match (settings.get(TLS_CERT), settings.get(TLS_KEY)) {
        (None, None) => return Ok(builder.with_no_client_auth()),
        (Some(chain), Some(key)) => (chain, key),
        _ => {
            return Err(InvalidSetting::new(
                "give both `tls_cert` and `tls_key`, or neither",
            ));
        }
    };
    let chain = parse_certificates(chain)
        .ok_or_else(|| TLS_CERT.invalid("expected certificates in PEM format"))?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes());
    let key = key.map_err(|_| TLS_KEY.invalid("expected an unencrypted key in PEM format"))?;
    builder
        .with_client_auth_cert(chain, key)
        .map_err(|error| TLS_KEY.invalid(error))
}

fn parse_roots(pem: &str) -> Option<Arc<RootCertStore>> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_certificates(pem)? {
        roots.add(certificate).ok()?;
    }
    Some(Arc::new(roots))
}

fn parse_certificates(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    parsed.ok().filter(|certificates| !certificates.is_empty())
}

/// Makes the connection encrypted, but not authenticated.
pub(crate) fn accept_any_certificate(config: &mut ClientConfig) {
    let algorithms = quorate_outbound::provider().signature_verification_algorithms;
    config
        .dangerous()
        .set_certificate_verifier(Arc::new(AnyCertificate(algorithms)));
}

#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
