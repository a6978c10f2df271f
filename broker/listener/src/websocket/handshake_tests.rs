//! Tests of the server side of the WebSocket opening handshake.

use httparse::Error::{HeaderName, HeaderValue, NewLine, TooManyHeaders};
use proptest::prelude::*;

use super::*;

const REQUEST_LINE: &str = "GET /mqtt HTTP/1.1";
/// The header fields of the RFC 6455 example, adapted to MQTT.
const FIELDS: [&str; 6] = [
    "Host: broker.example:8083",
    "Upgrade: websocket",
    "Connection: Upgrade",
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Protocol: mqtt",
];

fn request(line: &str, fields: &[&str]) -> Vec<u8> {
    let lines = [&[line], fields, &["", ""]].concat();
    lines.join("\r\n").into_bytes()
}

/// The example request with the field `name` replaced by `lines`.
fn request_replacing(name: &str, lines: &[&str]) -> Vec<u8> {
    let mut fields = FIELDS.to_vec();
    let count = fields.len();
    fields.retain(|field| !field.starts_with(name));
    assert!(name.is_empty() || fields.len() < count, "no field {name}");
    fields.extend(lines);
    request(REQUEST_LINE, &fields)
}

fn request_adding(lines: &[&str]) -> Vec<u8> {
    request(REQUEST_LINE, &[FIELDS.as_slice(), lines].concat())
}

/// Returns the subprotocol and the response.
fn expect_accepted(input: &[u8]) -> (&'static str, String) {
    match accept(input, "/mqtt", &[]) {
        Handshake::Accepted {
            protocol, response, ..
        } => (protocol, String::from_utf8(response).unwrap()),
        other => panic!("{other:?}: {}", String::from_utf8_lossy(input)),
    }
}

fn expect_refused(input: &[u8]) -> (HandshakeError, String) {
    match accept(input, "/mqtt", &[]) {
        Handshake::Refused { response, error } => (error, String::from_utf8(response).unwrap()),
        other => panic!("{other:?}: {}", String::from_utf8_lossy(input)),
    }
}

#[test]
fn only_listed_origins_are_accepted() {
    let allowed = ["https://app.example".to_owned()];
    let cases: [(&[&str], bool); 6] = [
        (&[], true),
        (&["Origin: https://APP.example"], true),
        (&["Origin: https://app.example.evil"], false),
        (&["Origin: http://app.example"], false),
        (&["Origin: null"], false),
        (&["Origin: https://app.example", "Origin: null"], false),
    ];
    for (lines, is_allowed) in cases {
        let input = request_adding(lines);
        expect_accepted(&input);
        match accept(&input, "/mqtt", &allowed) {
            Handshake::Refused { response, .. } if !is_allowed => {
                assert!(response.starts_with(b"HTTP/1.1 403 Forbidden\r\n"));
            }
            Handshake::Accepted { .. } if is_allowed => {}
            other => panic!("{lines:?}: {other:?}"),
        }
    }
}

#[test]
fn accepts_rfc_6455_example() {
    let head = request(REQUEST_LINE, &FIELDS);
    // A client may send frames without waiting for the response.
    let input = [head.as_slice(), b"\x82\x80\x00\x00\x00\x00"].concat();
    let response = "HTTP/1.1 101 Switching Protocols\r\n\
        Upgrade: websocket\r\n\
        Connection: Upgrade\r\n\
        Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\
        Sec-WebSocket-Protocol: mqtt\r\n\r\n";
    let expected = Handshake::Accepted {
        consumed: head.len(),
        response: response.as_bytes().to_vec(),
        protocol: "mqtt",
    };
    assert_eq!(accept(&input, "/mqtt", &[]), expected);
    for end in 0..head.len() {
        assert_eq!(accept(&input[..end], "/mqtt", &[]), Handshake::NeedMore);
    }
}

