//! Injects network faults between the nodes of a test cluster without needing privileges: each node
//! reaches each other node through its own UDP relay, which can drop, delay and duplicate
//! datagrams.
//!
//! The cluster's `Layout` assigns the addresses: a node listens on its `transport_address`, but
//! node `from` sends to `dial_address(from, to)`, where the relay listens.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Context;
use parking_lot::RwLock;
use quorate_checkers::rng::Rng;
use tokio::net::UdpSocket;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::PacketCounts;
use crate::cluster::layout::Layout;
use crate::plan::fault::LinkFaults;

const MAX_DATAGRAM_BYTES: usize = 1 << 16;

pub(crate) struct Relays {
    /// The link from node `from` to node `to` is at index `from * node_count + to`.
    links: Arc<Vec<LinkState>>,
    node_count: usize,
    _thread: RuntimeThread,
}

/// A single-threaded runtime on a thread of its own. Dropping it waits until its tasks are gone, so
/// that the next run can bind their addresses.
struct RuntimeThread {
    handle: Handle,
    stop: Arc<Notify>,
    thread: Option<JoinHandle<()>>,
}

impl RuntimeThread {
    fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop).notified_owned();
        let thread = thread::spawn(move || runtime.block_on(stopped));
        Ok(Self {
            handle,
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        self.stop.notify_one();
        if let Some(thread) = self.thread.take() {
            // `join` fails only after a panic, which has been printed.
            let _ = thread.join();
        }
    }
}

/// Faults and counters for one direction between two nodes, regardless of which node dialled.
#[derive(Debug, Default)]
struct LinkState {
    faults: RwLock<LinkFaults>,
    forwarded: AtomicU64,
    delayed: AtomicU64,
    duplicated: AtomicU64,
    dropped: AtomicU64,
}

impl Relays {
    /// The relays get a thread of their own. On the clients' runtime, each datagram would wait
    /// behind thousands of reconnecting clients, for longer than the nodes' timeouts.
    pub(super) fn start(layout: &Layout) -> anyhow::Result<Self> {
        let node_count = layout.node_count();
        let links = std::iter::repeat_with(LinkState::default).take(node_count * node_count);
        let links: Arc<Vec<LinkState>> = Arc::new(links.collect());
        let thread = RuntimeThread::start()?;
        let handle = thread.handle.clone();
        // Sockets register with the runtime that is current when they are created.
        let _context = handle.enter();
        for from in 0..node_count {
            for to in (0..node_count).filter(|to| *to != from) {
                let address = layout.dial_address(from, to);
                let listener = std::net::UdpSocket::bind(address)
                    .with_context(|| format!("cannot bind a relay to {address}"))?;
                listener.set_nonblocking(true)?;
                let relay = Relay {
                    listener: Arc::new(UdpSocket::from_std(listener)?),
                    target: layout.transport_address(to),
                    links: Arc::clone(&links),
                    forward_link: from * node_count + to,
                    reply_link: to * node_count + from,
                };
                handle.spawn(relay.run());
            }
        }
        Ok(Self {
            links,
            node_count,
            _thread: thread,
        })
    }

    pub(super) fn set_faults(&self, faulty_links: &[(super::Link, LinkFaults)]) {
        for (index, link) in self.links.iter().enumerate() {
            let node_pair = (index / self.node_count, index % self.node_count);
            let faults = faulty_links.iter().find(|(link, _)| *link == node_pair);
            let faults = faults.map_or_else(LinkFaults::default, |(_, faults)| *faults);
            *link.faults.write() = faults;
        }
    }

    pub(super) fn packet_counts(&self) -> PacketCounts {
        let sum = |counter: fn(&LinkState) -> &AtomicU64| {
            let counts = self.links.iter().map(|link| counter(link).load(Relaxed));
            counts.sum()
        };
        PacketCounts {
            forwarded: sum(|link| &link.forwarded),
            delayed: sum(|link| &link.delayed),
            duplicated: sum(|link| &link.duplicated),
            dropped: sum(|link| &link.dropped),
        }
    }
}

/// Forwards the datagrams that one node sends to another, and the replies.
struct Relay {
    /// The socket that the dialling node sends to.
    listener: Arc<UdpSocket>,
    target: SocketAddr,
    links: Arc<Vec<LinkState>>,
    /// Indices into `links`: from the dialling node to the target, and back.
    forward_link: usize,
    reply_link: usize,
}

impl Relay {
    async fn run(self) {
        // One socket per source address, so that replies can be returned to the right source.
        let mut outbound_sockets = BTreeMap::<SocketAddr, Arc<UdpSocket>>::new();
        let mut reply_tasks = JoinSet::new();
        let mut datagram = vec![0; MAX_DATAGRAM_BYTES];
        let mut rng = Rng::new(self.forward_link as u64);
        loop {
            // Errors only mean that a node is temporarily down.
            let Ok((length, from)) = self.listener.recv_from(&mut datagram).await else {
                continue;
            };
            let socket = match outbound_sockets.get(&from) {
                Some(socket) => Arc::clone(socket),
                None => {
                    let Ok(socket) = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await else {
                        continue;
                    };
                    let socket = Arc::new(socket);
                    reply_tasks.spawn(self.relay_replies(from, Arc::clone(&socket)));
                    outbound_sockets.insert(from, Arc::clone(&socket));
                    socket
                }
            };
            let link = &self.links[self.forward_link];
            forward(link, &mut rng, &socket, self.target, &datagram[..length]).await;
        }
    }

