//! A throwaway certificate authority that issues server and client certificates for one test.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_broker::{ClientCertificates, TlsConfig, TlsVersion};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tempfile::TempDir;

/// Keeps `ca.pem`, `server.pem` and `server.key` in a temporary directory, deleted on drop.
pub(crate) struct TestCa {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

/// A client certificate chain and its private key.
pub(crate) struct ClientIdentity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl TestCa {
    /// Generates a CA and issues a first server certificate.
    pub(crate) fn generate() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        let ca = Self {
            dir: tempfile::tempdir().unwrap(),
            issuer: Issuer::new(params, key),
            certificate: certificate.der().clone(),
        };
        fs::write(ca.file_path("ca.pem"), certificate.pem()).unwrap();
        ca.issue_server_certificate();
        ca
    }

    /// Issues a new server certificate and key, overwriting `server.pem` and `server.key`.
    pub(crate) fn issue_server_certificate(&self) {
        let (chain, key) = self.issue("127.0.0.1");
        fs::write(self.file_path("server.pem"), chain).unwrap();
        fs::write(self.file_path("server.key"), key).unwrap();
    }

    pub(crate) fn issue_client_identity(&self, name: &str) -> ClientIdentity {
        let (chain, key) = self.issue(name);
        ClientIdentity {
            chain: CertificateDer::pem_slice_iter(chain.as_bytes())
                .map(Result::unwrap)
                .collect(),
            key: PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
        }
    }

    /// Returns a new certificate for `name` and its private key, both PEM-encoded. The CA signs it
    /// directly, so this one certificate is the whole chain.
    fn issue(&self, name: &str) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    pub(crate) fn file_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn server_config(&self) -> TlsConfig {
        TlsConfig {
            cert: self.file_path("server.pem"),
            key: self.file_path("server.key"),
            min_version: TlsVersion::V1_2,
            client_certificates: ClientCertificates::NotRequested,
        }
    }

    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        self.client_config_with(rustls::DEFAULT_VERSIONS, None, &[])
    }

    /// Returns a TLS client configuration that trusts this CA.
    pub(crate) fn client_config_with(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        identity: Option<ClientIdentity>,
        alpn: &[&str],
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(versions)
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match identity {
            Some(ClientIdentity { chain, key }) => {
                builder.with_client_auth_cert(chain, key).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        Arc::new(config)
    }
}
