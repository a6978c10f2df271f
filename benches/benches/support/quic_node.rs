//! Starts the node-to-node transport with the settings of a real node.

use std::net::UdpSocket;
use std::sync::Arc;

use quorate_test_support::transport::{Node, NodeBuilder};
use quorate_transport::{CertificateAuthority, Serve, TransportConfig};

const SOCKET_BUFFER_BYTES: usize = 8 << 20;

pub(crate) fn start(id: u64, ca: &CertificateAuthority, handler: Arc<dyn Serve>) -> Node {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let options = socket2::SockRef::from(&socket);
    options.set_recv_buffer_size(SOCKET_BUFFER_BYTES).unwrap();
    options.set_send_buffer_size(SOCKET_BUFFER_BYTES).unwrap();
    NodeBuilder {
        config: TransportConfig::default(),
        socket: Some(socket),
        handler,
        ..NodeBuilder::new(id, ca)
    }
    .start()
}