    /// Returns a task that forwards the replies received on `outbound` to the address `to`.
    fn relay_replies(
        &self,
        to: SocketAddr,
        outbound: Arc<UdpSocket>,
    ) -> impl Future<Output = ()> + use<> {
        let listener = Arc::clone(&self.listener);
        let links = Arc::clone(&self.links);
        let reply_link = self.reply_link;
        async move {
            let mut datagram = vec![0; MAX_DATAGRAM_BYTES];
            let mut rng = Rng::new(reply_link as u64);
            loop {
                if let Ok(length) = outbound.recv(&mut datagram).await {
                    let link = &links[reply_link];
                    forward(link, &mut rng, &listener, to, &datagram[..length]).await;
                }
            }
        }
    }
}

/// Sends `datagram`, subject to the link's faults. Send errors are ignored, so a node that is down
/// appears unresponsive.
async fn forward(
    link: &LinkState,
    rng: &mut Rng,
    socket: &Arc<UdpSocket>,
    to: SocketAddr,
    datagram: &[u8],
) {
    let faults = *link.faults.read();
    if faults.is_blocked || rng.permille(faults.loss_permille) {
        link.dropped.fetch_add(1, Relaxed);
        return;
    }
    link.forwarded.fetch_add(1, Relaxed);
    let copies = 1 + u64::from(rng.permille(faults.duplicate_permille));
    link.duplicated.fetch_add(copies - 1, Relaxed);
    for _ in 0..copies {
        let delay_ms = faults.delay_ms + rng.below(faults.jitter_ms + 1);
        if delay_ms == 0 {
            let _ = socket.send_to(datagram, to).await;
            continue;
        }
        link.delayed.fetch_add(1, Relaxed);
        let socket = Arc::clone(socket);
        let datagram = datagram.to_vec();
        tokio::spawn(async move {
            sleep(Duration::from_millis(delay_ms)).await;
            let _ = socket.send_to(&datagram, to).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::cluster::layout::NetworkMode;

    /// Sends a datagram to `address`. Returns the source address that `to` sees, or `None` if
    /// nothing arrives.
    async fn send_and_receive(
        from: &UdpSocket,
        address: SocketAddr,
        to: &UdpSocket,
    ) -> Option<SocketAddr> {
        from.send_to(b"hello", address).await.unwrap();
        let mut datagram = [0; 16];
        let receive = timeout(Duration::from_millis(300), to.recv_from(&mut datagram));
        let (length, sender) = receive.await.ok()?.unwrap();
        assert_eq!(&datagram[..length], b"hello");
        Some(sender)
    }

    #[tokio::test]
    async fn datagrams_are_relayed_while_the_callers_runtime_is_blocked() {
        let layout = Layout::new(NetworkMode::loopback().unwrap(), 2, 0, 0);
        let _relays = Relays::start(&layout).unwrap();
        let first = std::net::UdpSocket::bind(layout.transport_address(0)).unwrap();
        let second = std::net::UdpSocket::bind(layout.transport_address(1)).unwrap();
        let limit = Duration::from_secs(30);
        second.set_read_timeout(Some(limit)).unwrap();
        first.send_to(b"hello", layout.dial_address(0, 1)).unwrap();
        assert_eq!(second.recv(&mut [0; 16]).unwrap(), 5);
    }

    #[tokio::test]
    async fn each_direction_can_be_blocked_independently() {
        let layout = Layout::new(NetworkMode::loopback().unwrap(), 2, 0, 0);
        let relays = Relays::start(&layout).unwrap();
        let first = UdpSocket::bind(layout.transport_address(0)).await.unwrap();
        let second = UdpSocket::bind(layout.transport_address(1)).await.unwrap();
        let relay = layout.dial_address(0, 1);
        let request = || send_and_receive(&first, relay, &second);
        let reply_address = request().await.unwrap();
        let reply = || send_and_receive(&second, reply_address, &first);
        assert_eq!(reply().await, Some(relay));
        let blocked = LinkFaults {
            is_blocked: true,
            ..LinkFaults::default()
        };
        relays.set_faults(&[((0, 1), blocked)]);
        assert_eq!(request().await, None);
        assert!(reply().await.is_some());
        let expected = PacketCounts {
            forwarded: 3,
            dropped: 1,
            ..PacketCounts::default()
        };
        assert_eq!(relays.packet_counts(), expected);
        relays.set_faults(&[((1, 0), blocked)]);
        assert!(request().await.is_some());
        assert_eq!(reply().await, None);
    }
}
