//! Sees each datagram before quinn does, on the one thread that reads the socket.
//!
//! An *opening* is a datagram that can start a handshake. quinn derives keys for each or responds
//! to it, which costs tens of times as much as reading it, so their rate is limited by source. The
//! gate also reports to `strays` and `flood`.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use quorate_mqtt::time::MonotonicTime;

use super::buckets::Buckets;
use super::flood::FloodWatch;
use super::strays::{LONG_HEADER, Strays};
use crate::addresses::network;
use crate::token_bucket::TokenBucket;

/// RFC 9000 pads an opening to this size, and quinn drops a shorter one at once.
const MIN_OPENING_BYTES: usize = 1_200;
/// Openings per second, of which a handshake has two to five. A port leaves half to the others of
/// its address, and an address half to the other addresses, which may be forged.
const OPENINGS_PER_PORT: NonZeroU64 = NonZeroU64::new(4_000).unwrap();
const OPENINGS_PER_ADDRESS: NonZeroU64 = NonZeroU64::new(8_000).unwrap();
const OPENINGS_PER_LISTENER: NonZeroU64 = NonZeroU64::new(16_000).unwrap();
/// The sender of one datagram in this many is checked for a flood.
const DATAGRAMS_PER_SAMPLE: usize = 512;

#[derive(Debug)]
pub(super) struct Gate {
    socket: Arc<dyn AsyncUdpSocket>,
    started_at: Instant,
    screen: Mutex<Screen>,
}

#[derive(Debug)]
struct Screen {
    strays: Arc<Strays>,
    floods: Arc<FloodWatch>,
    by_port: Buckets,
    by_address: Buckets,
    total: TokenBucket,
    unsampled: usize,
}

impl Screen {
    fn new(strays: Arc<Strays>, floods: Arc<FloodWatch>) -> Self {
        Self {
            strays,
            floods,
            by_port: Buckets::new(OPENINGS_PER_PORT),
            by_address: Buckets::new(OPENINGS_PER_ADDRESS),
            total: TokenBucket::full(OPENINGS_PER_LISTENER, MonotonicTime::default()),
            unsampled: 0,
        }
    }

    fn admit(&mut self, datagram: &[u8], from: SocketAddr, now: MonotonicTime) -> bool {
        if !self.strays.inspect(datagram) {
            self.sample(from);
        }
        let is_opening = datagram.len() >= MIN_OPENING_BYTES && datagram[0] & LONG_HEADER != 0;
        !is_opening || self.admit_opening(from, now)
    }

    fn sample(&mut self, from: SocketAddr) {
        self.unsampled += 1;
        if self.unsampled == DATAGRAMS_PER_SAMPLE {
            self.unsampled = 0;
            self.floods.check_soon(from);
        }
    }

    /// A refused opening is charged to no bucket, so that it takes nothing from other sources.
    fn admit_opening(&mut self, from: SocketAddr, now: MonotonicTime) -> bool {
        let mut buckets = [
            self.by_port.of((from.ip(), from.port())),
            self.by_address.of(network(from.ip())),
            &mut self.total,
        ];
        let has_room = buckets.iter_mut().all(|bucket| bucket.available(now) > 0);
        if has_room {
            for bucket in buckets {
                bucket.take(1);
            }
        }
        has_room
    }
}

impl Gate {
    pub(super) fn new(
        socket: Arc<dyn AsyncUdpSocket>,
        strays: Arc<Strays>,
        floods: Arc<FloodWatch>,
    ) -> Self {
        Self {
            socket,
            started_at: Instant::now(),
            screen: Mutex::new(Screen::new(strays, floods)),
        }
    }
}

impl AsyncUdpSocket for Gate {
    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.socket.poll_recv(context, buffers, metas))?;
        let now = MonotonicTime::from_millis(self.started_at.elapsed().as_millis() as u64);
        let mut screen = self.screen.lock();
        for (meta, buffer) in metas.iter_mut().zip(buffers.iter()).take(count) {
            // A buffer can hold several datagrams of one sender. It is cut at the first refusal.
            let from = meta.addr;
            let datagrams = buffer[..meta.len].chunks(meta.stride.max(1));
            let admitted = datagrams.take_while(|datagram| screen.admit(datagram, from, now));
            meta.len = admitted.map(<[u8]>::len).sum();
        }
        screen.strays.review(now);
        Poll::Ready(Ok(count))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn flood_of_openings_leaves_room_for_other_ports_and_addresses() {
        let strays = Strays::new(UdpSocket::bind("127.0.0.1:0").unwrap(), 0x5a17);
        let mut screen = Screen::new(Arc::new(strays), Arc::default());
        let now = MonotonicTime::from_millis(1);
        let opening = [LONG_HEADER; MIN_OPENING_BYTES];
        let mut admits = |host: u8, port: u16, datagram: &[u8]| {
            screen.admit(datagram, SocketAddr::from(([10, 0, 0, host], port)), now)
        };
        let from_one_port = (0..10_000).filter(|_| admits(1, 1, &opening));
        assert_eq!(from_one_port.count(), 4_000);
        let from_many_ports = (0..10_000).filter(|port| admits(1, *port, &opening));
        assert_eq!(from_many_ports.count(), 4_000);
        // Any one source can share a bucket with the flood.
        assert!((2..6).any(|host| admits(host, 1, &opening)));
        assert!(admits(1, 1, &[0x40; MIN_OPENING_BYTES]));
    }
}
