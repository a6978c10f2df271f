//! Who a replicant is, as it stands on its disk.

use std::fmt;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::protocol::frame::{self, Format, FrameError};
use quorate_transport::admission::{PeerHint, StoredCredentials};
use rkyv::{Archive, Deserialize, Serialize};

const IDENTITY: Format = Format::new(*b"QRID", 1);

/// Written as a whole, so that each change of it happens or does not.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicantIdentity {
    pub name: NodeName,
    /// Of the present life, or the last one.
    pub incarnation: Incarnation,
    /// Stands here before the cluster is asked to let it in: whoever asks again under the
    /// same id and key gets the same answer.
    pub node: NodeId,
    pub key: SecretKey,
    /// None until the cluster has let it in.
    pub membership: Option<Membership>,
}

#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Membership {
    pub cluster: ClusterId,
    pub cluster_name: ClusterName,
    pub credentials: StoredCredentials,
    /// The cores, where they were when this node last looked.
    pub cores: Vec<PeerHint>,
}

impl ReplicantIdentity {
    pub fn encode(&self) -> Vec<u8> {
        frame::seal(IDENTITY, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::open(IDENTITY, bytes)
    }
}

impl fmt::Debug for ReplicantIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicantIdentity")
            .field("name", &self.name)
            .field("node", &self.node)
            .field("incarnation", &self.incarnation)
            .finish_non_exhaustive()
    }
}
