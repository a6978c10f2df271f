//! A UDP socket that discards everything, used to make a QUIC endpoint release its port at
//! shutdown.

use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Endpoint, UdpPoller};

/// Makes `endpoint` drop its real socket now, so that a restarted node can bind the port.
///
/// QUIC otherwise keeps the socket for several round-trip times after the last connection closes,
/// and a process pause or a partition can greatly inflate the round-trip estimate.
pub(crate) fn release_port(endpoint: &Endpoint) {
    // Rebind twice, because quinn keeps the previous socket to receive late packets.
    for _ in 0..2 {
        let _ = endpoint.rebind_abstract(Arc::new(NullSocket));
    }
}

#[derive(Debug)]
struct NullSocket;

impl AsyncUdpSocket for NullSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Self)
    }

    fn try_send(&self, _: &Transmit<'_>) -> io::Result<()> {
        Ok(())
    }

    fn poll_recv(
        &self,
        _: &mut Context<'_>,
        _: &mut [IoSliceMut<'_>],
        _: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
    }
}

impl UdpPoller for NullSocket {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
