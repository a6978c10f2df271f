//! The words of it, and how they are sealed.

use bytes::Bytes;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::TokenRefusal;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, TokenId};
use quorate_model::protocol::frame::{self, Format, FrameError};
use quorate_model::state::reply::Rejection;
use rkyv::{Archive, Deserialize, Serialize};

use crate::connection::hello::{NoCommonProtocol, ProtocolRange};

const REQUEST: Format = Format::new(*b"QARQ", 1);
const ANSWER: Format = Format::new(*b"QADM", 1);

/// What a node that is no member asks, one after the other. The first answer is closed
/// to strangers as well: where the cores are is a map for attackers, so it is for those
/// alone who hold a token or the cookie.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AdmissionRequest {
    /// Who could be asked in this core's place?
    Cores(JoinApplication),
    /// Let me in.
    Admit(JoinApplication),
}

#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct JoinApplication {
    pub protocols: ProtocolRange,
    pub candidate: Candidate,
    /// Shows that the candidate has the private half of its key. Without it anybody
    /// could ask in the place of a member.
    pub possession: Vec<u8>,
    pub proof: Proof,
    /// What the candidate will show to members, its own first, where its operator's
    /// authority made it. Otherwise it gets one with the admission.
    pub certificates: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Proof {
    Token { id: TokenId, signature: Vec<u8> },
    Cookie { tag: Vec<u8> },
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AdmissionResponse {
    Cores(KnownCores),
    Admitted(Box<Admitted>),
    Refused(AdmissionRefusal),
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KnownCores {
    pub cluster: ClusterId,
    pub cluster_name: ClusterName,
    pub cores: Vec<PeerHint>,
    /// Shows, where no token pinned the authority, that this side knows the
    /// cookie too.
    pub cookie_tag: Option<Vec<u8>>,
}

/// What a new member needs to take part.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Admitted {
    pub cluster: ClusterId,
    pub cluster_name: ClusterName,
    pub election_slot: Option<u32>,
    pub certificate: Vec<u8>,
    /// By serial, the issuer of the certificate first.
    pub authorities: Vec<(u32, Vec<u8>)>,
    pub peers: Vec<PeerHint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum AdmissionRefusal {
    #[error("{0}")]
    Token(TokenRefusal),
    #[error("a proof that came with the request is wrong")]
    WrongProof,
    #[error("that node accepts no cookie, or another one")]
    WrongCookie,
    #[error("{0}")]
    Rejected(Rejection),
    #[error("the cluster cannot decide now: {detail}")]
    Undecided { detail: String },
    #[error("the request is malformed: {detail}")]
    Malformed { detail: String },
    #[error("it does not accept this node's certificate: {why}")]
    Distrusted { why: String },
    #[error(transparent)]
    Protocol(#[from] NoCommonProtocol),
    /// Said to cores alone. A replicant has nothing else to do than to wait.
    #[error("it is in no cluster itself, and waits for one to be formed")]
    InNoCluster,
}

impl AdmissionRefusal {
    /// Whether asking again could end differently without anybody's doing.
    pub fn is_passing(&self) -> bool {
        matches!(self, Self::Undecided { .. })
    }

    /// Whether it may come from somebody who knows nothing of the cluster that was
    /// meant, does not understand the request, or is of another version or has other
    /// files than the core that was asked before.
    pub fn is_doubtful(&self) -> bool {
        matches!(
            self,
            Self::InNoCluster
                | Self::WrongCookie
                | Self::Malformed { .. }
                | Self::Distrusted { .. }
                | Self::Protocol(_)
        )
    }
}

/// Where a core was when somebody last looked.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PeerHint {
    pub node: NodeId,
    pub name: NodeName,
    pub addresses: Vec<String>,
    pub incarnation: Incarnation,
}

impl AdmissionRequest {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::seal(REQUEST, self))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::open(REQUEST, bytes)
    }

    pub fn application(&self) -> &JoinApplication {
        match self {
            Self::Cores(application) | Self::Admit(application) => application,
        }
    }
}

impl AdmissionResponse {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::seal(ANSWER, self))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::open(ANSWER, bytes)
    }
}

impl std::fmt::Debug for JoinApplication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Application")
            .field("candidate", &self.candidate)
            .field("proof", &self.proof)
            .finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Proof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Token { id, .. } => write!(f, "Token({id}, <redacted>)"),
            Self::Cookie { .. } => f.write_str("Cookie(<redacted>)"),
        }
    }
}
