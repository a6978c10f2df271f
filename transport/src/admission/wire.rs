//! The requests and responses of the admission protocol, and their encoding.

use bytes::Bytes;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Member;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::TokenRefusal;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, TokenId};
use quorate_model::protocol::frame::{self, Format, FrameError};
use quorate_model::state::reply::Rejection;
use rkyv::{Archive, Deserialize, Serialize};

use crate::connection::directory::PeerDirectory;
use crate::protocol::{NoCommonProtocol, ProtocolRange};

const REQUEST_FORMAT: Format = Format::new(*b"QARQ", 1);
const RESPONSE_FORMAT: Format = Format::new(*b"QADM", 1);

/// The requests of a joining node, in the order in which it sends them. Both require a
/// `Proof`, because the cores' addresses would be useful to an attacker.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AdmissionRequest {
    /// Lists the cores, so that the node can retry with another one. With `Proof::MemberKey`, it
    /// succeeds only if the cluster can replace that member now.
    ListCores(JoinApplication),
    /// Requests membership.
    Admit(JoinApplication),
}

/// Identifies and authenticates a joining node.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct JoinApplication {
    pub protocols: ProtocolRange,
    /// The member record that the node asks for: its ID, name, roles, addresses and public key.
    pub candidate: Candidate,
    /// Proves that the candidate holds its private key. Without it, a node could apply in the name
    /// of an existing member.
    pub key_proof: Vec<u8>,
    /// Proves that the candidate is allowed to join.
    pub proof: Proof,
    /// The candidate's certificate chain, leaf first, if the operator's own CA issued it. Otherwise
    /// empty, and the cluster issues a certificate on admission.
    pub certificates: Vec<Vec<u8>>,
}

/// Proof that the sender holds a join credential, bound to the TLS session.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Proof {
    Token {
        id: TokenId,
        signature: Vec<u8>,
    },
    Cookie {
        tag: Vec<u8>,
    },
    ReplicantSecret {
        tag: Vec<u8>,
    },
    /// The candidate's key is that of the core of the same name, which it asks to replace.
    /// `JoinApplication::key_proof` is then the only proof needed.
    MemberKey,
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
    /// Proves that the core also knows the cookie or replicant secret that the node presented. A
    /// node without a token needs this to authenticate the core, since only a token identifies the
    /// cluster's certificate authority (CA).
    pub cookie_proof: Option<Vec<u8>>,
}

/// Everything that a newly admitted member needs to take part in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Admitted {
    pub cluster: ClusterId,
    pub cluster_name: ClusterName,
    pub certificate: Vec<u8>,
    /// The trusted CAs as `(serial, certificate)`, where the serial increases with each new CA of
    /// the cluster. The first in the list issued the member's `certificate`.
    pub authorities: Vec<(u32, Vec<u8>)>,
    pub peers: Vec<PeerHint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum AdmissionRefusal {
    #[error("{0}")]
    Token(TokenRefusal),
    #[error("the request contains an invalid proof")]
    InvalidProof,
    #[error("that node has a different cookie, or none")]
    WrongCookie,
    /// The credentials are valid, but the cluster state machine rejected the command to add the
    /// member.
    #[error("{0}")]
    Rejected(Rejection),
    #[error("the cluster is unavailable: {detail}")]
    Unavailable { detail: String },
    #[error("the request is malformed: {detail}")]
    Malformed { detail: String },
    #[error("it does not accept this node's certificate: {reason}")]
    UntrustedCertificate { reason: String },
    #[error(transparent)]
    Protocol(#[from] NoCommonProtocol),
    /// The responder has no cluster yet. Sent only to a joining core, to make it give up: while it
    /// is joining, it cannot help to form the cluster. Other nodes get `Unavailable` and may retry.
    #[error("it is not in a cluster yet and is waiting for one to form")]
    NotInCluster,
    #[error("that node has a different node.replicant_secret, or none")]
    WrongReplicantSecret,
}

impl AdmissionRefusal {
    /// Whether the same request may succeed later without operator action.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }

    /// Whether the refusal leaves open whether the intended cluster would admit the node, or has
    /// already done so. The responder may be outside that cluster, may not understand the request,
    /// or may differ in version or configuration from a core that was asked earlier.
    pub fn is_inconclusive(&self) -> bool {
        matches!(
            self,
            Self::NotInCluster
                | Self::WrongCookie
                | Self::WrongReplicantSecret
                | Self::Malformed { .. }
                | Self::UntrustedCertificate { .. }
                | Self::Protocol(_)
        )
    }
}

/// The last known addresses of a core. They may be out of date.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PeerHint {
    pub node: NodeId,
    pub name: NodeName,
    pub addresses: Vec<String>,
    /// Of two hints for the same core, the one with the higher incarnation is more recent.
    pub incarnation: Incarnation,
}

impl From<&Member> for PeerHint {
    fn from(member: &Member) -> Self {
        Self {
            node: member.id,
            name: member.name.clone(),
            addresses: member.addresses.clone(),
            incarnation: member.incarnation,
        }
    }
}

impl PeerHint {
    pub fn add_to(self, directory: &PeerDirectory) {
        directory.set_member(self.node, self.name, self.addresses, self.incarnation);
    }
}

impl AdmissionRequest {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::encode(REQUEST_FORMAT, self))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(REQUEST_FORMAT, bytes)
    }

    pub fn application(&self) -> &JoinApplication {
        match self {
            Self::ListCores(application) | Self::Admit(application) => application,
        }
    }
}

impl AdmissionResponse {
    pub fn encode(&self) -> Bytes {
        Bytes::from(frame::encode(RESPONSE_FORMAT, self))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(RESPONSE_FORMAT, bytes)
    }
}

impl std::fmt::Debug for JoinApplication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinApplication")
            .field("candidate", &self.candidate)
            .field("proof", &self.proof)
            .finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Proof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Token { id, .. } => write!(f, "Token({id}, <redacted>)"),
            Self::MemberKey => f.write_str("MemberKey"),
            Self::Cookie { .. } => f.write_str("Cookie(<redacted>)"),
            Self::ReplicantSecret { .. } => f.write_str("ReplicantSecret(<redacted>)"),
        }
    }
}
