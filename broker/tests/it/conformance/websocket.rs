//! Conformance tests for MQTT over WebSocket. Frames are encoded by hand so that the tests control
//! their types and boundaries.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use quorate_mqtt::version::Version;

use super::raw_packets::{CONNACK, PINGREQ, RawConnect, SUBACK, join, publish, subscribe};
use crate::support::{TestBroker, VERSIONS, WEBSOCKET_PATH, connect, websocket_broker};

conformance! {
    packets_use_binary_frames: v5 ["6.0.0-1"], v3 ["6.0.0-1"];
    text_frame_closes_connection: v5 ["6.0.0-1"], v3 ["6.0.0-1"];
    packets_need_not_align_with_frames: v5 ["6.0.0-2"], v3 ["6.0.0-2"];
    mqtt_subprotocol_is_negotiated: v5 ["6.0.0-4"], v3 ["6.0.0-4"];
}

/// The FIN bit in the first byte of a frame. The constants below are opcodes (RFC 6455).
const FINAL: u8 = 0x80;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;

/// Sends an upgrade request that offers `protocols` and returns the response head in lower case.
fn handshake(stream: &mut TcpStream, protocols: Option<&str>) -> String {
    let protocol_header =
        protocols.map(|protocols| format!("Sec-WebSocket-Protocol: {protocols}\r\n"));
    let request = format!(
        "GET {WEBSOCKET_PATH} HTTP/1.1\r\nHost: broker\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n{}\r\n",
        protocol_header.unwrap_or_default()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte).unwrap() > 0 {
        head.push(byte[0]);
    }
    String::from_utf8(head).unwrap().to_ascii_lowercase()
}

fn open_websocket(broker: &TestBroker) -> TcpStream {
    let mut stream = connect(broker.address);
    let head = handshake(&mut stream, Some("mqtt"));
    assert!(head.starts_with("http/1.1 101"), "{head}");
    stream
}

/// Sends a frame with a masked payload.
fn send_frame(stream: &mut TcpStream, first_byte: u8, payload: &[u8]) {
    let masking_key = [0x51, 0x0c, 0xa7, 0x99];
    // 0x80 is the mask bit, and a length of 126 means that the real one follows in two bytes.
    let length = match payload.len() {
        short_len @ 0..126 => vec![0x80 | short_len as u8],
        long_len => join(&[
            &[0x80 | 126],
            &u16::try_from(long_len).unwrap().to_be_bytes(),
        ]),
    };
    let masked: Vec<u8> = payload
        .iter()
        .zip(masking_key.iter().cycle())
        .map(|(byte, mask)| byte ^ mask)
        .collect();
    let frame = join(&[&[first_byte], &length, &masking_key, &masked]);
    stream.write_all(&frame).unwrap();
}

/// Reads the next frame as its first byte and payload. Returns `None` if the connection is closed.
fn receive_frame(stream: &mut TcpStream) -> Option<(u8, Vec<u8>)> {
    let mut header = [0; 2];
    if let Err(error) = stream.read_exact(&mut header) {
        let is_closed = matches!(
            error.kind(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
        );
        assert!(is_closed, "failed to read a frame: {error}");
        return None;
    }
    let length = match header[1] {
        126 => {
            let mut length = [0; 2];
            stream.read_exact(&mut length).unwrap();
            usize::from(u16::from_be_bytes(length))
        }
        short_len @ 0..126 => usize::from(short_len),
        other => panic!("unexpected frame length byte {other}"),
    };
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload).unwrap();
    Some((header[0], payload))
}

/// Concatenates the payloads of binary frames until at least `count` bytes have arrived.
fn receive_bytes(stream: &mut TcpStream, count: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < count {
        let (first_byte, payload) = receive_frame(stream).unwrap();
        let opcode = first_byte & 0x0f;
        assert!(
            opcode == BINARY || opcode == CONTINUATION,
            "{first_byte:#x}"
        );
        bytes.extend(payload);
    }
    bytes
}

fn connect_bytes(version: Version) -> Vec<u8> {
    RawConnect::new(version, "client").encode()
}

