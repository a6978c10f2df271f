//! TCP transport for the MQTT test client.
//!
//! The client's source file is shared with the broker's tests. It imports `Stream` and `connect`
//! from a sibling module called `connector`, which each test suite provides. The node's tests need
//! only plain TCP.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::support::wait::WAIT_TIMEOUT;

/// A blocking byte stream that the test client can use.
pub(crate) trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

pub(crate) fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}
