//! Establishes authenticated connections on a node's QUIC endpoint, in either direction, and starts
//! serving their streams.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use quorate_model::ids::{Incarnation, NodeId};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use ring::hmac;
use tokio::sync::watch;

use crate::admission::connection::serve;
use crate::admission::slots::AdmissionSlot;
use crate::config::{MAX_DATAGRAM_BYTES, TransportConfig};
use crate::connection::directory::PeerDirectory;
use crate::connection::handshake::{self, HandshakeError};
use crate::connection::hello::{Hello, Refusal};
use crate::connection::{Connection, dial};
use crate::endpoint::plane::{Plane, forwarding_connection_id};
use crate::endpoint::trust_watch::TrustWatch;
use crate::environment::Environment;
use crate::pki::credentials::{Credentials, CredentialsError};
use crate::refusal_log::RefusalLog;
use crate::rpc::close::{CloseCode, ConnectionContext, close};
use crate::rpc::server::StreamServer;
use crate::rpc::service::{Caller, KnownPeer, Serve};
use crate::tasks::TaskGroup;

pub(crate) struct Connector {
    pub(crate) config: TransportConfig,
    pub(crate) environment: Environment,
    pub(crate) tasks: TaskGroup,
    pub(crate) directory: Arc<PeerDirectory>,
    /// This node's handshake message, including its current incarnation, which never decreases.
    hello: RwLock<Arc<Hello>>,
    /// `None` after shutdown, because the socket stays open until the last `Endpoint` is dropped.
    endpoint: Mutex<Option<Endpoint>>,
    client_tls_config: RwLock<Arc<QuicClientConfig>>,
    trust: TrustWatch,
    /// Weak, because the handler may hold this transport. The accept task owns the handler.
    handler: Weak<dyn Serve>,
    pub(crate) refusals: Arc<RefusalLog>,
    /// Set when a core reports that this node was removed or its incarnation was superseded.
    pub(crate) eviction: watch::Sender<Option<Refusal>>,
    jitter: Mutex<SplitMix64>,
}

#[derive(Debug, Clone)]
pub(crate) struct DialFailure {
    pub(crate) detail: String,
    /// Whether a prompt retry would probably fail in the same way, because the handshake was
    /// refused or a certificate was rejected. Such a failure is also called a *refusal*.
    pub(crate) is_persistent: bool,
}

/// Why a transport could not be started or could not load new credentials.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("cannot start the QUIC endpoint: {0}")]
    Endpoint(#[from] std::io::Error),
}

/// The inputs to [`crate::Transport::start`].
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
    pub refusals: Arc<RefusalLog>,
}

impl Connector {
    /// Also returns the endpoint, from which the caller accepts connections.
    pub(crate) fn new(parts: TransportParts) -> Result<(Self, Endpoint), TransportError> {
        let config = parts.config;
        let environment = parts.environment;
        let credentials = parts.credentials;
        let server = server_config(&config, &environment, &credentials)?;
        let client_tls_config = credentials.peer_client_config(Arc::clone(&environment.time))?;
        let endpoint = Endpoint::new_with_abstract_socket(
            endpoint_config(&environment, &credentials),
            Some(server),
            parts.socket,
            Arc::clone(&environment.runtime),
        )?;
        let connector = Self {
            tasks: TaskGroup::new(Arc::clone(&environment.runtime)),
            jitter: Mutex::new(SplitMix64::seed_from_u64(environment.seed)),
            trust: TrustWatch::new(credentials, Arc::clone(&environment.time)),
            config,
            environment,
            directory: parts.directory,
            hello: RwLock::new(Arc::new(parts.hello)),
            endpoint: Mutex::new(Some(endpoint.clone())),
            client_tls_config: RwLock::new(client_tls_config),
            handler: Arc::downgrade(&parts.handler),
            refusals: parts.refusals,
            eviction: watch::Sender::new(None),
        };
        Ok((connector, endpoint))
    }

