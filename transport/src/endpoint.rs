//! [`Transport`], a node's QUIC endpoint for talking to the other nodes of its cluster.
//!
//! It keeps one `PeerLink` per remote node, which holds the connections to that node and dials it
//! when needed. A connection carries calls in both directions, whichever side dialled it. After the
//! TLS handshake, the nodes exchange a `Hello` that announces their *incarnation*, a counter that
//! increases whenever a node restarts or rejoins the cluster.
//!
//! ```text
//! call ── PeerLink ── dial ── handshake ──┐
//!                                         ├── Connection ── outgoing RPC channels
//! accept ── handshake ────────────────────┘       └── incoming streams ── Serve
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, Runtime, VarInt};
use quorate_model::ids::{Incarnation, NodeId};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};
use ring::hmac;
use tokio::sync::watch;

use crate::config::{MAX_DATAGRAM_BYTES, TransportConfig};
use crate::connection::accept::PendingPeers;
use crate::connection::directory::PeerDirectory;
use crate::connection::handshake::{self, HandshakeError};
use crate::connection::hello::{Hello, Refusal};
use crate::connection::null_socket::release_port;
use crate::connection::peer_link::{DialFailure, PeerLink};
use crate::connection::refusal_log::RefusalLog;
use crate::connection::{CloseCode, Connection, ConnectionContext, close};
use crate::connection::{accept, dial};
use crate::environment::Environment;
use crate::pki::credentials::{Credentials, CredentialsError};
use crate::rpc::link::{Link, LinkError};
use crate::rpc::server::StreamServer;
use crate::rpc::service::{Caller, KnownPeer, Serve, Service};
use crate::stream::one_way::OneWaySender;
use crate::tasks::TaskGroup;

/// At this many `PeerLink`s, those that are disconnected and lead to a node missing from the
/// `PeerDirectory` are dropped.
const LINK_PRUNE_THRESHOLD: usize = 1_024;

/// Handle to a node's endpoint. Clones share the endpoint, which runs until
/// [`Transport::shutdown`].
#[derive(Clone)]
pub struct Transport {
    inner: Arc<TransportInner>,
}

/// State shared by all `Transport` handles and their background tasks.
pub(crate) struct TransportInner {
    pub(crate) config: TransportConfig,
    /// The async runtime, clock and random seeds, which the simulator replaces.
    pub(crate) environment: Environment,
    pub(crate) tasks: TaskGroup,
    /// The name, addresses and latest incarnation of each known node.
    pub(crate) directory: Arc<PeerDirectory>,
    /// This node's handshake message, including its current incarnation.
    hello: RwLock<Arc<Hello>>,
    /// `None` after shutdown, because the socket stays open until the last `Endpoint` is dropped.
    endpoint: Mutex<Option<Endpoint>>,
    client_tls_config: RwLock<Arc<QuicClientConfig>>,
    /// Cleared at shutdown, like the connections: the handler may hold this transport, which would
    /// form a reference cycle.
    handler: Mutex<Option<Arc<dyn Serve>>>,
    peers: Mutex<BTreeMap<NodeId, Arc<PeerLink>>>,
    /// Incoming connections that are not authenticated.
    pub(crate) pending_peers: PendingPeers,
    /// Counts and logs refused connections.
    pub(crate) refusals: Arc<RefusalLog>,
    /// Set when a core (Raft member) reports that this node was removed or its incarnation was
    /// superseded.
    eviction: watch::Sender<Option<Refusal>>,
    jitter: Mutex<SplitMix64>,
}

/// Why a transport could not be started or could not load new credentials.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("cannot start the QUIC endpoint: {0}")]
    Endpoint(#[from] std::io::Error),
}

/// The inputs to [`Transport::start`].
pub struct TransportParts {
    pub config: TransportConfig,
    pub environment: Environment,
    pub socket: Arc<dyn AsyncUdpSocket>,
    pub credentials: Credentials,
    /// How this node describes itself in handshakes.
    pub hello: Hello,
    pub directory: Arc<PeerDirectory>,
    /// Serves the requests and streams of other nodes.
    pub handler: Arc<dyn Serve>,
    /// Counts and logs refused connections.
    pub refusals: Arc<RefusalLog>,
}