#[test]
fn selects_offered_subprotocol() {
    let cases: [(&[&str], &str); 6] = [
        (&["Sec-WebSocket-Protocol: mqtt"], "mqtt"),
        (&["Sec-WebSocket-Protocol: mqttv3.1"], "mqttv3.1"),
        (&["Sec-WebSocket-Protocol: mqttv3.1, mqtt"], "mqtt"),
        (&["Sec-WebSocket-Protocol: chat ,\tmqttv3.1,"], "mqttv3.1"),
        (
            &[
                "Sec-WebSocket-Protocol: chat",
                "sec-websocket-protocol: mqtt",
            ],
            "mqtt",
        ),
        (&["SEC-WEBSOCKET-PROTOCOL:mqtt"], "mqtt"),
    ];
    for (lines, protocol) in cases {
        let input = request_replacing("Sec-WebSocket-Protocol", lines);
        assert_eq!(expect_accepted(&input).0, protocol, "{lines:?}");
    }
    let input = request_replacing("Sec-WebSocket-Protocol", cases[1].0);
    let (_, response) = expect_accepted(&input);
    assert!(response.ends_with("Sec-WebSocket-Protocol: mqttv3.1\r\n\r\n"));
}

#[test]
fn accepts_browser_and_proxy_variations() {
    for (name, line) in [
        ("Upgrade", "UPGRADE: h2c, WebSocket"),
        ("Connection", "connection: keep-alive, Upgrade"),
        ("Connection", "Connection:upgrade\t"),
        ("Host", "host:"),
    ] {
        expect_accepted(&request_replacing(name, &[line]));
    }
    expect_accepted(&request_replacing(
        "Connection",
        &["Connection: keep-alive", "Connection: Upgrade"],
    ));
    expect_accepted(&request_adding(&[
        "Content-Length: 0",
        "Cookie: a=b",
        "Cookie: c=d",
        "User-Agent: naïve:\t1",
    ]));
    expect_accepted(&request("GET /%6Dqtt?user=1 HTTP/1.1", &FIELDS));
    expect_accepted(&request("GET http://proxy/mqtt HTTP/1.1", &FIELDS));
}

#[test]
fn never_negotiates_extensions() {
    let input = request_adding(&["Sec-WebSocket-Extensions: permessage-deflate"]);
    assert!(!expect_accepted(&input).1.contains("Extensions"));
}

#[test]
fn refuses_invalid_request_lines() {
    use HandshakeError as E;
    let cases = [
        ("POST /mqtt HTTP/1.1", E::Method, "405"),
        ("get /mqtt HTTP/1.1", E::Method, "405"),
        ("GET /other HTTP/1.1", E::Path, "404"),
        ("GET /mqtt/ HTTP/1.1", E::Path, "404"),
        ("GET /MQTT HTTP/1.1", E::Path, "404"),
        ("GET mqtt HTTP/1.1", E::Target, "400"),
        ("GET /%zz HTTP/1.1", E::Target, "400"),
        ("GET /mqtt HTTP/1.0", E::HttpVersion, "400"),
        ("GET /mqtt HTTP/2", E::RequestLine, "400"),
        ("GET /mqtt http/1.1", E::RequestLine, "400"),
        ("GET /mqtt", E::RequestLine, "400"),
        ("GET  /mqtt HTTP/1.1", E::RequestLine, "400"),
        ("GET /mqtt HTTP/1.1 ", E::Syntax(NewLine), "400"),
        ("GET /m qtt HTTP/1.1", E::RequestLine, "400"),
        ("G(T /mqtt HTTP/1.1", E::RequestLine, "400"),
        ("", E::RequestLine, "400"),
        ("\r\nGET /mqtt HTTP/1.1", E::RequestLine, "400"),
    ];
    for (line, expected, status) in cases {
        let (error, response) = expect_refused(&request(line, &FIELDS));
        assert_eq!(error, expected, "{line}");
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")));
    }
}

