//! Client side of the WebSocket opening handshake (RFC 6455, 4.1). The broker itself is only a
//! server; tests and fuzzers use this module to act as its client.

use data_encoding::BASE64;
use thiserror::Error;

use super::accept_key::accept_key;
use super::http_head::{Head, HeadError};
use super::request_target;
use super::subprotocol::Subprotocol;

/// Why the client's handshake failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ClientError {
    #[error("the host is empty or contains characters that are not allowed in an HTTP request")]
    Host,
    #[error("the path must start with `/`")]
    Path,
    #[error(transparent)]
    Head(#[from] HeadError),
    #[error("invalid status line in the response; expected `HTTP/1.1 101`")]
    StatusLine,
    #[error("the server refused the upgrade with status {0}")]
    Refused(u16),
    #[error("the response lacks `Upgrade: websocket` or `Connection: upgrade`")]
    NoUpgrade,
    #[error("Sec-WebSocket-Accept does not match the request's key")]
    Accept,
    #[error("the server selected an extension that was not offered")]
    Extension,
    #[error("the server did not select the `mqtt` subprotocol")]
    Subprotocol,
}

/// Builds an upgrade request for MQTT. `path` is percent-encoded by this function. `key` is sent
/// as `Sec-WebSocket-Key`, and must be random and new for each connection.
pub fn request(host: &str, path: &str, key: [u8; 16]) -> Result<Vec<u8>, ClientError> {
    if host.is_empty() || !host.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(ClientError::Host);
    }
    if !path.starts_with('/') {
        return Err(ClientError::Path);
    }
    let target = request_target::encode(path);
    let key = BASE64.encode(&key);
    let protocol = Subprotocol::Mqtt;
    let request = format!(
        "GET {target} HTTP/1.1\r\n\
         Host: {host}\r\n\
         Upgrade: websocket\r\n\
         Connection: Upgrade\r\n\
         Sec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: {key}\r\n\
         Sec-WebSocket-Protocol: {protocol}\r\n\r\n"
    );
    Ok(request.into_bytes())
}

/// Validates the response to the request built with `key`, given all bytes received so far.
///
/// Returns `None` until the response is complete, and then its length. Any further bytes of `input`
/// are WebSocket frames.
pub fn check_response(input: &[u8], key: [u8; 16]) -> Result<Option<usize>, ClientError> {
    // The head of an HTTP message is its start line and header fields.
    let Some(head) = Head::parse(input)? else {
        return Ok(None);
    };
    match parse_status(head.start_line).ok_or(ClientError::StatusLine)? {
        101 => {}
        other => return Err(ClientError::Refused(other)),
    }
    if !head.list_contains("Upgrade", "websocket") || !head.list_contains("Connection", "upgrade") {
        return Err(ClientError::NoUpgrade);
    }
    let expected = accept_key(BASE64.encode(&key).as_bytes());
    if head.required("Sec-WebSocket-Accept")? != expected.as_bytes() {
        return Err(ClientError::Accept);
    }
    if head.values("Sec-WebSocket-Extensions").next().is_some() {
        return Err(ClientError::Extension);
    }
    let protocol = head.optional("Sec-WebSocket-Protocol")?;
    if protocol != Some(Subprotocol::Mqtt.as_str().as_bytes()) {
        return Err(ClientError::Subprotocol);
    }
    Ok(Some(head.len))
}

/// Parses the status code from a line such as `HTTP/1.1 101 Switching Protocols`.
fn parse_status(line: &[u8]) -> Option<u16> {
    let rest = line.strip_prefix(b"HTTP/1.1 ")?;
    let (code, phrase) = rest.split_at_checked(3)?;
    let is_delimited = phrase.is_empty() || phrase.starts_with(b" ");
    if !is_delimited || !code.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(code).ok()?.parse().ok()
}

#[cfg(test)]
#[path = "client_tests.rs"]
mod tests;
