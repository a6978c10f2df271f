//! The handshake that follows TLS on a connection between nodes.
//!
//! On the first stream, each side sends a `Hello`. The receiver checks it against the sender's
//! certificate, then registers it in the `PeerDirectory`, which refuses removed nodes and
//! superseded incarnations.

use quinn::crypto::rustls::HandshakeData;
use quinn::{ConnectionError, SendStream, TransportErrorCode};
use quorate_model::ids::NodeId;
use rustls::pki_types::CertificateDer;

use crate::connection::directory::PeerDirectory;
use crate::connection::hello::{Hello, HelloResponse, MAX_HELLO_BYTES, Refusal};
use crate::pki::credentials::PEER_PROTOCOL;
use crate::pki::identity::{IdentityError, PeerIdentity, Subject};
use crate::rpc::close::{CloseCode, close};
use crate::rpc::service::KnownPeer;

/// Why a connection to a node could not be established. In the messages, "it" is the other node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HandshakeError {
    /// This node refused the other.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// The other node refused this one.
    #[error("it refused this node: {0}")]
    RefusedByPeer(Refusal),
    #[error("its certificate was not issued by a CA of this cluster")]
    UnknownCa,
    #[error(
        "the peer does not trust this node's certificate (issued by another CA, or expired); \
         this is expected briefly while a node joins"
    )]
    NotTrustedByPeer,
    #[error("its certificate has expired, or a clock is wrong")]
    CertificateExpired,
    /// ALPN found no protocol in common.
    #[error(
        "it runs an incompatible build of Quorate, or another protocol; run the same build on all \
         nodes"
    )]
    IncompatibleBuild,
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{0}")]
    Connection(String),
}

impl HandshakeError {
    pub(crate) fn connection(detail: impl ToString) -> Self {
        Self::Connection(detail.to_string())
    }
}

/// TLS alerts as QUIC error codes (RFC 9001, section 4.8).
const TLS_ALERT_BASE: u64 = 0x100;
const BAD_CERTIFICATE: u64 = TLS_ALERT_BASE + 42;
const CERTIFICATE_EXPIRED: u64 = TLS_ALERT_BASE + 45;
const CERTIFICATE_UNKNOWN: u64 = TLS_ALERT_BASE + 46;
const UNKNOWN_CA: u64 = TLS_ALERT_BASE + 48;
const DECRYPT_ERROR: u64 = TLS_ALERT_BASE + 51;
const NO_APPLICATION_PROTOCOL: u64 = TLS_ALERT_BASE + 120;

/// Runs the dialling side of the handshake: sends this node's `Hello` and checks the response.
pub(crate) async fn initiate(
    quic: &quinn::Connection,
    ours: &Hello,
    directory: &PeerDirectory,
) -> Result<KnownPeer, HandshakeError> {
    let identity = peer_identity(quic)?;
    let (mut send, mut receive) = quic.open_bi().await?;
    send_message(quic, &mut send, &ours.encode()).await?;
    let response = receive.read_to_end(MAX_HELLO_BYTES).await;
    let response = response.map_err(|error| stream_error(quic, &error))?;
    let theirs = match HelloResponse::decode(&response).map_err(HandshakeError::Refused)? {
        HelloResponse::Welcome(theirs) => theirs,
        HelloResponse::Refused(refusal) => return Err(HandshakeError::RefusedByPeer(refusal)),
    };
    let validation = ours
        .check(&theirs, &identity)
        .and_then(|()| directory.register_hello(&theirs));
    validation.map_err(HandshakeError::Refused)?;
    Ok(peer_from_hello(ours, theirs))
}

/// Runs the accepting side of the handshake: checks the dialler's `Hello`, then responds with this
/// node's own or with a refusal.
pub(crate) async fn respond(
    quic: &quinn::Connection,
    ours: &Hello,
    directory: &PeerDirectory,
) -> Result<KnownPeer, HandshakeError> {
    let identity = peer_identity(quic)?;
    let (mut send, mut receive) = quic.accept_bi().await?;
    let hello = receive.read_to_end(MAX_HELLO_BYTES).await;
    let hello = hello.map_err(|error| stream_error(quic, &error))?;
    let validation = Hello::decode(&hello).and_then(|theirs| {
        ours.check(&theirs, &identity)?;
        directory.register_hello(&theirs)?;
        Ok(theirs)
    });
    let response = match &validation {
        Ok(_) => HelloResponse::Welcome(ours.clone()),
        Err(refusal) => HelloResponse::Refused(refusal.clone()),
    };
    send_message(quic, &mut send, &response.encode()).await?;
    match validation {
        Ok(theirs) => Ok(peer_from_hello(ours, theirs)),
        Err(refusal) => {
            // Wait until the refusal has been delivered; closing earlier would discard it.
            let _ = send.stopped().await;
            close(quic, CloseCode::Refused, "refused");
            Err(HandshakeError::Refused(refusal))
        }
    }
}