    pub(crate) fn set_credentials(&self, credentials: &Credentials) -> Result<(), TransportError> {
        let server = server_config(&self.config, &self.environment, credentials)?;
        let client_tls_config =
            credentials.peer_client_config(Arc::clone(&self.environment.time))?;
        // This comes first, so that it knows every CA that TLS accepts.
        self.trust.set_credentials(credentials.clone());
        if let Some(endpoint) = &*self.endpoint.lock() {
            endpoint.set_server_config(Some(server));
        }
        *self.client_tls_config.write() = client_tls_config;
        Ok(())
    }

    pub(crate) fn verify_peers_again(&self) {
        self.trust.verify_all();
    }

    pub(crate) fn set_incarnation(&self, incarnation: Incarnation) {
        let mut hello = self.hello.write();
        assert!(
            incarnation >= hello.incarnation,
            "the incarnation must not decrease: peers would refuse this node as superseded"
        );
        Arc::make_mut(&mut *hello).incarnation = incarnation;
    }

    /// Closes all connections and waits for every task to end. Returns the endpoint, unless it was
    /// closed already.
    pub(crate) async fn close(&self) -> Option<Endpoint> {
        let endpoint = self.endpoint.lock().take()?;
        let code = VarInt::from_u32(CloseCode::Stopping as u32);
        endpoint.close(code, b"the node is stopping");
        self.tasks.stop().await;
        Some(endpoint)
    }

    pub(crate) fn tasks_of(&self, plane: Plane) -> TaskGroup {
        match (plane, &self.environment.forwarding_threads) {
            (Plane::Forwarding, Some(threads)) => self.tasks.on(threads.clone()),
            _ => self.tasks.clone(),
        }
    }

    pub(crate) fn hello(&self) -> Arc<Hello> {
        Arc::clone(&self.hello.read())
    }

    fn connect(
        &self,
        config: quinn::ClientConfig,
        address: SocketAddr,
    ) -> Result<quinn::Connecting, HandshakeError> {
        let endpoint = self.endpoint.lock();
        let Some(endpoint) = &*endpoint else {
            return Err(HandshakeError::connection("the transport has stopped"));
        };
        let connecting = endpoint.connect_with(config, address, dial::SERVER_NAME);
        connecting.map_err(HandshakeError::connection)
    }

