//! Tests of TLS and WebSocket handshakes that stall, never end, or arrive in thousands. The node
//! must stay within its memory limit and keep serving other clients.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::target_node::{BASE_GROWTH_MB, TargetNode, cap_connections, loopback};
use crate::support::ca::TestCa;
use crate::support::client::{Client, tcp_connect};
use crate::support::load::quick_or_full;
use crate::support::ports::free_port;

const THREADS: usize = 4;
const UPGRADE_REQUEST: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n\
    Connection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";

/// A node under test with TLS, WebSocket and secure WebSocket listeners.
struct Fixture {
    target: TargetNode,
    tls: SocketAddr,
    ws: SocketAddr,
    wss: SocketAddr,
    tls_config: Arc<ClientConfig>,
    _ca: TestCa,
}

impl Fixture {
    /// Starts the node with `first_packet_timeout` set on every listener. This is the time that a
    /// client has to complete its handshakes and send CONNECT.
    fn start(first_packet_timeout: &str) -> Self {
        let ca = TestCa::generate();
        let [tls, ws, wss] = [(); 3].map(|()| loopback(free_port()));
        let mut settings = vec![format!(
            "listeners.tcp.default.first_packet_timeout={first_packet_timeout}"
        )];
        for (kind, address) in [("tls", tls), ("ws", ws), ("wss", wss)] {
            settings.push(format!("listeners.{kind}.default.bind={address}"));
            settings.push(format!(
                "listeners.{kind}.default.first_packet_timeout={first_packet_timeout}"
            ));
            if kind != "ws" {
                settings.extend(ca.listener_settings(&format!("{kind}.default")));
            }
        }
        let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
        let mut fixture = Self {
            target: TargetNode::start(&settings),
            tls,
            ws,
            wss,
            tls_config: ca.client_config(),
            _ca: ca,
        };
        fixture.assert_serves();
        fixture.target.reset_baseline();
        fixture
    }

    /// Asserts that well-behaved clients are served on every listener.
    fn assert_serves(&mut self) {
        self.target.assert_serves();
        let stream = self.tls_connect(self.tls).unwrap();
        let mut client = Client::from_stream(Box::new(stream), Version::V5);
        client.connect(&Connect::new(Version::V5, "by-tls"));
        assert_upgrades(tcp_connect(self.ws));
        assert_upgrades(self.tls_connect(self.wss).unwrap());
    }

    /// Connects and completes the client side of a TLS handshake.
    fn tls_connect(
        &self,
        address: SocketAddr,
    ) -> std::io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let mut stream =
            StreamOwned::new(new_tls_connection(&self.tls_config), tcp_connect(address));
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        Ok(stream)
    }

    /// Opens connections that send `initial_bytes` and then stall, and checks that the node closes
    /// them and grows by less than `limit_mb`.
    fn check_stalled(mut self, address: SocketAddr, initial_bytes: &[u8], limit_mb: u64) {
        let streams: Vec<TcpStream> = (0..cap_connections(quick_or_full(200, 1_000)))
            .map(|_| {
                let mut stream = tcp_connect(address);
                stream.write_all(initial_bytes).unwrap();
                stream
            })
            .collect();
        self.assert_serves();
        // The clients keep their sockets open, so only the node's timeout can close the
        // connections.
        self.target.wait_connections_closed();
        self.assert_serves();
        self.target.assert_growth_below(limit_mb);
        drop(streams);
    }
}

fn assert_upgrades(mut stream: impl Read + Write) {
    stream.write_all(UPGRADE_REQUEST).unwrap();
    let mut response = [0; 12];
    stream.read_exact(&mut response).unwrap();
    assert_eq!(&response, b"HTTP/1.1 101");
}

fn new_tls_connection(config: &Arc<ClientConfig>) -> ClientConnection {
    let server_name = ServerName::try_from("127.0.0.1").unwrap();
    ClientConnection::new(Arc::clone(config), server_name).unwrap()
}

fn client_hello(config: &Arc<ClientConfig>) -> Vec<u8> {
    let mut hello = Vec::new();
    new_tls_connection(config).write_tls(&mut hello).unwrap();
    hello
}

#[test]
fn partial_client_hello_times_out() {
    let fixture = Fixture::start("4s");
    let hello = client_hello(&fixture.tls_config);
    let address = fixture.tls;
    let half = &hello[..hello.len() / 2];
    fixture.check_stalled(address, half, BASE_GROWTH_MB + 16);
}

/// The node has sent its ServerHello, so it holds the full handshake state while it waits.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn handshake_stalled_after_client_hello_times_out() {
    let fixture = Fixture::start("8s");
    let hello = client_hello(&fixture.tls_config);
    let address = fixture.tls;
    fixture.check_stalled(address, &hello, BASE_GROWTH_MB + 48);
}

#[test]
fn partial_websocket_upgrade_times_out() {
    let fixture = Fixture::start("4s");
    let address = fixture.ws;
    let half = &UPGRADE_REQUEST[..UPGRADE_REQUEST.len() / 2];
    fixture.check_stalled(address, half, BASE_GROWTH_MB);
}

/// The node rejects 4 MB of HTTP headers. It then briefly reads and discards further input, so that
/// the error response reaches the client.
#[test]
fn endless_http_headers_are_rejected() {
    let mut fixture = Fixture::start("4s");
    let header_lines = "X-Endless: and on\r\n".repeat(1_000);
    for _ in 0..quick_or_full(10, 50) {
        let mut stream = tcp_connect(fixture.ws);
        // Leave out the blank line that would end the headers.
        let _ = stream.write_all(&UPGRADE_REQUEST[..UPGRADE_REQUEST.len() - 2]);
        let _ = (0..200).all(|_| stream.write_all(header_lines.as_bytes()).is_ok());
        let mut response = Vec::new();
        // The node may reset the connection while headers are still in transit.
        if stream.read_to_end(&mut response).is_ok() {
            assert!(response.starts_with(b"HTTP/1.1 4"), "{response:?}");
        }
    }
    fixture.assert_serves();
    fixture.target.wait_connections_closed();
    fixture.target.assert_growth_below(BASE_GROWTH_MB);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn thousands_of_tls_handshakes_use_bounded_memory() {
    let mut fixture = Fixture::start("8s");
    let shared_fixture = &fixture;
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let address = [fixture.tls, fixture.wss][thread % 2];
            scope.spawn(move || {
                for _ in 0..quick_or_full(300, 3_000) / THREADS {
                    drop(shared_fixture.tls_connect(address).unwrap());
                }
            });
        }
    });
    fixture.assert_serves();
    fixture.target.wait_connections_closed();
    fixture.target.assert_growth_below(BASE_GROWTH_MB);
}