async fn send_message(
    quic: &quinn::Connection,
    send: &mut SendStream,
    message: &[u8],
) -> Result<(), HandshakeError> {
    let result = send.write_all(message).await;
    result.map_err(|error| stream_error(quic, &error))?;
    let _ = send.finish();
    Ok(())
}

fn peer_from_hello(ours: &Hello, hello: Hello) -> KnownPeer {
    KnownPeer {
        protocol: ours.protocols.negotiate(hello.protocols),
        node: hello.node,
        incarnation: hello.incarnation,
        name: hello.name,
        roles: hello.roles,
    }
}

/// The identity in the peer's certificate. Fails if the peer presented none.
pub(crate) fn peer_identity(quic: &quinn::Connection) -> Result<PeerIdentity, HandshakeError> {
    match peer_chain(quic).first() {
        Some(certificate) => Ok(PeerIdentity::from_certificate(certificate)?),
        None => Err(HandshakeError::connection("it presented no certificate")),
    }
}

/// The certificate chain that the peer presented, leaf first.
pub(crate) fn peer_chain(quic: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    let identity = quic.peer_identity();
    let chain = identity.and_then(|boxed| boxed.downcast::<Vec<CertificateDer<'static>>>().ok());
    chain.map_or_else(Vec::new, |chain| *chain)
}

/// Whether the peer's certificate identifies it as `node` and as a core.
pub(crate) fn is_core(quic: &quinn::Connection, node: NodeId, directory: &PeerDirectory) -> bool {
    peer_identity(quic).is_ok_and(|identity| {
        let is_expected_node = match identity.subject {
            Subject::Node { node: found, .. } => found == node,
            Subject::Name(name) => directory
                .entry(node)
                .is_some_and(|entry| entry.name == name),
        };
        is_expected_node && identity.roles.is_core()
    })
}

/// Whether ALPN selected the protocol between members, rather than the one with which a new node
/// asks to join.
pub(crate) fn uses_peer_protocol(quic: &quinn::Connection) -> bool {
    let data = quic.handshake_data();
    let data = data.and_then(|boxed| boxed.downcast::<HandshakeData>().ok());
    data.and_then(|data| data.protocol).as_deref() == Some(PEER_PROTOCOL)
}

/// Converts a stream error, preferring the connection's close reason if there is one.
fn stream_error(quic: &quinn::Connection, error: &dyn std::error::Error) -> HandshakeError {
    match quic.close_reason() {
        Some(reason) => reason.into(),
        None => HandshakeError::connection(error),
    }
}

impl From<ConnectionError> for HandshakeError {
    fn from(error: ConnectionError) -> Self {
        match &error {
            // This node rejected the peer's certificate or protocol.
            ConnectionError::TransportError(local_error) => match u64::from(local_error.code) {
                BAD_CERTIFICATE | CERTIFICATE_UNKNOWN | UNKNOWN_CA | DECRYPT_ERROR => {
                    Self::UnknownCa
                }
                CERTIFICATE_EXPIRED => Self::CertificateExpired,
                NO_APPLICATION_PROTOCOL => Self::IncompatibleBuild,
                _ if local_error.code == TransportErrorCode::PROTOCOL_VIOLATION => {
                    let reason = &local_error.reason;
                    Self::Connection(format!(
                        "invalid QUIC packet ({reason}); stale packets can cause this after a \
                         node has stalled"
                    ))
                }
                _ => Self::connection(error),
            },
            // The peer rejected this node's certificate or protocol.
            ConnectionError::ConnectionClosed(peer_close) => match u64::from(peer_close.error_code)
            {
                BAD_CERTIFICATE..=UNKNOWN_CA | DECRYPT_ERROR => Self::NotTrustedByPeer,
                NO_APPLICATION_PROTOCOL => Self::IncompatibleBuild,
                _ if peer_close.error_code == TransportErrorCode::APPLICATION_ERROR => {
                    Self::connection("the peer abandoned the connection attempt")
                }
                _ => Self::connection(error),
            },
            ConnectionError::LocallyClosed => Self::connection("this node closed the connection"),
            ConnectionError::TimedOut => Self::connection("connection timed out"),
            _ => Self::connection(error),
        }
    }
}
