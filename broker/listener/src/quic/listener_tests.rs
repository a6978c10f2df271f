//! Checks that the QUIC listener thread exits with an error when its endpoint closes unexpectedly.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Instant;

use quorate_mqtt::time::MonotonicTime;

use super::*;
use crate::listener::Listener;
use crate::socket::Socket;

struct IdleHost(Listener);

impl QuicHost for IdleHost {
    fn try_acquire_descriptors(&self, _: usize) -> bool {
        true
    }

    fn release_descriptors(&self, _: usize) {}

    fn request_shedding(&self) -> bool {
        false
    }

    fn on_refused(&self, _: SocketAddr, _: &QuicRefusal) {}

    fn listener(&self) -> &Listener {
        &self.0
    }

    fn node_name(&self) -> &str {
        "idle"
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::from_millis(0)
    }

    fn max_packet_bytes(&self) -> usize {
        1024
    }

    fn max_partial_packet_bytes(&self) -> usize {
        1024
    }

    fn hash_seed(&self) -> u64 {
        0
    }

    fn adopt(&self, _: Socket, _: SocketAddr, _: MonotonicTime) {}
}

#[test]
fn listener_exits_with_error_when_socket_is_lost() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    // The listener has no certificate, so it answers no client.
    let host = IdleHost(Listener::new(quorate_conf::Listener::default()).unwrap());
    let listener = QuicListener::start(socket, Box::new(host), 0, 1).unwrap();
    sleep(Duration::from_millis(20));
    assert!(!listener.is_finished());
    // To the accept loop, a closed endpoint looks the same as a lost socket.
    listener.endpoint.close(VarInt::from_u32(0), b"");
    let deadline = Instant::now() + Duration::from_secs(20);
    while !listener.is_finished() {
        assert!(Instant::now() < deadline, "listener thread did not exit");
        sleep(Duration::from_millis(5));
    }
    let error = listener.shutdown().join().unwrap().unwrap_err();
    assert!(error.to_string().contains("lost its socket"), "{error}");
}
