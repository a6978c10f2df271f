//! The persistent identity of a core: its name, incarnation, cluster membership, credentials and
//! any pending join. These types define an on-disk format.

use std::fmt;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::probe::BootstrapPromise;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::protocol::frame::{self, Format, FrameError};
use quorate_transport::admission::{PeerHint, StoredCredentials};
use rkyv::{Archive, Deserialize, Serialize};

/// The identity is read before any store, so its version guards the whole data directory.
const IDENTITY_FORMAT: Format = Format::new(*b"QIDN", 4);

/// Everything a node knows about itself before it reads the replicated state. It is written as a
/// whole, so every change is atomic.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub name: NodeName,
    /// Never decreases, even under a new node ID. Saved before the node uses it.
    pub incarnation: Incarnation,
    pub state: MembershipState,
    /// A join that has started and has neither succeeded nor been refused.
    pub pending_join: Option<PendingJoin>,
    /// Why the stores on disk must not be used again. They are kept until a cluster has admitted
    /// this node under a new ID.
    pub damage: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MembershipState {
    /// Has never been in a cluster.
    Fresh,
    /// In a cluster, or in the process of forming or joining one.
    InCluster(Membership),
    /// Has left the named cluster or was removed from it. Does not form a new one automatically.
    Removed {
        cluster: ClusterName,
        /// The ID of the new cluster that an unfinished `quorate node init` began to create. A
        /// retry reuses the ID, because the discovery backend may already have recorded it.
        claimed_cluster: Option<ClusterId>,
    },
    /// Looking for other cores, to join their cluster or form one with them.
    Bootstrapping(Candidacy),
    /// A backup is being restored, or that was interrupted.
    Restoring,
    /// The stores of `node` hold a restored backup, from which a new cluster is to be formed.
    Restored { node: NodeId },
}

impl MembershipState {
    /// The other node with which this one has promised to form a cluster, if any.
    pub(crate) fn promised_founder(&self) -> Option<&NodeName> {
        let Self::Bootstrapping(candidacy) = self else {
            return None;
        };
        let promise = candidacy.promise.as_ref();
        let to_other_node = promise.filter(|promise| promise.founder != candidacy.node)?;
        Some(&to_other_node.founder_name)
    }
}

/// A node's persistent state during bootstrap.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Candidacy {
    pub node: NodeId,
    /// Set if the node has been in a cluster before. It must not help to form another, because
    /// other nodes may rely on the promise it gave then.
    pub is_join_only: bool,
    /// The one cluster that this node has agreed to form.
    pub promise: Option<BootstrapPromise>,
    /// Set once the discovery backend may have recorded the promised cluster as the only one. The
    /// node must then keep its promise, because no other cluster could be formed.
    pub may_have_claimed: bool,
}

/// A node's ID, roles and credentials in one cluster.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Membership {
    pub cluster: ClusterId,
    /// The cluster's actual name, which its founder chose.
    pub cluster_name: ClusterName,
    /// This node's `cluster.name` setting when it entered the cluster. It may differ from
    /// `cluster_name`: a node that joined may still be configured with the name of a cluster that
    /// it had formed on its own. At startup, the setting must match one of the two.
    pub configured_cluster_name: ClusterName,
    pub node: NodeId,
    pub roles: Roles,
    pub stage: MemberStage,
    pub credentials: StoredCredentials,
    /// The last known addresses of the other cores.
    pub peers: Vec<PeerHint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MemberStage {
    /// The node is founding the cluster.
    Forming(Founding),
    /// Admitted, but not yet promoted to voter.
    Joining,
    Member,
}

/// What a founder keeps until it is committed to the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Founding {
    pub ca_key: SecretKey,
    /// How many cores must vote before the cluster serves clients. 0 if it need not wait.
    pub awaited_cores: u16,
}

/// The state needed to resume a join after a crash.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PendingJoin {
    /// Core addresses given by the operator, newest first.
    pub seed_addresses: Vec<String>,
    /// The target cluster, once one of its cores has responded. Prevents another cluster that
    /// accepts the same credential, such as a shared cookie, from responding in its place.
    pub cluster: Option<ClusterId>,
    /// The cores as reported by the target cluster. Persisted before admission is requested, so an
    /// empty list proves that the node has not been admitted.
    pub cores: Vec<PeerHint>,
    /// The join token in text form; `None` means that the cookie is used.
    pub token: Option<SecretKey>,
    /// The ID that the node will have in the target cluster.
    pub node: NodeId,
    /// The private key that the node will use in the target cluster.
    pub key: SecretKey,
    /// Whether the operator allowed this node's existing data to be discarded.
    pub may_wipe: bool,
}

impl NodeIdentity {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(IDENTITY_FORMAT, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(IDENTITY_FORMAT, bytes)
    }

    pub fn membership(&self) -> Option<&Membership> {
        match &self.state {
            MembershipState::InCluster(membership) => Some(membership),
            MembershipState::Fresh
            | MembershipState::Removed { .. }
            | MembershipState::Bootstrapping(_)
            | MembershipState::Restoring
            | MembershipState::Restored { .. } => None,
        }
    }

    /// Whether this stands in for a damaged or missing identity, and so names no store.
    pub(crate) fn is_lost(&self) -> bool {
        self.damage.is_some() && self.store_owner().is_none()
    }

    /// The node ID whose stores are in use.
    pub fn store_owner(&self) -> Option<NodeId> {
        match self.state {
            MembershipState::Restored { node } => Some(node),
            _ => self.membership().map(|membership| membership.node),
        }
    }
}

impl PendingJoin {
    pub fn may_have_been_admitted(&self) -> bool {
        !self.cores.is_empty()
    }

    pub(crate) fn has_same_options(&self, other: &Self) -> bool {
        (&self.seed_addresses, &self.token, self.may_wipe)
            == (&other.seed_addresses, &other.token, other.may_wipe)
    }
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
            .field("seed_addresses", &self.seed_addresses)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
