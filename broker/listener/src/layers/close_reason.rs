//! The reasons for which a connection's PROXY, TLS or WebSocket layer accepts no more input: a
//! clean close or a protocol error.

use thiserror::Error;

use crate::proxy_protocol::ProxyError;
use crate::websocket::frame::FrameError;
use crate::websocket::handshake::HandshakeError;

#[derive(Debug, Error)]
pub enum LayerCloseReason {
    #[error("closed by the client")]
    Closed,
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error("TLS: handshake exceeds the size limit")]
    TlsTooLong,
    #[error("WebSocket handshake failed: {0}")]
    Handshake(#[from] HandshakeError),
    #[error("WebSocket: {0}")]
    Frame(#[from] FrameError),
}
