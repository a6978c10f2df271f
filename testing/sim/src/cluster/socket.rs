//! A quinn UDP socket on the simulated network of the turmoil crate, used by the simulations that
//! run real QUIC between nodes. turmoil adds partitions and latency; this socket adds loss and
//! duplication.
//!
//! ```text
//! turmoil -> receive task (owns the UDP socket) -> inbox -> quinn
//! turmoil <------------------------------------------------ quinn
//! ```
//!
//! A simulated crash drops a node's tasks, but state that they shared may outlive them. A task
//! therefore owns the UDP socket, so that a crash frees the port as it would for a real process.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::FutureExt;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::oneshot;
use turmoil::net::UdpSocket;

use crate::engine::runtime::lock;

/// Receive queue capacity. Excess datagrams are dropped, as a kernel would drop them.
const MAX_INBOX_DATAGRAMS: usize = 4096;
const MAX_DATAGRAM_BYTES: usize = 64 * 1024;

/// Decides how many copies of the next datagram to send: 0 drops it, 2 duplicates it.
type CopyCountFn = Box<dyn Fn() -> usize + Send + Sync>;

pub struct SimSocket {
    local_addr: SocketAddr,
    socket: Weak<UdpSocket>,
    inbox: Arc<Mutex<Inbox>>,
    copy_count: CopyCountFn,
    /// Dropping this stops the receive task, which frees the port.
    _shutdown_tx: oneshot::Sender<()>,
}

#[derive(Default)]
struct Inbox {
    datagrams: VecDeque<(SocketAddr, Bytes)>,
    waker: Option<Waker>,
}

impl SimSocket {
    /// Binds to `port`, or to any free port if it is 0.
    pub fn bind(
        port: u16,
        copy_count: impl Fn() -> usize + Send + Sync + 'static,
    ) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let bind_result = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).now_or_never();
        let socket =
            bind_result.unwrap_or_else(|| unreachable!("turmoil binds without blocking"))?;
        let local_addr = socket.local_addr()?;
        let socket = Arc::new(socket);
        let inbox = Arc::<Mutex<Inbox>>::default();
        let (shutdown_tx, shutdown_rx) = oneshot::channel();
        let weak = Arc::downgrade(&socket);
        quorate_core::spawn(receive_loop(socket, Arc::clone(&inbox), shutdown_rx));
        Ok(Arc::new(Self {
            local_addr,
            socket: weak,
            inbox,
            copy_count: Box::new(copy_count),
            _shutdown_tx: shutdown_tx,
        }))
    }
}

async fn receive_loop(
    socket: Arc<UdpSocket>,
    inbox: Arc<Mutex<Inbox>>,
    mut shutdown_rx: oneshot::Receiver<()>,
) {
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let received = tokio::select! {
            biased;
            _ = &mut shutdown_rx => return,
            received = socket.recv_from(&mut buffer) => received,
        };
        let Ok((length, from)) = received else { return };
        let mut inbox = lock(&inbox);
        if inbox.datagrams.len() < MAX_INBOX_DATAGRAMS {
            inbox
                .datagrams
                .push_back((from, Bytes::copy_from_slice(&buffer[..length])));
        }
        if let Some(waker) = inbox.waker.take() {
            waker.wake();
        }
    }
}

impl AsyncUdpSocket for SimSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // If the receive task has ended, as after a crash, the datagram is silently lost.
        let Some(socket) = self.socket.upgrade() else {
            return Ok(());
        };
        for _ in 0..(self.copy_count)() {
            // As with real UDP, network failures are silent.
            let _ = socket.try_send_to(transmit.contents, transmit.destination);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut inbox = lock(&self.inbox);
        let Some((from, datagram)) = inbox.datagrams.pop_front() else {
            inbox.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let length = datagram.len().min(buffers[0].len());
        buffers[0][..length].copy_from_slice(&datagram[..length]);
        meta[0] = RecvMeta {
            addr: from,
            len: length,
            stride: length,
            ecn: None,
            dst_ip: None,
        };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local_addr)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

impl fmt::Debug for SimSocket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("SimSocket")
            .field(&self.local_addr)
            .finish()
    }
}

/// Write-readiness poller for a simulated link, which never blocks.
#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
