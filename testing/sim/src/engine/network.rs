//! Request/response transport over turmoil's simulated UDP, for the scenario that simulates the
//! Raft nodes alone.
//!
//! ```text
//! request -> fragments -> turmoil -> reassembly -> handler -> fragments -> reply
//! ```
//!
//! Turmoil provides partitions and latency. Loss and duplication are decided here, per datagram,
//! because turmoil's own random failures break both directions of a link and also heal deliberate
//! partitions. Nothing is retransmitted: a lost fragment makes the call time out.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_core::{Link, LinkError};
use quorate_model::ids::NodeId;
use tokio::sync::oneshot;
use turmoil::net::UdpSocket;

use crate::engine::runtime::{NodeContext, lock};

const PORT: u16 = 7000;
const FRAGMENT_BYTES: usize = 16 * 1024;
/// Reply flag, call ID, fragment index and fragment count.
const HEADER_BYTES: usize = 1 + 8 + 4 + 4;
/// Limit on incomplete messages held for reassembly. Those with a lost fragment never complete.
const MAX_PARTIAL_MESSAGES: usize = 256;

/// The current datagram loss and duplication rates, shared by all nodes of a run.
#[derive(Debug, Default)]
pub struct NetworkFaults {
    pub loss_permille: AtomicU64,
    pub duplicate_permille: AtomicU64,
}

impl NetworkFaults {
    /// Draws how many copies of a datagram to deliver (0, 1 or 2) from the sender's RNG.
    pub fn draw_copies(&self, sender: &NodeContext) -> usize {
        let loss = self.loss_permille.load(Ordering::Relaxed);
        let duplicate = self.duplicate_permille.load(Ordering::Relaxed);
        sender.with_rng(|rng| {
            if rng.permille(loss) {
                0
            } else if rng.permille(duplicate) {
                2
            } else {
                1
            }
        })
    }
}

/// The network endpoint of one incarnation (run) of a node.
#[derive(Debug)]
pub struct Endpoint {
    socket: UdpSocket,
    faults: Arc<NetworkFaults>,
    next_call_id: AtomicU64,
    /// The callers that are waiting for a reply, by call ID.
    pending_calls: Mutex<BTreeMap<u64, oneshot::Sender<Bytes>>>,
}

/// Returns the node's IP address, which is also its host name in turmoil.
pub fn address(node: u64) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(192, 168, 0, node as u8))
}

impl Endpoint {
    /// Binds the socket. Call IDs are prefixed with `incarnation`, so that a late reply to an
    /// earlier process cannot match a new call.
    pub async fn bind(faults: Arc<NetworkFaults>, incarnation: u64) -> std::io::Result<Arc<Self>> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
        Ok(Arc::new(Self {
            socket,
            faults,
            next_call_id: AtomicU64::new(incarnation << 32),
            pending_calls: Mutex::new(BTreeMap::new()),
        }))
    }

    /// Runs the receive loop, passing each request and its sender to `handler`.
    pub async fn run<F>(self: Arc<Self>, handler: F)
    where
        F: Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send,
    {
        // Keyed by `(sender, is_reply, call_id)`.
        let mut partial_messages: BTreeMap<(NodeId, bool, u64), PartialMessage> = BTreeMap::new();
        let mut buffer = vec![0; HEADER_BYTES + FRAGMENT_BYTES];
        loop {
            let Ok((length, from)) = self.socket.recv_from(&mut buffer).await else {
                return;
            };
            let Some(fragment) = Fragment::parse(&buffer[..length]) else {
                continue;
            };
            let from = node_id_of(from.ip());
            let key = (from, fragment.is_reply, fragment.call_id);
            let partial = partial_messages.entry(key).or_default();
            let Some(message) = partial.add(&fragment) else {
                if partial_messages.len() > MAX_PARTIAL_MESSAGES {
                    partial_messages.pop_first();
                }
                continue;
            };
            partial_messages.remove(&key);
            self.dispatch(from, fragment.is_reply, fragment.call_id, message, &handler);
        }
    }

    /// Passes a complete reply to its waiting caller, or a complete request to `handler`, whose
    /// response is sent back from a new task.
    fn dispatch<F>(
        self: &Arc<Self>,
        from: NodeId,
        is_reply: bool,
        call_id: u64,
        message: Bytes,
        handler: &F,
    ) where
        F: Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send,
    {
        if is_reply {
            if let Some(caller) = lock(&self.pending_calls).remove(&call_id) {
                // The caller may have just timed out.
                let _ = caller.send(message);
            }
            return;
        }
        let response = handler(from, message);
        let endpoint = self.clone();
        quorate_core::spawn(async move {
            let reply = response.await;
            endpoint.send(from, true, call_id, &reply);
        });
    }

    fn send(&self, to: NodeId, is_reply: bool, call_id: u64, message: &[u8]) {
        let fragment_count = message.len().div_ceil(FRAGMENT_BYTES).max(1);
        for index in 0..fragment_count {
            let end = message.len().min((index + 1) * FRAGMENT_BYTES);
            let payload = &message[index * FRAGMENT_BYTES..end];
            let mut datagram = BytesMut::with_capacity(HEADER_BYTES + payload.len());
            datagram.put_u8(u8::from(is_reply));
            datagram.put_u64(call_id);
            datagram.put_u32(index as u32);
            datagram.put_u32(fragment_count as u32);
            datagram.put_slice(payload);
            for _ in 0..self.faults.draw_copies(&NodeContext::current()) {
                // Send errors are ignored, as with real UDP.
                let _ = self
                    .socket
                    .try_send_to(&datagram, (address(to.get()), PORT));
            }
        }
    }
}

