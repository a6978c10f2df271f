//! Membership events (joins, departures, token and CA changes), recorded in the cluster state as a
//! history for operators.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::ClusterName;
use crate::cluster::candidate::JoinCredential;
use crate::cluster::member::Roles;
use crate::cluster::node_name::NodeName;
use crate::cluster::token::TokenRole;
use crate::ids::{Incarnation, NodeId, Timestamp, TokenId};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Event {
    pub time: Timestamp,
    /// The node that requested the change, under the name it had at the time.
    pub requested_by: Option<NodeName>,
    pub kind: EventKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum EventKind {
    Formed {
        name: ClusterName,
    },
    Admitted {
        node: NodeId,
        name: NodeName,
        roles: Roles,
        credential: JoinCredential,
    },
    /// A new incarnation started (the node restarted or rejoined), or the node's addresses or
    /// version changed.
    Up {
        node: NodeId,
        name: NodeName,
        incarnation: Incarnation,
        addresses: Vec<String>,
    },
    /// This incarnation of the node was marked down. The node is still a member.
    Down {
        node: NodeId,
        name: NodeName,
        incarnation: Incarnation,
    },
    /// The node has started to leave, but is still a member.
    Leaving {
        node: NodeId,
        name: NodeName,
    },
    Removed {
        node: NodeId,
        name: NodeName,
    },
    VotersChanged {
        voters: Vec<NodeId>,
    },
    TokenCreated {
        id: TokenId,
        role: TokenRole,
    },
    TokenRevoked {
        id: TokenId,
    },
    AuthorityAdded {
        serial: u32,
    },
    AuthorityRemoved {
        serial: u32,
    },
    Upgraded {
        version: u16,
    },
    /// The node's lease has run out. It keeps its clients, but other nodes may take them over.
    Suspended {
        node: NodeId,
        name: NodeName,
    },
    /// A suspended node has acquired a new lease.
    Resumed {
        node: NodeId,
        name: NodeName,
    },
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Formed { name } => write!(f, "cluster {name} was formed"),
            Self::Admitted {
                name,
                roles,
                credential,
                ..
            } => write!(f, "{name} joined as {roles} using {credential}"),
            Self::Up {
                name,
                incarnation,
                addresses,
                ..
            } => {
                write!(f, "{name} is up (incarnation {incarnation})")?;
                match addresses.as_slice() {
                    [] => Ok(()),
                    addresses => write!(f, " at {}", addresses.join(", ")),
                }
            }
            Self::Down {
                name, incarnation, ..
            } => write!(f, "{name} went down (incarnation {incarnation})"),
            Self::Suspended { name, .. } => write!(f, "{name} was suspended: its lease ran out"),
            Self::Resumed { name, .. } => write!(f, "{name} resumed with a new lease"),
            Self::Leaving { name, .. } => write!(f, "{name} is leaving"),
            Self::Removed { name, .. } => write!(f, "{name} was removed"),
            Self::VotersChanged { voters } => {
                let voters: Vec<String> = voters.iter().map(NodeId::to_string).collect();
                write!(f, "voters changed to {}", voters.join(", "))
            }
            Self::TokenCreated { id, role } => write!(f, "token {id} was created for role {role}"),
            Self::TokenRevoked { id } => write!(f, "token {id} was revoked"),
            Self::AuthorityAdded { serial } => {
                write!(f, "certificate authority {serial} was added")
            }
            Self::AuthorityRemoved { serial } => {
                write!(f, "certificate authority {serial} was removed")
            }
            Self::Upgraded { version } => write!(f, "cluster version was raised to {version}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_display_as_readable_text() {
        let node = NodeId::new(2);
        let name = || NodeName::new("core2@10.0.0.2").unwrap();
        let incarnation = Incarnation::new(3);
        let admitted = |roles, credential| EventKind::Admitted {
            node,
            name: name(),
            roles,
            credential,
        };
        let up = |addresses: &[&str]| EventKind::Up {
            node,
            name: name(),
            incarnation,
            addresses: addresses.iter().map(ToString::to_string).collect(),
        };
        let id = TokenId::new(0xab);
        for (event, expected) in [
            (
                EventKind::Formed {
                    name: ClusterName::new("plant").unwrap(),
                },
                "cluster plant was formed",
            ),
            (
                admitted(Roles::Core, JoinCredential::Token(id)),
                "core2@10.0.0.2 joined as core using token 00000000000000ab",
            ),
            (
                admitted(Roles::Replicant, JoinCredential::Cookie),
                "core2@10.0.0.2 joined as replicant using cookie",
            ),
            (up(&[]), "core2@10.0.0.2 is up (incarnation 3)"),
            (
                up(&["10.0.0.2:4370", "[::1]:4370"]),
                "core2@10.0.0.2 is up (incarnation 3) at 10.0.0.2:4370, [::1]:4370",
            ),
            (
                EventKind::Down {
                    node,
                    name: name(),
                    incarnation,
                },
                "core2@10.0.0.2 went down (incarnation 3)",
            ),
            (
                EventKind::Leaving { node, name: name() },
                "core2@10.0.0.2 is leaving",
            ),
            (
                EventKind::Removed { node, name: name() },
                "core2@10.0.0.2 was removed",
            ),
            (
                EventKind::VotersChanged {
                    voters: vec![NodeId::new(1), node],
                },
                "voters changed to 0000000000000001, 0000000000000002",
            ),
            (
                EventKind::TokenCreated {
                    id,
                    role: TokenRole::Replicant,
                },
                "token 00000000000000ab was created for role replicant",
            ),
            (
                EventKind::TokenRevoked { id },
                "token 00000000000000ab was revoked",
            ),
            (
                EventKind::AuthorityAdded { serial: 2 },
                "certificate authority 2 was added",
            ),
            (
                EventKind::AuthorityRemoved { serial: 1 },
                "certificate authority 1 was removed",
            ),
        ] {
            assert_eq!(event.to_string(), expected);
        }
    }
}
