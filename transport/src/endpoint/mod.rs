//! [`Transport`], a node's QUIC endpoint for talking to the other nodes of its cluster.
//!
//! It keeps one `PeerLink` per remote node, which holds the connections to that node and dials it
//! when needed. A connection carries calls in both directions, whichever side dialled it.
//!
//! ```text
//! call ── PeerLink ── dial ── handshake ──┐
//!                                         ├── Connection ── outgoing RPC channels
//! accept ── handshake ────────────────────┘       └── incoming streams ── Serve
//! ```
//!
//! - `plane`: gives forwarded messages links of their own.
//! - `connector`: establishes connections in either direction.
//! - `peer_link`: all connections to one node, and redialling.
//! - `round_trips`: whether the network to a node is too slow.
//! - `accept`: the accept loop, and the limits on unauthenticated diallers.
//! - `trust_watch`: closing the connections of a retired CA.
//! - `null_socket`: releasing the UDP port at shutdown.

mod accept;
pub(crate) mod connector;
mod null_socket;
mod peer_link;
mod plane;
mod round_trips;
mod trust_watch;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quinn::Runtime;
use quorate_model::ids::{Incarnation, NodeId};
use quorate_model::protocol::control::ControlRequest;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::connection::Connection;
use crate::connection::hello::Refusal;
use crate::endpoint::accept::Acceptor;
use crate::endpoint::connector::{Connector, TransportError, TransportParts};
use crate::endpoint::null_socket::release_port;
use crate::endpoint::peer_link::PeerLink;
use crate::endpoint::peer_link::PeerLinks;
use crate::endpoint::plane::Plane;
use crate::pki::credentials::Credentials;
use crate::rpc::close::CloseCode;
use crate::rpc::link::{Link, LinkError};
use crate::rpc::one_way::{OneWayReceiver, OneWaySender};
use crate::rpc::relay;
use crate::rpc::service::{KnownPeer, Service};
use crate::rpc::subscription::Subscription;

/// Timeout for opening the second hop of a relayed stream, from the core to the destination.
const SECOND_HOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Handle to a node's endpoint. Clones share the endpoint, which runs until
/// [`Transport::shutdown`].
#[derive(Clone)]
pub struct Transport {
    connector: Arc<Connector>,
    links: Arc<PeerLinks>,
}

impl Transport {
    /// Creates the endpoint and starts accepting connections.
    pub fn start(parts: TransportParts) -> Result<Self, TransportError> {
        let links = Arc::new(PeerLinks::new(Arc::clone(&parts.directory)));
        let handler = Arc::clone(&parts.handler);
        let (connector, endpoint) = Connector::new(parts)?;
        let connector = Arc::new(connector);
        let acceptor = Acceptor::new(Arc::clone(&connector), Arc::clone(&links));
        connector.tasks.spawn(async move {
            acceptor.run(endpoint).await;
            // This task owns the handler, which is thus freed at shutdown or with the runtime.
            drop(handler);
        });
        Ok(Self { connector, links })
    }

    /// Returns a handle for calling one RPC `service` on any node. Despite its name, a [`Link`] is
    /// not tied to one node as a `PeerLink` is.
    pub fn link(&self, service: Service) -> Arc<dyn Link> {
        Arc::new(ServiceLink {
            transport: self.clone(),
            service,
        })
    }

