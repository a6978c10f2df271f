//! Tests of MQTT over QUIC, using a quinn client.
//!
//! A client's first stream is its control stream, which carries CONNECT. Further streams are data
//! streams, which carry publishes and subscriptions.
//!
//! - `single_stream`: the TLS handshake, and clients that use only the control stream.
//! - `multi_stream`: clients that also use data streams.
//! - `closing`: closing connections and streams.
//! - `limits`: timeouts, and limits on connections, streams, rates and memory.
//! - `protocol_errors`: packets that are invalid on a data stream.

mod closing;
mod limits;
mod multi_stream;
mod protocol_errors;
mod single_stream;

use quinn::TransportConfig;
use quorate_broker::BrokerConfig;
use quorate_conf::ListenerConfig;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use crate::support::{
    Client, QuicClient, QuicStream, TestBroker, TestCa, connect_client, quic_listener,
    server_config, tcp_listener,
};

/// A broker with a QUIC listener and a TCP listener, and the CA that issued its certificate.
struct QuicFixture {
    ca: TestCa,
    broker: TestBroker,
}

impl QuicFixture {
    fn start() -> Self {
        Self::with_listener_config(|_| {})
    }

    fn with_listener_config(configure: impl FnOnce(&mut ListenerConfig)) -> Self {
        let ca = TestCa::generate();
        let mut listener = quic_listener(server_config(&ca));
        configure(&mut listener.common);
        Self {
            broker: TestBroker::with_listeners(vec![listener, tcp_listener()]),
            ca,
        }
    }

    /// The broker's certificate is the one that `ca` has issued last.
    fn with_config(ca: TestCa, configure: impl FnOnce(&mut BrokerConfig)) -> Self {
        let broker = TestBroker::with_config(|config| {
            config.listeners = vec![quic_listener(server_config(&ca)), tcp_listener()];
            configure(config);
        });
        Self { ca, broker }
    }

    fn try_open(&self, alpn: &[&str], transport: TransportConfig) -> Result<QuicClient, String> {
        let tls = self
            .ca
            .client_config_with(&[&rustls::version::TLS13], None, alpn);
        // `address` belongs to the first listener, which is the QUIC one.
        QuicClient::open(self.broker.address, &tls, transport)
    }

    fn open(&self) -> QuicClient {
        self.try_open(&["mqtt"], TransportConfig::default())
            .unwrap()
    }

    /// Connects an MQTT client. Returns the QUIC connection and its control stream.
    fn client(&self, version: Version, id: &str) -> (QuicClient, Client) {
        let connection = self.open();
        let control = connection.connect(&Connect::new(version, id));
        (connection, control)
    }

    /// Connects an MQTT 5 client through the TCP listener.
    fn tcp_client(&self, id: &str) -> Client {
        connect_client(self.broker.broker().addresses()[1], id)
    }

    /// Connects a TCP client that receives every message at QoS 0.
    fn watcher(&self) -> Client {
        let mut watcher = self.tcp_client("watcher");
        watcher.subscribe_to("#", QoS::AtMostOnce);
        watcher
    }
}

/// Opens a stream. Returns a handle with which to close it, and an MQTT 5 client on it.
fn open_stream(connection: &QuicClient) -> (QuicStream, Client) {
    let stream = connection.open_stream();
    let client = Client::from_stream(Box::new(stream.clone()), Version::V5);
    (stream, client)
}
