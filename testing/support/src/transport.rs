//! In-process nodes that run the real node-to-node transport (QUIC with mutual TLS)
//! on loopback sockets.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, Timestamp};
use quorate_transport::{
    Caller, CertificateAuthority, Credentials, Environment, Hello, LinkError, NodeKey, PROTOCOLS,
    PeerDirectory, PeerIdentity, Serve, Service, Subject, Transport, TransportConfig,
    TransportParts,
};

pub const SECOND: Duration = Duration::from_secs(1);

/// Timeout for operations that are expected to complete; it only guards against a hang.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeouts long enough that a busy machine is not mistaken for a dead peer.
pub fn test_config() -> TransportConfig {
    let mut config = TransportConfig::default();
    config.timing.idle_timeout = 10 * SECOND;
    config.timing.dial_timeout = 10 * SECOND;
    config.timing.handshake_timeout = 10 * SECOND;
    // How long a call's connection may be silent before a new one is dialled.
    config.timing.redial_after_silence = 3 * SECOND;
    config
}

/// Echoes requests that start with `<`. Responds to all others with the caller's name, the service
/// and the request length.
pub struct Echo;

impl Serve for Echo {
    fn serve(&self, caller: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        async move {
            let caller_name = match caller {
                Caller::Unauthenticated(_) => "unauthenticated".to_owned(),
                Caller::Node(peer) => peer.name.to_string(),
            };
            if request.first() == Some(&b'<') {
                return request;
            }
            format!("{caller_name} {service:?} {}", request.len()).into()
        }
        .boxed()
    }
}

pub fn now() -> Timestamp {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Timestamp::new(since_epoch.unwrap().as_millis() as u64)
}

/// Creates a certificate authority with serial number 1 for the cluster with ID `cluster`.
pub fn new_ca(cluster: u128) -> CertificateAuthority {
    CertificateAuthority::generate(ClusterId::new(cluster), 1, now()).unwrap()
}

/// The settings from which a test node is started.
pub struct NodeBuilder<'a> {
    pub id: u64,
    pub cluster: u128,
    /// The node's restart counter. Peers refuse a value below the latest that they know.
    pub incarnation: u64,
    pub roles: Roles,
    pub ca: &'a CertificateAuthority,
    pub config: TransportConfig,
    pub socket: Option<UdpSocket>,
    /// A private key in PKCS #8 form to reuse. A new one is generated if `None`.
    pub key: Option<Vec<u8>>,
    /// Alters the node's handshake message after its certificate has been issued.
    pub modify_hello: fn(&mut Hello),
    /// Answers the requests that the node receives.
    pub handler: Arc<dyn Serve>,
}

pub struct Node {
    pub id: NodeId,
    pub address: String,
    pub transport: Transport,
    /// The names and addresses of the peers that this node knows.
    pub directory: Arc<PeerDirectory>,
    pub key: Vec<u8>,
}

pub fn node_name(id: u64) -> NodeName {
    NodeName::new(format!("node{id}@127.0.0.1")).unwrap()
}

impl<'a> NodeBuilder<'a> {
    pub fn new(id: u64, ca: &'a CertificateAuthority) -> Self {
        Self {
            id,
            cluster: 1,
            incarnation: 1,
            roles: Roles::Core,
            ca,
            config: test_config(),
            socket: None,
            key: None,
            modify_hello: |_| (),
            handler: Arc::new(Echo),
        }
    }

    pub fn start(self) -> Node {
        let socket = self.socket;
        let socket = socket.unwrap_or_else(|| UdpSocket::bind("127.0.0.1:0").unwrap());
        let address = socket.local_addr().unwrap().to_string();
        // The real runtime and clock. The node ID seeds the retry jitter.
        let environment = Environment::system(self.id);
        let id = NodeId::new(self.id);
        let cluster = ClusterId::new(self.cluster);
        let key = self.key.map_or_else(
            || NodeKey::generate().unwrap(),
            |key| NodeKey::restore(&key).unwrap(),
        );
        let identity = PeerIdentity {
            roles: self.roles,
            subject: Subject::Node { cluster, node: id },
        };
        let certificate = self.ca.issue(&identity, &key.public(), now()).unwrap();
        let mut hello = Hello {
            protocols: PROTOCOLS,
            cluster,
            node: id,
            incarnation: Incarnation::new(self.incarnation),
            name: node_name(self.id),
            roles: self.roles,
            addresses: vec![address.clone()],
            version: "test".to_owned(),
        };
        (self.modify_hello)(&mut hello);
        let private_key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.bytes().to_vec());
        let trusted = vec![self.ca.certificate().clone()];
        let directory = Arc::<PeerDirectory>::default();
        let transport = Transport::start(TransportParts {
            config: self.config,
            socket: environment.runtime.wrap_udp_socket(socket).unwrap(),
            environment,
            credentials: Credentials::new(vec![certificate], private_key.into(), trusted).unwrap(),
            hello,
            directory: directory.clone(),
            handler: self.handler,
            // An empty log of the connections and requests that the node refuses.
            refusals: Arc::default(),
        });
        Node {
            id,
            address,
            transport: transport.unwrap(),
            directory,
            key: key.bytes().to_vec(),
        }
    }
}

impl Node {
    /// Adds `other` to this node's peer directory.
    pub fn add_peer(&self, other: &Node) {
        self.add_peer_at(other, &other.address);
    }

    /// Like `add_peer`, with a different address. The entry has incarnation 0, so that no
    /// incarnation of `other` counts as stale.
    pub fn add_peer_at(&self, other: &Node, address: &str) {
        let addresses = vec![address.to_owned()];
        let name = node_name(other.id.get());
        self.directory
            .set_member(other.id, name, addresses, Incarnation::new(0));
    }

    /// Sends a request of `request_len` bytes and returns the response as a string.
    pub async fn call(
        &self,
        to: &Node,
        service: Service,
        request_len: usize,
    ) -> Result<String, LinkError> {
        let request = Bytes::from(vec![b'.'; request_len]);
        let response = self
            .transport
            .call(to.id, service, request, HANG_TIMEOUT)
            .await?;
        Ok(String::from_utf8(response.to_vec()).unwrap())
    }

    /// Makes a call that must fail and returns its error message.
    pub async fn call_error(&self, to: &Node) -> String {
        let error = self.call(to, Service::Control, 1).await.unwrap_err();
        error.to_string()
    }
}
