//! Bootstrap probes: how a core without a cluster asks other cores for their state. A probe can
//! also request a *promise*: a durable commitment to support only one core, the *founder*, in
//! creating the cluster. This module defines the messages, sends probes and authenticates incoming
//! ones.
//!
//! Both sides authenticate with the cookie. The replicant secret is never accepted.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::AsyncUdpSocket;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::probe::{BootstrapPromise, ProbeResponse};
use quorate_model::ids::Timestamp;
use quorate_model::protocol::frame::{self, Format, FrameError};
use rkyv::{Archive, Deserialize, Serialize};

use crate::admission::connection::{JoinConnection, JoinConnectionError};
use crate::admission::cookie::{CookieKey, Prover};
use crate::config::TransportConfig;
use crate::environment::Environment;
use crate::pki::credentials::Credentials;
use crate::pki::identity::Subject;
use crate::pki::session::SessionBinding;
use crate::pki::verifier::{Trust, UntrustedReason};
use crate::protocol::{NoCommonProtocol, ProtocolRange};

const REQUEST_FORMAT: Format = Format::new(*b"QMET", 1);
const REPLY_FORMAT: Format = Format::new(*b"QMTA", 1);
/// A live core replies immediately, or after one disk write if it gives a promise.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A probe. It is sent before the receiver is authenticated, so it contains nothing confidential.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProbeRequest {
    pub protocols: ProtocolRange,
    pub cluster_name: ClusterName,
    /// Proves that the sender knows the cookie.
    pub cookie_proof: Vec<u8>,
    /// The number of cores with which the sender expects to form a cluster.
    pub expected_cores: Option<u16>,
    /// The promise that the receiver is asked to give, if it can.
    pub requested_promise: Option<BootstrapPromise>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ProbeReply {
    Accepted {
        response: ProbeResponse,
        /// Proves that the responder knows the cookie too.
        cookie_proof: Vec<u8>,
    },
    Refused(ProbeRefusal),
}

/// Why a core refused a probe. In the messages, "it" is that core and "this node" is the sender.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum ProbeRefusal {
    #[error("it belongs to cluster {name}, which differs from this node's cluster.name")]
    ClusterMismatch { name: ClusterName },
    #[error("it has a different node.cookie, or none")]
    WrongCookie,
    #[error(transparent)]
    Protocol(#[from] NoCommonProtocol),
}

impl ProbeRefusal {
    /// Swaps `ours` and `theirs` in a protocol mismatch, which the responder reported from its own
    /// perspective.
    fn swap_perspective(self) -> Self {
        match self {
            Self::Protocol(NoCommonProtocol { ours, theirs }) => Self::Protocol(NoCommonProtocol {
                ours: theirs,
                theirs: ours,
            }),
            other => other,
        }
    }
}

/// The settings and credentials with which a core sends probes.
#[derive(Clone, Copy)]
pub struct Prober<'a> {
    pub environment: &'a Environment,
    pub transport: &'a TransportConfig,
    pub cookie: &'a CookieKey,
    /// Credentials issued by the operator's own CA, if configured.
    pub external_credentials: Option<&'a Credentials>,
    pub cluster_name: &'a ClusterName,
    pub expected_cores: Option<u16>,
    pub now: Timestamp,
}

/// Why a probe did not find a core of this cluster, formed or still forming. In the messages, "it"
/// is the probed node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    #[error("{0}")]
    Connection(#[from] JoinConnectionError),
    #[error("it is a replicant")]
    Replicant,
    /// The node may still be reachable at another of its addresses.
    #[error("the address is IPv6, but transport.bind is IPv4")]
    AddressFamilyMismatch,
    #[error("{0}")]
    Refused(ProbeRefusal),
    #[error("it accepted the cookie but did not prove that it knows it")]
    InvalidCookieProof,
    #[error("its certificate is not valid under the CAs in transport.ca: {0}")]
    UntrustedCertificate(UntrustedReason),
    #[error("it uses a certificate from an external CA, but this node has none")]
    ExternalCertificateRequired,
    #[error("invalid response: {0}")]
    InvalidResponse(String),
}

