//! Accepts incoming QUIC connections from other nodes. Authenticated cluster members become
//! *peers*. A node that asks to join gets a *join connection*, which can reach only the admission
//! service that verifies its credentials.
//!
//! The number of concurrent handshakes is bounded, so a flood of them cannot lock out members.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use quinn::{ConnectionError, Endpoint, Incoming, VarInt};
use tokio::sync::Notify;

use crate::admission::slots::AdmissionSlots;
use crate::config::PEER_WINDOW_BYTES;
use crate::connection::handshake::{self, HandshakeError};
use crate::endpoint::connector::Connector;
use crate::endpoint::peer_link::PeerLinks;
use crate::endpoint::plane::Plane;
use crate::rpc::close::{CloseCode, close};
use crate::rpc::service::KnownPeer;

/// Logged when a dialler stalls, whether the handshake timeout or QUIC's idle timeout fires first.
const HANDSHAKE_TIMED_OUT: &str = "the handshake timed out";

pub(crate) struct Acceptor {
    connector: Arc<Connector>,
    links: Arc<PeerLinks>,
    handshakes: Arc<Handshakes>,
    join_slots: Arc<AdmissionSlots>,
}

/// The abort signals of the handshakes in progress, oldest first. At the limit the oldest is
/// aborted: a genuine handshake takes only milliseconds.
#[derive(Debug, Default)]
struct Handshakes {
    in_progress: Mutex<VecDeque<Arc<Notify>>>,
}

/// Keeps a handshake registered in `Handshakes` until dropped.
struct HandshakeGuard {
    handshakes: Arc<Handshakes>,
    abort: Arc<Notify>,
}

enum Accepted {
    Peer(KnownPeer, quinn::Connection),
    Unauthenticated(quinn::Connection),
}

impl Handshakes {
    fn register(self: &Arc<Self>, limit: usize) -> HandshakeGuard {
        let mut in_progress = self.in_progress.lock();
        if in_progress.len() >= limit
            && let Some(oldest) = in_progress.pop_front()
        {
            oldest.notify_one();
        }
        let abort = Arc::<Notify>::default();
        in_progress.push_back(Arc::clone(&abort));
        HandshakeGuard {
            handshakes: Arc::clone(self),
            abort,
        }
    }
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        let mut in_progress = self.handshakes.in_progress.lock();
        in_progress.retain(|abort| !Arc::ptr_eq(abort, &self.abort));
    }
}

impl Acceptor {
    pub(crate) fn new(connector: Arc<Connector>, links: Arc<PeerLinks>) -> Arc<Self> {
        Arc::new(Self {
            connector,
            links,
            handshakes: Arc::default(),
            join_slots: Arc::default(),
        })
    }

    pub(crate) async fn run(self: Arc<Self>, endpoint: Endpoint) {
        let limit = self.connector.config.limits.max_handshakes;
        while let Some(incoming) = endpoint.accept().await {
            let in_progress = self.handshakes.in_progress.lock().len();
            if in_progress >= limit / 2 && !incoming.remote_address_validated() {
                // Under load, make the sender validate its address with a QUIC Retry. `retry` fails
                // only if the sender has already answered one.
                let _ = incoming.retry();
                continue;
            }
            let handshake = self.handshakes.register(limit);
            let acceptor = Arc::clone(&self);
            // quinn drives a connection on the runtime that accepts it.
            let plane = Plane::of_incoming(&incoming);
            self.connector.tasks_of(plane).spawn(async move {
                tokio::select! {
                    biased;
                    () = handshake.abort.notified() => {}
                    () = acceptor.accept_one(incoming, plane) => {}
                }
            });
        }
    }

    /// Completes one handshake and starts serving the connection, or logs why it was refused.
    async fn accept_one(self: Arc<Self>, incoming: Incoming, plane: Plane) {
        let address = incoming.remote_address();
        let timeout = self.connector.config.timing.handshake_timeout;
        let accepted = tokio::time::timeout(timeout, async {
            let quic = incoming.accept()?.await.map_err(|error| match error {
                ConnectionError::TimedOut => HandshakeError::connection(HANDSHAKE_TIMED_OUT),
                other => other.into(),
            })?;
            // The dialler selects the peer protocol or the admission protocol through ALPN.
            if !handshake::uses_peer_protocol(&quic) {
                return Ok(Accepted::Unauthenticated(quic));
            }
            let peer = self.connector.respond(&quic).await?;
            Ok::<_, HandshakeError>(Accepted::Peer(peer, quic))
        });
        let refusals = &self.connector.refusals;
        match accepted.await {
            Ok(Ok(Accepted::Peer(peer, quic))) => {
                // The peer is authenticated: lift the limits that apply to unknown diallers.
                quic.set_receive_window(VarInt::from_u32(PEER_WINDOW_BYTES));
                quic.set_send_window(u64::from(PEER_WINDOW_BYTES));
                let streams = VarInt::from_u32(self.connector.config.limits.max_streams);
                quic.set_max_concurrent_bi_streams(streams);
                quic.set_max_concurrent_uni_streams(streams);
                let node = peer.node;
                let connection = self.connector.start_serving(peer, quic, plane);
                self.links
                    .get_or_create(node, plane)
                    .add_connection(connection);
                // The dialler can stall the handshake from before its removal until after it.
                if self.connector.directory.is_removed(node) {
                    self.links.disconnect(node);
                }
            }
            Ok(Ok(Accepted::Unauthenticated(quic))) => self.accept_join_connection(quic),
            Ok(Err(error)) => refusals.record_connection(address, &error.to_string()),
            Err(_) => refusals.record_connection(address, HANDSHAKE_TIMED_OUT),
        }
    }

    /// Serves a join connection in a task of its own. It lasts much longer than a handshake, so
    /// counting it as one would let a few of them lock out members.
    fn accept_join_connection(&self, quic: quinn::Connection) {
        let capacity = self.connector.config.limits.max_join_connections;
        let Some(slot) = self.join_slots.try_acquire(quic.clone(), capacity) else {
            let reason = "too many nodes are joining; try again";
            return close(&quic, CloseCode::Refused, reason);
        };
        self.connector.start_serving_join(quic, slot);
    }
}
