//! The persistent identity of a replicant: its name, node ID, key and cluster membership.

use std::fmt;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::protocol::frame::{self, Format, FrameError};
use quorate_transport::admission::{PeerHint, StoredCredentials};
use rkyv::{Archive, Deserialize, Serialize};

const IDENTITY_FORMAT: Format = Format::new(*b"QRID", 2);

/// Saved as a single unit, so that every change is atomic.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReplicantIdentity {
    pub name: NodeName,
    /// Increases whenever the node restarts, or rejoins after its lease expired. Never decreases,
    /// even under a new node ID.
    pub incarnation: Incarnation,
    /// The node ID. It and `key` are saved before the node asks to join a cluster, so that a retry
    /// presents the same ones and is idempotent.
    pub node: NodeId,
    pub key: SecretKey,
    /// `None` until the node has been admitted.
    pub membership: Option<Membership>,
}

/// What a replicant receives when it is admitted to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Membership {
    pub cluster: ClusterId,
    pub cluster_name: ClusterName,
    pub credentials: StoredCredentials,
    /// The cores and their last known addresses.
    pub cores: Vec<PeerHint>,
}

impl ReplicantIdentity {
    pub fn encode(&self) -> Vec<u8> {
        frame::encode(IDENTITY_FORMAT, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        frame::decode(IDENTITY_FORMAT, bytes)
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

#[cfg(test)]
mod tests {
    use quorate_faults::golden::GoldenFile;
    use quorate_model::ids::Timestamp;

    use super::*;

    #[test]
    fn identity_matches_golden_file() {
        let membership = Membership {
            cluster: ClusterId::new(9),
            cluster_name: ClusterName::new("quorate").unwrap(),
            credentials: StoredCredentials {
                key: SecretKey::new(vec![4, 5]),
                certificate: vec![6, 7],
                authorities: vec![(1, vec![8, 9])],
                issued_at: Timestamp::new(1_790_000_000_000),
            },
            cores: vec![PeerHint {
                node: NodeId::new(2),
                name: NodeName::new("core2@10.0.0.2").unwrap(),
                addresses: vec!["10.0.0.2:4370".to_owned()],
                incarnation: Incarnation::new(3),
            }],
        };
        let identity = ReplicantIdentity {
            name: NodeName::new("edge1@10.0.0.1").unwrap(),
            incarnation: Incarnation::new(7),
            node: NodeId::new(1),
            key: SecretKey::new(vec![10]),
            membership: Some(membership),
        };
        let mut file = GoldenFile::default();
        file.push_all(
            vec![identity],
            ReplicantIdentity::encode,
            ReplicantIdentity::decode,
        );
        file.assert_matches(env!("CARGO_MANIFEST_DIR"), "identity.v4.bin");
    }
}