impl ProbeError {
    /// Whether bootstrap can ignore the address because, as far as can be told, it does not lead to
    /// a core of this cluster.
    pub const fn is_ignorable(&self) -> bool {
        matches!(
            self,
            Self::Replicant
                | Self::AddressFamilyMismatch
                | Self::Refused(ProbeRefusal::ClusterMismatch { .. })
        )
    }
}

impl Prober<'_> {
    /// Asks the core at `address` for its state and, optionally, for a promise.
    pub async fn probe(
        &self,
        address: &str,
        socket: Arc<dyn AsyncUdpSocket>,
        requested_promise: Option<BootstrapPromise>,
    ) -> Result<ProbeResponse, ProbeError> {
        let addresses = [address.to_owned()];
        let is_v6 = matches!(address.parse(), Ok(SocketAddr::V6(_)));
        if is_v6 && socket.local_addr().is_ok_and(|local| local.is_ipv4()) {
            return Err(ProbeError::AddressFamilyMismatch);
        }
        // There is no cluster CA to trust yet. The cookie proof in the reply authenticates the
        // server.
        let connection = JoinConnection::connect(
            self.environment,
            self.transport,
            socket,
            &addresses,
            Trust::AnyCa,
        );
        let connection = connection.await?;
        if !connection.server_identity().roles.is_core() {
            return Err(ProbeError::Replicant);
        }
        match self.external_credentials {
            Some(credentials) => connection
                .verify_server(credentials, self.now)
                .map_err(ProbeError::UntrustedCertificate)?,
            // Only certificates from an external CA identify a node by name.
            None if matches!(connection.server_identity().subject, Subject::Name(_)) => {
                return Err(ProbeError::ExternalCertificateRequired);
            }
            None => {}
        }
        let request = ProbeRequest {
            protocols: self.transport.protocols,
            cluster_name: self.cluster_name.clone(),
            // The sender is the `Joiner`, even if neither side is in a cluster yet.
            cookie_proof: self.cookie.prove(Prover::Joiner, connection.binding()),
            expected_cores: self.expected_cores,
            requested_promise,
        };
        let reply = connection.call(request.encode(), PROBE_TIMEOUT).await?;
        let reply = ProbeReply::decode(&reply);
        match reply.map_err(|error| ProbeError::InvalidResponse(error.to_string()))? {
            ProbeReply::Accepted {
                response,
                cookie_proof,
            } => {
                let session = connection.binding();
                let is_proven = self.cookie.verify(Prover::Member, session, &cookie_proof);
                is_proven
                    .then_some(response)
                    .ok_or(ProbeError::InvalidCookieProof)
            }
            ProbeReply::Refused(refusal) => Err(ProbeError::Refused(refusal.swap_perspective())),
        }
    }
}

impl ProbeRequest {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::encode(REQUEST_FORMAT, self))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(REQUEST_FORMAT, bytes)
    }

    /// Checks the sender's protocol versions, cluster name and cookie proof against the receiver's
    /// own settings, passed as arguments. Returns the receiver's cookie proof for the reply. Both
    /// proofs are valid only for the TLS session `session`.
    pub fn authenticate(
        &self,
        protocols: ProtocolRange,
        cluster_name: &ClusterName,
        cookie: Option<&CookieKey>,
        session: &SessionBinding,
    ) -> Result<Vec<u8>, ProbeRefusal> {
        protocols.check(self.protocols)?;
        if self.cluster_name != *cluster_name {
            let name = cluster_name.clone();
            return Err(ProbeRefusal::ClusterMismatch { name });
        }
        let cookie =
            cookie.filter(|cookie| cookie.verify(Prover::Joiner, session, &self.cookie_proof));
        let cookie = cookie.ok_or(ProbeRefusal::WrongCookie)?;
        Ok(cookie.prove(Prover::Member, session))
    }
}

impl ProbeReply {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::encode(REPLY_FORMAT, self))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(REPLY_FORMAT, bytes)
    }
}

impl std::fmt::Debug for ProbeRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProbeRequest")
            .field("cluster_name", &self.cluster_name)
            .field("requested_promise", &self.requested_promise)
            .finish_non_exhaustive()
    }
}
