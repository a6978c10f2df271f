//! Opens client connections over each TCP-based listener transport: any combination of PROXY
//! protocol, TLS and WebSocket.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use quorate_conf::{
    ByteSize, HumanDuration, Listener, ListenerKind, ListenerTls, TlsVersion, WebSocketConfig,
};
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
use quorate_test_support::ca::TestCa;
use quorate_test_support::client::{Client, Stream, tcp_connect};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::web_socket::WebSocket;

/// How long a test waits for something that should happen. Only a failing test reaches it.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const WEBSOCKET_PATH: &str = "/mqtt";

/// The protocol layers that a client stacks on top of TCP, outermost first.
#[derive(Clone, Default)]
pub(crate) struct Connector {
    pub(crate) proxy_header: Option<Vec<u8>>,
    pub(crate) tls: Option<Arc<ClientConfig>>,
    pub(crate) has_websocket: bool,
    /// Whether to write to the socket one byte at a time.
    pub(crate) byte_by_byte: bool,
}

impl Connector {
    /// Returns every combination of layers, each with the matching listener. The first
    /// four use no PROXY header. `ca` is the certificate authority that provides the TLS
    /// configurations of both sides.
    pub(crate) fn all(ca: &TestCa) -> Vec<(Listener, Self)> {
        let mut combinations = Vec::new();
        for proxy_header in [None, Some(proxy_v1_header()), Some(proxy_v2_header())] {
            for (has_tls, has_websocket) in
                [(false, false), (true, false), (false, true), (true, true)]
            {
                let tls = has_tls.then(|| server_config(ca));
                let mut listener = stream_listener(tls, has_websocket.then(websocket_config));
                listener.common.proxy_protocol = proxy_header.is_some();
                let connector = Self {
                    proxy_header: proxy_header.clone(),
                    tls: has_tls.then(|| ca.client_config()),
                    has_websocket,
                    byte_by_byte: false,
                };
                combinations.push((listener, connector));
            }
        }
        combinations
    }

    /// Connects an MQTT 5 client with a clean session.
    pub(crate) fn client(&self, address: SocketAddr, id: &str) -> Client {
        self.connect(address, &Connect::new(Version::V5, id))
    }

    pub(crate) fn connect(&self, address: SocketAddr, connect: &Connect<'_>) -> Client {
        let mut client = Client::from_stream(self.open(address), connect.version);
        client.connect(connect);
        client
    }

    pub(crate) fn open(&self, address: SocketAddr) -> Box<dyn Stream> {
        let mut socket = Socket {
            stream: connect(address),
            byte_by_byte: self.byte_by_byte,
        };
        if let Some(proxy_header) = &self.proxy_header {
            socket.write_all(proxy_header).unwrap();
        }
        match (&self.tls, self.has_websocket) {
            (None, false) => Box::new(socket),
            (Some(tls), false) => Box::new(wrap_tls(socket, tls)),
            (None, true) => Box::new(WebSocket::open(socket, WEBSOCKET_PATH)),
            (Some(tls), true) => Box::new(WebSocket::open(wrap_tls(socket, tls), WEBSOCKET_PATH)),
        }
    }
}

pub(crate) fn websocket_config() -> WebSocketConfig {
    WebSocketConfig {
        path: WEBSOCKET_PATH.to_owned(),
        max_message_size: ByteSize::new(1_100_000),
        allowed_origins: Vec::new(),
    }
}

pub(crate) fn server_config(ca: &TestCa) -> ListenerTls {
    let [_, cert, key] = ca.files();
    ListenerTls {
        cert,
        key,
        ..ListenerTls::default()
    }
}

/// A listener on a free loopback port, without rate limits.
pub(crate) fn tcp_listener() -> Listener {
    let mut listener = Listener::default();
    listener.common.bind = ([127, 0, 0, 1], 0).into();
    listener.common.max_connections = NonZeroU32::new(10_000).unwrap();
    // Longer than any test waits, so this timeout is never mistaken for an expected close.
    listener.common.first_packet_timeout = HumanDuration::new(TEST_TIMEOUT * 3);
    listener
}

pub(crate) fn stream_listener(
    tls: Option<ListenerTls>,
    websocket: Option<WebSocketConfig>,
) -> Listener {
    let mut listener = tcp_listener();
    listener.id.kind = match (&tls, &websocket) {
        (None, None) => ListenerKind::Tcp,
        (Some(_), None) => ListenerKind::Tls,
        (None, Some(_)) => ListenerKind::Ws,
        (Some(_), Some(_)) => ListenerKind::Wss,
    };
    Listener {
        tls,
        websocket,
        ..listener
    }
}

pub(crate) fn quic_listener(mut tls: ListenerTls) -> Listener {
    tls.min_version = TlsVersion::V1_3;
    let mut listener = stream_listener(Some(tls), None);
    listener.id.kind = ListenerKind::Quic;
    listener
}

/// Reads time out after `TEST_TIMEOUT`, so that a broker's own timeout is not mistaken for an
/// expected close.
pub(crate) fn connect(address: SocketAddr) -> TcpStream {
    let stream = tcp_connect(address);
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    stream
}

/// Opens a plain TCP connection without sending CONNECT.
pub(crate) fn open_client(address: SocketAddr, version: Version) -> Client {
    Client::from_socket(connect(address), version)
}

/// Connects an MQTT 5 client with a clean session over plain TCP.
pub(crate) fn connect_client(address: SocketAddr, id: &str) -> Client {
    let mut client = open_client(address, Version::V5);
    client.connect(&Connect::new(Version::V5, id));
    client
}

pub(crate) fn wrap_tls<S: Read + Write>(
    stream: S,
    config: &Arc<ClientConfig>,
) -> StreamOwned<ClientConnection, S> {
    let name = "127.0.0.1".try_into().unwrap();
    let connection = ClientConnection::new(Arc::clone(config), name).unwrap();
    StreamOwned::new(connection, stream)
}

pub(crate) fn proxy_v1_header() -> Vec<u8> {
    b"PROXY TCP4 192.0.2.7 192.0.2.1 50123 1883\r\n".to_vec()
}

/// The same addresses and ports as `proxy_v1_header`, in the binary format.
pub(crate) fn proxy_v2_header() -> Vec<u8> {
    let mut header = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c".to_vec();
    header.extend([192, 0, 2, 7, 192, 0, 2, 1, 0xc3, 0xcb, 0x07, 0x5b]);
    header
}

/// A TCP stream that can limit each write to one byte.
struct Socket {
    stream: TcpStream,
    byte_by_byte: bool,
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match bytes {
            [first, ..] if self.byte_by_byte => self.stream.write(&[*first]),
            bytes => self.stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
