//! Tests of TCP connections that stall, half-close or reset before or just after CONNECT. The node
//! must release them by itself and keep serving other clients.
//!
//! `TargetNode` is the broker process under attack, started with a list of extra settings. Its
//! `assert_serves` checks that well-behaved clients can still connect and exchange a message.

use std::io::Write;
use std::net::{Shutdown, TcpStream};

use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;
use socket2::SockRef;

use super::target_node::{BASE_GROWTH_MB, TargetNode, cap_connections};
use crate::support::client::{encode_packet, tcp_connect};
use crate::support::load::quick_or_full;

/// The number of attacking connections. The larger number applies if `TEST_FULL=1` is set.
fn connection_count() -> usize {
    quick_or_full(200, 1_000)
}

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
/// otherwise it is closed right after `action`. `attack` names the test in failure messages.
#[track_caller]
fn check_connections_released(
    attack: &str,
    keep_open: bool,
    action: impl Fn(&mut TcpStream, usize),
) {
    let mut target = TargetNode::start(&["listeners.tcp.default.first_packet_timeout=2s"]);
    let mut open_streams = Vec::new();
    // `cap_connections` keeps the count within the open file limit.
    for number in 0..cap_connections(connection_count()) {
        let mut stream = tcp_connect(target.mqtt_address);
        action(&mut stream, number);
        open_streams.extend(keep_open.then_some(stream));
    }
    target.assert_serves();
    // The node must close the connections without help from the clients.
    target.wait_connections_closed();
    target.assert_serves();
    // The node's peak memory may grow only by `BASE_GROWTH_MB`, the allowance for any test in which
    // many clients connect and disconnect.
    target.assert_growth_below(attack, BASE_GROWTH_MB);
    drop(open_streams);
}

#[test]
fn silent_connections_are_released() {
    check_connections_released("silent sockets", true, |_, _| ());
}

#[test]
fn partial_connects_are_released() {
    check_connections_released("partial CONNECT", true, |stream, number| {
        let bytes = connect_bytes(number);
        try_write(stream, &bytes[..bytes.len() / 2]);
    });
}

#[test]
fn half_close_after_partial_connect_is_released() {
    check_connections_released("partial CONNECT, then FIN", true, |stream, number| {
        let bytes = connect_bytes(number);
        try_write(stream, &bytes[..bytes.len() / 2]);
        half_close(stream);
    });
}

#[test]
fn half_close_after_connect_is_released() {
    check_connections_released("CONNECT, then FIN", true, |stream, number| {
        try_write(stream, &connect_bytes(number));
        half_close(stream);
    });
}

/// The CONNECT requests a keep-alive of one second.
#[test]
fn silence_after_connect_hits_keep_alive_timeout() {
    check_connections_released("CONNECT, then silence", true, |stream, number| {
        try_write(stream, &connect_bytes(number));
    });
}

#[test]
fn reset_connections_are_released() {
    check_connections_released("resets", false, |stream, number| {
        let bytes = connect_bytes(number);
        // Reset before, during or after the CONNECT.
        let sent_len = [0, bytes.len() / 2, bytes.len()][number % 3];
        try_write(stream, &bytes[..sent_len]);
        reset_on_close(stream);
    });
}
