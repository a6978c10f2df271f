//! The TLS configuration of the admin API's server.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

#[derive(Debug, Error)]
pub enum TlsError {
    #[error("cannot read {}: {source}", path.display())]
    Unreadable {
        path: PathBuf,
        source: std::io::Error,
    },
    /// Omits the parser's error, which may quote a line of a private key.
    #[error("{} contains no valid {expected} in PEM format", path.display())]
    Malformed {
        path: PathBuf,
        expected: &'static str,
    },
    #[error("unusable certificate or key: {0}")]
    Unusable(#[from] rustls::Error),
}

/// The server's certificate. Clones share it.
#[derive(Clone)]
pub struct ServerTls {
    cert: PathBuf,
    key: PathBuf,
    current: watch::Sender<Loaded>,
}

struct Loaded {
    config: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
}

impl ServerTls {
    pub fn load(cert: &Path, key: &Path) -> Result<Self, TlsError> {
        Ok(Self {
            current: watch::Sender::new(load_files(cert, key)?),
            cert: cert.to_owned(),
            key: key.to_owned(),
        })
    }

    /// Checks the files every `interval` and reloads them after a change. Only new connections are
    /// affected.
    pub async fn reload_on_change(self, interval: Duration) -> ! {
        let mut previous = None;
        loop {
            let contents = Some([&self.cert, &self.key].map(|path| std::fs::read(path).ok()));
            // The first round also reloads, in case the files have changed since `load`.
            if contents != previous {
                match load_files(&self.cert, &self.key) {
                    Ok(loaded) => {
                        self.current.send_replace(loaded);
                        tracing::info!(cert = %self.cert.display(), "loaded admin certificate");
                    }
                    // The files may be replaced one by one; the next change triggers a retry.
                    Err(error) => {
                        tracing::warn!(%error, "cannot reload admin.cert; keeping the old one");
                    }
                }
                previous = contents;
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// The certificates that new connections are shown.
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.current.borrow().chain.clone()
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(Arc::clone(&self.current.borrow().config))
    }
}

fn load_files(cert: &Path, key: &Path) -> Result<Loaded, TlsError> {
    let chain = read_certificates(cert)?;
    let private_key = PrivateKeyDer::from_pem_file(key);
    let private_key = private_key.map_err(|error| pem_error(error, key, "private key"))?;
    let config = ServerConfig::builder_with_provider(quorate_outbound::provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain.clone(), private_key)?;
    let config = Arc::new(config);
    Ok(Loaded { config, chain })
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates: Result<Vec<_>, pem::Error> =
        CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    let error = match certificates {
        Ok(certificates) if !certificates.is_empty() => return Ok(certificates),
        Ok(_) => pem::Error::NoItemsFound,
        Err(error) => error,
    };
    Err(pem_error(error, path, "certificate"))
}

fn pem_error(error: pem::Error, path: &Path, expected: &'static str) -> TlsError {
    let path = path.to_owned();
    match error {
        pem::Error::Io(source) => TlsError::Unreadable { path, source },
        _ => TlsError::Malformed { path, expected },
    }
}
