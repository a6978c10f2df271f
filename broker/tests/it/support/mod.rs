//! Shared support for the broker's integration tests.
//!
//! `TestBroker` runs a real broker on a free loopback port, backed by an in-memory cluster. The
//! submodules provide:
//!
//! - `client`: a blocking MQTT client that sends exactly the packets a test gives it.
//! - `connector`, `web_socket`, `quic`: the client side of each listener transport.
//! - `local_control_plane`: an in-memory stand-in for the replicated cluster state.
//! - `local_log`: an in-memory stand-in for the log of messages for persistent sessions.
//! - `test_ca`, `users`, `scram_client`: certificates, user files and SCRAM authentication.

#![allow(dead_code, unused_imports)]

mod client;
mod connector;
mod local_control_plane;
mod local_log;
mod quic;
pub(crate) mod scram_client;
mod test_ca;
pub(crate) mod users;
mod web_socket;

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) use client::{Client, ReceivedPacket, message, to_packet_id};
pub(crate) use connector::{
    Connector, TEST_TIMEOUT, WEBSOCKET_PATH, connect, proxy_v1_header, websocket_config, wrap_tls,
};
pub(crate) use local_control_plane::LocalControlPlane;
pub(crate) use quic::{QuicClient, QuicStream};
use quorate_broker::{
    AuthenticationConfig, Broker, BrokerConfig, ListenerConfig, ListenerTransport, SharedStrategy,
};
use quorate_model::retained::RetainedQuota;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
pub(crate) use test_ca::TestCa;
pub(crate) use web_socket::WebSocket;

pub(crate) const VERSIONS: [Version; 3] = [Version::V3_1, Version::V3_1_1, Version::V5];

/// A timeout to configure in the broker: short enough for a test to wait for, but long enough for a
/// round trip to finish first.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(SHORT_TIMEOUT_S as u64);
pub(crate) const SHORT_TIMEOUT_S: u32 = 3;

/// Polls `condition` until it holds. Panics after [`TEST_TIMEOUT`].
#[track_caller]
pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting for a condition"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A running broker that is drained (shut down gracefully) when dropped.
pub(crate) struct TestBroker {
    /// `None` once drained.
    broker: Option<Broker>,
    /// The broker's interface to the cluster, through which tests delay or fail commits.
    pub(crate) control_plane: Arc<LocalControlPlane>,
    /// The address of the first listener.
    pub(crate) address: SocketAddr,
}

impl TestBroker {
    pub(crate) fn start() -> Self {
        Self::with_limits(Limits::default())
    }

    pub(crate) fn with_limits(limits: Limits) -> Self {
        Self::with_config(|config| config.limits = limits)
    }

    pub(crate) fn with_listeners(listeners: Vec<ListenerConfig>) -> Self {
        Self::with_config(|config| config.listeners = listeners)
    }

    pub(crate) fn with_authentication(authentication: AuthenticationConfig) -> Self {
        Self::with_config(|config| config.authentication = authentication)
    }

    /// Starts a broker with the default test configuration, as modified by `configure`.
    pub(crate) fn with_config(configure: impl FnOnce(&mut BrokerConfig)) -> Self {
        let mut config = Self::default_config();
        configure(&mut config);
        let control_plane = Arc::new(LocalControlPlane::new());
        let broker = Broker::start(config, control_plane.clone()).unwrap();
        let address = broker.addresses()[0];
        Self {
            broker: Some(broker),
            control_plane,
            address,
        }
    }

    pub(crate) fn default_config() -> BrokerConfig {
        // Several concurrent tests open hundreds of sockets each.
        quorate_faults::files::raise_open_file_limit().unwrap();
        BrokerConfig {
            listeners: vec![listener(ListenerTransport::TCP)],
            authentication: AuthenticationConfig::default(),
            limits: Limits::default(),
            max_partial_packet_bytes: 1 << 30,
            max_sessions: 1_000,
            retained_quota: RetainedQuota::UNLIMITED,
            // How a shared subscription picks the member that receives a message.
            shared_strategy: SharedStrategy::RoundRobin,
            // QoS 0 messages are not stored for persistent sessions.
            keep_qos_0: false,
            threads: 3,
            server_reference: None,
            hash_seed: 7,
            drain_timeout: Duration::from_secs(5),
            // No deliberate bug is enabled.
        }
    }

    /// Shuts the broker down gracefully, disconnecting its clients.
    pub(crate) fn drain(&mut self) {
        self.broker.take().unwrap().drain().unwrap();
    }

    pub(crate) fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    /// Connects a clean-session client to the first listener through `connector`.
    pub(crate) fn client_via(&self, connector: &Connector, version: Version, id: &str) -> Client {
        let mut client = Client::from_stream(connector.open(self.address), version);
        client.connect(&Connect::new(version, id));
        client
    }

    /// Opens a TCP connection to the first listener without sending CONNECT.
    pub(crate) fn open_socket(&self, version: Version) -> Client {
        Client::open(self.address, version)
    }

    /// Connects a client with a clean session.
    pub(crate) fn client(&self, version: Version, id: &str) -> Client {
        self.connect(&Connect::new(version, id))
    }

    /// Connects a client with the given CONNECT packet and expects it to be accepted.
    pub(crate) fn connect(&self, connect: &Connect<'_>) -> Client {
        let mut client = self.open_socket(connect.version);
        client.connect(connect);
        client
    }
}

/// Returns the configuration of a listener on a free loopback port, without rate limits.
pub(crate) fn listener(transport: ListenerTransport) -> ListenerConfig {
    ListenerConfig {
        name: "some.name".to_owned(),
        bind: ([127, 0, 0, 1], 0).into(),
        max_connections: 10_000,
        max_connect_rate: None,
        // Longer than any test waits, so this timeout is never mistaken for an expected close.
        first_packet_timeout: TEST_TIMEOUT * 3,
        max_bytes_rate: None,
        max_messages_rate: None,
        transport,
    }
}

impl Drop for TestBroker {
    fn drop(&mut self) {
        let Some(broker) = self.broker.take() else {
            return;
        };
        if !std::thread::panicking() {
            return broker.drain().unwrap();
        }
        // The broker may have panicked too, and a second panic here would hide the first.
        let _ = catch_unwind(AssertUnwindSafe(|| broker.drain()));
    }
}
