//! How a client reaches a node here: over TCP and nothing else.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::support::wait::PATIENCE;

pub(crate) trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

pub(crate) fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}
