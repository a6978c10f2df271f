//! Server side of the WebSocket opening handshake (RFC 6455, 4.2).
//!
//! ```text
//! bytes so far ──> Head ──> GET, path, no body ──> upgrade, version, key ──> subprotocol
//!                   | incomplete     | any check fails                          |
//!                   v                v                                          v
//!                NeedMore         Refused: 4xx, close                    Accepted: 101
//! ```
//!
//! `Head` is the parsed request line and header fields of the HTTP request.

use data_encoding::BASE64;
use thiserror::Error;

use super::accept_key::accept_key;
use super::http_head::{Head, HeadError, is_token};
use super::request_target::matches_path;
use super::subprotocol::Subprotocol;

/// Length of `Sec-WebSocket-Key` after base64 decoding.
const KEY_BYTES: usize = 16;
/// The only supported `Sec-WebSocket-Version`.
const VERSION: &str = "13";

/// The result of parsing the bytes received so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Handshake {
    /// The request is incomplete. `accept` limits its size, but the caller must apply a timeout.
    NeedMore,
    /// Send `response`. Frames start after the first `consumed` bytes of the input.
    Accepted {
        consumed: usize,
        response: Vec<u8>,
        protocol: Subprotocol,
    },
    /// Send `response`, then close the connection.
    Refused {
        response: Vec<u8>,
        error: HandshakeError,
    },
}

/// Why an upgrade request was refused. The error text is also sent to the client, so it never
/// echoes the client's input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum HandshakeError {
    #[error(transparent)]
    Head(#[from] HeadError),
    #[error("invalid request line; expected `GET /path HTTP/1.1`")]
    RequestLine,
    #[error("unsupported HTTP version; WebSocket requires HTTP/1.1")]
    HttpVersion,
    #[error("unsupported method; WebSocket requires GET")]
    Method,
    #[error("the request target is not a valid path")]
    Target,
    #[error("no MQTT endpoint at this path; use the path configured for the listener")]
    Path,
    #[error("a WebSocket upgrade request must not have a body")]
    Body,
    #[error("this endpoint only serves WebSocket, and the request lacks `Upgrade: websocket`")]
    NoUpgrade,
    #[error("the request lacks `Connection: upgrade`; a proxy may have removed it")]
    NoConnectionUpgrade,
    #[error("only WebSocket version {VERSION} is supported")]
    WebSocketVersion,
    #[error("Sec-WebSocket-Key must be {KEY_BYTES} bytes, encoded as base64")]
    Key,
    #[error("Sec-WebSocket-Protocol must offer `mqtt`; other subprotocols are not supported")]
    Subprotocol,
}

/// Validates an upgrade request, given all bytes received so far. `path` is the listener's
/// configured path, without percent-encoding.
pub fn accept(input: &[u8], path: &str) -> Handshake {
    match Head::parse(input) {
        Ok(None) => Handshake::NeedMore,
        Ok(Some(head)) => match check_request(head, path) {
            Ok((key, protocol)) => Handshake::Accepted {
                consumed: head.len,
                response: upgrade_response(key, protocol),
                protocol,
            },
            Err(error) => refuse(error),
        },
        Err(error) => refuse(error.into()),
    }
}

impl HandshakeError {
    /// The HTTP status code and reason phrase.
    fn status(self) -> &'static str {
        match self {
            Self::Path => "404 Not Found",
            Self::Method => "405 Method Not Allowed",
            Self::NoUpgrade | Self::WebSocketVersion => "426 Upgrade Required",
            Self::Head(_)
            | Self::RequestLine
            | Self::HttpVersion
            | Self::Target
            | Self::Body
            | Self::NoConnectionUpgrade
            | Self::Key
            | Self::Subprotocol => "400 Bad Request",
        }
    }

    /// The response header fields that depend on the status.
    fn header_fields(self) -> &'static str {
        match self {
            Self::Method => "Allow: GET\r\nConnection: close\r\n",
            Self::NoUpgrade | Self::WebSocketVersion => {
                "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nConnection: close, upgrade\r\n"
            }
            _ => "Connection: close\r\n",
        }
    }
}

/// Validates the request, and returns the client's key and the selected subprotocol.
fn check_request<'a>(
    head: Head<'a>,
    path: &str,
) -> Result<(&'a [u8], Subprotocol), HandshakeError> {
    check_request_line(head.start_line, path)?;
    head.required("Host")?;
    check_no_body(head)?;
    if !head.list_contains("Upgrade", "websocket") {
        return Err(HandshakeError::NoUpgrade);
    }
    if !head.list_contains("Connection", "upgrade") {
        return Err(HandshakeError::NoConnectionUpgrade);
    }
    let version = head.optional("Sec-WebSocket-Version")?;
    if version != Some(VERSION.as_bytes()) {
        return Err(HandshakeError::WebSocketVersion);
    }
    let key = head.required("Sec-WebSocket-Key")?;
    match BASE64.decode(key) {
        Ok(bytes) if bytes.len() == KEY_BYTES => {}
        _ => return Err(HandshakeError::Key),
    }
    let protocol = choose_protocol(head).ok_or(HandshakeError::Subprotocol)?;
    Ok((key, protocol))
}

fn check_request_line(line: &[u8], path: &str) -> Result<(), HandshakeError> {
    let mut parts = line.split(|byte| *byte == b' ');
    let (Some(method), Some(target), Some(version), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(HandshakeError::RequestLine);
    };
    if !is_token(method) || !version.starts_with(b"HTTP/") {
        return Err(HandshakeError::RequestLine);
    }
    if version != b"HTTP/1.1" {
        return Err(HandshakeError::HttpVersion);
    }
    if method != b"GET" {
        return Err(HandshakeError::Method);
    }
    // `matches_path` returns `None` if the target is malformed.
    match matches_path(target, path) {
        None => Err(HandshakeError::Target),
        Some(false) => Err(HandshakeError::Path),
        Some(true) => Ok(()),
    }
}

/// Rejects a request with a body. The broker would parse the body as WebSocket frames while a proxy
/// might treat it as HTTP, which would allow request smuggling.
fn check_no_body(head: Head<'_>) -> Result<(), HandshakeError> {
    let length = head.optional("Content-Length")?;
    let transfer_encoding = head.values("Transfer-Encoding").next();
    if transfer_encoding.is_some() || length.is_some_and(|length| length != b"0") {
        return Err(HandshakeError::Body);
    }
    Ok(())
}

/// Returns the first subprotocol, in the broker's order of preference, that the client offers.
fn choose_protocol(head: Head<'_>) -> Option<Subprotocol> {
    Subprotocol::ALL.into_iter().find(|protocol| {
        head.elements("Sec-WebSocket-Protocol")
            .any(|offered| offered == protocol.as_str().as_bytes())
    })
}

fn upgrade_response(key: &[u8], protocol: Subprotocol) -> Vec<u8> {
    let accept = accept_key(key);
    format!(
        "HTTP/1.1 101 Switching Protocols\r\n\
         Upgrade: websocket\r\n\
         Connection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\n\
         Sec-WebSocket-Protocol: {protocol}\r\n\r\n"
    )
    .into_bytes()
}

fn refuse(error: HandshakeError) -> Handshake {
    let body = format!("{error}\n");
    let response = format!(
        "HTTP/1.1 {}\r\n{}Content-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n\r\n{body}",
        error.status(),
        error.header_fields(),
        body.len(),
    )
    .into_bytes();
    Handshake::Refused { response, error }
}

#[cfg(test)]
#[path = "handshake_tests.rs"]
mod tests;