fn packets_use_binary_frames() {
    let broker = websocket_broker();
    for version in VERSIONS {
        let mut stream = open_websocket(&broker);
        send_frame(&mut stream, FINAL | BINARY, &connect_bytes(version));
        let (first_byte, connack) = receive_frame(&mut stream).unwrap();
        assert_eq!((first_byte, connack[0]), (FINAL | BINARY, CONNACK));
        let packets = join(&[
            &subscribe(version, 1, &[], &[(b"t", 0)]),
            &publish(version, 0b0010, "t", Some(1), &[], &[7; 1_000]),
            &PINGREQ,
        ]);
        send_frame(&mut stream, FINAL | BINARY, &packets);
        // The client receives its own message; `receive_bytes` asserts that the frames are binary.
        receive_bytes(&mut stream, 1_000);
    }
}

/// Sends a text frame both as the first frame and after a successful CONNECT.
fn text_frame_closes_connection() {
    let broker = websocket_broker();
    for version in VERSIONS {
        for is_connected in [false, true] {
            // A complete text frame, then the first fragment of one.
            for text_frame_first_byte in [FINAL | TEXT, TEXT] {
                let mut stream = open_websocket(&broker);
                if is_connected {
                    send_frame(&mut stream, FINAL | BINARY, &connect_bytes(version));
                    assert_eq!(receive_bytes(&mut stream, 4)[0], CONNACK);
                }
                let packet = if is_connected {
                    PINGREQ.to_vec()
                } else {
                    connect_bytes(version)
                };
                send_frame(&mut stream, text_frame_first_byte, &packet);
                // The packet gets no response: only a close frame or an MQTT 5 DISCONNECT may
                // follow.
                while let Some((first_byte, payload)) = receive_frame(&mut stream) {
                    let may_send_disconnect = is_connected && version.is_v5();
                    let is_disconnect =
                        may_send_disconnect && first_byte == FINAL | BINARY && payload[0] == 0xe0;
                    assert!(
                        first_byte == FINAL | CLOSE || is_disconnect,
                        "{first_byte:#x} {payload:?}"
                    );
                }
            }
        }
    }
}

fn packets_need_not_align_with_frames() {
    let broker = websocket_broker();
    for version in VERSIONS {
        let packets = join(&[
            &connect_bytes(version),
            &subscribe(version, 1, &[], &[(b"t", 0)]),
            &publish(version, 0, "t", None, &[], b"payload"),
            &PINGREQ,
        ]);
        for size in [1, 2, 3, 5, 11, packets.len()] {
            for is_fragmented in [false, true] {
                let mut stream = open_websocket(&broker);
                let mut parts = packets.chunks(size).peekable();
                let mut opcode = BINARY;
                while let Some(part) = parts.next() {
                    // Each part is either a WebSocket message of its own or a fragment of a single
                    // message.
                    let is_final = !is_fragmented || parts.peek().is_none();
                    let first_byte = opcode | if is_final { FINAL } else { 0 };
                    send_frame(&mut stream, first_byte, part);
                    if is_fragmented {
                        opcode = CONTINUATION;
                    }
                }
                let mut bytes = receive_bytes(&mut stream, 2);
                // The PINGRESP may arrive before the SUBACK and the message that follows it.
                let contains = |bytes: &[u8], part: &[u8]| {
                    bytes.windows(part.len()).any(|window| window == part)
                };
                let suback_len = if version.is_v5() { 4 } else { 3 };
                while !contains(&bytes, &[0xd0, 0]) || !contains(&bytes, b"payload") {
                    bytes.extend(receive_bytes(&mut stream, 1));
                    assert!(bytes.len() < 200);
                }
                assert_eq!(bytes[0], CONNACK);
                // A SUBACK for packet ID 1.
                assert!(contains(&bytes, &[SUBACK, suback_len, 0, 1]), "{bytes:?}");
            }
        }
    }
}

fn mqtt_subprotocol_is_negotiated() {
    let broker = websocket_broker();
    for protocols in ["mqtt", "mqttv3.1, mqtt", "mqtt, chat", "chat,mqtt"] {
        let mut stream = connect(broker.address);
        let head = handshake(&mut stream, Some(protocols));
        assert!(head.starts_with("http/1.1 101"), "{head}");
        let selected_protocols: Vec<_> = head
            .lines()
            .filter_map(|line| line.strip_prefix("sec-websocket-protocol:"))
            .map(str::trim)
            .collect();
        assert_eq!(selected_protocols, ["mqtt"], "offered: {protocols}");
    }
    for protocols in [None, Some("chat"), Some("mqttv9")] {
        let mut stream = connect(broker.address);
        let head = handshake(&mut stream, protocols);
        assert!(!head.contains("sec-websocket-protocol: mqttv9"), "{head}");
        assert!(!head.starts_with("http/1.1 101"), "{head}");
    }
}
