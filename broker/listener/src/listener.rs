//! The state of one MQTT listener that all broker threads share: its configuration, TLS
//! certificates and connection count.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use quorate_conf::{ListenerKind, Verify};
use quorate_model::ids::Timestamp;
use quorate_mqtt::time::MonotonicTime;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls_pki_types::UnixTime;
use thiserror::Error;

use crate::addresses::AddressCounts;
use crate::churn::Churn;
use crate::layers::{Layers, LayersBuilder, RateLimiter};
use crate::tls::{CertificateError, ReloadableTls};

/// Even the smallest listener has room for a slow login beside a larger address, which is shed first.
const MIN_LOGIN_RESERVE: usize = 4;

/// The room that a limit on connections keeps for those that have yet to log in. Without it, a full
/// node could not tell whose connection it refuses.
pub fn login_reserve(limit: usize) -> usize {
    (limit / 16).min(256)
}

#[derive(Debug)]
pub struct Listener {
    /// Replaced as a whole, so every key that is read from here can change. The ID cannot.
    config: RwLock<Arc<quorate_conf::Listener>>,
    tls: Option<ReloadableTls>,
    connections: AtomicUsize,
    addresses: AddressCounts,
    churn: Churn,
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

struct Clock<F>(F);

impl<F: Fn() -> Timestamp + Send + Sync> TimeProvider for Clock<F> {
    fn current_time(&self) -> Option<UnixTime> {
        let since_epoch = Duration::from_millis((self.0)().get());
        Some(UnixTime::since_unix_epoch(since_epoch))
    }
}

impl<F> fmt::Debug for Clock<F> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Clock")
    }
}

impl Listener {
    /// Checks certificates by this machine's clock.
    pub fn new(config: quorate_conf::Listener) -> Result<Self, ListenerError> {
        Self::load(config, Arc::new(DefaultTimeProvider))
    }

    /// Checks certificates by `time_of_day`.
    pub fn with_clock(
        config: quorate_conf::Listener,
        time_of_day: impl Fn() -> Timestamp + Send + Sync + 'static,
    ) -> Result<Self, ListenerError> {
        Self::load(config, Arc::new(Clock(time_of_day)))
    }

    fn load(
        config: quorate_conf::Listener,
        clock: Arc<dyn TimeProvider>,
    ) -> Result<Self, ListenerError> {
        let websocket = config.websocket.as_ref();
        let tls = config.tls.as_ref();
        // For a WebSocket listener, TLS also offers HTTP/1.1 through ALPN.
        let tls = tls.map(|tls| ReloadableTls::load(tls, websocket.is_some(), clock));
        let tls = tls.transpose();
        let tls = tls.map_err(|error| ListenerError::certificates(&config, error))?;
        let addresses = AddressCounts::default();
        addresses.set_limit(config.common.max_connections_per_address);
        Ok(Self {
            addresses,
            churn: Churn::default(),
            tls,
            connections: AtomicUsize::new(0),
            config: RwLock::new(Arc::new(config)),
        })
    }

    /// The settings in force. This takes a lock, so it is not for code that runs for each message.
    pub fn config(&self) -> Arc<quorate_conf::Listener> {
        Arc::clone(&self.config.read())
    }

    /// Applies `config` to new connections, apart from what [`ReloadableTls::replace`] does.
    pub fn set_config(&self, config: quorate_conf::Listener) {
        assert_eq!(config.id, self.config().id, "a listener keeps its ID");
        self.addresses
            .set_limit(config.common.max_connections_per_address);
        *self.config.write() = Arc::new(config);
    }

    pub const fn tls(&self) -> Option<&ReloadableTls> {
        self.tls.as_ref()
    }

    /// Returns whether the broker's event loop has to handle TLS itself. QUIC has TLS built in and
    /// passes on plaintext.
    pub fn needs_tls_handshake(&self) -> bool {
        self.tls.is_some() && self.config().id.kind != ListenerKind::Quic
    }

    /// Whether TLS handshakes ask for the client's certificate.
    pub fn verifies_clients(&self) -> bool {
        let config = self.config();
        let tls = config.tls.as_ref();
        tls.is_some_and(|tls| tls.verify != Verify::None)
    }

    /// Returns the protocol layers and rate limits for a new connection.
    pub fn layers_builder(&self, now: MonotonicTime) -> LayersBuilder {
        let config = self.config();
        let tls = self.tls.as_ref().filter(|_| self.needs_tls_handshake());
        LayersBuilder {
            has_proxy_protocol: config.common.proxy_protocol,
            tls: tls.map(ReloadableTls::current),
            websocket: config.websocket.clone().map(Arc::new),
            rate_limiter: rate_limiter(&config, now),
        }
    }

    /// Gives an open connection the present rate limits. Must not be called during a read.
    pub fn update_rate_limits(&self, layers: &mut Option<Box<Layers>>, now: MonotonicTime) {
        let rate_limiter = rate_limiter(&self.config(), now);
        if layers.is_some() || rate_limiter.is_some() {
            layers.get_or_insert_default().set_rate_limits(rate_limiter);
        }
    }

    pub const fn addresses(&self) -> &AddressCounts {
        &self.addresses
    }

    pub const fn churn(&self) -> &Churn {
        &self.churn
    }

    pub fn connection_count(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// How many clients may be logged in.
    pub fn max_clients(&self) -> usize {
        self.config.read().common.max_connections.get() as usize
    }

    /// How many connections may be open, including those that have yet to log in.
    pub fn max_open(&self) -> usize {
        let max_clients = self.max_clients();
        max_clients.saturating_add(login_reserve(max_clients).max(MIN_LOGIN_RESERVE))
    }

    pub fn is_full(&self) -> bool {
        self.connection_count() >= self.max_open()
    }

    /// Counts a new connection. Returns `false`, without counting it, if the listener is full.
    pub fn try_add_connection(&self) -> bool {
        let max = self.max_open();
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

fn rate_limiter(config: &quorate_conf::Listener, now: MonotonicTime) -> Option<RateLimiter> {
    let byte_rate = config.common.max_bytes_rate;
    let byte_rate = byte_rate.and_then(|rate| NonZeroU64::new(rate.bytes()));
    RateLimiter::new(byte_rate, config.common.max_messages_rate, now)
}