impl Transport {
    /// Creates the endpoint and starts accepting connections.
    pub fn start(parts: TransportParts) -> Result<Self, TransportError> {
        let TransportParts {
            config,
            environment,
            socket,
            credentials,
            hello,
            directory,
            handler,
            refusals,
        } = parts;
        let server = server_config(&config, &environment, &credentials)?;
        let client_tls_config = credentials.peer_client_config(Arc::clone(&environment.time))?;
        let endpoint = Endpoint::new_with_abstract_socket(
            endpoint_config(&environment, &credentials),
            Some(server),
            socket,
            Arc::clone(&environment.runtime),
        )?;
        let inner = Arc::new(TransportInner {
            tasks: TaskGroup::new(Arc::clone(&environment.runtime)),
            jitter: Mutex::new(SplitMix64::seed_from_u64(environment.seed)),
            config,
            environment,
            directory,
            hello: RwLock::new(Arc::new(hello)),
            endpoint: Mutex::new(Some(endpoint.clone())),
            client_tls_config: RwLock::new(client_tls_config),
            handler: Mutex::new(Some(handler)),
            peers: Mutex::default(),
            pending_peers: PendingPeers::default(),
            refusals,
            eviction: watch::Sender::new(None),
        });
        inner
            .tasks
            .spawn(accept::accept_loop(Arc::clone(&inner), endpoint));
        Ok(Self { inner })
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
        let limit = self.inner.config.limits.max_message_bytes;
        if request.len() > limit {
            let bytes = request.len();
            return Err(LinkError::TooLarge { to, bytes, limit });
        }
        let link = self.inner.peer_link(to);
        link.call(&self.inner, service, request, timeout).await
    }

    /// Opens an ordered one-way stream of frames to a node.
    pub async fn open_one_way(
        &self,
        to: NodeId,
        service: Service,
        timeout: Duration,
    ) -> Result<OneWaySender, LinkError> {
        let link = self.inner.peer_link(to);
        link.open_one_way(&self.inner, service, timeout).await
    }

    /// Uses `credentials` for new connections. Open connections are not affected.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<(), TransportError> {
        let inner = &self.inner;
        let server = server_config(&inner.config, &inner.environment, credentials)?;
        let client_tls_config =
            credentials.peer_client_config(Arc::clone(&inner.environment.time))?;
        if let Some(endpoint) = &*inner.lock_endpoint() {
            endpoint.set_server_config(Some(server));
        }
        *inner
            .client_tls_config
            .write()
            .unwrap_or_else(PoisonError::into_inner) = client_tls_config;
        // Peers that refused the old certificate may accept the new one, so cut short any backoff
        // between dial attempts.
        for link in inner.lock_peers().values() {
            link.dial_now();
        }
        Ok(())
    }

    /// The runtime on which the transport's tasks run.
    pub fn runtime(&self) -> &dyn Runtime {
        &*self.inner.environment.runtime
    }

    /// The incarnation that this node announces in handshakes.
    pub fn incarnation(&self) -> Incarnation {
        self.inner.hello().incarnation
    }

    /// Switches to a new incarnation without a restart. Closes all connections, so that peers learn
    /// the new incarnation from a fresh handshake.
    pub fn set_incarnation(&self, incarnation: Incarnation) {
        let inner = &self.inner;
        {
            let mut hello = inner.hello.write().unwrap_or_else(PoisonError::into_inner);
            *hello = Arc::new(Hello {
                incarnation,
                ..Hello::clone(&hello)
            });
        }
        for link in inner.lock_peers().values() {
            link.close(CloseCode::Replaced, "the node has a new incarnation");
            link.dial_now();
        }
    }

    /// Closes all connections to a node that was removed from the cluster.
    pub fn disconnect(&self, node: NodeId) {
        let link = self.inner.lock_peers().remove(&node);
        if let Some(link) = link {
            link.close(CloseCode::Refused, "the node was removed from the cluster");
        }
    }

    /// Watches for a core reporting that this node was removed from the cluster, or that a newer
    /// incarnation has superseded it.
    pub fn watch_eviction(&self) -> watch::Receiver<Option<Refusal>> {
        self.inner.eviction.subscribe()
    }

    /// Why the last attempt to connect to `node` was refused, if retrying is unlikely to help.
    pub fn persistent_refusal(&self, node: NodeId) -> Option<String> {
        let link = self.inner.lock_peers().get(&node).cloned();
        link.and_then(|link| link.persistent_refusal())
    }

    pub fn is_connected(&self, node: NodeId) -> bool {
        let peers = self.inner.lock_peers();
        peers.get(&node).is_some_and(|link| link.is_connected())
    }

    /// Closes all connections and waits for every task to end. Spends up to `drain_timeout`
    /// notifying peers. The UDP port is released shortly afterwards.
    pub async fn shutdown(&self, drain_timeout: Duration) {
        let endpoint = self.inner.lock_endpoint().take();
        let Some(endpoint) = endpoint else { return };
        let code = VarInt::from_u32(CloseCode::Stopping as u32);
        endpoint.close(code, b"the node is stopping");
        self.inner.tasks.stop().await;
        self.inner.lock_handler().take();
        self.inner.lock_peers().clear();
        // Peers that miss the close detect it through their idle timeout.
        let _ = tokio::time::timeout(drain_timeout, endpoint.wait_idle()).await;
        release_port(&endpoint);
    }
}

