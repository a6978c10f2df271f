//! The `Hello` message that two nodes exchange after the TLS handshake, and the rules for refusing
//! a peer. Performs no I/O.

use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_model::limits::{MAX_ADDRESS_BYTES, MAX_ADDRESSES, MAX_VERSION_BYTES};
use quorate_model::protocol::frame::{self, Format};
use rkyv::{Archive, Deserialize, Serialize};

use crate::pki::identity::{PeerIdentity, Subject};
use crate::protocol::{NoCommonProtocol, ProtocolRange};

pub(crate) const MAX_HELLO_BYTES: usize = 16 * 1024;

const HELLO_FORMAT: Format = Format::new(*b"QHEL", 1);
const RESPONSE_FORMAT: Format = Format::new(*b"QHAN", 1);

/// A node's description of itself. Its certificate must confirm the identity and roles.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Hello {
    pub protocols: ProtocolRange,
    pub cluster: ClusterId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub name: NodeName,
    pub roles: Roles,
    /// The addresses at which this incarnation of the node can be reached.
    pub addresses: Vec<String>,
    /// The software version.
    pub version: String,
}

/// The accepting node's answer to the dialling node's `Hello`.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum HelloResponse {
    Welcome(Hello),
    Refused(Refusal),
}

/// Why one node refuses a connection with another. In the messages, "it" is the refused node.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Protocol(#[from] NoCommonProtocol),
    #[error("it belongs to cluster {theirs}, not to {ours}; clusters cannot be merged")]
    ClusterMismatch { ours: ClusterId, theirs: ClusterId },
    #[error("its certificate is for {certificate}, but it claims to be {claimed}")]
    IdentityMismatch {
        certificate: String,
        claimed: String,
    },
    #[error("dialled node {expected} but reached node {found}; its address is out of date")]
    UnexpectedNode { expected: NodeId, found: NodeId },
    /// The two are equal if the incarnation is known at another address.
    #[error("its incarnation {found} {}", describe_conflict(*found, *latest))]
    StaleIncarnation {
        found: Incarnation,
        latest: Incarnation,
    },
    #[error(
        "node {node} was removed from the cluster; if it is a core, add it again by running \
        `quorate node join --core NAME@HOST` on it"
    )]
    Removed { node: NodeId },
    #[error("it has the same node ID as this node")]
    SameNodeId,
    #[error("its handshake is malformed: {detail}")]
    Malformed { detail: String },
}

impl Refusal {
    /// Whether a prompt retry would probably be refused again.
    pub fn is_persistent(&self) -> bool {
        !matches!(
            self,
            Self::UnexpectedNode { .. } | Self::StaleIncarnation { .. }
        )
    }
}

