//! The state of one MQTT listener that all broker threads share: its configuration, TLS
//! certificates and connection count.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use parking_lot::RwLock;
use quorate_conf::{ListenerKind, WebSocketConfig};
use quorate_mqtt::time::MonotonicTime;
use thiserror::Error;

use crate::addresses::AddressCounts;
use crate::layers::{LayersBuilder, RateLimiter};
use crate::tls::{CertificateError, ReloadableTls};

#[derive(Debug)]
pub struct Listener {
    pub config: quorate_conf::Listener,
    tls: Option<ReloadableTls>,
    /// This and `max_connections` can change, unlike their copies in `config`.
    websocket: Option<RwLock<Arc<WebSocketConfig>>>,
    max_connections: AtomicU32,
    connections: AtomicUsize,
    addresses: AddressCounts,
}

/// Why a listener could not be started or its certificates reloaded.
#[derive(Debug, Error)]
pub enum ListenerError {
    #[error("listener {name}: failed to bind {address}: {source}")]
    Bind {
        name: String,
        address: SocketAddr,
        source: io::Error,
    },
    #[error("listener {name}: {source}")]
    Certificates {
        name: String,
        source: Box<CertificateError>,
    },
}

impl ListenerError {
    pub fn certificates(config: &quorate_conf::Listener, source: CertificateError) -> Self {
        Self::Certificates {
            name: config.id.to_string(),
            source: Box::new(source),
        }
    }
}

impl Listener {
    pub fn new(config: quorate_conf::Listener) -> Result<Self, ListenerError> {
        let websocket = config.websocket.as_ref();
        let tls = config.tls.as_ref();
        // For a WebSocket listener, TLS also offers HTTP/1.1 through ALPN.
        let tls = tls.map(|tls| ReloadableTls::load(tls, websocket.is_some()));
        let tls = tls.transpose();
        let tls = tls.map_err(|error| ListenerError::certificates(&config, error))?;
        let addresses = AddressCounts::default();
        addresses.set_limit(config.common.max_connections_per_address);
        Ok(Self {
            addresses,
            websocket: websocket.map(|websocket| RwLock::new(Arc::new(websocket.clone()))),
            max_connections: AtomicU32::new(config.common.max_connections.get()),
            tls,
            connections: AtomicUsize::new(0),
            config,
        })
    }

    /// Applies the limits of `config` to new connections.
    pub fn set_limits(&self, config: &quorate_conf::Listener) {
        self.max_connections
            .store(config.common.max_connections.get(), Ordering::Relaxed);
        self.addresses
            .set_limit(config.common.max_connections_per_address);
        if let (Some(current), Some(new)) = (&self.websocket, &config.websocket) {
            *current.write() = Arc::new(new.clone());
        }
    }

    pub const fn tls(&self) -> Option<&ReloadableTls> {
        self.tls.as_ref()
    }

    /// Returns whether the broker's event loop has to handle TLS itself. QUIC has TLS built in and
    /// passes on plaintext.
    pub fn needs_tls_handshake(&self) -> bool {
        self.tls.is_some() && self.config.id.kind != ListenerKind::Quic
    }

    /// Returns the protocol layers and rate limits for a new connection.
    pub fn layers_builder(&self, now: MonotonicTime) -> LayersBuilder {
        let config = &self.config.common;
        let byte_rate = config
            .max_bytes_rate
            .and_then(|rate| NonZeroU64::new(rate.bytes()));
        let tls = self.tls.as_ref().filter(|_| self.needs_tls_handshake());
        LayersBuilder {
            has_proxy_protocol: config.proxy_protocol,
            tls: tls.map(ReloadableTls::current),
            websocket: self
                .websocket
                .as_ref()
                .map(|websocket| Arc::clone(&websocket.read())),
            rate_limiter: RateLimiter::new(byte_rate, config.max_messages_rate, now),
        }
    }

    pub const fn addresses(&self) -> &AddressCounts {
        &self.addresses
    }

    pub fn connection_count(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    pub fn is_full(&self) -> bool {
        let max = self.max_connections.load(Ordering::Relaxed) as usize;
        self.connections.load(Ordering::Relaxed) >= max
    }

    /// Counts a new connection. Returns `false`, without counting it, if `max_connections` is
    /// reached.
    pub fn try_add_connection(&self) -> bool {
        let max = self.max_connections.load(Ordering::Relaxed) as usize;
        let previous = self.connections.fetch_add(1, Ordering::Relaxed);
        if previous >= max {
            self.remove_connection();
        }
        previous < max
    }

    pub fn remove_connection(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }
}