    /// Sends `request` to `service` on node `to` and waits for the response, dialling if necessary.
    pub async fn call(
        &self,
        to: NodeId,
        service: Service,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, LinkError> {
        let link = self.link_for_request(to, service, &request)?;
        let send =
            |connection: Arc<Connection>| async move { connection.call(service, request).await };
        link.call(&self.connector, service, timeout, send).await
    }

    /// Like [`Self::call`], for a request with many responses. `timeout` applies to the first,
    /// which is returned with the subscription.
    pub async fn subscribe(
        &self,
        to: NodeId,
        service: Service,
        request: Bytes,
        timeout: Duration,
    ) -> Result<(Bytes, Subscription), LinkError> {
        let link = self.link_for_request(to, service, &request)?;
        let rpcs = Arc::clone(&self.connector.environment.rpcs);
        let send = |connection: Arc<Connection>| async move {
            connection.subscribe(service, request, rpcs).await
        };
        link.call(&self.connector, service, timeout, send).await
    }

    /// Checks and counts a request that is about to be sent.
    fn link_for_request(
        &self,
        to: NodeId,
        service: Service,
        request: &Bytes,
    ) -> Result<Arc<PeerLink>, LinkError> {
        let limit = self.connector.config.limits.max_message_bytes;
        if request.len() > limit {
            let bytes = request.len();
            return Err(LinkError::TooLarge { to, bytes, limit });
        }
        self.connector
            .environment
            .rpcs
            .fetch_add(1, Ordering::Relaxed);
        tracing::trace!(%to, ?service, bytes = request.len(), "sending a request");
        Ok(self.links.get_or_create(to, Plane::of_service(service)))
    }

    /// Returns whether `to` responds on the connection that forwards messages to it. Like any call,
    /// this replaces a connection that has gone silent.
    pub async fn probe_forwarding(&self, to: NodeId, timeout: Duration) -> bool {
        let link = self.links.get_or_create(to, Plane::Forwarding);
        let service = Service::Control;
        let request = ControlRequest::Report.encode().into();
        let send =
            |connection: Arc<Connection>| async move { connection.call(service, request).await };
        link.call(&self.connector, service, timeout, send)
            .await
            .is_ok()
    }

    /// The tokio runtime of the connections that forward messages.
    pub fn forwarding_threads(&self) -> Handle {
        self.connector.tasks_of(Plane::Forwarding).threads().clone()
    }

    /// Opens an ordered one-way stream of frames to a node.
    pub async fn open_one_way(
        &self,
        to: NodeId,
        service: Service,
        timeout: Duration,
    ) -> Result<OneWaySender, LinkError> {
        let link = self.links.get_or_create(to, Plane::of_service(service));
        link.open_one_way(&self.connector, service, timeout).await
    }

    /// Opens a one-way stream to `to` through the core `via`. Success does not mean that the core
    /// can reach `to`; if it cannot, the stream closes shortly afterwards.
    pub async fn open_relayed(
        &self,
        via: NodeId,
        to: NodeId,
        timeout: Duration,
    ) -> Result<OneWaySender, LinkError> {
        let mut stream = self.open_one_way(via, Service::Relay, timeout).await?;
        stream.send(&[relay::encode_destination(to)]).await?;
        Ok(stream)
    }

    /// Runs on a core: copies the frames of `incoming` to the destination named in its first frame,
    /// until either hop ends.
    pub async fn relay(self, from: KnownPeer, mut incoming: OneWayReceiver) {
        let Some(to) = relay::read_destination(&from, &mut incoming).await else {
            return;
        };
        let opening = self.open_one_way(to, Service::Relayed, SECOND_HOP_TIMEOUT);
        match opening.await {
            Ok(outgoing) => relay::copy_frames(&from, incoming, outgoing).await,
            Err(error) => tracing::debug!(%error, "cannot reach the relay destination"),
        }
    }

    /// Uses `credentials` for new connections. Open connections are not affected.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<(), TransportError> {
        self.connector.set_credentials(credentials)?;
        // Peers that refused the old certificate may accept the new one, so cut short any backoff
        // between dial attempts.
        for link in self.links.all() {
            link.dial_now();
        }
        Ok(())
    }

    /// Closes the connections whose peer's certificate the current credentials do not accept,
    /// including those whose handshake is in progress.
    pub fn close_untrusted_connections(&self) {
        self.connector.verify_peers_again();
    }

    /// The runtime on which the transport's tasks run.
    pub fn runtime(&self) -> &dyn Runtime {
        &*self.connector.environment.runtime
    }

    /// The incarnation that this node announces in handshakes.
    pub fn incarnation(&self) -> Incarnation {
        self.connector.hello().incarnation
    }

    /// Switches to a new incarnation without a restart. Closes all connections, so that peers learn
    /// the new incarnation from a fresh handshake.
    pub fn set_incarnation(&self, incarnation: Incarnation) {
        self.connector.set_incarnation(incarnation);
        for link in self.links.all() {
            link.close(CloseCode::Replaced, "the node has a new incarnation");
            link.dial_now();
        }
    }

    /// Closes all connections to a node that was removed from the cluster.
    pub fn disconnect(&self, node: NodeId) {
        self.links.disconnect(node);
    }

    /// Watches for a core reporting that this node was removed from the cluster, or that a newer
    /// incarnation has superseded it.
    pub fn watch_eviction(&self) -> watch::Receiver<Option<Refusal>> {
        self.connector.eviction.subscribe()
    }

    /// Why the last attempt to connect to `node` was refused, if retrying is unlikely to help.
    pub fn persistent_refusal(&self, node: NodeId) -> Option<String> {
        self.links.get(node)?.persistent_refusal()
    }

    /// The protocol version that was negotiated with `node`. `None` if it is not connected.
    pub fn protocol(&self, node: NodeId) -> Option<u16> {
        self.links.get(node)?.protocol()
    }

    /// The peer with the longest round trip among those that the cluster's timing does not allow.
    pub fn excessive_round_trip(&self) -> Option<(NodeId, Duration)> {
        let links = self.links.all();
        let excessive = links.iter().filter_map(|link| link.excessive_round_trip());
        excessive.max_by_key(|(_, round_trip)| *round_trip)
    }

    pub fn is_connected(&self, node: NodeId) -> bool {
        self.links.get(node).is_some_and(|link| link.is_connected())
    }

    /// Closes all connections and waits for every task to end. Spends up to `drain_timeout`
    /// notifying peers. The UDP port is released shortly afterwards.
    pub async fn shutdown(&self, drain_timeout: Duration) {
        let Some(endpoint) = self.connector.close().await else {
            return;
        };
        self.links.clear();
        // Peers that miss the close detect it through their idle timeout.
        let _ = tokio::time::timeout(drain_timeout, endpoint.wait_idle()).await;
        release_port(&endpoint);
    }
}

/// A `Link` that sends every call to one service.
struct ServiceLink {
    transport: Transport,
    service: Service,
}

impl Link for ServiceLink {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let transport = self.transport.clone();
        let service = self.service;
        Box::pin(async move { transport.call(to, service, request, timeout).await })
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport")
            .field("node", &self.connector.hello().node)
            .finish_non_exhaustive()
    }
}