impl Hello {
    pub(crate) fn encode(&self) -> Vec<u8> {
        frame::encode(HELLO_FORMAT, self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Refusal> {
        let hello: Self = frame::decode(HELLO_FORMAT, bytes).map_err(malformed)?;
        let address_fits = |address: &String| address.len() <= MAX_ADDRESS_BYTES;
        let is_within_limits = hello.addresses.len() <= MAX_ADDRESSES
            && hello.addresses.iter().all(address_fits)
            && hello.version.len() <= MAX_VERSION_BYTES;
        if is_within_limits {
            Ok(hello)
        } else {
            Err(malformed("its address list or version string is too long"))
        }
    }

    /// Checks whether this node accepts the peer that sent `theirs` and whose certificate contains
    /// `identity`.
    pub(crate) fn check(&self, theirs: &Self, identity: &PeerIdentity) -> Result<(), Refusal> {
        self.protocols.check(theirs.protocols)?;
        if theirs.cluster != self.cluster {
            return Err(Refusal::ClusterMismatch {
                ours: self.cluster,
                theirs: theirs.cluster,
            });
        }
        if !theirs.matches_identity(identity) {
            return Err(Refusal::IdentityMismatch {
                certificate: identity.to_string(),
                claimed: format!("{} ({}) as {}", theirs.name, theirs.node, theirs.roles),
            });
        }
        if theirs.node == self.node {
            return Err(Refusal::SameNodeId);
        }
        Ok(())
    }

    /// Whether the certificate confirms this `Hello`. The cluster's own CA identifies a node by ID,
    /// and an external CA by name.
    fn matches_identity(&self, identity: &PeerIdentity) -> bool {
        let subject_matches = match &identity.subject {
            Subject::Node { cluster, node } => (*cluster, *node) == (self.cluster, self.node),
            Subject::Name(name) => *name == self.name,
        };
        subject_matches && identity.roles == self.roles
    }
}

impl HelloResponse {
    pub(crate) fn encode(&self) -> Vec<u8> {
        frame::encode(RESPONSE_FORMAT, self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Refusal> {
        frame::decode(RESPONSE_FORMAT, bytes).map_err(malformed)
    }
}

fn describe_conflict(found: Incarnation, latest: Incarnation) -> String {
    if found == latest {
        String::from("is in use at another address; its data directory is a copy")
    } else {
        format!("has been superseded by incarnation {latest}")
    }
}

fn malformed(detail: impl ToString) -> Refusal {
    Refusal::Malformed {
        detail: detail.to_string(),
    }
}

#[cfg(test)]
mod golden_tests;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::protocol::PROTOCOLS;

    fn hello(node: u64) -> Hello {
        Hello {
            protocols: PROTOCOLS,
            cluster: ClusterId::new(9),
            node: NodeId::new(node),
            incarnation: Incarnation::new(1),
            name: NodeName::new(format!("n{node}@h")).unwrap(),
            roles: Roles::Core,
            addresses: vec!["127.0.0.1:4370".to_owned()],
            version: "0.1.0".to_owned(),
        }
    }

    fn identity(node: u64) -> PeerIdentity {
        PeerIdentity::for_node(ClusterId::new(9), NodeId::new(node), Roles::Core)
    }

    #[test]
    fn incompatible_or_misidentified_peers_are_refused() {
        let check = |change: fn(&mut Hello)| {
            let mut theirs = hello(2);
            change(&mut theirs);
            hello(1).check(&theirs, &identity(2))
        };
        assert_eq!(check(|_| ()), Ok(()));
        let result = check(|peer| peer.protocols = ProtocolRange { min: 6, max: 7 });
        assert_matches!(result, Err(Refusal::Protocol(_)));
        let result = check(|peer| peer.cluster = ClusterId::new(8));
        assert_matches!(result, Err(Refusal::ClusterMismatch { .. }));
        let result = check(|peer| peer.node = NodeId::new(3));
        assert_matches!(result, Err(Refusal::IdentityMismatch { .. }));
        let result = check(|peer| peer.roles = Roles::Replicant);
        assert_matches!(result, Err(Refusal::IdentityMismatch { .. }));
        let result = hello(2).check(&hello(2), &identity(2));
        assert_eq!(result, Err(Refusal::SameNodeId));
    }

    #[test]
    fn external_certificate_must_match_the_node_name() {
        let named_identity = |name: &str| PeerIdentity {
            roles: Roles::Core,
            subject: Subject::Name(NodeName::new(name).unwrap()),
        };
        assert_eq!(hello(1).check(&hello(2), &named_identity("n2@h")), Ok(()));
        assert!(hello(1).check(&hello(2), &named_identity("n3@h")).is_err());
    }

    #[test]
    fn encoding_round_trips_and_enforces_limits() {
        let hello = hello(1);
        assert_eq!(Hello::decode(&hello.encode()), Ok(hello.clone()));
        let oversized = Hello {
            version: "v".repeat(65),
            ..hello.clone()
        };
        assert!(Hello::decode(&oversized.encode()).is_err());
        let refused = HelloResponse::Refused(Refusal::SameNodeId);
        assert_eq!(HelloResponse::decode(&refused.encode()), Ok(refused));
        assert!(HelloResponse::decode(&hello.encode()).is_err());
    }
}