#[test]
fn refuses_missing_or_invalid_upgrade_fields() {
    use HandshakeError as E;
    let key = "Sec-WebSocket-Key";
    let version = "Sec-WebSocket-Version";
    let protocol = "Sec-WebSocket-Protocol";
    let invalid_keys = [
        Some("dGhlIHNhbXBsZSBub25j"),     // 15 bytes
        Some("dGhlIHNhbXBsZSBub25jZWE="), // 17 bytes
        Some("dGhlIHNhbXBsZSBub25jZQ"),   // no padding
        Some("dGhlIHNhbXBsZSBub25j-_=="), // URL-safe alphabet
        Some("dGhlIHNhbXBsZSBub25jZR=="), // non-zero trailing bits
        Some(""),
    ];
    // The field to replace, its new value (`None` omits it), the error and the HTTP status.
    let cases = [
        ("Host", None, E::Missing("Host"), 400),
        ("Upgrade", None, E::NoUpgrade, 426),
        ("Upgrade", Some("websockets"), E::NoUpgrade, 426),
        ("Connection", None, E::NoConnectionUpgrade, 400),
        (
            "Connection",
            Some("keep-alive"),
            E::NoConnectionUpgrade,
            400,
        ),
        (version, None, E::WebSocketVersion, 426),
        (version, Some("8"), E::WebSocketVersion, 426),
        (version, Some("13, 8"), E::WebSocketVersion, 426),
        (key, None, E::Missing(key), 400),
        (protocol, None, E::Subprotocol, 400),
        (protocol, Some("chat, mqttv5"), E::Subprotocol, 400),
        (protocol, Some("MQTT"), E::Subprotocol, 400),
    ];
    let key_cases = invalid_keys.map(|value| (key, value, E::Key, 400));
    for (name, value, expected, status) in cases.into_iter().chain(key_cases) {
        let line = value.map(|value| format!("{name}: {value}"));
        let (error, response) =
            expect_refused(&request_replacing(name, line.as_deref().as_slice()));
        assert_eq!(error, expected, "{name}: {value:?}");
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")));
    }
}

#[test]
fn refuses_ambiguous_requests() {
    let duplicate = HandshakeError::Duplicate;
    let cases = [
        ("Host: other", duplicate("Host")),
        (FIELDS[3], duplicate("Sec-WebSocket-Key")),
        (FIELDS[4], duplicate("Sec-WebSocket-Version")),
        ("Content-Length: 1", HandshakeError::Body),
        ("Content-Length: 00", HandshakeError::Body),
        ("Transfer-Encoding: chunked", HandshakeError::Body),
        (" folded", HandshakeError::Syntax(HeaderName)),
        ("\tfolded: more", HandshakeError::Syntax(HeaderName)),
        ("Space : x", HandshakeError::Syntax(HeaderName)),
        ("no colon", HandshakeError::Syntax(HeaderName)),
        (": no name", HandshakeError::Syntax(HeaderName)),
        ("Naïve: x", HandshakeError::Syntax(HeaderName)),
    ];
    for (line, expected) in cases {
        let (error, response) = expect_refused(&request_adding(&[line]));
        assert_eq!(error, expected, "{line}");
        assert!(response.starts_with("HTTP/1.1 400 "));
    }
    let duplicated = request_adding(&["Content-Length: 0", "content-length: 0"]);
    assert_eq!(expect_refused(&duplicated).0, duplicate("Content-Length"));
}

/// None of these inputs reaches the end of a request.
#[test]
fn refuses_invalid_bytes_immediately() {
    use HandshakeError as E;
    let cases: [(&[u8], HandshakeError); 9] = [
        (b"GET /mqtt HTTP/1.1\n", E::Syntax(NewLine)),
        (b"GET /mqtt HTTP/1.1\rHost", E::Syntax(NewLine)),
        (b"GET /mqtt HTTP/1.1\r\n\n", E::Syntax(NewLine)),
        (b"GET /mqtt HTTP/1.1\r\nA: b\n", E::Syntax(NewLine)),
        (b"GET /mqtt HTTP/1.1\r\nA: \x7f", E::Syntax(HeaderValue)),
        (b"GET /\x00", E::RequestLine),
        (b"\n", E::RequestLine),
        // The first bytes of a TLS handshake and of an MQTT CONNECT.
        (b"\x16\x03\x01", E::RequestLine),
        (b"\x10\x20\x00\x04MQTT", E::RequestLine),
    ];
    for (input, error) in cases {
        assert_eq!(expect_refused(input).0, error, "{input:?}");
    }
}