impl TransportInner {
    pub(crate) fn lock_handler(&self) -> MutexGuard<'_, Option<Arc<dyn Serve>>> {
        self.handler.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn hello(&self) -> Arc<Hello> {
        let hello = self.hello.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&hello)
    }

    fn lock_peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<PeerLink>>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_endpoint(&self) -> MutexGuard<'_, Option<Endpoint>> {
        self.endpoint.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn connect(
        &self,
        config: quinn::ClientConfig,
        address: SocketAddr,
    ) -> Result<quinn::Connecting, HandshakeError> {
        let endpoint = self.lock_endpoint();
        let endpoint = endpoint
            .as_ref()
            .ok_or_else(|| HandshakeError::Connection(String::from("the transport has stopped")))?;
        let connecting = endpoint.connect_with(config, address, dial::SERVER_NAME);
        connecting.map_err(|error| HandshakeError::Connection(error.to_string()))
    }

    /// Returns the link to `node`, creating it if necessary.
    fn peer_link(&self, node: NodeId) -> Arc<PeerLink> {
        let mut peers = self.lock_peers();
        if peers.len() >= LINK_PRUNE_THRESHOLD && !peers.contains_key(&node) {
            peers.retain(|node, link| link.is_connected() || self.directory.entry(*node).is_some());
        }
        let link = peers
            .entry(node)
            .or_insert_with(|| Arc::new(PeerLink::new(node)));
        Arc::clone(link)
    }

    /// A pseudo-random number in `0..1` for spreading out retries.
    pub(crate) fn next_jitter(&self) -> f64 {
        let mut jitter = self.jitter.lock().unwrap_or_else(PoisonError::into_inner);
        // Keep the top 53 bits, which is the precision of an `f64`.
        (jitter.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Makes one attempt to connect to `node`, trying all its addresses.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        node: NodeId,
    ) -> Result<Arc<Connection>, DialFailure> {
        let Some(entry) = self.directory.entry(node) else {
            return Err(DialFailure {
                detail: String::from("no known address"),
                is_persistent: false,
            });
        };
        // A configured override replaces all of the peer's advertised addresses.
        let addresses = match self.config.dial_overrides.get(&entry.name) {
            Some(address) => std::slice::from_ref(address),
            None => &entry.addresses[..],
        };
        let config = self.client_config();
        let attempt = dial::race_addresses(&self.environment, &self.config, addresses, |address| {
            let connecting = self.connect(config.clone(), address);
            async move { self.complete_outgoing(connecting, node).await }
        });
        attempt.await.map_err(|(detail, error)| DialFailure {
            detail,
            is_persistent: error.is_some_and(|error| is_persistent(&error)),
        })
    }

    /// Fails if this node's incarnation has changed since it sent `sent_hello`. The peer would
    /// otherwise keep using the old incarnation.
    pub(crate) fn check_incarnation_unchanged(
        &self,
        sent_hello: &Hello,
    ) -> Result<(), HandshakeError> {
        match sent_hello.incarnation == self.hello().incarnation {
            true => Ok(()),
            false => Err(HandshakeError::Connection(String::from(
                "this node's incarnation changed during the handshake",
            ))),
        }
    }

    /// Completes the TLS handshake and the `Hello` exchange of a dialled connection, and checks
    /// that it leads to `node`. `Refused` means that this node refuses the peer, and
    /// `RefusedByPeer` the reverse.
    async fn complete_outgoing(
        self: &Arc<Self>,
        connecting: Result<quinn::Connecting, HandshakeError>,
        node: NodeId,
    ) -> Result<Arc<Connection>, HandshakeError> {
        let quic = connecting?.await?;
        let hello = self.hello();
        let handshake_result = handshake::initiate(&quic, &hello, &self.directory).await;
        let verified_peer = handshake_result.and_then(|peer| {
            self.check_incarnation_unchanged(&hello)?;
            if peer.node == node {
                return Ok(peer);
            }
            let (expected, found) = (node, peer.node);
            let refusal = Refusal::UnexpectedNode { expected, found };
            Err(HandshakeError::Refused(refusal))
        });
        match verified_peer {
            Ok(peer) => Ok(self.start_serving(peer, quic)),
            Err(error) => {
                close(&quic, CloseCode::Refused, "refused");
                // Only a core is trusted to say that this node is no longer a member.
                if let HandshakeError::RefusedByPeer(refusal) = &error
                    && self.is_eviction(refusal)
                    && handshake::is_core(&quic, node, &self.directory)
                {
                    self.eviction.send_replace(Some(refusal.clone()));
                }
                Err(error)
            }
        }
    }

    /// Whether `refusal` says that this node was removed or its current incarnation superseded.
    fn is_eviction(&self, refusal: &Refusal) -> bool {
        match refusal {
            Refusal::Removed { node } => *node == self.hello().node,
            Refusal::StaleIncarnation { found, .. } => *found == self.hello().incarnation,
            _ => false,
        }
    }

    /// Starts serving the peer's streams and returns the connection for outgoing calls.
    pub(crate) fn start_serving(
        self: &Arc<Self>,
        peer: KnownPeer,
        quic: quinn::Connection,
    ) -> Arc<Connection> {
        let limits = &self.config.limits;
        let refusals = Arc::clone(&self.refusals);
        let context = ConnectionContext { quic, refusals };
        // There is no handler after shutdown.
        if let Some(handler) = self.lock_handler().clone() {
            let server = StreamServer {
                context: context.clone(),
                caller: Caller::Node(peer.clone()),
                handler,
                max_message_bytes: limits.max_message_bytes,
                max_one_way_frame_bytes: limits.max_one_way_frame_bytes,
            };
            self.tasks.spawn(server.run(self.tasks.clone()));
        }
        Arc::new(Connection::new(peer, context, self.tasks.clone(), limits))
    }

    /// Makes an established connection available for calls to its peer.
    pub(crate) fn add_connection(&self, connection: Arc<Connection>) {
        let node = connection.peer.node;
        tracing::debug!(%node, name = %connection.peer.name, "connected");
        self.peer_link(node).add_connection(connection);
    }

    fn client_config(&self) -> quinn::ClientConfig {
        let crypto = Arc::clone(
            &self
                .client_tls_config
                .read()
                .unwrap_or_else(PoisonError::into_inner),
        );
        let mut config = quinn::ClientConfig::new(crypto);
        config.transport_config(self.config.outgoing_quic_config());
        config
    }
}