    /// A pseudo-random number in `0..1` for spreading out retries.
    pub(crate) fn next_jitter(&self) -> f64 {
        let mut jitter = self.jitter.lock();
        // Keep the top 53 bits, which is the precision of an `f64`.
        (jitter.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Makes one attempt to connect to `node`, trying all its addresses.
    pub(crate) async fn dial(
        &self,
        node: NodeId,
        plane: Plane,
    ) -> Result<Arc<Connection>, DialFailure> {
        let Some(entry) = self.directory.entry(node) else {
            return Err(DialFailure {
                detail: String::from("no known address"),
                is_persistent: false,
            });
        };
        let addresses = match self.config.dial_overrides.get(&entry.name) {
            Some(address) => std::slice::from_ref(address),
            None => &entry.addresses[..],
        };
        let config = self.client_config(plane);
        let attempt = dial::race_addresses(&self.environment, &self.config, addresses, |address| {
            let connecting = self.connect(config.clone(), address);
            async move { self.complete_outgoing(connecting, node, plane).await }
        });
        attempt.await.map_err(|(detail, error)| DialFailure {
            detail,
            is_persistent: error.is_some_and(|error| is_persistent(&error)),
        })
    }

    /// Fails if this node's incarnation has changed since it sent `sent_hello`. The peer would
    /// otherwise keep using the old incarnation.
    fn check_incarnation_unchanged(&self, sent_hello: &Hello) -> Result<(), HandshakeError> {
        if sent_hello.incarnation == self.hello().incarnation {
            Ok(())
        } else {
            Err(HandshakeError::connection(
                "this node's incarnation changed during the handshake",
            ))
        }
    }

    /// Completes the handshakes of a dialled connection, and checks that it leads to `node`.
    async fn complete_outgoing(
        &self,
        connecting: Result<quinn::Connecting, HandshakeError>,
        node: NodeId,
        plane: Plane,
    ) -> Result<Arc<Connection>, HandshakeError> {
        let quic = connecting?.await?;
        let hello = self.hello();
        let handshake_result = handshake::initiate(&quic, &hello, &self.directory).await;
        let verified_peer = handshake_result.and_then(|peer| {
            self.check_incarnation_unchanged(&hello)?;
            if peer.node == node {
                return Ok(peer);
            }
            let expected = node;
            let found = peer.node;
            let refusal = Refusal::UnexpectedNode { expected, found };
            Err(HandshakeError::Refused(refusal))
        });
        match verified_peer {
            Ok(peer) => Ok(self.start_serving(peer, quic, plane)),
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

    /// Runs the accepting side of the `Hello` exchange.
    pub(crate) async fn respond(
        &self,
        quic: &quinn::Connection,
    ) -> Result<KnownPeer, HandshakeError> {
        let hello = self.hello();
        let peer = handshake::respond(quic, &hello, &self.directory).await?;
        self.check_incarnation_unchanged(&hello)?;
        Ok(peer)
    }

    /// Serves a join connection in a task of its own. After shutdown has begun there is no handler,
    /// and the connection is dropped.
    pub(crate) fn start_serving_join(&self, quic: quinn::Connection, slot: AdmissionSlot) {
        if let Some(handler) = self.handler.upgrade() {
            let refusals = Arc::clone(&self.refusals);
            let tasks = self.tasks.clone();
            self.tasks
                .spawn(serve(quic, slot, handler, refusals, tasks));
        }
    }

    /// Starts serving the peer's streams and returns the connection for outgoing calls.
    pub(crate) fn start_serving(
        &self,
        peer: KnownPeer,
        quic: quinn::Connection,
        plane: Plane,
    ) -> Arc<Connection> {
        let tasks = self.tasks_of(plane);
        let limits = &self.config.limits;
        let refusals = Arc::clone(&self.refusals);
        let context = ConnectionContext { quic, refusals };
        // There is no handler after shutdown.
        if let Some(handler) = self.handler.upgrade() {
            let server = StreamServer {
                context: context.clone(),
                caller: Caller::Node(peer.clone()),
                handler,
                max_message_bytes: limits.max_message_bytes,
                max_one_way_frame_bytes: limits.max_one_way_frame_bytes,
            };
            let quic = context.quic.clone();
            let distrusted = self.trust.distrusted(handshake::peer_chain(&quic));
            let serving = server.run(tasks.clone());
            tasks.spawn(async move {
                tokio::select! {
                    biased;
                    () = distrusted => {
                        close(&quic, CloseCode::Refused, "the certificate is no longer trusted");
                    }
                    () = serving => {}
                }
            });
        }
        Arc::new(Connection::new(peer, context, tasks, limits))
    }

    fn client_config(&self, plane: Plane) -> quinn::ClientConfig {
        let crypto = Arc::clone(&*self.client_tls_config.read());
        let mut config = quinn::ClientConfig::new(crypto);
        config.transport_config(self.config.outgoing_quic_config());
        if plane == Plane::Forwarding {
            config.initial_dst_cid_provider(Arc::new(forwarding_connection_id));
        }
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
        | HandshakeError::IncompatibleBuild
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

/// Derives the endpoint's keys from the node's private key, so that they survive restarts. A
/// restarted node can then reset its peers' stale connections immediately.
fn endpoint_config(environment: &Environment, credentials: &Credentials) -> EndpointConfig {
    let key = credentials.derive_secret(b"quorate stateless reset v1");
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &key)));
    // quinn resets only the connections whose ID it recognises as one of its own.
    let secret = credentials.derive_secret(b"quorate connection ID v1");
    let id_key = u64::from_le_bytes(std::array::from_fn(|index| secret[index]));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(id_key)));
    // After a restart, every peer needs a reset.
    config.min_reset_interval(Duration::ZERO);
    config.rng_seed(environment.quic_seed);
    // This fails only for sizes below 1,200 bytes.
    let _ = config.max_udp_payload_size(MAX_DATAGRAM_BYTES);
    config
}
