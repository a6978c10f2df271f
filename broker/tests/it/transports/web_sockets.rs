//! Tests of WebSocket framing on an MQTT listener: fragmentation, control frames, close codes and
//! size limits.
//!
//! Raw MQTT packets are identified by their first byte: 0x20 is CONNACK, 0xd0 PINGRESP and 0xe0
//! DISCONNECT.

use std::assert_matches;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use quorate_listener::websocket::close_code::CloseCode;
use quorate_listener::websocket::frame::Opcode;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;
use socket2::SockRef;

use crate::support::{
    Client, TestBroker, WEBSOCKET_PATH, WebSocket, connect, encode_packet, message, wait_until,
    websocket_broker,
};

const PINGREQ: [u8; 2] = [0xc0, 0];

fn open(broker: &TestBroker) -> WebSocket<TcpStream> {
    WebSocket::open(connect(broker.address), WEBSOCKET_PATH)
}

fn connect_packet() -> Vec<u8> {
    let connect = Connect::new(Version::V5, "client");
    encode_packet(Version::V5, &Packet::Connect(connect))
}

/// Opens a WebSocket and completes the MQTT CONNECT handshake on it.
fn open_connected(broker: &TestBroker) -> WebSocket<TcpStream> {
    let mut web_socket = open(broker);
    web_socket.send(true, Opcode::Binary, &connect_packet());
    let (opcode, payload) = web_socket.receive().unwrap();
    assert_eq!((opcode, payload[0]), (Opcode::Binary, 0x20));
    web_socket
}

#[test]
fn one_frame_may_carry_several_packets() {
    let broker = websocket_broker();
    let mut web_socket = open(&broker);
    let mut payload = connect_packet();
    payload.extend(PINGREQ.repeat(3));
    web_socket.send(true, Opcode::Binary, &payload);
    let mut client = Client::from_stream(Box::new(web_socket), Version::V5);
    assert_matches!(client.receive().packet(), Packet::ConnAck(_));
    for _ in 0..3 {
        assert_eq!(client.receive().packet(), Packet::PingResp);
    }
    client.expect_nothing_pending();
}

#[test]
fn one_packet_may_span_several_frames() {
    let broker = websocket_broker();
    for frame_bytes in [1, 2, 7, 1000] {
        let mut web_socket = open(&broker);
        web_socket.max_frame_bytes = frame_bytes;
        let mut client = Client::from_stream(Box::new(web_socket), Version::V5);
        client.connect(&Connect::new(Version::V5, "client"));
        client.subscribe_to("own", QoS::AtMostOnce);
        let payload = vec![7; 3000];
        client.send_publish(&message("own", QoS::AtMostOnce, &payload));
        assert!(client.receive().as_publish().payload == payload);
        client.expect_nothing_pending();
    }
    // A packet may also span several WebSocket messages.
    let mut web_socket = open(&broker);
    for byte in connect_packet() {
        web_socket.send(true, Opcode::Binary, &[byte]);
    }
    assert_eq!(web_socket.receive().unwrap().1[0], 0x20);
}

#[test]
fn control_frames_may_interleave_with_fragments() {
    let broker = websocket_broker();
    let mut web_socket = open(&broker);
    let connect = connect_packet();
    web_socket.send(true, Opcode::Ping, b"early");
    assert_eq!(
        web_socket.receive(),
        Some((Opcode::Pong, b"early".to_vec()))
    );
    web_socket.send(false, Opcode::Binary, &connect[..5]);
    web_socket.send(true, Opcode::Ping, b"");
    assert_eq!(web_socket.receive(), Some((Opcode::Pong, Vec::new())));
    web_socket.send(true, Opcode::Pong, b"unsolicited");
    web_socket.send(true, Opcode::Continuation, &connect[5..]);
    assert_eq!(web_socket.receive().unwrap().1[0], 0x20);
    web_socket.send(true, Opcode::Ping, &[9; 125]);
    assert_eq!(web_socket.receive(), Some((Opcode::Pong, vec![9; 125])));
}