/// The `Link` through which a simulated Raft node calls its peers.
#[derive(Debug)]
pub struct SimLink(pub Arc<Endpoint>);

impl Link for SimLink {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let endpoint = self.0.clone();
        async move {
            let call_id = endpoint.next_call_id.fetch_add(1, Ordering::Relaxed);
            let (sender, receiver) = oneshot::channel();
            lock(&endpoint.pending_calls).insert(call_id, sender);
            let _guard = PendingCallGuard {
                endpoint: endpoint.clone(),
                call_id,
            };
            endpoint.send(to, false, call_id, &request);
            match tokio::time::timeout(timeout, receiver).await {
                Ok(Ok(reply)) => Ok(reply),
                Ok(Err(_)) | Err(_) => Err(LinkError::Timeout {
                    to,
                    timeout_ms: timeout.as_millis() as u64,
                }),
            }
        }
        .boxed()
    }
}

/// Removes a pending call on drop, including when the call's future is cancelled.
struct PendingCallGuard {
    endpoint: Arc<Endpoint>,
    call_id: u64,
}

impl Drop for PendingCallGuard {
    fn drop(&mut self) {
        lock(&self.endpoint.pending_calls).remove(&self.call_id);
    }
}

struct Fragment<'a> {
    is_reply: bool,
    call_id: u64,
    index: usize,
    count: usize,
    payload: &'a [u8],
}

impl<'a> Fragment<'a> {
    fn parse(datagram: &'a [u8]) -> Option<Self> {
        let (header, payload) = datagram.split_at_checked(HEADER_BYTES)?;
        Some(Self {
            is_reply: header[0] == 1,
            call_id: u64::from_be_bytes(header[1..9].try_into().ok()?),
            index: u32::from_be_bytes(header[9..13].try_into().ok()?) as usize,
            count: u32::from_be_bytes(header[13..17].try_into().ok()?) as usize,
            payload,
        })
    }
}

/// The fragments of one message received so far.
#[derive(Default)]
struct PartialMessage {
    payloads: BTreeMap<usize, Bytes>,
}

impl PartialMessage {
    /// Adds a fragment and returns the message once it is complete.
    fn add(&mut self, fragment: &Fragment<'_>) -> Option<Bytes> {
        let payload = Bytes::copy_from_slice(fragment.payload);
        self.payloads.insert(fragment.index, payload);
        if self.payloads.len() < fragment.count {
            return None;
        }
        let mut message = BytesMut::new();
        for payload in self.payloads.values() {
            message.put_slice(payload);
        }
        Some(message.freeze())
    }
}

fn node_id_of(address: IpAddr) -> NodeId {
    match address {
        IpAddr::V4(address) => NodeId::new(u64::from(address.octets()[3])),
        IpAddr::V6(_) => unreachable!("simulated nodes have IPv4 addresses"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;
    use quorate_checkers::rng::Rng;

    const SERVER: NodeId = NodeId::new(1);

    /// Sends `bytes` bytes to an echo server and returns the length of the reply.
    fn echo(bytes: usize, loss_permille: u64) -> Result<usize, LinkError> {
        let faults = Arc::new(NetworkFaults::default());
        faults.loss_permille.store(loss_permille, Ordering::Relaxed);
        faults.duplicate_permille.store(300, Ordering::Relaxed);
        let mut sim = turmoil::Builder::new().rng_seed(1).build();
        let result = Arc::new(Mutex::new(None));
        let context = |node| NodeContext::new(Rng::new(node), Arc::default());
        let server_faults = faults.clone();
        let server = context(1);
        sim.host(address(1), move || {
            let faults = server_faults.clone();
            server.scope(async move {
                let endpoint = Endpoint::bind(faults, 1).await?;
                let echo = |_, request: Bytes| async move { request }.boxed();
                endpoint.run(echo).await;
                Ok(())
            })
        });
        let client_result = result.clone();
        sim.client(
            address(2),
            context(2).scope(async move {
                let endpoint = Endpoint::bind(faults, 1).await?;
                quorate_core::spawn(endpoint.clone().run(|_, _| async { Bytes::new() }.boxed()));
                let request = Bytes::from(vec![7; bytes]);
                let reply = SimLink(endpoint)
                    .call(SERVER, request, Duration::from_secs(1))
                    .await;
                lock(&client_result).replace(reply.map(|reply| reply.len()));
                Ok(())
            }),
        );
        sim.run().unwrap();
        lock(&result).take().unwrap()
    }

    #[test]
    fn messages_of_any_size_are_reassembled() {
        for bytes in [
            0,
            1,
            FRAGMENT_BYTES,
            FRAGMENT_BYTES + 1,
            10 * FRAGMENT_BYTES,
        ] {
            assert_eq!(echo(bytes, 0), Ok(bytes));
        }
    }

    #[test]
    fn lost_message_times_out() {
        assert_eq!(
            echo(1, 1000),
            Err(LinkError::Timeout {
                to: SERVER,
                timeout_ms: 1000
            })
        );
    }
}
