//! A listener's TLS configuration, which can be reloaded from its files while the listener runs.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_conf::ListenerTls;
use rustls::ServerConfig;

use super::error::CertificateError;
use super::load::load;

#[derive(Debug)]
pub struct ReloadableTls {
    /// The listener's TLS settings, including the paths of the certificate and key files.
    config: ListenerTls,
    /// Whether the listener speaks WebSocket, and so also offers HTTP/1.1 in ALPN.
    has_websocket: bool,
    /// The rustls configuration built from `config` and the contents of those files.
    current: Mutex<Arc<ServerConfig>>,
}

impl ReloadableTls {
    pub(crate) fn load(
        config: &ListenerTls,
        has_websocket: bool,
    ) -> Result<Self, CertificateError> {
        let current = Mutex::new(load(config, has_websocket)?);
        Ok(Self {
            config: config.clone(),
            has_websocket,
            current,
        })
    }

    /// The configuration for new connections. Existing connections keep the one they started with.
    pub fn current(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.lock())
    }

    /// Reads the files again. The result takes effect only when passed to [`Self::replace`], so the
    /// caller can check the files of all listeners before it changes any listener.
    pub fn load_from_files(&self) -> Result<Arc<ServerConfig>, CertificateError> {
        load(&self.config, self.has_websocket)
    }

    pub fn replace(&self, new_config: Arc<ServerConfig>) {
        *self.current.lock() = new_config;
    }
}
