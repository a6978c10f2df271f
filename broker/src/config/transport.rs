//! Configuration of the protocol layers between a listener's socket and MQTT: PROXY protocol, TLS,
//! WebSocket or QUIC.

use crate::tls::TlsConfig;

/// The transport over which a listener accepts MQTT connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenerTransport {
    /// TCP with optional layers, listed outermost first.
    Stream {
        /// Whether each connection starts with a PROXY protocol header giving the client's address.
        /// The header is trusted, so the listener must be reachable only through the proxy.
        proxy_protocol: bool,
        tls: Option<TlsConfig>,
        websocket: Option<WebSocketConfig>,
    },
    /// MQTT over QUIC (ALPN `mqtt`), on one or several streams.
    Quic { tls: TlsConfig },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebSocketConfig {
    /// The HTTP path of the upgrade request. Starts with `/`.
    pub path: String,
    /// The maximum size of one WebSocket message, summed over its fragments.
    pub max_message_bytes: u64,
}

impl ListenerTransport {
    /// Plain MQTT over TCP.
    pub const TCP: Self = Self::Stream {
        proxy_protocol: false,
        tls: None,
        websocket: None,
    };

    pub(crate) const fn tls(&self) -> Option<&TlsConfig> {
        match self {
            Self::Stream { tls, .. } => tls.as_ref(),
            Self::Quic { tls } => Some(tls),
        }
    }

    pub(crate) const fn websocket(&self) -> Option<&WebSocketConfig> {
        match self {
            Self::Stream { websocket, .. } => websocket.as_ref(),
            Self::Quic { .. } => None,
        }
    }

    pub(crate) const fn has_proxy_protocol(&self) -> bool {
        match self {
            Self::Stream { proxy_protocol, .. } => *proxy_protocol,
            Self::Quic { .. } => false,
        }
    }

    pub(crate) const fn is_quic(&self) -> bool {
        matches!(self, Self::Quic { .. })
    }
}