#[test]
fn size_limits_are_exact() {
    let padding = MAX_HEAD_BYTES - request_adding(&["A: "]).len();
    let padded = |length| request_adding(&[&format!("A: {}", "x".repeat(length))]);
    expect_accepted(&[padded(padding).as_slice(), b"frames\n"].concat());
    let too_long = padded(padding + 1);
    let almost_too_long = &too_long[..MAX_HEAD_BYTES - 1];
    assert_eq!(accept(almost_too_long, "/mqtt", &[]), Handshake::NeedMore);
    for input in [&too_long[..MAX_HEAD_BYTES], too_long.as_slice()] {
        assert_eq!(expect_refused(input).0, HandshakeError::TooLong);
    }

    let extra = ["A: b"; MAX_FIELDS - FIELDS.len() + 1];
    expect_accepted(&request_adding(&extra[1..]));
    let (error, _) = expect_refused(&request_adding(&extra));
    assert_eq!(error, HandshakeError::Syntax(TooManyHeaders));
}

#[test]
fn refusal_includes_reason_and_required_fields() {
    let (error, response) = expect_refused(&request("GET /no HTTP/1.1", &FIELDS));
    let body = format!("{error}\n");
    let expected = format!(
        "HTTP/1.1 404 Not Found\r\n\
         Connection: close\r\n\
         Content-Type: text/plain; charset=utf-8\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    assert_eq!(response, expected);

    let (_, response) = expect_refused(&request("PUT /mqtt HTTP/1.1", &FIELDS));
    assert!(response.contains("\r\nAllow: GET\r\nConnection: close\r\n"));

    let (_, response) = expect_refused(&request_replacing("Sec-WebSocket-Version", &[]));
    assert!(response.contains("\r\nSec-WebSocket-Version: 13\r\n"));
    assert!(response.contains("\r\nUpgrade: websocket\r\n"));
    assert!(response.contains("\r\nConnection: close, upgrade\r\n"));
}

proptest! {
    #[test]
    fn further_input_never_changes_a_result(
        dropped_index in 0_usize..8,
        extra_field in "[A-Za-z -]{0,6}:? ?[a-z\\x00\\t\\r\\n]{0,3}",
        suffix in proptest::collection::vec(any::<u8>(), 0..20),
    ) {
        let mut fields = FIELDS.to_vec();
        // An index past the end keeps all fields.
        if dropped_index < fields.len() {
            fields.remove(dropped_index);
        }
        fields.push(&extra_field);
        let head = request(REQUEST_LINE, &fields);
        let result = accept(&head, "/mqtt", &[]);
        prop_assert_eq!(&accept(&[head.as_slice(), &suffix].concat(), "/mqtt", &[]), &result);
        for end in 0..head.len() {
            let prefix_result = accept(&head[..end], "/mqtt", &[]);
            prop_assert!(prefix_result == Handshake::NeedMore || prefix_result == result);
        }
    }

    #[test]
    fn arbitrary_input_does_not_panic(input in proptest::collection::vec(any::<u8>(), 0..100)) {
        let _ = accept(&input, "/mqtt", &[]);
        // Also try a nearly valid request: it lacks its last field and its first two bytes.
        let mangled_request = [request(REQUEST_LINE, &FIELDS[..5]).as_slice(), &input].concat();
        let _ = accept(&mangled_request[2..], "/mqtt", &[]);
    }
}