/// Whether a prompt retry would probably fail in the same way.
fn is_persistent(error: &HandshakeError) -> bool {
    match error {
        HandshakeError::Refused(refusal) | HandshakeError::RefusedByPeer(refusal) => {
            refusal.is_persistent()
        }
        HandshakeError::UnknownCa
        | HandshakeError::NotTrustedByPeer
        | HandshakeError::CertificateExpired
        | HandshakeError::Identity(_) => true,
        HandshakeError::Connection(_) => false,
    }
}

fn server_config(
    config: &TransportConfig,
    environment: &Environment,
    credentials: &Credentials,
) -> Result<quinn::ServerConfig, CredentialsError> {
    let crypto = credentials.server_config(Arc::clone(&environment.time))?;
    let mut server = quinn::ServerConfig::with_crypto(crypto);
    server.transport_config(config.incoming_quic_config());
    Ok(server)
}

/// Derives the stateless reset key from the node's private key, so that it survives restarts. A
/// restarted node can then reset its peers' stale connections immediately.
fn endpoint_config(environment: &Environment, credentials: &Credentials) -> EndpointConfig {
    let key = credentials.derive_secret(b"quorate stateless reset v1");
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &key)));
    config.rng_seed(environment.quic_seed);
    // This fails only for sizes below 1,200 bytes.
    let _ = config.max_udp_payload_size(MAX_DATAGRAM_BYTES);
    config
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
        let (transport, service) = (self.transport.clone(), self.service);
        Box::pin(async move { transport.call(to, service, request, timeout).await })
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport")
            .field("node", &self.inner.hello().node)
            .finish_non_exhaustive()
    }
}
