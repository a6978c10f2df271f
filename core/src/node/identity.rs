//! Who a node is, as it stands on its disk.

use std::fmt;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::probe::BootstrapPromise;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::protocol::frame::{self, Format, FrameError};
use quorate_model::state::ClusterState;
use quorate_transport::admission::{PeerHint, StoredCredentials};
use quorate_transport::{CaError, CertificateAuthority};
use rkyv::{Archive, Deserialize, Serialize};

const IDENTITY: Format = Format::new(*b"QIDN", 1);

/// All that a node knows of itself before it reads the replicated state. It is
/// written as a whole, so that each change of it happens or does not.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub name: NodeName,
    /// Of the present life, or the last one.
    pub incarnation: Incarnation,
    pub standing: MembershipState,
    /// A join that was begun and has neither succeeded nor been refused.
    pub joining: Option<PendingJoin>,
    /// The cluster knew a later life than the one that began here. This node does not start again:
    /// counting on, it would come to a life that the others let in.
    pub is_outlived: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MembershipState {
    /// Never was in a cluster.
    Fresh,
    /// In a cluster, or about to be.
    In(Membership),
    /// Was in a cluster and is no more. It forms none of its own accord.
    Out {
        cluster: ClusterName,
        /// The one that somebody has had it form since, if that has not come to an end.
        claims: Option<ClusterId>,
    },
    /// Looks for others, to join their cluster or to form one with them.
    Waiting(Candidacy),
}

impl MembershipState {
    /// With whom else it has promised to form a cluster.
    pub(crate) fn promised_to(&self) -> Option<&NodeName> {
        let Self::Waiting(candidacy) = self else {
            return None;
        };
        let promise = candidacy.promise.as_ref();
        let given = promise.filter(|promise| promise.founder != candidacy.node)?;
        Some(&given.founder_name)
    }
}

/// Who a node is to others before it is in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Candidacy {
    pub node: NodeId,
    /// It has been in a cluster before: others may count on what it has promised then.
    pub only_joins: bool,
    /// To form one cluster and no other.
    pub promise: Option<BootstrapPromise>,
    /// Something outside may remember the cluster that this node has promised itself to form. It holds
    /// on to that, whoever else is there: no other could be formed.
    pub has_claimed: bool,
}

#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Membership {
    pub cluster: ClusterId,
    pub cluster_name: ClusterName,
    /// What this node's configuration called its cluster when it came into this one:
    /// a node that joined may always have had another name for the one it formed.
    pub configured_name: ClusterName,
    pub node: NodeId,
    pub roles: Roles,
    pub election_slot: u32,
    pub stage: MemberStage,
    pub credentials: StoredCredentials,
    /// Where the others were when this node last looked.
    pub peers: Vec<PeerHint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MemberStage {
    /// It forms the cluster; the key of its authority, until the cluster has it.
    Forming(SecretKey),
    /// It was admitted and is on its way to a vote.
    Joining,
    Member,
}

/// What a join goes on with after a crash.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PendingJoin {
    /// Where the operator said that a core is; what was said last comes first.
    pub named: Vec<String>,
    /// The cluster of the cores below. Another one that takes the same proof, as by a
    /// cookie of both, cannot answer in its place.
    pub cluster: Option<ClusterId>,
    /// The cores by their own account. It is on the disk before this node asks to be
    /// admitted: while there are none, nobody has admitted it.
    pub cores: Vec<PeerHint>,
    /// The text of a token; none means the cookie.
    pub token: Option<SecretKey>,
    /// The identity that it takes on.
    pub node: NodeId,
    pub key: SecretKey,
    /// The operator said that this node's own data may go.
    pub may_wipe: bool,
}

impl NodeIdentity {
    pub fn encode(&self) -> Vec<u8> {
        frame::seal(IDENTITY, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::open(IDENTITY, bytes)
    }

    pub fn membership(&self) -> Option<&Membership> {
        match &self.standing {
            MembershipState::In(membership) => Some(membership),
            MembershipState::Fresh | MembershipState::Out { .. } | MembershipState::Waiting(_) => {
                None
            }
        }
    }
}

impl PendingJoin {
    pub fn may_be_admitted(&self) -> bool {
        !self.cores.is_empty()
    }

    /// Whether the operator's order is the same.
    pub(crate) fn asks_like(&self, other: &Self) -> bool {
        (&self.named, &self.token, self.may_wipe) == (&other.named, &other.token, other.may_wipe)
    }
}

/// The authority that every member trusts: while one replaces another, the older.
pub(crate) fn oldest_authority(
    cluster: ClusterId,
    state: &ClusterState,
) -> Option<Result<CertificateAuthority, CaError>> {
    let first = state.authorities().next()?;
    Some(restore(cluster, first))
}

pub(crate) fn authority(
    cluster: ClusterId,
    state: &ClusterState,
    serial: u32,
) -> Option<Result<CertificateAuthority, CaError>> {
    let found = state.authorities().find(|(found, _)| *found == serial)?;
    Some(restore(cluster, found))
}

fn restore(
    cluster: ClusterId,
    (serial, authority): (
        u32,
        &quorate_model::cluster::authority::CertificateAuthority,
    ),
) -> Result<CertificateAuthority, CaError> {
    let certificate = authority.certificate.clone();
    CertificateAuthority::restore(cluster, serial, certificate, authority.key.as_bytes())
}

impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Membership")
            .field("cluster", &self.cluster)
            .field("node", &self.node)
            .field("stage", &self.stage)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for PendingJoin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingJoin")
            .field("named", &self.named)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
