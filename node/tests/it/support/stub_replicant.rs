//! An in-process QUIC endpoint that identifies itself as a replicant (a node that is not a Raft
//! member). Only cores (the Raft members) admit new nodes, so tests use it as an invalid join
//! target.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quinn::Runtime as _;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, Timestamp};
use quorate_transport::{
    CaFingerprint, Caller, CertificateAuthority, Credentials, Environment, Hello, JoinToken,
    NodeKey, PROTOCOLS, PeerDirectory, PeerIdentity, Serve, Service, Subject, Transport,
    TransportConfig, TransportParts,
};
use rustls_pki_types::PrivatePkcs8KeyDer;
use tokio::runtime::Runtime;

use super::ports::free_port;

pub(crate) struct StubReplicant {
    /// The stub's address as `NAME@HOST:PORT`, the format of `node join --core`.
    pub(crate) core_address: String,
    /// A token for joining as a core. It carries the fingerprint of the stub's CA, so that the
    /// joining node trusts the stub's certificate.
    pub(crate) token: String,
    runtime: Runtime,
    transport: Transport,
}

/// Request handler that fails the test: no node should send a request to the stub.
struct PanicOnRequest;

impl Serve for PanicOnRequest {
    fn serve(&self, caller: Caller, service: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        panic!("unexpected {service:?} request from {caller:?} to a replicant")
    }
}

impl StubReplicant {
    /// Starts the node-to-node transport as node 1 of a made-up cluster with a CA of its own.
    pub(crate) fn start() -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let now = Timestamp::new(now.as_millis().try_into().unwrap());
        let (cluster, node) = (ClusterId::new(1), NodeId::new(1));
        // 1 is the CA's serial number.
        let ca = CertificateAuthority::generate(cluster, 1, now).unwrap();
        // The certificate carries the node's roles, so it identifies the stub as a replicant.
        let key = NodeKey::generate().unwrap();
        let identity = PeerIdentity {
            roles: Roles::Replicant,
            subject: Subject::Node { cluster, node },
        };
        let certificate = ca.issue(&identity, &key.public(), now).unwrap();
        let credentials = Credentials::new(
            vec![certificate],
            PrivatePkcs8KeyDer::from(key.bytes().to_vec()).into(),
            vec![ca.certificate().clone()],
        );
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let name = NodeName::new("rep1@127.0.0.1").unwrap();
        let runtime = Runtime::new().unwrap();
        let _runtime_guard = runtime.enter();
        let socket = UdpSocket::bind(address).unwrap();
        let transport = Transport::start(TransportParts {
            config: TransportConfig::default(),
            // The real runtime, clock and resolver. 1 seeds the retry jitter.
            environment: Environment::system(1),
            socket: quinn::TokioRuntime.wrap_udp_socket(socket).unwrap(),
            credentials: credentials.unwrap(),
            // What the stub tells a peer about itself when a connection opens.
            hello: Hello {
                protocols: PROTOCOLS,
                cluster,
                node,
                incarnation: Incarnation::new(1),
                name: name.clone(),
                roles: Roles::Replicant,
                addresses: vec![address.to_string()],
                version: "0.1.0".to_owned(),
            },
            // The stub knows no other nodes.
            directory: Arc::<PeerDirectory>::default(),
            handler: Arc::new(PanicOnRequest),
            // Counts and logs refused connections.
            refusals: Arc::default(),
        });
        let ca_fingerprint = CaFingerprint::from_certificate(ca.certificate());
        let token = JoinToken::generate(TokenRole::Core, ca_fingerprint).unwrap();
        Self {
            core_address: format!("{name}:{}", address.port()),
            token: token.reveal(),
            transport: transport.unwrap(),
            runtime,
        }
    }
}

impl Drop for StubReplicant {
    fn drop(&mut self) {
        let shutdown = self.transport.shutdown(Duration::ZERO);
        self.runtime.block_on(shutdown.boxed());
    }
}
