//! A bare QUIC client that belongs to no cluster, and attacks on the UDP port on which a node
//! accepts QUIC connections from other nodes.
//!
//! Each attack returns its tasks as a `JoinSet`; dropping the set stops the attack.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, TransportConfig};
use quorate_model::cluster::member::Roles;
use quorate_model::ids::{ClusterId, NodeId};
use quorate_test_support::transport::now;
use quorate_transport::{CertificateAuthority, NodeKey, PeerIdentity, Subject};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::version::TLS13;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

/// ALPN protocol of nodes that request admission to a cluster.
pub(crate) const ADMISSION_ALPN: &[u8] = b"quorate-admission/11";
/// ALPN protocol between cluster members.
pub(crate) const PEER_ALPN: &[u8] = b"quorate-peer/15";

/// A QUIC client that accepts any server certificate.
#[derive(Clone)]
pub(crate) struct RawQuicClient {
    endpoint: Endpoint,
    config: ClientConfig,
}

impl RawQuicClient {
    /// A client without a certificate that offers the given ALPN protocols.
    pub(crate) fn anonymous(protocols: &[&[u8]]) -> Self {
        let builder = insecure_tls_builder();
        Self::new(builder.with_no_client_auth(), protocols)
    }

    /// A client with a certificate for a core of `cluster`, signed by an unrelated CA.
    pub(crate) fn with_foreign_ca(cluster: ClusterId) -> Self {
        let now = now();
        let ca = CertificateAuthority::generate(cluster, 1, now).unwrap();
        let key = NodeKey::generate().unwrap();
        let identity = PeerIdentity {
            roles: Roles::Core,
            subject: Subject::Node {
                cluster,
                node: NodeId::new(77),
            },
        };
        let certificate = ca.issue(&identity, &key.public(), now).unwrap();
        let chain = vec![certificate, ca.certificate().clone()];
        let key = PrivatePkcs8KeyDer::from(key.bytes().to_vec());
        let builder = insecure_tls_builder();
        let config = builder.with_client_auth_cert(chain, key.into()).unwrap();
        Self::new(config, &[PEER_ALPN])
    }

    fn new(mut tls: rustls::ClientConfig, protocols: &[&[u8]]) -> Self {
        tls.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
        let mut transport = TransportConfig::default();
        transport.keep_alive_interval(Some(Duration::from_secs(1)));
        config.transport_config(Arc::new(transport));
        let endpoint = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        Self { endpoint, config }
    }

    pub(crate) async fn connect(&self, target: SocketAddr) -> Result<Connection, ConnectionError> {
        let config = self.config.clone();
        // The server name is arbitrary, because the certificate is not verified.
        let connecting = self.endpoint.connect_with(config, target, "outsider");
        connecting.unwrap().await
    }
}

/// Floods `target` with random datagrams, some of which start like a QUIC packet.
pub(crate) async fn send_random_datagrams(target: SocketAddr) -> JoinSet<()> {
    /// Datagrams per millisecond. A higher rate would test the CPU rather than the node.
    const BATCH_SIZE: usize = 20;
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut rng = Lcg(1);
        loop {
            for _ in 0..BATCH_SIZE {
                let length = 1 + rng.next_usize() % 1_400;
                let mut datagram = rng.next_bytes(length);
                match rng.next_usize() % 3 {
                    0 => {}
                    // Prepend the header of a QUIC version 1 Initial packet, or of an unknown
                    // version.
                    1 => datagram.splice(..0, *b"\xc0\0\0\0\x01\x08").for_each(drop),
                    _ => datagram
                        .splice(..0, *b"\xc0\xfa\xce\0\0\x08")
                        .for_each(drop),
                }
                // Ignore send errors: a full buffer drops the datagram, as a network would.
                let _ = socket.send_to(&datagram, target).await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    tasks
}

/// Keeps starting handshakes that never complete. The client's packets pass through a one-way relay
/// that discards the server's responses.
pub(crate) async fn start_half_open_handshakes(
    target: SocketAddr,
    per_second: usize,
) -> JoinSet<()> {
    let relay_in = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let relay_address = relay_in.local_addr().unwrap();
    let relay_out = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut buffer = [0; 2_048];
        loop {
            let length = relay_in.recv(&mut buffer).await.unwrap();
            let _ = relay_out.send_to(&buffer[..length], target).await;
        }
    });
    tasks.spawn(async move {
        let client = RawQuicClient::anonymous(&[ADMISSION_ALPN]);
        let mut handshakes = JoinSet::new();
        loop {
            for _ in 0..per_second {
                let client = client.clone();
                handshakes.spawn(async move { client.connect(relay_address).await.map(drop) });
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    tasks
}

/// Opens `count` connections and leaves them idle. Returns once every handshake has succeeded or
/// failed. Connections that the node closes are not reopened.
pub(crate) async fn open_idle_connections(target: SocketAddr, count: usize) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let client = RawQuicClient::anonymous(&[ADMISSION_ALPN]);
    let connecting = (0..count).map(|_| client.connect(target));
    for result in futures::future::join_all(connecting).await {
        tasks.spawn(async move {
            if let Ok(connection) = result {
                connection.closed().await;
            }
        });
    }
    tasks
}

/// Repeatedly connects, opens a stream and writes `prefix`, followed by zeros until the write
/// fails.
pub(crate) fn flood_streams(
    client: RawQuicClient,
    target: SocketAddr,
    prefix: Vec<u8>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        loop {
            if let Ok(connection) = client.connect(target).await
                && let Ok((mut send, _receive)) = connection.open_bi().await
            {
                let zeros = [0; 16 * 1024];
                let mut write_result = send.write_all(&prefix).await;
                while write_result.is_ok() {
                    write_result = send.write_all(&zeros).await;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    tasks
}

/// A linear congruential generator, so that every run sends the same bytes.
struct Lcg(u64);

impl Lcg {
    fn next_usize(&mut self) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize
    }

    fn next_bytes(&mut self, count: usize) -> Vec<u8> {
        (0..count).map(|_| self.next_usize() as u8).collect()
    }
}

fn insecure_tls_builder()
-> rustls::ConfigBuilder<rustls::ClientConfig, rustls::client::WantsClientCert> {
    rustls::ClientConfig::builder_with_provider(quorate_outbound::provider())
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
}

#[derive(Debug)]
struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        unreachable!("QUIC requires TLS 1.3")
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = quorate_outbound::provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = quorate_outbound::provider().signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
