//! How a core that is in no cluster asks others what they are: the words, and the asker's side.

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
use crate::admission::token::SessionBinding;
use crate::config::TransportConfig;
use crate::connection::hello::{NoCommonProtocol, ProtocolRange};
use crate::environment::Environment;
use crate::pki::credentials::Credentials;
use crate::pki::identity::Subject;
use crate::pki::verifier::{Trust, UntrustedReason};

const QUESTION: Format = Format::new(*b"QMET", 1);
const ANSWER: Format = Format::new(*b"QMTA", 1);
/// Whoever lives answers at once; a promise waits for a disk.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The question. It tells nothing that a stranger may not know.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ProbeRequest {
    pub protocols: ProtocolRange,
    pub cluster_name: ClusterName,
    /// Shows that this side knows the cookie.
    pub tag: Vec<u8>,
    /// With how many cores the asker forms a cluster.
    pub expects: Option<u16>,
    /// What the other side is to promise, if it can.
    pub asked: Option<BootstrapPromise>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ProbeReply {
    Met {
        sighting: ProbeResponse,
        /// Shows that the other side knows the cookie too.
        tag: Vec<u8>,
    },
    Refused(ProbeRefusal),
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum ProbeRefusal {
    #[error("it is of the cluster {name}, and cluster.name says otherwise here")]
    OtherCluster { name: ClusterName },
    #[error("it has another node.cookie, or none")]
    WrongCookie,
    #[error(transparent)]
    Protocol(#[from] NoCommonProtocol),
}

impl ProbeRefusal {
    /// Which build is ours, the other side has seen the other way round.
    fn seen_from_here(self) -> Self {
        match self {
            Self::Protocol(NoCommonProtocol { ours, theirs }) => Self::Protocol(NoCommonProtocol {
                ours: theirs,
                theirs: ours,
            }),
            other => other,
        }
    }
}

/// What a node has that looks for others.
#[derive(Clone, Copy)]
pub struct Prober<'a> {
    pub environment: &'a Environment,
    pub transport: &'a TransportConfig,
    pub cookie: &'a CookieKey,
    /// Of the operator's own authority.
    pub pki: Option<&'a Credentials>,
    pub cluster_name: &'a ClusterName,
    pub expects: Option<u16>,
    pub now: Timestamp,
}

/// Why an address led to no core of this cluster, or of one to be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    #[error("{0}")]
    Visit(#[from] JoinConnectionError),
    #[error("it is a replicant")]
    Replicant,
    /// It may be that of a node that has another one, too.
    #[error("this is an address of IPv6, and transport.bind one of IPv4")]
    OtherFamily,
    #[error("{0}")]
    Refused(ProbeRefusal),
    #[error("it does not know the cookie that it accepted")]
    NoCookieBack,
    #[error("its certificate is none of an authority of transport.ca: {0}")]
    OtherPki(UntrustedReason),
    #[error("it has a certificate of its operator's own authority, and this node has none")]
    NoPki,
    #[error("it answered what cannot be used: {0}")]
    Unusable(String),
}

impl ProbeError {
    /// Whether nobody is there who could be of this cluster, as far as it can be told.
    pub const fn is_foreign(&self) -> bool {
        matches!(
            self,
            Self::Replicant | Self::OtherFamily | Self::Refused(ProbeRefusal::OtherCluster { .. })
        )
    }
}

impl Prober<'_> {
    /// Asks whoever is at this address what it is, and perhaps for a promise.
    pub async fn meet(
        &self,
        address: &str,
        socket: Arc<dyn AsyncUdpSocket>,
        asked: Option<BootstrapPromise>,
    ) -> Result<ProbeResponse, ProbeError> {
        let addresses = [address.to_owned()];
        let is_v6 = address.parse().is_ok_and(|it: SocketAddr| it.is_ipv6());
        if is_v6 && socket.local_addr().is_ok_and(|own| own.is_ipv4()) {
            return Err(ProbeError::OtherFamily);
        }
        let visit = JoinConnection::begin(
            self.environment,
            self.transport,
            socket,
            &addresses,
            Trust::ProofLater,
        );
        let visit = visit.await?;
        if !visit.host().roles.is_core() {
            return Err(ProbeError::Replicant);
        }
        match self.pki {
            Some(own) => visit
                .check_host(own, self.now)
                .map_err(ProbeError::OtherPki)?,
            None if matches!(visit.host().subject, Subject::Name(_)) => {
                return Err(ProbeError::NoPki);
            }
            None => {}
        }
        let question = ProbeRequest {
            protocols: self.transport.protocols,
            cluster_name: self.cluster_name.clone(),
            tag: self.cookie.prove(Prover::Joiner, visit.binding()),
            expects: self.expects,
            asked,
        };
        let answer = visit.ask(question.encode(), TIMEOUT).await?;
        match ProbeReply::decode(&answer) {
            Ok(ProbeReply::Met { sighting, tag }) => {
                if self.cookie.is_proof(Prover::Member, visit.binding(), &tag) {
                    Ok(sighting)
                } else {
                    Err(ProbeError::NoCookieBack)
                }
            }
            Ok(ProbeReply::Refused(refusal)) => Err(ProbeError::Refused(refusal.seen_from_here())),
            Err(error) => Err(ProbeError::Unusable(error.to_string())),
        }
    }
}

impl ProbeRequest {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::seal(QUESTION, self))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::open(QUESTION, bytes)
    }

    /// Whether the asker may know what this node is; if so, the proof for it.
    pub fn check(
        &self,
        protocols: ProtocolRange,
        cluster_name: &ClusterName,
        cookie: Option<&CookieKey>,
        session: &SessionBinding,
    ) -> Result<Vec<u8>, ProbeRefusal> {
        protocols.check(self.protocols)?;
        if self.cluster_name != *cluster_name {
            let name = cluster_name.clone();
            return Err(ProbeRefusal::OtherCluster { name });
        }
        let cookie = cookie.filter(|it| it.is_proof(Prover::Joiner, session, &self.tag));
        let cookie = cookie.ok_or(ProbeRefusal::WrongCookie)?;
        Ok(cookie.prove(Prover::Member, session))
    }
}

impl ProbeReply {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::seal(ANSWER, self))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::open(ANSWER, bytes)
    }
}

impl std::fmt::Debug for ProbeRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Question")
            .field("cluster_name", &self.cluster_name)
            .field("asked", &self.asked)
            .finish_non_exhaustive()
    }
}