#[test]
fn close_frame_is_echoed_with_its_code() {
    let broker = websocket_broker();
    let mut web_socket = open_connected(&broker);
    // Close code 4000, followed by a reason.
    web_socket.send(true, Opcode::Close, &[0x0f, 0xa0, b'b', b'y', b'e']);
    web_socket.expect_close(CloseCode::new(4000).unwrap());
    let mut web_socket = open_connected(&broker);
    web_socket.send(true, Opcode::Close, &[]);
    assert_eq!(web_socket.receive(), Some((Opcode::Close, Vec::new())));
    assert_eq!(web_socket.receive(), None);
}

#[test]
fn broker_sends_close_frame_after_disconnect() {
    let broker = websocket_broker();
    let mut web_socket = open_connected(&broker);
    web_socket.send(true, Opcode::Binary, &[0xe0, 0]);
    web_socket.expect_close(CloseCode::NORMAL);
    // The same happens if the client sends its own close frame (code 1000, normal closure) right
    // after the DISCONNECT.
    let mut web_socket = open_connected(&broker);
    web_socket.send(true, Opcode::Binary, &[0xe0, 0]);
    web_socket.send(true, Opcode::Close, &[0x03, 0xe8]);
    web_socket.expect_close(CloseCode::NORMAL);
}

#[test]
fn invalid_frames_get_the_matching_close_code() {
    let broker = websocket_broker();
    let cases: [(&[u8], CloseCode); 5] = [
        // A text frame.
        (&[0x81, 0x81, 0, 0, 0, 0, b'x'], CloseCode::UNSUPPORTED_DATA),
        // An unmasked frame.
        (&[0x82, 0x02, 0xc0, 0], CloseCode::PROTOCOL_ERROR),
        // A reserved bit is set.
        (&[0xc2, 0x81, 0, 0, 0, 0, b'x'], CloseCode::PROTOCOL_ERROR),
        // A continuation frame without a preceding fragment.
        (&[0x80, 0x81, 0, 0, 0, 0, b'x'], CloseCode::PROTOCOL_ERROR),
        // The header announces 2 MiB.
        (
            &[0x82, 0xff, 0, 0, 0, 0, 0, 0x20, 0, 0, 0, 0, 0, 0],
            CloseCode::TOO_BIG,
        ),
    ];
    for (frame, code) in cases {
        let mut before_connect = open(&broker);
        before_connect.stream.write_all(frame).unwrap();
        before_connect.expect_close(code);
        let mut after_connect = open_connected(&broker);
        // Packets that precede the invalid frame are still answered.
        after_connect.send(true, Opcode::Binary, &PINGREQ);
        after_connect.stream.write_all(frame).unwrap();
        assert_eq!(
            after_connect.receive(),
            Some((Opcode::Binary, vec![0xd0, 0]))
        );
        after_connect.expect_close(code);
    }
}

