//! Server side of the WebSocket opening handshake (RFC 6455, 4.2).
//!
//! ```text
//! bytes so far ──> httparse ──> GET, path, no body ──> upgrade, version, key ──> subprotocol
//!                   | incomplete     | any check fails                              |
//!                   v                v                                              v
//!                NeedMore         Refused: 4xx, close                        Accepted: 101
//! ```
//!
//! Constructs that HTTP parsers could interpret differently are refused: a bare line feed, a folded
//! field, a space before the colon and a repeated field. tungstenite's handshake does not check all
//! of these, and rejects lists in `Upgrade`.

use data_encoding::BASE64;
use httparse::{EMPTY_HEADER, Header, Request, Status};
use ring::digest;
use thiserror::Error;

use super::request_target::matches_path;

/// An upgrade request needs about a tenth of this; the rest leaves space for cookies.
const MAX_HEAD_BYTES: usize = 8 * 1024;
/// A browser behind several proxies sends about 30 header fields.
const MAX_FIELDS: usize = 128;
/// The constant that RFC 6455 appends to the client's key. It is not a secret.
const WEBSOCKET_GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Length of `Sec-WebSocket-Key` after base64 decoding.
const KEY_BYTES: usize = 16;
/// The only supported `Sec-WebSocket-Version`.
const VERSION: &str = "13";
/// In order of preference: the name in the MQTT standard (MQTT-6.0.0-3), then the one that older
/// clients use. The CONNECT packet, not the subprotocol, determines the MQTT version.
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

