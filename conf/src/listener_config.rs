//! Settings of one MQTT listener: its address, connection limits and transport (TCP, TLS, WebSocket
//! or QUIC).

use std::net::SocketAddr;
use std::num::NonZeroU32;

use crate::byte_size::ByteSize;
use crate::human_duration::HumanDuration;
use crate::listener_id::ListenerId;
use crate::listener_tls::{ClientCertificates, ListenerTls};

/// An enabled `[listeners.KIND.NAME]` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerConfig {
    pub id: ListenerId,
    /// With port 0, the system picks a free port.
    pub bind: SocketAddr,
    pub max_connections: NonZeroU32,
    /// New connections per second; `None` means unlimited.
    pub max_connect_rate: Option<NonZeroU32>,
    /// Time allowed from accepting a connection to receiving a complete CONNECT, including the
    /// PROXY header and the TLS and WebSocket handshakes.
    pub first_packet_timeout: HumanDuration,
    /// Bytes per second per connection, above which reads pause; `None` means unlimited.
    pub max_bytes_rate: Option<ByteSize>,
    /// PUBLISH packets per second per connection, above which reads pause; `None` means unlimited.
    pub max_messages_rate: Option<NonZeroU32>,
    pub transport: ListenerTransport,
}

/// The protocol layers between the socket and MQTT, outermost first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenerTransport {
    /// The TCP-based listener kinds: `tcp`, `tls`, `ws` and `wss`.
    Stream {
        /// Whether each connection starts with a PROXY protocol header (version 1 or 2) that
        /// identifies the client.
        proxy_protocol: bool,
        tls: Option<ListenerTls>,
        websocket: Option<WebSocketConfig>,
    },
    /// QUIC with ALPN `mqtt`.
    Quic { tls: ListenerTls },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebSocketConfig {
    /// Path of the HTTP upgrade request; starts with `/`.
    pub path: String,
    /// Maximum size of a complete WebSocket message.
    pub max_message_size: ByteSize,
}

impl ListenerConfig {
    pub fn tls(&self) -> Option<&ListenerTls> {
        match &self.transport {
            ListenerTransport::Stream { tls, .. } => tls.as_ref(),
            ListenerTransport::Quic { tls } => Some(tls),
        }
    }

    /// Whether clients can present a certificate, either to this listener or to a proxy in front of
    /// it.
    pub fn accepts_client_certificates(&self) -> bool {
        let client_certificates = self.tls().map(|config| &config.client_certificates);
        let has_proxy = matches!(
            self.transport,
            ListenerTransport::Stream {
                proxy_protocol: true,
                ..
            }
        );
        has_proxy
            || !matches!(
                client_certificates,
                None | Some(ClientCertificates::NotRequested)
            )
    }

    pub fn websocket(&self) -> Option<&WebSocketConfig> {
        match &self.transport {
            ListenerTransport::Stream { websocket, .. } => websocket.as_ref(),
            ListenerTransport::Quic { .. } => None,
        }
    }
}
