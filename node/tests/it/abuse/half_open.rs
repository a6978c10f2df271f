//! Tests of TCP connections that stall, half-close or reset before or just after CONNECT. The node
//! must release them by itself and keep serving other clients.

use std::io::Write;
use std::net::{Shutdown, TcpStream};

use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;
use socket2::SockRef;

use super::target_node::{BASE_GROWTH_MB, TargetNode, cap_connections};
use crate::support::client::{encode_packet, tcp_connect};
use crate::support::load::quick_or_full;

fn connect_bytes(number: usize) -> Vec<u8> {
    let id = format!("half-open-{number}");
    let mut connect = Connect::new(Version::V5, &id);
    connect.keep_alive_s = 1;
    encode_packet(Version::V5, &Packet::Connect(connect))
}

fn reset_on_close(stream: &TcpStream) {
    // With a zero linger time, closing the socket sends RST.
    SockRef::from(stream)
        .set_linger(Some(std::time::Duration::ZERO))
        .unwrap();
}

/// Ignores write errors, because the node may already have timed the connection out.
fn try_write(stream: &mut TcpStream, bytes: &[u8]) {
    let _ = stream.write_all(bytes);
}

/// Sends FIN, but leaves the socket open for reading.
fn half_close(stream: &TcpStream) {
    let _ = stream.shutdown(Shutdown::Write);
}

/// Opens many connections, calls `action` with each stream and its index, and checks that the node
/// closes them all. With `keep_open`, the client side of each socket stays open until the end;
/// otherwise it is closed right after `action`.
#[track_caller]
fn check_connections_released(keep_open: bool, action: impl Fn(&mut TcpStream, usize)) {
    let mut target = TargetNode::start(&["listeners.tcp.default.first_packet_timeout=2s"]);
    let mut open_streams = Vec::new();
    for number in 0..cap_connections(quick_or_full(200, 1_000)) {
        let mut stream = tcp_connect(target.mqtt_address);
        action(&mut stream, number);
        open_streams.extend(keep_open.then_some(stream));
    }
    target.assert_serves();
    // The node must close the connections without help from the clients.
    target.wait_connections_closed();
    target.assert_withstood(BASE_GROWTH_MB);
    drop(open_streams);
}

#[test]
fn silent_connections_are_released() {
    check_connections_released(true, |_, _| ());
}

#[test]
fn partial_connects_are_released() {
    check_connections_released(true, |stream, number| {
        let bytes = connect_bytes(number);
        try_write(stream, &bytes[..bytes.len() / 2]);
    });
}

#[test]
fn half_close_after_partial_connect_is_released() {
    check_connections_released(true, |stream, number| {
        let bytes = connect_bytes(number);
        try_write(stream, &bytes[..bytes.len() / 2]);
        half_close(stream);
    });
}

#[test]
fn half_close_after_connect_is_released() {
    check_connections_released(true, |stream, number| {
        try_write(stream, &connect_bytes(number));
        half_close(stream);
    });
}

/// The CONNECT requests a keep-alive of one second.
#[test]
fn silence_after_connect_hits_keep_alive_timeout() {
    check_connections_released(true, |stream, number| {
        try_write(stream, &connect_bytes(number));
    });
}

#[test]
fn reset_connections_are_released() {
    check_connections_released(false, |stream, number| {
        let bytes = connect_bytes(number);
        // Reset before, during or after the CONNECT.
        let sent_len = [0, bytes.len() / 2, bytes.len()][number % 3];
        try_write(stream, &bytes[..sent_len]);
        reset_on_close(stream);
    });
}