/// The result of parsing the bytes received so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Handshake {
    /// The request is incomplete. `accept` limits its size, but the caller must apply a timeout.
    NeedMore,
    /// Send `response`. Frames start after the first `consumed` bytes of the input.
    Accepted {
        consumed: usize,
        response: Vec<u8>,
        protocol: &'static str,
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
    #[error("HTTP head exceeds {MAX_HEAD_BYTES} bytes")]
    TooLong,
    #[error("malformed HTTP request: {0}")]
    Syntax(httparse::Error),
    #[error("missing header field {0}")]
    Missing(&'static str),
    #[error("duplicate header field {0}")]
    Duplicate(&'static str),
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
    #[error("pages from this origin may not connect; see the listener's allowed_origins")]
    Origin,
}

/// Validates an upgrade request, given all bytes received so far. `path` is the listener's
/// configured path, without percent-encoding. If `origins` is empty, any origin is allowed.
pub fn accept(input: &[u8], path: &str, origins: &[String]) -> Handshake {
    try_accept(input, path, origins).unwrap_or_else(refuse)
}

fn try_accept(input: &[u8], path: &str, origins: &[String]) -> Result<Handshake, HandshakeError> {
    let mut fields = [EMPTY_HEADER; MAX_FIELDS];
    let mut request = Request::new(&mut fields);
    let Some(consumed) = parse_head(&mut request, input)? else {
        return Ok(Handshake::NeedMore);
    };
    check_request_line(&request, path)?;
    let (key, protocol) = check_fields(Fields(request.headers))?;
    check_origin(Fields(request.headers), origins)?;
    Ok(Handshake::Accepted {
        consumed,
        response: upgrade_response(key, protocol),
        protocol,
    })
}

impl HandshakeError {
    /// The HTTP status code and reason phrase.
    fn status(self) -> &'static str {
        match self {
            Self::Origin => "403 Forbidden",
            Self::Path => "404 Not Found",
            Self::Method => "405 Method Not Allowed",
            Self::NoUpgrade | Self::WebSocketVersion => "426 Upgrade Required",
            Self::TooLong
            | Self::Syntax(_)
            | Self::Missing(_)
            | Self::Duplicate(_)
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

/// Parses the request line and header fields, and returns their length, or `None` if they are
/// incomplete. Invalid bytes are rejected immediately, so that other protocols such as TLS or plain
/// MQTT fail without a timeout.
fn parse_head<'a>(
    request: &mut Request<'_, 'a>,
    input: &'a [u8],
) -> Result<Option<usize>, HandshakeError> {
    // httparse would skip empty lines before the request line.
    if matches!(input, [b'\r' | b'\n', ..]) {
        return Err(HandshakeError::RequestLine);
    }
    let window = &input[..input.len().min(MAX_HEAD_BYTES)];
    // httparse accepts a bare line feed as a line end, so it is given only the bytes before one.
    let bare_line_feed = (1..window.len()).find(|&i| window[i] == b'\n' && window[i - 1] != b'\r');
    match request.parse(&window[..bare_line_feed.unwrap_or(window.len())]) {
        Ok(Status::Complete(length)) => Ok(Some(length)),
        Ok(Status::Partial) if bare_line_feed.is_some() => {
            Err(HandshakeError::Syntax(httparse::Error::NewLine))
        }
        Ok(Status::Partial) if window.len() == MAX_HEAD_BYTES => Err(HandshakeError::TooLong),
        Ok(Status::Partial) => Ok(None),
        Err(httparse::Error::Token | httparse::Error::Version) => Err(HandshakeError::RequestLine),
        Err(error) => Err(HandshakeError::Syntax(error)),
    }
}

fn check_request_line(request: &Request<'_, '_>, path: &str) -> Result<(), HandshakeError> {
    // httparse reports only the minor version of HTTP/1.
    if request.version != Some(1) {
        return Err(HandshakeError::HttpVersion);
    }
    if request.method != Some("GET") {
        return Err(HandshakeError::Method);
    }
    match request.path.and_then(|target| matches_path(target, path)) {
        None => Err(HandshakeError::Target),
        Some(false) => Err(HandshakeError::Path),
        Some(true) => Ok(()),
    }
}

/// Validates the header fields, and returns the client's key and the selected subprotocol.
fn check_fields(fields: Fields<'_>) -> Result<(&[u8], &'static str), HandshakeError> {
    fields.required("Host")?;
    check_no_body(fields)?;
    if !fields.list_contains("Upgrade", "websocket") {
        return Err(HandshakeError::NoUpgrade);
    }
    if !fields.list_contains("Connection", "upgrade") {
        return Err(HandshakeError::NoConnectionUpgrade);
    }
    let version = fields.optional("Sec-WebSocket-Version")?;
    if version != Some(VERSION.as_bytes()) {
        return Err(HandshakeError::WebSocketVersion);
    }
    let key = fields.required("Sec-WebSocket-Key")?;
    match BASE64.decode(key) {
        Ok(bytes) if bytes.len() == KEY_BYTES => {}
        _ => return Err(HandshakeError::Key),
    }
    let protocol = choose_protocol(fields).ok_or(HandshakeError::Subprotocol)?;
    Ok((key, protocol))
}

/// A browser always sends `Origin`. Any other client could forge the field, and so may omit it.
fn check_origin(fields: Fields<'_>, allowed: &[String]) -> Result<(), HandshakeError> {
    let is_listed = |origin: &[u8]| {
        let mut allowed = allowed.iter();
        allowed.any(|entry| origin.eq_ignore_ascii_case(entry.as_bytes()))
    };
    if allowed.is_empty() || fields.values("Origin").all(is_listed) {
        Ok(())
    } else {
        Err(HandshakeError::Origin)
    }
}

/// Rejects a request with a body. The broker would parse the body as WebSocket frames while a proxy
/// might treat it as HTTP, which would allow request smuggling.
fn check_no_body(fields: Fields<'_>) -> Result<(), HandshakeError> {
    let length = fields.optional("Content-Length")?;
    let transfer_encoding = fields.values("Transfer-Encoding").next();
    if transfer_encoding.is_some() || length.is_some_and(|length| length != b"0") {
        return Err(HandshakeError::Body);
    }
    Ok(())
}

/// Returns the first subprotocol, in the broker's order of preference, that the client offers.
fn choose_protocol(fields: Fields<'_>) -> Option<&'static str> {
    SUBPROTOCOLS.into_iter().find(|protocol| {
        fields
            .elements("Sec-WebSocket-Protocol")
            .any(|offered| offered == protocol.as_bytes())
    })
}

/// The header fields of a request. Names are matched case-insensitively.
#[derive(Clone, Copy)]
struct Fields<'a>(&'a [Header<'a>]);

impl<'a> Fields<'a> {
    fn values(self, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
        self.0
            .iter()
            .filter(move |field| field.name.eq_ignore_ascii_case(name))
            .map(|field| field.value)
    }

    /// The value of a field that may appear at most once.
    fn optional(self, name: &'static str) -> Result<Option<&'a [u8]>, HandshakeError> {
        let mut values = self.values(name);
        let value = values.next();
        match values.next() {
            Some(_) => Err(HandshakeError::Duplicate(name)),
            None => Ok(value),
        }
    }

    /// The value of a field that must appear exactly once.
    fn required(self, name: &'static str) -> Result<&'a [u8], HandshakeError> {
        self.optional(name)?.ok_or(HandshakeError::Missing(name))
    }

    /// The elements of a comma-separated list field, across all its occurrences.
    fn elements(self, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
        self.values(name)
            .flat_map(|value| value.split(|byte| *byte == b','))
            .map(<[u8]>::trim_ascii)
    }

    /// Whether a list field contains `element`, ignoring case.
    fn list_contains(self, name: &'static str, element: &str) -> bool {
        self.elements(name)
            .any(|candidate| candidate.eq_ignore_ascii_case(element.as_bytes()))
    }
}

fn upgrade_response(key: &[u8], protocol: &str) -> Vec<u8> {
    // SHA-1 provides no security here: it only rules out another protocol responding correctly by
    // chance (RFC 6455, 4.2.2).
    let input = [key, WEBSOCKET_GUID].concat();
    let accept = BASE64.encode(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &input).as_ref());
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
