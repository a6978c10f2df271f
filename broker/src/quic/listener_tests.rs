//! Checks that the QUIC listener thread exits with an error when its endpoint closes unexpectedly.

use std::thread::sleep;
use std::time::Instant;

use super::*;
use crate::fixture;

#[test]
fn listener_exits_with_error_when_socket_is_lost() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    // The listener has no certificate, so it answers no client.
    let listener = QuicListener::start(socket, &Arc::new(fixture::shared()), 0).unwrap();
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
