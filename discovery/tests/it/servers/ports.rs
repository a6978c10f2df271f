//! Ports for servers under test.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

/// Free for UDP and TCP in this moment.
pub(crate) fn free_port() -> u16 {
    loop {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        if UdpSocket::bind(address).is_ok() {
            return address.port();
        }
    }
}
