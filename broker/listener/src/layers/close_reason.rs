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
    #[error("TLS: {}", describe(.0))]
    Tls(#[from] rustls::Error),
    #[error("TLS: handshake exceeds the size limit")]
    TlsTooLong,
    #[error("WebSocket handshake failed: {0}")]
    Handshake(#[from] HandshakeError),
    #[error("WebSocket: {0}")]
    Frame(#[from] FrameError),
}

/// Like the text of rustls, but names the listener's key that would admit the client.
fn describe(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(rustls::CertificateError::Other(cause)) => {
            format!("invalid peer certificate: {cause}")
        }
        rustls::Error::NoApplicationProtocol => {
            "none of the client's ALPN names is in the listener's alpn".to_owned()
        }
        other => other.to_string(),
    }
}