#[test]
fn errors_before_login_are_recorded_as_refusals_with_their_details() {
    let broker = websocket_broker();
    let mut not_http = connect(broker.address);
    not_http.write_all(&connect_packet()).unwrap();
    let mut no_subprotocol = connect(broker.address);
    let request = format!(
        "GET {WEBSOCKET_PATH} HTTP/1.1\r\nHost: broker\r\nUpgrade: websocket\r\n\
         Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    no_subprotocol.write_all(request.as_bytes()).unwrap();
    let refusals = &broker.broker().metrics().refusals;
    wait_until(|| refusals.totals().contains(&("handshake", 2)));
    let failed = refusals.failed_handshakes(&[]);
    let mut examples = failed[0].1.examples.iter();
    assert!(examples.any(|(_, detail)| detail.contains("Sec-WebSocket-Protocol")));

    let mut web_socket = open(&broker);
    let text_frame = [0x81, 0x81, 0, 0, 0, 0, b'x'];
    web_socket.stream.write_all(&text_frame).unwrap();
    wait_until(|| refusals.totals().contains(&("handshake", 3)));
}

#[test]
fn invalid_frame_after_login_is_recorded_as_the_disconnect_reason() {
    let text: &[u8] = &[0x81, 0x81, 0, 0, 0, 0, b'x'];
    let too_big: &[u8] = &[0x82, 0xff, 0, 0, 0, 0, 0, 0x20, 0, 0, 0, 0, 0, 0];
    let close: &[u8] = &[0x88, 0x80, 0, 0, 0, 0];
    let broker = websocket_broker();
    let metrics = broker.broker().metrics();
    for (frame, reason) in [
        (text, "protocol_error"),
        (too_big, "packet_too_large"),
        (close, "tcp_closed"),
    ] {
        let mut web_socket = open_connected(&broker);
        web_socket.stream.write_all(frame).unwrap();
        wait_until(|| metrics.disconnects_by_reason().contains(&(reason, 1)));
    }
}

#[test]
fn fragmented_message_over_the_size_limit_is_refused() {
    let broker = websocket_broker();
    let mut web_socket = open_connected(&broker);
    web_socket.send(false, Opcode::Binary, &PINGREQ);
    assert_eq!(web_socket.receive(), Some((Opcode::Binary, vec![0xd0, 0])));
    // This final fragment announces exactly the message size limit of `websocket_config`, 1,100,000
    // bytes, so together with the first fragment the message exceeds it.
    web_socket
        .stream
        .write_all(&[0x80, 0xff, 0, 0, 0, 0, 0, 0x10, 0xc8, 0xe0, 0, 0, 0, 0])
        .unwrap();
    web_socket.expect_close(CloseCode::TOO_BIG);
}

/// Only MQTT data counts as activity for the MQTT keep-alive.
#[test]
fn websocket_pings_do_not_extend_keep_alive() {
    let broker = websocket_broker();
    let mut web_socket = open(&broker);
    let mut connect = Connect::new(Version::V5, "client");
    connect.keep_alive_s = 1;
    let bytes = encode_packet(Version::V5, &Packet::Connect(connect));
    web_socket.send(true, Opcode::Binary, &bytes);
    web_socket.receive().unwrap();
    for _ in 0..100 {
        std::thread::sleep(Duration::from_millis(200));
        web_socket.send(true, Opcode::Ping, b"still here");
        if let Some((Opcode::Binary, payload)) = web_socket.receive() {
            let keep_alive_timeout = 0x8d;
            assert_eq!((payload[0], payload[2]), (0xe0, keep_alive_timeout));
            return;
        }
    }
    panic!("connection outlived its keep-alive");
}

#[test]
fn last_ping_of_an_unread_flood_is_answered() {
    let broker = websocket_broker();
    let mut web_socket = open_connected(&broker);
    // Joining this thread delays the first read by at least 300 ms from now, so that the broker's
    // pongs accumulate.
    let read_delay = std::thread::spawn(|| std::thread::sleep(Duration::from_millis(300)));
    for number in 0..20_000_u32 {
        web_socket.send(true, Opcode::Ping, &number.to_be_bytes());
    }
    read_delay.join().unwrap();
    // RFC 6455 lets the broker skip pongs, except the one for the most recent ping.
    loop {
        let (opcode, payload) = web_socket.receive().unwrap();
        assert_eq!(opcode, Opcode::Pong);
        if payload == 19_999_u32.to_be_bytes() {
            return;
        }
    }
}

#[test]
fn connect_that_its_close_frame_follows_takes_over_no_connection() {
    let broker = websocket_broker();
    let mut current = Client::from_stream(Box::new(open(&broker)), Version::V5);
    current.connect(&Connect::new(Version::V5, "client"));

    let mut abandoned = open(&broker);
    // Both frames then arrive in one segment. A WebSocket client leaves closing TCP to the server.
    let cork = |socket: &TcpStream, is_on| SockRef::from(socket).set_tcp_cork(is_on).unwrap();
    cork(&abandoned.stream, true);
    abandoned.send(true, Opcode::Binary, &connect_packet());
    abandoned.send(true, Opcode::Close, &[]);
    cork(&abandoned.stream, false);
    while abandoned.receive().is_some() {}
    current.expect_nothing_pending();
}
